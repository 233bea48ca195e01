//! The Secret that stores the cluster's CA, and with it the cluster ID.

use std::collections::BTreeSet;

use anyhow::Context;
use identity::Authority;
use k8s_api::Cluster;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::Api;
use kube::api::PostParams;
use uuid::Uuid;

use crate::Operator;
use crate::api::ApiError;
use crate::cluster::status::Blocked;
use crate::cluster::{ReconcileError, build, metadata_volumes};

/// The cluster's certificate authority, if its Secret exists.
pub async fn find(cluster: &Cluster, operator: &Operator) -> Result<Option<Authority>, ReconcileError> {
    let name = build::name(cluster, "ca");
    let found = secrets(operator).get_opt(&name).await;
    let found = found.map_err(|why| ApiError::new::<Secret>("get", &name, why))?;
    let Some(secret) = found else { return Ok(None) };
    let text = |key: &str| {
        let bytes = secret.data.as_ref().and_then(|data| data.get(key));
        bytes.map(|bytes| String::from_utf8_lossy(&bytes.0).into_owned()).unwrap_or_default()
    };
    let authority = Authority::parse(&text("ca.crt"), &text("ca.key"));
    Ok(Some(authority.with_context(|| format!("cannot load the CA from Secret {name}"))?))
}

/// Like [`find`], but creates the CA if it does not exist.
pub async fn find_or_create(cluster: &Cluster, operator: &Operator) -> Result<Authority, ReconcileError> {
    let (name, api) = (build::name(cluster, "ca"), secrets(operator));
    if let Some(authority) = find(cluster, operator).await? {
        let there = authority.cluster().to_string();
        return match cluster.spec.cluster_id.as_ref().filter(|asked| **asked != there) {
            None => Ok(authority),
            Some(asked) => Err(ReconcileError::Blocked(Blocked {
                reason: "OtherCluster",
                message: format!("spec.clusterID is {asked}, but Secret {name} belongs to cluster {there}"),
                next: format!(
                    "if {asked} is the correct cluster, run: kubectl -n {} delete secret {name}",
                    operator.settings.namespace
                ),
            })),
        };
    }
    let id = match choose_id(
        cluster.spec.cluster_id.as_deref(),
        &metadata_volumes::existing_cluster_ids(operator).await?,
    ) {
        Ok(id) => id,
        Err(blocked) => return Err(ReconcileError::Blocked(blocked)),
    };
    let authority = Authority::new(id).context("cannot create the cluster's CA")?;
    let data = [("ca.crt", authority.certificate().to_owned()), ("ca.key", authority.key())];
    // Without an owner reference, so that it outlives the Cluster.
    let secret = Secret {
        metadata: build::object_meta(cluster, name.clone(), "identity"),
        data: Some(data.map(|(key, text)| (key.to_owned(), ByteString(text.into_bytes()))).into()),
        ..Secret::default()
    };
    // This fails if another operator created the Secret first. The next reconcile then reads it.
    let made = api.create(&PostParams::default(), &secret).await;
    made.map_err(|why| ApiError::new::<Secret>("create", &name, why))?;
    tracing::info!(cluster = %id, "created the cluster's CA");
    Ok(authority)
}

fn secrets(operator: &Operator) -> Api<Secret> {
    Api::namespaced(operator.client.clone(), &operator.settings.namespace)
}

/// Chooses the ID for a new Cluster: `spec.clusterID`, else the ID of the cluster whose data remains, else a new ID.
fn choose_id(asked: Option<&str>, left: &BTreeSet<Uuid>) -> Result<Uuid, Blocked> {
    if let Some(asked) = asked.and_then(|asked| asked.parse().ok()) {
        return Ok(asked);
    }
    let mut all = left.iter();
    match (all.next(), all.next()) {
        (None, _) => Ok(Uuid::new_v4()),
        (Some(one), None) => Ok(*one),
        _ => {
            let all: Vec<String> = left.iter().map(ToString::to_string).collect();
            Err(Blocked {
                reason: "SeveralClusters",
                message: format!("found data from more than one earlier cluster: {}", all.join(", ")),
                next: "set spec.clusterID to the ID of the cluster to adopt".to_owned(),
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::choose_id;
    use uuid::Uuid;

    #[test]
    fn a_cluster_goes_on_with_what_one_left() {
        let [one, two] = [Uuid::from_u128(1), Uuid::from_u128(2)];
        let id = |asked: Option<Uuid>, left: &[Uuid]| {
            choose_id(asked.map(|id| id.to_string()).as_deref(), &left.iter().copied().collect())
        };
        assert_eq!(id(None, &[one]).expect("the only one"), one);
        assert_eq!(id(Some(two), &[one]).expect("as asked"), two);
        assert!(![one, two].contains(&id(None, &[]).expect("a new one")));
        let blocked = id(None, &[one, two]).expect_err("it is ambiguous");
        assert!(
            blocked.message.contains(&one.to_string()) && blocked.next.contains("clusterID"),
            "{blocked:?}"
        );
    }
}
