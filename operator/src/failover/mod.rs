//! Pod failover. When a node fails, the operator deletes its pods that use Holdfast volumes, so that their controllers
//! recreate them elsewhere. Kubernetes alone takes minutes to do this, and never does it for a StatefulSet.
//!
//! A node counts as lost only when two signals agree: its kubelet has stopped renewing its Lease ([`leases`]), and the
//! metadata service cannot hear its client and has closed its sessions. [`pods`] selects the pods, [`rounds`] deletes
//! them, and [`taint`] keeps new pods off the node.
//!
//! The first signal is enough for S3 and NFS gateways and for the replicator, whose predecessors cannot harm them.

mod leases;
mod pods;
mod rounds;
mod taint;

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::coordination::v1::Lease;
use parking_lot::{Mutex, MutexGuard};

use crate::Operator;
use crate::api::{ApiError, with_timeout};
use crate::failover::leases::{Leases, Nodes};

/// Up to this many Leases are read one by one in a round. For more, one list is cheaper.
const READS_MAX: usize = 16;

/// How often the Leases and the pods on lost nodes are examined.
const INTERVAL: Duration = Duration::from_secs(2);

/// The Leases of all nodes, as this operator has observed them.
#[derive(Default)]
pub struct NodeLeases(Mutex<Leases>);

impl NodeLeases {
    /// Sets the names of the nodes in each data center of stretch mode.
    pub fn set_data_centers(&self, data_centers: Vec<BTreeSet<String>>) {
        self.leases().data_centers = data_centers;
    }

    fn leases(&self) -> MutexGuard<'_, Leases> {
        self.0.lock()
    }

    fn now(&self) -> Nodes {
        self.leases().nodes(Instant::now())
    }
}

/// Observes the node Leases. Never returns. Standby operators do this too, so a new leader knows immediately which nodes
/// are lost.
pub async fn observe(operator: &Operator) {
    if !operator.settings.failover {
        return pending().await;
    }
    tokio::join!(operator.caches.leases.keep(), examine(operator));
}

async fn examine(operator: &Operator) {
    loop {
        let asked = Instant::now();
        let listed = current(operator, asked).await;
        let answered = Instant::now();
        match listed {
            Ok(all) => operator.nodes.leases().note(asked, answered, &all),
            Err(error) => {
                let was_known = operator.nodes.leases().forget();
                if was_known {
                    let why = error.to_string();
                    tracing::warn!(
                        why,
                        "cannot read node Leases; pod failover is paused until they can be observed again"
                    );
                }
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// All Leases. A stalled watch looks like a silent node, so those that are overdue come from the API server, which has every
/// renewal that was finished before.
async fn current(operator: &Operator, asked: Instant) -> Result<Vec<Arc<Lease>>, ApiError> {
    let (cache, doubtful) = (&operator.caches.leases, operator.nodes.leases().doubtful(asked));
    let Some(mut all) = cache.cached().filter(|_| (1..=READS_MAX).contains(&doubtful.len())) else {
        return with_timeout(cache.list())
            .await
            .map_err(|why| ApiError::new::<Lease>("list", "objects", why));
    };
    let read = futures_util::future::try_join_all(doubtful.iter().map(|node| cache.read(node))).await?;
    all.retain(|lease| lease.metadata.name.as_ref().is_none_or(|name| !doubtful.contains(name)));
    all.extend(read.into_iter().flatten().map(Arc::new));
    Ok(all)
}

/// Whether a node that counts as lost has still not renewed its Lease, according to the API server.
async fn is_still_lost(node: &str, operator: &Operator) -> Result<bool, ApiError> {
    let lease = operator.caches.leases.read(node).await?;
    let is_silent = lease.is_some_and(|lease| operator.nodes.leases().is_unchanged(node, &lease));
    Ok(is_silent && operator.nodes.now().lost.contains(node))
}

/// Moves pods off lost nodes. Only the leader runs this. Never returns.
pub async fn run(operator: &Operator) {
    match operator.settings.failover {
        true => rounds::run(operator).await,
        false => pending().await,
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use serde_json::{Value, json};

    use super::{current, is_still_lost};
    use crate::mock_api::{MockApi, until};

    const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";

    fn lease(node: &str, second: u64) -> Value {
        let spec = json!({"renewTime": format!("2026-01-01T00:00:{second:02}.000000Z")});
        json!({"metadata": {"name": node}, "spec": spec})
    }

    #[tokio::test]
    async fn a_stalled_watch_does_not_make_a_node_silent() {
        let (api, operator) = MockApi::start().await;
        api.list(LEASES, json!([lease("alive", 0), lease("dead", 0)]));
        let checks = async {
            until(|| operator.caches.leases.cached().is_some()).await;
            let (began, mut lost) = (Instant::now(), Vec::new());
            // The watch delivers none of these renewals.
            for second in (0..60).step_by(2) {
                api.list(LEASES, json!([lease("alive", second / 10 * 10), lease("dead", 0)]));
                let now = began + Duration::from_secs(second);
                let all = current(&operator, now).await.expect("Leases");
                operator.nodes.leases().note(now, now, &all);
                lost.extend(operator.nodes.leases().nodes(now).lost);
            }
            lost.dedup();
            assert_eq!(lost, ["dead"]);
            assert!(is_still_lost("dead", &operator).await.expect("a read"));
            api.list(LEASES, json!([lease("dead", 59)]));
            assert!(!is_still_lost("dead", &operator).await.expect("a read"));
            api.fail(&format!("GET {LEASES}"));
            current(&operator, began).await.expect_err("the cache alone is no answer");
        };
        tokio::select! {
            () = operator.caches.leases.keep() => unreachable!(),
            () = checks => {}
        }
    }
}
