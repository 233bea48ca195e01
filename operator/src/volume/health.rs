//! Shows the health of each volume in `status.health`, and tells its claim about each change with an event.
//!
//! The status records what the claim was last told, so a new operator repeats no event. One lost node can affect thousands of
//! volumes, so each round reports a limited number of changes, the worst first.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_api::{Volume, VolumeStatus};
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use parking_lot::Mutex;
use serde_json::json;
use types::Feature;
use volume_api::VolumeHealth;

use crate::gateway::samba::is_alias;
use crate::provisioner::references::{handle_of, is_bound};
use crate::{Operator, events};

/// The pause between two rounds.
const INTERVAL: Duration = Duration::from_secs(10);

/// The most changes that one round reports.
const CHANGES_MAX: usize = 100;

/// The health that this operator has reported, by volume ID. It is newer than the cached statuses.
#[derive(Default)]
pub struct Reported(Mutex<HashMap<u32, VolumeHealth>>);

impl Reported {
    fn of(&self, id: u32, status: &VolumeStatus) -> VolumeHealth {
        self.0.lock().get(&id).copied().unwrap_or_else(|| shown(status))
    }
}

/// The health in a status.
pub fn shown(status: &VolumeStatus) -> VolumeHealth {
    status.health.as_deref().map(VolumeHealth::named).unwrap_or_default()
}

/// Completes the new status of the ready volume `id`.
pub fn show(id: u32, is_new: bool, status: &mut VolumeStatus, reported: &Reported) {
    let health = match reported.of(id, status) {
        VolumeHealth::Unknown if is_new => VolumeHealth::Healthy,
        VolumeHealth::Unknown => return,
        health => health,
    };
    status.health = Some(health.name().to_owned());
    if health.is_abnormal() && (health > VolumeHealth::Degraded || status.message.is_none()) {
        status.message = Some(health.describe(status.strict_node()));
        status.next_action = advice(health).map(str::to_owned);
    }
}

fn advice(health: VolumeHealth) -> Option<&'static str> {
    match health {
        VolumeHealth::Degraded => {
            Some("`kubectl holdfast status` shows whether the copies are being rebuilt")
        }
        VolumeHealth::Unavailable => Some(
            "bring the node or disk back; if it is gone for good, restore a backup or let the application rebuild its data in a new claim",
        ),
        VolumeHealth::Lost => Some(
            "unless a removed node can return with its disks, restore a backup, or delete the claim so that the application rebuilds its data",
        ),
        VolumeHealth::Healthy | VolumeHealth::Unknown => None,
    }
}

/// How long a volume must differ from its report before a change to `health` counts, so that the restart of an agent causes no event.
fn delay(health: VolumeHealth) -> Duration {
    Duration::from_secs(match health {
        VolumeHealth::Lost => 0,
        VolumeHealth::Degraded => 60,
        VolumeHealth::Unavailable | VolumeHealth::Healthy | VolumeHealth::Unknown => 20,
    })
}

/// Reports changes of health. Never returns.
pub async fn follow(operator: &Operator) {
    // Another operator may have led since these were reported.
    operator.health.0.lock().clear();
    let (mut changes, mut is_supported) = (Changes::default(), false);
    loop {
        tokio::time::sleep(INTERVAL).await;
        let caches = &operator.caches;
        let Some((volumes, pvs)) = caches.volumes.cached().zip(caches.persistent_volumes.cached()) else {
            continue;
        };
        let Some(service) = operator.issuer.metadata_client().filter(|_| !volumes.is_empty()) else {
            continue;
        };
        is_supported = is_supported
            || service.feature_level().await.is_ok_and(|level| Feature::VolumeHealth.is_in(level));
        if !is_supported {
            continue;
        }
        let ids: Vec<u32> = volumes.iter().filter_map(|volume| Some(identify(volume)?.0)).collect();
        match service.health(&ids).await {
            Ok(health) => {
                let actual = ids.into_iter().zip(health).collect();
                changes.report(&volumes, &actual, &pvs, Instant::now(), operator).await;
            }
            Err(error) => {
                tracing::debug!(%error, "cannot look up the health of the volumes; will retry");
                is_supported = false;
            }
        }
    }
}

/// The ID and the status of a volume that exists and is not being erased.
pub(super) fn identify(volume: &Volume) -> Option<(u32, &VolumeStatus)> {
    let status = volume.status.as_ref().filter(|_| !volume.spec.erase)?;
    Some((u32::try_from(status.volume_id?).ok()?, status))
}

/// Since when each volume has differed from its report.
#[derive(Default)]
struct Changes(HashMap<u32, Instant>);

impl Changes {
    async fn report(
        &mut self,
        volumes: &[Arc<Volume>],
        actual: &HashMap<u32, VolumeHealth>,
        pvs: &[Arc<PersistentVolume>],
        now: Instant,
        operator: &Operator,
    ) {
        operator.health.0.lock().retain(|id, _| actual.contains_key(id));
        let (earlier, mut due) = (std::mem::take(&mut self.0), Vec::new());
        for volume in volumes {
            let Some((id, status)) = identify(volume) else { continue };
            let (before, health) =
                (operator.health.of(id, status), actual.get(&id).copied().unwrap_or_default());
            if health.is_unknown() || health == before {
                continue;
            }
            let since = *self.0.entry(id).or_insert(earlier.get(&id).copied().unwrap_or(now));
            if now.duration_since(since) >= delay(health) {
                due.push((volume, id, status, before, health));
            }
        }
        if due.is_empty() {
            return;
        }
        due.sort_by_key(|(_, id, _, before, health)| (Reverse((*health, *before)), self.0.get(id).copied()));
        let claims = claims_by_handle(pvs);
        for (volume, id, status, before, health) in due.into_iter().take(CHANGES_MAX) {
            let (api, name) = (operator.api::<Volume>(), volume.name_any());
            // First, so that the reconcile which the patch causes does not undo it.
            operator.health.0.lock().insert(id, health);
            let patch = Patch::Merge(json!({"status": {"health": health.name()}}));
            if let Err(error) = api.patch_status(&name, &PatchParams::default(), &patch).await {
                tracing::warn!(name, %error, "cannot record the health of a Volume; will retry");
                operator.health.0.lock().insert(id, before);
                continue;
            }
            self.0.remove(&id);
            if health.is_abnormal() || before.is_abnormal() {
                for claim in status
                    .volume_handle
                    .as_deref()
                    .and_then(|handle| claims.get(handle))
                    .into_iter()
                    .flatten()
                {
                    tell(events::of_claim(claim), health, status.strict_node(), operator).await;
                }
            }
        }
    }
}

/// The claims that are bound to each volume.
pub fn claims_by_handle(pvs: &[Arc<PersistentVolume>]) -> HashMap<&str, Vec<&ObjectReference>> {
    let mut claims: HashMap<&str, Vec<&ObjectReference>> = HashMap::new();
    for pv in pvs.iter().filter(|pv| is_bound(pv) && !is_alias(pv)) {
        if let Some((handle, claim)) =
            handle_of(pv).zip(pv.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()))
        {
            claims.entry(handle).or_default().push(claim);
        }
    }
    claims
}

async fn tell(claim: ObjectReference, health: VolumeHealth, node: Option<&str>, operator: &Operator) {
    let (reason, text) = (format!("Volume{}", health.name()), health.describe(node));
    match advice(health) {
        Some(advice) => events::warn(&operator.client, claim, &reason, format!("{text}; {advice}")).await,
        None => events::inform(&operator.client, claim, &reason, text).await,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::{Duration, Instant};

    use k8s_api::{Volume, VolumeStatus};
    use serde_json::{from_value, json};
    use volume_api::VolumeHealth::{self, Degraded, Healthy, Lost, Unavailable, Unknown};

    use super::{CHANGES_MAX, Changes, Operator, show};
    use crate::mock_api::MockApi;

    /// Volumes with the IDs from 1 on, each with a claim. Their cached statuses never change.
    struct Bench {
        api: MockApi,
        operator: Operator,
        volumes: Vec<Arc<Volume>>,
        changes: Changes,
        began: Instant,
    }

    impl Bench {
        async fn start(count: usize, shown: Option<&str>) -> Bench {
            let (api, operator) = MockApi::start().await;
            let volume = |id: usize| {
                let status = json!({"volumeID": id, "volumeHandle": format!("v1.c.{id}"), "health": shown});
                let volume = json!({"metadata": {"name": format!("v{id}")}, "spec": {"capacity": "1Gi"}, "status": status});
                api.reply(&format!("PATCH volumes/v{id}/status"), volume.clone());
                Arc::new(from_value(volume).expect("a Volume"))
            };
            let volumes = (1..=count).map(volume).collect();
            Bench { api, operator, volumes, changes: Changes::default(), began: Instant::now() }
        }

        /// Runs a round at this second, and returns its events as `CLAIM REASON`.
        async fn round(&mut self, second: u64, health: &[VolumeHealth]) -> Vec<String> {
            let pv = |id: usize| {
                let csi = json!({"driver": crate::DRIVER, "volumeHandle": format!("v1.c.{id}")});
                let spec = json!({"csi": csi, "claimRef": {"namespace": "shop", "name": format!("c{id}")}});
                Arc::new(
                    from_value(json!({"spec": spec, "status": {"phase": "Bound"}}))
                        .expect("a PersistentVolume"),
                )
            };
            let pvs: Vec<_> = (1..=health.len()).map(pv).collect();
            let (actual, now) =
                ((1..).zip(health.iter().copied()).collect(), self.began + Duration::from_secs(second));
            self.changes.report(&self.volumes, &actual, &pvs, now, &self.operator).await;
            let event = |change: crate::mock_api::Change| {
                Some(format!(
                    "{} {}",
                    change.body["involvedObject"]["name"].as_str()?,
                    change.body["reason"].as_str()?
                ))
            };
            self.api.changes().into_iter().filter_map(event).collect()
        }
    }

    #[tokio::test]
    async fn a_claim_is_told_once_about_each_change_that_lasts() {
        let mut bench = Bench::start(1, None).await;
        for (second, health, expected) in [
            (0, Healthy, None),
            (20, Healthy, None),
            (30, Degraded, None),
            (80, Healthy, None),
            (90, Degraded, None),
            (150, Degraded, Some("c1 VolumeDegraded")),
            (250, Degraded, None),
            (260, Unknown, None),
            (300, Unknown, None),
            (310, Unavailable, None),
            (330, Unavailable, Some("c1 VolumeUnavailable")),
            (340, Healthy, None),
            (360, Healthy, Some("c1 VolumeHealthy")),
            (370, Lost, Some("c1 VolumeLost")),
            // The removed node returns, and is removed again.
            (380, Healthy, None),
            (400, Healthy, Some("c1 VolumeHealthy")),
            (410, Lost, Some("c1 VolumeLost")),
        ] {
            assert_eq!(bench.round(second, &[health]).await, Vec::from_iter(expected), "at {second} s");
        }
        let mut stale = VolumeStatus { health: Some("Healthy".into()), ..VolumeStatus::default() };
        show(1, false, &mut stale, &bench.operator.health);
        assert!(
            stale.health.as_deref() == Some("Lost") && stale.message.is_some() && stale.next_action.is_some()
        );
    }

    #[tokio::test]
    async fn a_new_operator_repeats_no_event_and_a_failed_report_is_retried() {
        let mut bench = Bench::start(1, Some("Lost")).await;
        assert!(bench.round(0, &[Lost]).await.is_empty());
        let mut bench = Bench::start(1, Some("Healthy")).await;
        bench.api.fail("PATCH volumes/v1/status");
        assert!(bench.round(0, &[Lost]).await.is_empty());
        bench.api.reply("PATCH volumes/v1/status", json!(bench.volumes[0].as_ref()));
        assert_eq!(bench.round(10, &[Lost]).await, ["c1 VolumeLost"]);
    }

    #[tokio::test]
    async fn a_round_is_bounded_and_begins_with_the_worst() {
        let mut bench = Bench::start(CHANGES_MAX + 1, Some("Healthy")).await;
        let mut health = vec![Degraded; CHANGES_MAX + 1];
        assert!(bench.round(0, &health).await.is_empty());
        health[CHANGES_MAX] = Lost;
        let events = bench.round(60, &health).await;
        assert_eq!((events.len(), events[0].as_str()), (CHANGES_MAX, "c101 VolumeLost"));
        assert_eq!(bench.round(70, &health).await, ["c100 VolumeDegraded"]);
    }
}
