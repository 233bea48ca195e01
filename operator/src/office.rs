//! The certificate authority of a cluster: signs certificates for its pods after a TokenReview, and one for the operator itself, which
//! is the client of the metadata service.

use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::Context;
use enroll::{Request, Sign, VALID, audience};
use identity::{Authority, Credentials, Name, Role};
use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec, TokenReviewStatus};
use kube::api::PostParams;
use kube::{Api, Client};
use remote::OperatorClient;
use rpc::{Limits, Link};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use volume_api::{Answer, Order, Refusal, Volume};

use crate::api::reason;
use crate::cluster::Report;

/// The port on which pods enroll for certificates.
pub const PORT: u16 = 7400;

/// How often the operator's own certificate is renewed.
const RENEW: Duration = Duration::from_secs(24 * 60 * 60);

/// The node in the operator's certificate: it is bound to none.
const NODE: &str = "operator";

/// Certificate authority and client of the metadata service: open once the authority's Secret is known.
pub struct Office {
    client: Client,
    namespace: String,
    open: Mutex<Option<Arc<Open>>>,
}

/// An office that has its authority.
pub struct Open {
    authority: Arc<Authority>,
    overseer: OperatorClient,
    metadata_at: watch::Sender<Vec<SocketAddr>>,
    /// Free bytes of all disks, with all copies counted; `u64::MAX` until the first report.
    free_bytes: AtomicU64,
    tasks: Vec<JoinHandle<()>>,
}

/// Why an order to the metadata service failed.
#[derive(Debug, thiserror::Error)]
pub enum OrderError {
    /// It was refused: a retry needs another order.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// It is unknown whether it took effect; to be retried.
    #[error("the metadata service does not answer: {0}")]
    Away(String),
}

impl OrderError {
    /// The answer's type is not that of the order.
    pub fn unexpected() -> OrderError {
        OrderError::Away("its answer has an unexpected type".to_owned())
    }
}

impl Office {
    /// An office without an authority: nothing is signed yet.
    pub fn new(client: Client, namespace: String) -> Office {
        Office { client, namespace, open: Mutex::default() }
    }

    /// The open office, if there is one.
    pub fn now(&self) -> Option<Arc<Open>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Signs with this authority from now on, for the pods of the Cluster `resource`. Unchanged if it is the current one.
    pub async fn open(&self, authority: Authority, resource: &str) -> anyhow::Result<Arc<Open>> {
        match self.now() {
            Some(open) if open.authority.certificate() == authority.certificate() => return Ok(open),
            // The new one listens on the same port.
            _ => drop(self.open.lock().unwrap_or_else(PoisonError::into_inner).take()),
        }
        let authority = Arc::new(authority);
        let name = Name { cluster: authority.cluster(), role: Role::Operator, node: NODE.to_owned() };
        let dir = std::env::temp_dir().join("certificate");
        std::fs::create_dir_all(&dir).with_context(|| format!("make {}", dir.display()))?;
        let issuer = Arc::clone(&authority);
        let renew = move || -> anyhow::Result<()> { Ok(issuer.issue(&name, VALID)?.save(&dir)?) };
        renew().context("make the operator's certificate")?;
        let who = Credentials::load(&std::env::temp_dir().join("certificate"))?;
        let listener =
            TcpListener::bind(("0.0.0.0", PORT)).await.with_context(|| format!("listen on port {PORT}"))?;
        let signer = Signer {
            client: self.client.clone(),
            accounts: format!("system:serviceaccount:{}:{resource}-", self.namespace),
            authority: Arc::clone(&authority),
        };
        let signing = tokio::spawn(enroll::serve(listener, Arc::clone(&who), Arc::new(signer)));
        let renewing = tokio::spawn(async move {
            loop {
                tokio::time::sleep(RENEW).await;
                if let Err(error) = renew() {
                    tracing::error!(%error, "the operator's own certificate could not be renewed");
                }
            }
        });
        let (metadata_at, at) = watch::channel(Vec::new());
        let overseer = OperatorClient::new(Link::among(at, Role::Metadata, who, Limits::default()));
        let (free_bytes, tasks) = (AtomicU64::new(u64::MAX), vec![signing, renewing]);
        let open = Arc::new(Open { authority, overseer, metadata_at, free_bytes, tasks });
        *self.open.lock().unwrap_or_else(PoisonError::into_inner) = Some(Arc::clone(&open));
        Ok(open)
    }
}

impl Open {
    /// The cluster's id.
    pub fn cluster(&self) -> uuid::Uuid {
        self.authority.cluster()
    }

    /// Sets the addresses of the replicas of the metadata service.
    pub fn metadata_is_at(&self, addresses: Vec<SocketAddr>) {
        self.metadata_at.send_if_modified(|now| {
            *now != addresses && {
                *now = addresses;
                true
            }
        });
    }

    /// Notes the free bytes of all disks.
    pub fn has_free(&self, bytes: u64) {
        self.free_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Free bytes of all disks, with all copies counted.
    pub fn free_bytes(&self) -> u64 {
        self.free_bytes.load(Ordering::Relaxed)
    }

    /// Sends an order about volumes to the metadata service.
    pub async fn order(&self, order: &Order) -> Result<Answer, OrderError> {
        let document = serde_json::to_vec(order).expect("an order is a document");
        let answer = self.overseer.order(document).await.map_err(|why| OrderError::Away(why.to_string()))?;
        match serde_json::from_slice(&answer).map_err(|why| OrderError::Away(why.to_string()))? {
            Answer::Refused(refusal) => Err(refusal.into()),
            answer => Ok(answer),
        }
    }

    /// All volumes, in the order of their numbers.
    pub async fn volumes(&self) -> Result<Vec<Volume>, OrderError> {
        let mut all: Vec<Volume> = Vec::new();
        loop {
            let after = all.last().map_or(0, |last| last.id);
            match self.order(&Order::Volumes { after, most: u32::MAX }).await? {
                Answer::Volumes { volumes } if volumes.is_empty() => return Ok(all),
                Answer::Volumes { volumes } => all.extend(volumes),
                _ => return Err(OrderError::unexpected()),
            }
        }
    }

    /// Removes replicas from the metadata's group, by their numbers there. An error says why not, in a sentence.
    pub async fn leave(&self, replicas: &[String]) -> Result<(), String> {
        match self.overseer.leave(replicas).await {
            Ok(why) if why.is_empty() => Ok(()),
            Ok(why) => Err(why),
            Err(error) => Err(error.to_string()),
        }
    }

    /// The status report of the metadata service.
    pub async fn report(&self) -> Result<Report, OrderError> {
        let document = self.overseer.report().await.map_err(|why| OrderError::Away(why.to_string()))?;
        let report: Option<Report> =
            serde_json::from_slice(&document).map_err(|why| OrderError::Away(why.to_string()))?;
        report.ok_or_else(|| OrderError::Away("it is starting or stopping".to_owned()))
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

/// Signs a certificate for the pod that a TokenReview of the API server authenticates.
struct Signer {
    client: Client,
    /// What the names of the cluster's service accounts begin with; the rest is the role.
    accounts: String,
    authority: Arc<Authority>,
}

impl Sign for Signer {
    fn sign(&self, request: Request) -> Pin<Box<dyn Future<Output = Result<String, String>> + Send + '_>> {
        Box::pin(async move {
            let audience = audience(self.authority.cluster());
            let spec =
                TokenReviewSpec { token: Some(request.token), audiences: Some(vec![audience.clone()]) };
            let review = TokenReview { spec, ..TokenReview::default() };
            let reviewed = Api::all(self.client.clone()).create(&PostParams::default(), &review).await;
            let status = match reviewed {
                Ok(TokenReview { status: Some(status), .. }) => status,
                Ok(_) => return Err("the TokenReview has no status".to_owned()),
                Err(error) => return Err(format!("the TokenReview failed: {}", reason(&error))),
            };
            let name = name_of(&status, &audience, &self.accounts, self.authority.cluster())?;
            let signed = self.authority.certify(&name, &request.public_key, VALID);
            let certificate = signed.map_err(|why| why.to_string())?;
            tracing::info!(%name, "signed a certificate");
            Ok(certificate)
        })
    }
}

/// The name in a pod's certificate: role from its ServiceAccount, node from the claims of its token.
fn name_of(
    status: &TokenReviewStatus,
    audience: &String,
    accounts: &str,
    cluster: uuid::Uuid,
) -> Result<Name, String> {
    if status.authenticated != Some(true) || !status.audiences.iter().flatten().any(|one| one == audience) {
        let why = status.error.as_deref().unwrap_or("it has expired, or is for another cluster");
        return Err(format!("the token is not valid here: {why}"));
    }
    let user = status.user.as_ref();
    let account = user.and_then(|user| user.username.as_deref()).unwrap_or_default();
    let role = match account.strip_prefix(accounts) {
        Some("metadata") => Role::Metadata,
        Some("agent") => Role::Agent,
        Some("client") => Role::Client,
        _ => return Err(format!("{account} is no part of this cluster")),
    };
    let node = user
        .and_then(|user| user.extra.as_ref())
        .and_then(|extra| extra.get("authentication.kubernetes.io/node-name"))
        .and_then(|nodes| nodes.first())
        .ok_or("the token does not say on which node its pod is: Kubernetes 1.33 or newer is needed")?;
    Ok(Name { cluster, role, node: node.clone() })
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
        let node = json!({"authentication.kubernetes.io/node-name": ["node1"]});
        let name = of("storage:hf-agent", node.clone(), json!(["us"])).expect("a name");
        assert_eq!(name.to_string(), format!("holdfast://{cluster}/agent/node1"));
        for (account, extra, audiences, why) in [
            ("other:hf-agent", node.clone(), json!(["us"]), "no part of this cluster"),
            ("storage:hf-operator", node.clone(), json!(["us"]), "no part of this cluster"),
            ("storage:default", node.clone(), json!(["us"]), "no part of this cluster"),
            ("storage:hf-agent", node, json!(["others"]), "not valid here"),
            ("storage:hf-agent", json!({}), json!(["us"]), "on which node"),
        ] {
            let refused = of(account, extra, audiences).expect_err(account);
            assert!(refused.contains(why), "{refused}");
        }
        let unknown = TokenReviewStatus::default();
        assert!(name_of(&unknown, &"us".to_owned(), "", cluster).is_err());
    }
}
