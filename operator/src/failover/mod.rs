//! Failover of pods: when a node is lost, its pods with volumes of Holdfast are deleted, so that their controllers start new ones on other
//! nodes. Kubernetes does that after minutes, and never for a StatefulSet.
//!
//! Two signs have to agree that a node is lost: its kubelet does not renew its Lease ([`leases`]), and the metadata service has not heard
//! its client, whose sessions it closes then. [`pods`] decides which pods are deleted, and [`rounds`] does it. [`taint`] keeps new ones
//! off the node.

mod events;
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

/// Observes the Leases of all nodes; does not return. Every operator does so, so that a new leader knows at once which nodes are lost.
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
                        "the Leases of nodes cannot be listed: no node counts as lost until they were observed anew"
                    );
                }
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Moves pods away from lost nodes; does not return. Only the leader does so.
pub async fn run(operator: &Operator) {
    match operator.settings.failover {
        true => rounds::run(operator).await,
        false => pending().await,
    }
}
