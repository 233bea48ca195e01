//! The cluster's certificate authority (CA). It signs a certificate for each pod that passes a TokenReview, and one for the operator.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use anyhow::Context;
use enroll::{KeyAnswer, PodName, PolicyAnswer, Request, Sign, VALID, audience};
use identity::{Authority, Credentials, Name, Role};
use k8s_openapi::api::authentication::v1::TokenReviewStatus;
use kube::Client;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::admin::tokens;
use crate::api::reason;
use crate::metadata_client::MetadataClient;
use crate::transport::Transport;
use crate::trusted_nodes::TrustedNodes;
use crate::workload::Kind;
use crate::{Operator, fs_group, volume_keys};

/// The port on which pods enroll for certificates.
pub const PORT: u16 = 7400;

/// The age at which the operator renews its own certificate.
const RENEW: Duration = Duration::from_secs(24 * 60 * 60);

/// How often that age is checked. A single long sleep would miss a jump of the clock.
const CHECK_EVERY: Duration = Duration::from_secs(60);

/// The node name in the operator's certificate. The operator is not tied to a node.
const NODE: &str = "operator";

/// The certificate issuer. It is idle until the CA has been loaded from its Secret.
pub struct Issuer {
    client: Client,
    namespace: String,
    trusted_nodes: TrustedNodes,
    transport: &'static dyn Transport,
    running: Mutex<Option<Running>>,
    /// It answers the requests for the keys of volumes, which arrive at the same port.
    operator: OnceLock<Weak<Operator>>,
}

/// The state of an issuer that has loaded a CA. Dropping it stops signing and renewal.
struct Running {
    authority: watch::Sender<Arc<Authority>>,
    /// Authenticates with the certificate that this CA issued to the operator.
    metadata: Arc<MetadataClient>,
    credentials: Arc<Credentials>,
    tasks: [JoinHandle<()>; 3],
}

impl Issuer {
    /// Creates an idle issuer.
    pub fn new(
        client: Client,
        namespace: String,
        trusted_nodes: TrustedNodes,
        transport: &'static dyn Transport,
    ) -> Issuer {
        Issuer {
            client,
            namespace,
            trusted_nodes,
            transport,
            running: Mutex::default(),
            operator: OnceLock::new(),
        }
    }

    /// Passes requests for the keys of volumes to `operator`. To be called before [`Issuer::start`].
    pub fn serve_keys_of(&self, operator: &Arc<Operator>) {
        self.operator.get_or_init(|| Arc::downgrade(operator));
    }

    /// The operator's own certificate, once it has one.
    pub fn credentials(&self) -> Option<Arc<Credentials>> {
        self.running.lock().as_ref().map(|running| Arc::clone(&running.credentials))
    }

    /// The client for the metadata service, or `None` while the operator has no certificate.
    pub fn metadata_client(&self) -> Option<Arc<MetadataClient>> {
        self.running.lock().as_ref().map(|running| Arc::clone(&running.metadata))
    }

    /// The CA that is in use, if one has been loaded.
    pub fn authority(&self) -> Option<Arc<Authority>> {
        self.running.lock().as_ref().map(|running| Arc::clone(&running.authority.borrow()))
    }

    /// Starts signing with `authority` for the pods of the Cluster named `resource`. Does nothing if that CA is already in use.
    pub async fn start(
        &self,
        authority: Arc<Authority>,
        resource: &str,
    ) -> anyhow::Result<Arc<MetadataClient>> {
        match &mut *self.running.lock() {
            // The next phase of a rotation keeps the listener and all connections.
            Some(running) if running.authority.borrow().overlaps(&authority) => {
                running.authority.send_replace(Arc::clone(&authority));
                renew_own(&authority).context("cannot renew the operator's certificate")?;
                running.credentials.reload();
                return Ok(Arc::clone(&running.metadata));
            }
            // Stop the old listener, because the new one needs the same port.
            running => *running = None,
        }
        renew_own(&authority).context("cannot issue the operator's certificate")?;
        let credentials = Credentials::load(&own_directory())?;
        let cluster = authority.cluster();
        let (authority, current) = watch::channel(authority);
        let listener =
            self.transport.listen(PORT).with_context(|| format!("cannot listen on port {PORT}"))?;
        let signer = Signer {
            client: self.client.clone(),
            accounts: format!("system:serviceaccount:{}:{resource}-", self.namespace),
            trusted_nodes: self.trusted_nodes.clone(),
            authority: current.clone(),
            operator: self.operator.get().cloned().unwrap_or_default(),
        };
        let signing = tokio::spawn(enroll::serve(listener, Arc::clone(&credentials), Arc::new(signer)));
        credentials.note_renewal(None);
        let renewed = Arc::clone(&credentials);
        let renewing = tokio::spawn(async move {
            loop {
                tokio::time::sleep(CHECK_EVERY).await;
                let error = renew_own(&current.borrow()).err().map(|error| error.to_string());
                if error.is_some() {
                    tracing::error!(error, "cannot renew the operator's certificate; will retry");
                }
                renewed.note_renewal(error);
            }
        });
        let tasks = [signing, renewing, tokio::spawn(enroll::monitor(Arc::clone(&credentials)))];
        let metadata = Arc::new(MetadataClient::new(cluster, Arc::clone(&credentials), self.transport));
        *self.running.lock() =
            Some(Running { authority, metadata: Arc::clone(&metadata), credentials, tasks });
        Ok(metadata)
    }
}

impl Issuer {
    /// The metrics about the operator's certificate and the CA, in OpenMetrics format. Empty until the CA is loaded.
    pub fn metrics(&self) -> String {
        let Some(health) = self.running.lock().as_ref().map(|running| running.credentials.health()) else {
            return String::new();
        };
        let (expiry, warning) =
            ("holdfast_certificate_expiry_timestamp_seconds", "holdfast_certificate_warning");
        let mut text = format!(
            "# HELP {expiry} When the certificate of this process, or of its CA, expires.\n\
             # TYPE {expiry} gauge\n{expiry}{{certificate=\"process\"}} {}\n",
            health.expires
        );
        text.extend(health.ca_expires.map(|at| format!("{expiry}{{certificate=\"ca\"}} {at}\n")));
        text.push_str(&format!(
            "# HELP {warning} 1 if the certificate or its CA expires soon, is invalid, or cannot be renewed.\n\
             # TYPE {warning} gauge\n{warning} {}\n",
            u8::from(!health.warnings.is_empty())
        ));
        text
    }
}

fn own_directory() -> std::path::PathBuf {
    std::env::temp_dir().join("certificate")
}

/// Issues the operator's own certificate if it is due, or if the CAs have changed.
fn renew_own(authority: &Authority) -> anyhow::Result<()> {
    let (dir, trusted) = (own_directory(), authority.certificate());
    let has_bundle = std::fs::read_to_string(dir.join("ca.crt")).is_ok_and(|installed| installed == trusted);
    if !has_bundle || !identity::is_good(&dir, &identity::bundle::signer(trusted), VALID - RENEW) {
        std::fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let name = Name { cluster: authority.cluster(), role: Role::Operator, node: NODE.to_owned() };
        authority.issue(&name, VALID)?.save(&dir)?;
    }
    Ok(())
}

impl Drop for Running {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

/// Signs a certificate for a pod after the API server has authenticated its token.
struct Signer {
    client: Client,
    /// The common prefix of the cluster's ServiceAccount names. The suffix is the role.
    accounts: String,
    trusted_nodes: TrustedNodes,
    authority: watch::Receiver<Arc<Authority>>,
    operator: Weak<Operator>,
}

impl Sign for Signer {
    fn fs_group_policy(
        &self,
        peer: Name,
        pod: PodName,
    ) -> Pin<Box<dyn Future<Output = PolicyAnswer> + Send + '_>> {
        Box::pin(fs_group::policy(self.client.clone(), peer, pod))
    }

    fn volume_key(&self, peer: Name, volume: u32) -> Pin<Box<dyn Future<Output = KeyAnswer> + Send + '_>> {
        match self.operator.upgrade() {
            Some(operator) => Box::pin(volume_keys::answer(operator, peer, volume)),
            None => Box::pin(std::future::ready(KeyAnswer::Refused("it is stopping".into()))),
        }
    }

    fn sign(
        &self,
        request: Request,
        peer: Option<Name>,
    ) -> Pin<Box<dyn Future<Output = Result<String, String>> + Send + '_>> {
        Box::pin(async move {
            let cluster = self.authority.borrow().cluster();
            let audience = audience(cluster);
            let status =
                tokens::review(&self.client, &request.token, Some(audience.as_str())).await.map_err(
                    |error| format!("cannot verify the token: TokenReview failed: {}", reason(&error)),
                )?;
            let name = name_of(&status, &audience, &self.accounts, cluster)?;
            self.trusted_nodes
                .check(&name, peer.as_ref(), &self.client)
                .await
                .map_err(|why| why.to_string())?;
            let signed = self.authority.borrow().certify(&name, &request.public_key, VALID);
            let certificate = signed.map_err(|why| why.to_string())?;
            tracing::info!(%name, "signed a certificate");
            Ok(certificate)
        })
    }
}

/// The name for a pod's certificate. The role comes from its ServiceAccount and the node from its token.
fn name_of(
    status: &TokenReviewStatus,
    audience: &String,
    accounts: &str,
    cluster: uuid::Uuid,
) -> Result<Name, String> {
    if status.authenticated != Some(true) || !status.audiences.iter().flatten().any(|one| one == audience) {
        let why = status.error.as_deref().unwrap_or("it has expired or was issued for another cluster");
        return Err(format!("invalid ServiceAccount token: {why}"));
    }
    let user = status.user.as_ref();
    let account = user.and_then(|user| user.username.as_deref()).unwrap_or_default();
    let claim = |name: &str| {
        let values =
            user.and_then(|user| user.extra.as_ref()?.get(&format!("authentication.kubernetes.io/{name}")));
        values.and_then(|values| values.first()).cloned()
    };
    let node = claim("node-name")
        .ok_or("the token does not include the pod's node name; upgrade to Kubernetes 1.33 or later")?;
    let identity = match account.strip_prefix(accounts) {
        Some("metadata") => Some((Role::Metadata, node)),
        Some("agent") => Some((Role::Agent, node)),
        // Otherwise whoever names a node could get the volumes of a gateway.
        Some("client") if node.ends_with(identity::GATEWAY_SUFFIX) => {
            return Err(format!(
                "node {node} cannot mount volumes, because such names are reserved for gateways"
            ));
        }
        Some("client") => Some((Role::Client, node)),
        _ => workload_of(account, accounts).and_then(|kind| kind.identity(&claim("pod-name")?, &node)),
    };
    let (role, node) =
        identity.ok_or_else(|| format!("{account} is not a ServiceAccount of this Holdfast cluster"))?;
    Ok(Name { cluster, role, node })
}

/// The workload of one of the chart's ServiceAccounts, which are in the same namespace as the cluster's `accounts`.
fn workload_of(account: &str, accounts: &str) -> Option<Kind> {
    let (namespace, _) = accounts.rsplit_once(':')?;
    Kind::parse(account.strip_prefix(namespace)?.strip_prefix(":holdfast-")?)
}

#[cfg(test)]
mod tests {
    use super::name_of;
    use k8s_openapi::api::authentication::v1::TokenReviewStatus;
    use serde_json::json;
    use uuid::Uuid;

    #[test]
    fn the_name_in_a_certificate_comes_from_the_pods_token() {
        let cluster = Uuid::new_v4();
        let of = |account: &str, extra: serde_json::Value, audiences: serde_json::Value| {
            let status = json!({
                "authenticated": true,
                "audiences": audiences,
                "user": {"username": format!("system:serviceaccount:{account}"), "extra": extra},
            });
            let status: TokenReviewStatus = serde_json::from_value(status).expect("a status");
            name_of(&status, &"us".to_owned(), "system:serviceaccount:storage:hf-", cluster)
        };
        let node = json!({"authentication.kubernetes.io/node-name": ["node1"], "authentication.kubernetes.io/pod-name": ["a-0"]});
        let name = of("storage:hf-agent", node.clone(), json!(["us"])).expect("a name");
        assert_eq!(name.to_string(), format!("holdfast://{cluster}/agent/node1"));
        for (account, expected) in [("gateway", "a-0.gateway"), ("pnfs", "a.node1.gateway")] {
            let name = of(&format!("storage:holdfast-{account}"), node.clone(), json!(["us"]));
            assert_eq!(name.expect("a name").node, expected);
        }
        for (account, extra, audiences, why) in [
            ("storage2:holdfast-gateway", node.clone(), json!(["us"]), "not a ServiceAccount"),
            ("storage:holdfast-smb", node.clone(), json!(["us"]), "not a ServiceAccount"),
            ("other:hf-agent", node.clone(), json!(["us"]), "not a ServiceAccount of this Holdfast cluster"),
            (
                "storage:hf-operator",
                node.clone(),
                json!(["us"]),
                "not a ServiceAccount of this Holdfast cluster",
            ),
            ("storage:default", node.clone(), json!(["us"]), "not a ServiceAccount of this Holdfast cluster"),
            ("storage:hf-agent", node, json!(["others"]), "invalid ServiceAccount token"),
            (
                "storage:hf-client",
                json!({"authentication.kubernetes.io/node-name": ["a-0.gateway"]}),
                json!(["us"]),
                "reserved for gateways",
            ),
            ("storage:hf-agent", json!({}), json!(["us"]), "does not include the pod's node name"),
        ] {
            let refused = of(account, extra, audiences).expect_err(account);
            assert!(refused.contains(why), "{refused}");
        }
        let unknown = TokenReviewStatus::default();
        assert!(name_of(&unknown, &"us".to_owned(), "", cluster).is_err());
    }
}
