//! Sends the grants to the metadata leader, whenever they change and at regular intervals.

use std::sync::Arc;
use std::time::Duration;

use status::access::AccessRequest;
use status::admin::AdminRequest;
use status::node_access::{AccessMode, Grants};
use tokio::time::{Instant, sleep, sleep_until};

use super::rule;
use crate::Operator;
use crate::cluster::oldest;

/// How often unchanged grants are sent. The leader ends no access while they do not arrive.
const CONFIRM: Duration = Duration::from_secs(15);

/// The pause after a failure, and while a cache is not in sync.
const RETRY: Duration = Duration::from_secs(1);

/// The shortest time between two computations.
const PAUSE: Duration = Duration::from_millis(50);

/// The pause is at least this many times as long as the computation, which grows with the cluster.
const PAUSE_FACTOR: u32 = 4;

/// Keeps the leader's grants current. Never returns.
pub async fn publish(operator: &Operator) {
    let caches = &operator.caches;
    tokio::join!(caches.consumers.keep(), caches.clusters.keep(), send_changes(operator));
}

async fn send_changes(operator: &Operator) {
    let caches = &operator.caches;
    let (mut pods, mut volumes, mut clusters) =
        (caches.consumers.changes(), caches.persistent_volumes.changes(), caches.clusters.changes());
    let (mut sent, mut due) = (None, Instant::now());
    loop {
        let began = Instant::now();
        let service = operator.issuer.metadata_client();
        let grants = service.as_ref().and_then(|service| current(operator, &service.cluster().to_string()));
        let pause = PAUSE.max(began.elapsed() * PAUSE_FACTOR);
        match service.zip(grants) {
            None => due = began + RETRY,
            Some((_, grants)) if began < due && sent.as_ref() == Some(&grants) => {}
            Some((service, grants)) => {
                let answer = service.admin(AdminRequest::Access(AccessRequest::Grant(grants.clone()))).await;
                if let Err(error) = &answer {
                    // A leader of release 0.3 does not know the request. The status shows how old the grants are.
                    tracing::debug!(%error, "cannot send the grants of nodes; will retry");
                }
                due = Instant::now() + if answer.is_ok() { CONFIRM } else { RETRY };
                sent = Some(grants);
            }
        }
        sleep(pause).await;
        // All of these are cancel safe, and the senders live as long as the operator.
        tokio::select! {
            _ = pods.changed() => {}
            _ = volumes.changed() => {}
            _ = clusters.changed() => {}
            () = sleep_until(due) => {}
        }
    }
}

/// The grants in the cluster with this ID. `None` unless all caches are in sync, because a partial list would end access.
pub(super) fn current(operator: &Operator, cluster: &str) -> Option<Grants> {
    let caches = &operator.caches;
    let (pods, volumes) =
        (caches.consumers.matching(|_| true)?, caches.persistent_volumes.matching(|_| true)?);
    let clusters = caches.clusters.cached()?;
    let settings = oldest(&clusters)?.spec.node_access.clone().unwrap_or_default();
    let (pods, volumes) = (pods.iter().map(Arc::as_ref), volumes.iter().map(Arc::as_ref));
    Some(Grants {
        mode: settings.mode.map(|mode| if mode == "Audit" { AccessMode::Audit } else { AccessMode::Enforce }),
        exempt: settings.exempt_nodes.into_iter().collect(),
        nodes: rule::grants(pods, volumes, cluster, &operator.settings.namespace),
    })
}
