//! Chooses the metadata partition of a new volume. The claims of a namespace share one, because a group snapshot cannot
//! span partitions, unless their StorageClass has `spreadMetadata`.

use std::sync::Arc;

use k8s_api::Volume;
use types::Tier;
use volume_api::PartitionChoice;

use crate::Operator;
use crate::metadata_client::MetadataError;
use crate::namespace_limits::usage::owner;

/// The partition for a resource's volume, or `None` if it has no claim.
pub async fn choose(volume: &Volume, operator: &Operator) -> Result<Option<PartitionChoice>, MetadataError> {
    if volume.spec.spread_metadata {
        return Ok(Some(PartitionChoice::Spread));
    }
    let Some(namespace) = owner(volume) else { return Ok(None) };
    let all = operator.caches.volumes.all().await;
    let all = all
        .map_err(|error| MetadataError::unavailable(format!("the volume's partition is unknown: {error}")))?;
    Ok(Some(among(namespace, &all)))
}

/// Follows the oldest volume of the namespace, because a key leads elsewhere once partitions have been added. Volumes that
/// use the bucket count last: release 0.2 put them in partition 0, wherever the others were.
fn among(namespace: &str, all: &[Arc<Volume>]) -> PartitionChoice {
    let neighbors = all
        .iter()
        .filter(|one| !one.spec.erase && !one.spec.spread_metadata && owner(one) == Some(namespace));
    let ranked = neighbors.filter_map(|one| {
        let id = u32::try_from(one.status.as_ref()?.volume_id?).ok()?;
        let uses_bucket = one.spec.options().is_ok_and(|options| options.tier != Tier::Local);
        Some((uses_bucket, one.metadata.creation_timestamp.as_ref().map(|time| time.0), id))
    });
    match ranked.min() {
        Some((_, _, id)) => PartitionChoice::Beside(id),
        None => PartitionChoice::Key(namespace.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use k8s_api::Volume;
    use serde_json::{Value, json};
    use volume_api::PartitionChoice;

    use super::choose;
    use crate::mock_api::MockApi;

    /// A resource from this day of a month. Its ID is lower the newer it is.
    fn resource(claim: &str, day: u32, tier: &str) -> Value {
        json!({
            "metadata": {"name": format!("v{day}"), "creationTimestamp": format!("2026-01-{day:02}T00:00:00Z")},
            "spec": {"capacity": "1Gi", "claim": claim, "tier": tier},
            "status": {"volumeID": 100 - day},
        })
    }

    #[tokio::test]
    async fn the_claims_of_a_namespace_share_a_partition() {
        let (api, operator) = MockApi::start().await;
        let mut new = Volume::default();
        assert_eq!(choose(&new, &operator).await.expect("no request"), None);
        new.spec.claim = Some("shop/new".to_owned());
        api.fail("GET volumes");
        choose(&new, &operator).await.expect_err("the other volumes are unknown");

        let (mut pending, mut erased) = (resource("shop/a", 1, "local"), resource("shop/b", 2, "local"));
        pending["status"] = Value::Null;
        erased["spec"]["erase"] = json!(true);
        let mut spread = resource("shop/s", 7, "local");
        spread["spec"]["spreadMetadata"] = json!(true);
        let own: Volume = serde_json::from_value(spread.clone()).expect("a resource");
        assert_eq!(choose(&own, &operator).await.expect("no request"), Some(PartitionChoice::Spread));
        let mut all = vec![pending, erased, spread];
        for (added, expected) in [
            (resource("shopping/c", 3, "local"), PartitionChoice::Key("shop".to_owned())),
            (resource("shop/d", 4, "mirror"), PartitionChoice::Beside(96)),
            (resource("shop/e", 5, "local"), PartitionChoice::Beside(95)),
            (resource("shop/f", 6, "local"), PartitionChoice::Beside(95)),
        ] {
            all.push(added);
            api.list("volumes", json!(all));
            assert_eq!(choose(&new, &operator).await.expect("a choice"), Some(expected));
        }
    }
}
