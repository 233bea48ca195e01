//! Standby operators. They sign certificates too, because the enrollment Service selects all operator pods.

use std::time::Duration;

use k8s_api::Cluster;
use kube::api::ListParams;
use kube::{Api, ResourceExt};

use crate::Operator;
use crate::api::{ApiError, with_timeout};
use crate::cluster::{ReconcileError, authority};

/// How often to look for the CA's Secret until it exists.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How often to check whether the Secret has changed.
pub const RESYNC_INTERVAL: Duration = Duration::from_secs(5);

/// Signs certificates with the CA that the leader created. Never returns.
pub async fn run(operator: &Operator) {
    loop {
        let pause = match load_ca(operator).await {
            Ok(true) => RESYNC_INTERVAL,
            Ok(false) => RETRY_INTERVAL,
            Err(error) => {
                tracing::debug!(%error, "cannot load the CA; will retry");
                RETRY_INTERVAL
            }
        };
        tokio::time::sleep(pause).await;
    }
}

/// Loads the CA and starts signing. Returns false if no CA exists yet.
async fn load_ca(operator: &Operator) -> Result<bool, ReconcileError> {
    let api: Api<Cluster> = Api::namespaced(operator.client.clone(), &operator.settings.namespace);
    let all = with_timeout(api.list(&ListParams::default())).await;
    let all = all.map_err(|cause| ApiError::new::<Cluster>("list", "objects in this namespace", cause))?;
    for cluster in all.items {
        if let Some(authority) = authority::find(&cluster, operator).await? {
            operator.issuer.start(authority, &cluster.name_any()).await?;
            return Ok(crate::admin::find_replicas(operator).await?);
        }
    }
    Ok(false)
}
