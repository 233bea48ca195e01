//! The command's way to the API: a port-forward through the API server to an operator pod, with TLS and a token inside.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use admin_api::shell_word;
use anyhow::{Context, anyhow, bail};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::AUTHORIZATION;
use hyper::{HeaderMap, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use identity::PendingEnrollment;
use k8s_openapi::api::authentication::v1::{SelfSubjectReview, TokenRequest, TokenRequestSpec};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, ServiceAccount};
use kube::api::{ListParams, PostParams};
use kube::config::Kubeconfig;
use kube::{Api, Client, Config, ResourceExt};
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::OnceCell;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::admin::tokens::{ACCOUNTS, AUDIENCE, USER_HEADER};
use crate::admin::{IDLE, PORT, quantity, trusted};
use crate::api::{ApiError, reason};
use crate::connection;

/// The namespace in which the manual installs Holdfast.
pub const DEFAULT_NAMESPACE: &str = "holdfast-system";

/// The lifetime of a token: the shortest that Kubernetes allows.
const TOKEN_SECONDS: i64 = 600;

/// How long one pod may take to accept a connection.
const CONNECT_WITHIN: Duration = Duration::from_secs(8);

/// Longer than the operator waits for the metadata leader.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The most connections that are kept for further requests.
const POOL_MAX: usize = 8;

type Sender = SendRequest<Full<Bytes>>;

/// Which installation to reach. What is `None` has its default.
#[derive(Clone, Debug, Default)]
pub struct KubeOptions {
    /// The kubeconfig file.
    pub kubeconfig: Option<PathBuf>,
    /// Its context.
    pub context: Option<String>,
    /// Holdfast's namespace.
    pub namespace: Option<String>,
}

impl KubeOptions {
    /// The flags that select it, quoted for a shell.
    pub fn flags(&self) -> String {
        let flags = [
            ("kubeconfig", self.kubeconfig.as_ref().map(|path| path.display().to_string())),
            ("context", self.context.clone()),
            ("namespace", self.namespace.clone().filter(|namespace| namespace != DEFAULT_NAMESPACE)),
        ];
        let given =
            flags.into_iter().filter_map(|(name, value)| Some(format!("--{name} {}", shell_word(&value?))));
        given.collect::<Vec<_>>().join(" ")
    }
}

/// A client of the operator's API. It connects on first use, reconnects, and renews its token.
pub struct Tunnel {
    options: KubeOptions,
    /// `None` in a pod.
    kubeconfig: Option<Kubeconfig>,
    client: OnceCell<Client>,
    /// The token and the user's name; empty until they are needed.
    headers: tokio::sync::Mutex<HeaderMap>,
    /// Connections, with the time of their last use.
    pool: Mutex<Vec<(Instant, Sender)>>,
}

impl Tunnel {
    /// Reads the kubeconfig, but uses no network. A pod's own credentials are used only if no kubeconfig is named.
    pub fn new(options: KubeOptions) -> anyhow::Result<Tunnel> {
        let named = connection::named_kubeconfig(options.kubeconfig.as_deref())?;
        let kubeconfig = match named.map_or_else(connection::default_kubeconfig, Ok) {
            Err(_) if options.context.is_none() && Config::incluster().is_ok() => None,
            read => Some(read?),
        };
        Ok(Tunnel {
            options,
            kubeconfig,
            client: OnceCell::new(),
            headers: Default::default(),
            pool: Mutex::default(),
        })
    }

    /// Holdfast's namespace.
    pub fn namespace(&self) -> &str {
        self.options.namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE)
    }

    /// The options that the user gave.
    pub fn options(&self) -> &KubeOptions {
        &self.options
    }

    /// The flags that select this installation.
    pub fn flags(&self) -> String {
        self.options.flags()
    }

    /// The options with the file and the context that are in use now, for a command that is run later or in another shell.
    /// A `KUBECONFIG` with several files has no equivalent flag.
    pub fn pinned(&self) -> KubeOptions {
        let KubeOptions { kubeconfig, context, namespace } = self.options.clone();
        let from_env = || {
            let files = std::env::var_os("KUBECONFIG")?;
            let mut files = std::env::split_paths(&files).filter(|file| !file.as_os_str().is_empty());
            files.next().filter(|_| files.next().is_none())
        };
        KubeOptions {
            kubeconfig: kubeconfig.or_else(from_env).map(|file| std::path::absolute(&file).unwrap_or(file)),
            context: context.or_else(|| self.kubeconfig.as_ref()?.current_context.clone()),
            namespace,
        }
    }

    /// A client for the API server, with the user's own rights.
    pub async fn client(&self) -> anyhow::Result<Client> {
        let create =
            || connection::of_user(self.kubeconfig.as_ref(), self.options.context.as_deref(), SILENCE_MAX);
        self.client.get_or_try_init(create).await.cloned().context("cannot use the kubeconfig")
    }

    /// Sends a request, and returns the response whatever its status.
    pub async fn send(&self, request: Request<Full<Bytes>>) -> anyhow::Result<Response<Incoming>> {
        let response = self.exchange(request.clone()).await?;
        if response.status() != StatusCode::UNAUTHORIZED {
            return Ok(response);
        }
        self.headers.lock().await.clear();
        self.exchange(request).await
    }

    /// Asks Kubernetes to expand a claim, with the user's own rights.
    pub async fn expand(&self, namespace: &str, claim: &str, bytes: u64) -> anyhow::Result<()> {
        let api: Api<PersistentVolumeClaim> = Api::namespaced(self.client().await?, namespace);
        let patch = json!({"spec": {"resources": {"requests": {"storage": quantity(bytes)}}}});
        let patched = crate::field_managers::edit(&api, claim, patch).await;
        Ok(patched.map(drop).map_err(|why| ApiError::new::<PersistentVolumeClaim>("expand", claim, why))?)
    }

    /// The former claims of the volumes in the trash, by their IDs.
    pub async fn deleted_claims(&self) -> anyhow::Result<BTreeMap<u32, String>> {
        let all = crate::trash::claims(self.client().await?, self.namespace()).await?;
        Ok(all.into_iter().map(|one| (one.volume_id, one.claim)).collect())
    }

    async fn exchange(&self, mut request: Request<Full<Bytes>>) -> anyhow::Result<Response<Incoming>> {
        let mut headers = self.headers.lock().await;
        if headers.is_empty() {
            *headers = self.log_in().await?;
        }
        request.headers_mut().extend(headers.clone());
        drop(headers);
        // The pod behind a kept connection may be gone. Requests are idempotent, so they can be sent again.
        if let Some(kept) = self.take_idle()
            && let Ok(response) = self.send_on(kept, request.clone()).await
        {
            return Ok(response);
        }
        let sent = self.send_on(self.connect().await?, request).await;
        sent.context("lost the connection to the operator; a change may or may not have been made")
    }

    fn take_idle(&self) -> Option<Sender> {
        let mut pool = self.pool.lock();
        pool.retain(|(used, sender)| used.elapsed() < IDLE / 2 && !sender.is_closed());
        let at = pool.iter().position(|(_, sender)| sender.is_ready())?;
        Some(pool.remove(at).1)
    }

    async fn send_on(
        &self,
        mut sender: Sender,
        request: Request<Full<Bytes>>,
    ) -> anyhow::Result<Response<Incoming>> {
        let response = timeout(SILENCE_MAX, sender.send_request(request)).await??;
        let mut pool = self.pool.lock();
        pool.insert(0, (Instant::now(), sender));
        pool.truncate(POOL_MAX);
        Ok(response)
    }

    /// Gets the most powerful token that the user may have.
    async fn log_in(&self) -> anyhow::Result<HeaderMap> {
        let (client, namespace, params) = (self.client().await?, self.namespace(), PostParams::default());
        let accounts: Api<ServiceAccount> = Api::namespaced(client.clone(), namespace);
        let spec = TokenRequestSpec {
            audiences: vec![AUDIENCE.to_owned()],
            expiration_seconds: Some(TOKEN_SECONDS),
            bound_object_ref: None,
        };
        let request = TokenRequest { spec, ..TokenRequest::default() };
        for (account, _) in ACCOUNTS {
            let token = match accounts.create_token_request(account, &params, &request).await {
                Ok(issued) => issued.status.context("the API server returned no token")?.token,
                Err(kube::Error::Api(status)) if status.code == 403 => continue,
                Err(kube::Error::Api(status)) if status.code == 404 => bail!(
                    "namespace {namespace} has no ServiceAccount {account}; give Holdfast's namespace with --namespace, upgrade \
                     its chart, or use --data outside Kubernetes"
                ),
                Err(error) => bail!(
                    "cannot use the Kubernetes API server: {}; check the kubeconfig, or use --data outside Kubernetes",
                    reason(&error)
                ),
            };
            let mut headers = HeaderMap::from_iter([(AUTHORIZATION, format!("Bearer {token}").parse()?)]);
            let review = Api::all(client).create(&params, &SelfSubjectReview::default()).await.ok();
            if let Some(user) =
                review.and_then(|review: SelfSubjectReview| review.status?.user_info?.username?.parse().ok())
            {
                headers.insert(USER_HEADER, user);
            }
            return Ok(headers);
        }
        bail!(
            "you may not use Holdfast's API; ask for a RoleBinding to the Role holdfast-viewer or holdfast-admin in {namespace}"
        )
    }

    /// Connects to the first operator pod that answers. The CA is read each time, because it may have been rotated.
    async fn connect(&self) -> anyhow::Result<Sender> {
        let (client, namespace) = (self.client().await?, self.namespace());
        let pods: Api<Pod> = Api::namespaced(client.clone(), namespace);
        let running = ListParams::default()
            .labels("app.kubernetes.io/name=holdfast,app.kubernetes.io/component=operator")
            .fields("status.phase=Running");
        let (authorities, listed) = tokio::join!(trusted(&client, namespace, "ca.crt"), pods.list(&running));
        let authorities =
            authorities?.with_context(|| format!("namespace {namespace} has no running Cluster yet"))?;
        let tls = TlsConnector::from(PendingEnrollment::new(authorities)?.client()?);
        let mut listed = listed.map_err(|why| ApiError::new::<Pod>("list", "objects", why))?.items;
        // The oldest pod has the longest history.
        listed.sort_by_key(|pod| (!is_ready(pod), pod.metadata.creation_timestamp.clone()));
        let mut failure = anyhow!("none of its pods is running");
        for pod in &listed {
            let name = pod.name_any();
            match timeout(CONNECT_WITHIN, open(&pods, &name, &tls))
                .await
                .unwrap_or_else(|_| bail!("timed out"))
            {
                Ok(sender) => return Ok(sender),
                Err(error) => failure = error.context(name),
            }
        }
        bail!(
            "cannot reach the operator: {failure:#}; see `kubectl -n {namespace} describe deployment holdfast-operator`"
        )
    }
}

fn is_ready(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    pod.metadata.deletion_timestamp.is_none()
        && conditions.any(|one| one.type_ == "Ready" && one.status == "True")
}

async fn open(pods: &Api<Pod>, name: &str, tls: &TlsConnector) -> anyhow::Result<Sender> {
    let mut forwarder = pods
        .portforward(name, &[PORT])
        .await
        .map_err(|error| anyhow!("cannot forward a port: {}", reason(&error)))?;
    let stream = forwarder.take_stream(PORT).context("the port was not forwarded")?;
    // The operator is verified by the name in its certificate, not by this server name.
    let (sender, connection) =
        handshake(TokioIo::new(tls.connect("operator".try_into()?, stream).await?)).await?;
    tokio::spawn(async move {
        // The request in progress reports an error.
        let _ = connection.await;
        forwarder.abort();
    });
    Ok(sender)
}
