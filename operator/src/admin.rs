//! The JSON API and the console's pages over TLS. Every operator pod serves them, whether or not it leads.
//!
//! [`tokens`] authenticates callers. Calls go to the metadata leader; [`claims`] adds what Kubernetes knows to the answers, and
//! [`resources`] keeps changes and resources in agreement. [`objects`] reads other objects for the console, and [`claim_plan`]
//! creates and expands claims.

mod claim_plan;
pub(crate) mod claims;
pub(crate) mod objects;
mod resources;
pub(crate) mod tokens;

use std::sync::Arc;
use std::time::Duration;

use admin_api::server::{next_connection, serve_connection};
use admin_api::{Api, Backend, Call, Caller, HttpError, Installation, Reply};
use anyhow::Context;
use http_body_util::Either;
use hyper::body::Incoming;
use hyper::{Method, Request};
use k8s_api::Cluster;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Resource;
use kube::api::ListParams;
use status::admin::{AdminAnswer, AdminCall, AdminRequest};
use status::finding::{Finding, Listing};
use status::kubernetes::{ClaimRequest, ClaimSpec, DeletedClaim, GatewayReport, StorageClassReport};
use status::overview::{Overview, Platform};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;

use crate::api::{ApiError, with_timeout};
use crate::cluster::ca_rotation;
use crate::metadata_client::MetadataClient;
use crate::{KubeOptions, Operator, diagnosis, events, trash};

pub use self::claim_plan::ClaimPlan;
pub use self::resources::quantity;

/// The port of the API.
pub const PORT: u16 = 7443;

/// A connection without a request is closed after this long.
pub const IDLE: Duration = Duration::from_secs(30);

/// The most connections that are served at a time; further ones are closed. Port-forwards arrive on loopback and have this
/// many to themselves, so that other pods cannot lock administrators out.
const CONNECTIONS_MAX: usize = 256;

/// The most characters of a request in an event.
const EVENT_MAX: usize = 700;

const NO_CLUSTER: &str = "there is no running Cluster yet; `kubectl holdfast doctor` looks for the cause";

/// Serves the API until the process exits.
pub fn serve(operator: Arc<Operator>) -> anyhow::Result<()> {
    let listener =
        operator.transport.listen(PORT).with_context(|| format!("cannot listen on port {PORT}"))?;
    let (pods, facts) = (claims::Pods::default(), diagnosis::Recent::default());
    let api = Api::new(Arc::new(Kubernetes { operator: Arc::clone(&operator), pods, facts }));
    tokio::spawn(async move { tokio::join!(accept(listener, &api, &operator), api.keep_history()) });
    Ok(())
}

async fn accept(listener: TcpListener, api: &Arc<Api>, operator: &Arc<Operator>) {
    let [forwarded, others] = [CONNECTIONS_MAX; 2].map(|seats| Arc::new(Semaphore::new(seats)));
    loop {
        let (stream, from) = next_connection(|context| listener.poll_accept(context)).await;
        let seats = if from.ip().to_canonical().is_loopback() { &forwarded } else { &others };
        let Ok(seat) = Arc::clone(seats).try_acquire_owned() else { continue };
        let (api, operator) = (Arc::clone(api), Arc::clone(operator));
        tokio::spawn(async move {
            if let Err(error) = connection(stream, api, operator).await {
                tracing::debug!(%error, "a connection to the API ended");
            }
            drop(seat);
        });
    }
}

async fn connection(stream: TcpStream, api: Arc<Api>, operator: Arc<Operator>) -> anyhow::Result<()> {
    stream.set_nodelay(true)?;
    let tls = operator.issuer.credentials().context(NO_CLUSTER)?.server_for_newcomers()?;
    let stream = tokio::time::timeout(IDLE, TlsAcceptor::from(tls).accept(stream)).await??;
    let handle = move |request| {
        let reply = respond(Arc::clone(&api), Arc::clone(&operator), request);
        async move { reply.await.unwrap_or_else(HttpError::into_reply) }
    };
    Ok(serve_connection(stream, IDLE, handle).await?)
}

async fn respond(
    api: Arc<Api>,
    operator: Arc<Operator>,
    request: Request<Incoming>,
) -> Result<Reply, HttpError> {
    let page = admin_api::console::asset(request.uri().path()).filter(|_| request.method() == Method::GET);
    if let Some(response) = page.or_else(|| admin_api::console::refuse_foreign_origin(request.headers())) {
        return Ok(response.map(Either::Left));
    }
    let caller = tokens::authenticate(&operator, request.headers()).await?;
    let call = Call::read(request).await?;
    Ok(api.answer(caller, call).await)
}

/// An entry of the trust bundle in a namespace, if there is one.
pub async fn trusted(client: &kube::Client, namespace: &str, key: &str) -> Result<Option<String>, ApiError> {
    let api = kube::Api::<ConfigMap>::namespaced(client.clone(), namespace);
    let labels =
        ListParams::default().labels("app.kubernetes.io/name=holdfast,app.kubernetes.io/component=trust");
    let found = api.list(&labels).await.map_err(|why| ApiError::new::<ConfigMap>("list", "objects", why))?;
    Ok(found.items.into_iter().find_map(|bundle| bundle.data?.remove(key)))
}

/// Gives a standby operator the addresses of the metadata replicas. Returns false if there are none yet.
pub async fn find_replicas(operator: &Operator) -> Result<bool, ApiError> {
    let listed = trusted(&operator.client, &operator.settings.namespace, "replicas").await?;
    let Some((listed, service)) = listed.zip(operator.issuer.metadata_client()) else { return Ok(false) };
    service.set_addresses(listed.split(',').filter_map(|at| at.parse().ok()).collect());
    Ok(true)
}

async fn cluster(operator: &Operator) -> Result<Cluster, HttpError> {
    let api = kube::Api::<Cluster>::namespaced(operator.client.clone(), &operator.settings.namespace);
    let all = with_timeout(api.list(&ListParams::default())).await.map_err(unlisted::<Cluster>)?;
    let oldest = all.items.into_iter().min_by_key(|cluster| cluster.metadata.creation_timestamp.clone());
    oldest.ok_or_else(|| HttpError::unavailable(NO_CLUSTER))
}

fn unlisted<K: Resource<DynamicType = ()>>(why: kube::Error) -> HttpError {
    HttpError::unavailable(ApiError::new::<K>("list", "objects", why))
}

fn leader(operator: &Operator) -> Result<Arc<MetadataClient>, HttpError> {
    operator.issuer.metadata_client().ok_or_else(|| HttpError::unavailable(NO_CLUSTER))
}

/// The metadata leader together with the API server.
struct Kubernetes {
    operator: Arc<Operator>,
    pods: claims::Pods,
    facts: diagnosis::Recent,
}

#[async_trait::async_trait]
impl Backend for Kubernetes {
    fn installation(&self) -> Installation {
        let options = KubeOptions {
            namespace: Some(self.operator.settings.namespace.clone()),
            ..KubeOptions::default()
        };
        Installation {
            platform: Platform::Kubernetes,
            command: "kubectl holdfast".to_owned(),
            flags: options.flags(),
        }
    }

    async fn send(&self, call: Call) -> Result<Reply, HttpError> {
        leader(&self.operator)?.forward(call).await
    }

    async fn findings(&self, overview: &Overview, listing: Listing) -> Vec<Finding> {
        let facts = self.facts.get(&self.operator).await;
        let Installation { command, flags, .. } = self.installation();
        doctor::examine(
            &doctor::Facts { overview, kubernetes: Some(&facts), command: &command, flags: &flags },
            listing,
        )
    }

    async fn admin(&self, call: AdminCall) -> Result<AdminAnswer, HttpError> {
        match call.request {
            AdminRequest::Ca(request) => {
                Ok(ca_rotation::handle(&cluster(&self.operator).await?, &self.operator, request).await)
            }
            AdminRequest::Token(_) => {
                Ok(AdminAnswer::refused("on Kubernetes, nodes join by themselves and need no token"))
            }
            AdminRequest::WrappedKeys(_) => {
                Ok(AdminAnswer::refused("only the operator handles wrapped keys"))
            }
            _ => resources::carry_out(&self.operator, call).await,
        }
    }

    async fn volume_of(&self, namespace: &str, claim: &str) -> Result<String, HttpError> {
        claims::volume_of(&self.operator, namespace, claim).await
    }

    async fn claim_spec(&self, claim: &str) -> Result<ClaimSpec, HttpError> {
        objects::claim_spec(&self.operator, claim).await
    }

    async fn change_claim(&self, request: ClaimRequest) -> Result<(), HttpError> {
        claim_plan::carry_out(&self.operator, request).await
    }

    async fn plan_claim(&self, request: ClaimRequest) -> Result<serde_json::Value, HttpError> {
        Ok(serde_json::json!(claim_plan::plan(&self.operator, request).await?))
    }

    async fn storage_classes(&self) -> Result<Vec<StorageClassReport>, HttpError> {
        objects::storage_classes(&self.operator).await
    }

    async fn gateways(&self) -> Result<Vec<GatewayReport>, HttpError> {
        objects::gateways(&self.operator).await
    }

    async fn deleted_claims(&self) -> Result<Vec<DeletedClaim>, HttpError> {
        let (client, namespace) = (self.operator.client.clone(), &self.operator.settings.namespace);
        trash::claims(client, namespace).await.map_err(HttpError::unavailable)
    }

    async fn complete(&self, overview: &mut Overview) {
        overview.platform = Platform::Kubernetes;
        overview.namespace = Some(self.operator.settings.namespace.clone());
        if let Err(failure) = claims::add(&self.operator, &self.pods, overview).await {
            overview.errors.push(failure.why);
        }
    }

    async fn announce(&self, caller: &Caller, what: &str, succeeded: bool) {
        let Ok(cluster) = cluster(&self.operator).await else { return };
        let (client, object) = (&self.operator.client, cluster.object_ref(&()));
        let message = format!("{}: {what:.EVENT_MAX$}", caller.author());
        match succeeded {
            true => events::inform(client, object, "AdminChange", message).await,
            false => events::warn(client, object, "AdminChangeFailed", message).await,
        }
    }
}
