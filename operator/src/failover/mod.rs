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

use std::future::pending;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use k8s_openapi::api::coordination::v1::Lease;
use kube::Api;
use kube::api::ListParams;

use crate::Operator;
use crate::api::{reason, with_timeout};
use crate::failover::leases::{Leases, Nodes};

/// The namespace of the Leases that kubelets renew.
const NAMESPACE: &str = "kube-node-lease";

/// The polling interval of Leases, and of the pods on lost nodes.
const INTERVAL: Duration = Duration::from_secs(2);

/// The Leases of all nodes, as this operator has observed them.
#[derive(Default)]
pub struct NodeLeases(Mutex<Leases>);

impl NodeLeases {
    fn leases(&self) -> MutexGuard<'_, Leases> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> Nodes {
        self.leases().nodes(Instant::now())
    }
}

/// Polls the node Leases. Never returns. Standby operators do this too, so a new leader knows immediately which nodes
/// are lost.
pub async fn observe(operator: &Operator) {
    if !operator.settings.failover {
        return pending().await;
    }
    let api: Api<Lease> = Api::namespaced(operator.client.clone(), NAMESPACE);
    loop {
        let asked = Instant::now();
        // Without a resourceVersion the list is not read from a cache: it has every renewal that was finished before.
        let listed = with_timeout(api.list(&ListParams::default())).await;
        let answered = Instant::now();
        match listed {
            Ok(all) => operator.nodes.leases().note(asked, answered, &all.items),
            Err(error) => {
                let was_known = operator.nodes.leases().forget();
                if was_known {
                    let why = reason(&error);
                    tracing::warn!(
                        why,
                        "cannot list node Leases; pod failover is paused until they can be observed again"
                    );
                }
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Moves pods off lost nodes. Only the leader runs this. Never returns.
pub async fn run(operator: &Operator) {
    match operator.settings.failover {
        true => rounds::run(operator).await,
        false => pending().await,
    }
}
