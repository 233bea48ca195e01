//! The work of operators that do not lead: they sign certificates, since the Service for enrollment selects all operators.

use std::time::Duration;

use k8s_api::Cluster;
use kube::api::ListParams;
use kube::{Api, ResourceExt};

use crate::Operator;
use crate::api::{ApiError, with_timeout};
use crate::cluster::{ReconcileError, authority};

/// The polling interval of the authority's Secret: until it exists, and after that.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);

/// Signs certificates with the authority that the leader has created; does not return.
pub async fn run(operator: &Operator) {
    loop {
        let pause = match open(operator).await {
            Ok(true) => RESYNC_INTERVAL,
            Ok(false) => RETRY_INTERVAL,
            Err(error) => {
                tracing::debug!(%error, "the certificate authority cannot be opened yet");
                RETRY_INTERVAL
            }
        };
        tokio::time::sleep(pause).await;
    }
}

/// Opens the authority; false if there is none yet.
async fn open(operator: &Operator) -> Result<bool, ReconcileError> {
    let api: Api<Cluster> = Api::namespaced(operator.client.clone(), &operator.settings.namespace);
    let all = with_timeout(api.list(&ListParams::default())).await;
    let all = all.map_err(|cause| ApiError::new::<Cluster>("list", "of this namespace", cause))?;
    for cluster in all.items {
        if let Some(authority) = authority::find(&cluster, operator).await? {
            operator.issuer.start(authority, &cluster.name_any()).await?;
            return Ok(true);
        }
    }
    Ok(false)
}
