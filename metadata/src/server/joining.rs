//! A replica's part in joining by token: it passes requests for certificates to the leader's issuer, and checks in itself.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::ensure;
use enroll::join::{Call, Grant, Refusal, Registrar, serve};
use identity::Name;
use remote::Replicas;
use rpc::{BoxFuture, Limits};
use status::admin::{AdminAnswer, AdminCall};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};

use super::issuer::Issuer;
use super::peers::ReplicaAddresses;
use super::{MetadataPages, ServerOptions};
use crate::backend::replicas::NO_LEADER;
use crate::backend::to_its_end;

/// Adds the replicas that a leader has named. Returns whether there are any, in which case no new group may be begun.
pub(super) fn add_known_replicas(
    places: &mut ReplicaAddresses,
    options: &ServerOptions,
) -> anyhow::Result<bool> {
    let Some(membership) = &options.membership else { return Ok(false) };
    ensure!(
        !places.own.is_empty(),
        "other nodes cannot reach this replica at a wildcard address; set --advertise to its own address"
    );
    let known = membership.addresses()?;
    for at in &known {
        if *at != places.own && !places.others.contains(at) {
            places.others.push(at.clone());
        }
    }
    Ok(!known.is_empty())
}

/// Starts answering `connections`, and checking in.
pub(super) fn start(
    options: &ServerOptions,
    places: &ReplicaAddresses,
    connections: mpsc::Receiver<TcpStream>,
    pages: &Arc<MetadataPages>,
) {
    // On Kubernetes, only the operator talks to processes without a certificate.
    if options.enroll.is_some() {
        return;
    }
    let who = &pages.common.who;
    tokio::spawn(serve(connections, options.certs.clone(), Arc::clone(who), pages.clone()));
    if let Some(membership) = options.membership.clone() {
        tokio::spawn(membership.keep(Arc::clone(who), vec![places.own.clone()], watch::Sender::default()));
    }
}

impl MetadataPages {
    async fn issuer_and_leader(&self) -> (Option<Arc<Issuer>>, Option<String>) {
        let issuer = self.leading.read().await.as_ref().map(|leading| Arc::clone(&leading.issuer));
        (issuer, self.replica.standing().borrow().leader.clone())
    }

    /// Answers a request about tokens or the CA. A follower forwards it, so that a command can follow a rotation through
    /// a change of leader.
    pub(super) async fn ask_issuer(&self, call: AdminCall) -> AdminAnswer {
        let leader = match self.issuer_and_leader().await {
            (Some(issuer), _) => return to_its_end(issuer.admin(call)).await,
            (None, Some(leader)) => leader,
            (None, None) => return AdminAnswer::later(NO_LEADER),
        };
        let forwarded = async {
            let peers = Replicas::new(Arc::clone(&self.common.who), Limits::default());
            anyhow::Ok(admin_api::decode::answer(&peers.admin(&leader, serde_json::to_vec(&call)?).await?)?)
        };
        forwarded.await.unwrap_or_else(|error| {
            AdminAnswer::later(format!("the leader at {leader} did not answer ({error}); try again"))
        })
    }
}

impl Registrar for MetadataPages {
    fn answer(
        self: Arc<Self>,
        peer: Option<Name>,
        volumes: BTreeSet<u32>,
        call: Call,
    ) -> BoxFuture<Result<Grant, Refusal>> {
        Box::pin(async move {
            match self.issuer_and_leader().await {
                (Some(issuer), _) => issuer.answer(peer, volumes, call).await,
                (None, Some(leader)) => Err(Refusal::Elsewhere(leader)),
                (None, None) => Err(Refusal::Later(NO_LEADER.to_owned())),
            }
        })
    }
}
