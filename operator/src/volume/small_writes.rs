//! Tells a claim with an event that its volume would be faster in the mode `cached`. `doctor` has the same hint.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use admin_api::{Call, parse, routes};
use doctor::SmallWrites;
use k8s_api::Volume;
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume};
use serde::Deserialize;
use status::overview::ClaimMount;
use types::Consistency;

use super::health::{claims_by_handle, identify};
use crate::{Operator, events};

/// The pause between two rounds. Mounts report their last minute.
const INTERVAL: Duration = Duration::from_secs(60);

/// The least time between two events about a volume. Kubernetes usually keeps an event for as long.
const REPEAT_AFTER: Duration = Duration::from_secs(3600);

/// The most volumes that one round reports.
const EVENTS_MAX: usize = 100;

/// A subset of [`status::overview::Overview`].
#[derive(Deserialize)]
struct Overview {
    claims: Vec<Mounted>,
}

/// A subset of [`status::overview::Claim`].
#[derive(Deserialize)]
struct Mounted {
    details: Details,
    mounts: Vec<ClaimMount>,
}

/// A subset of [`status::volume::VolumeReport`].
#[derive(Deserialize)]
struct Details {
    id: u32,
}

/// Creates the events. Never returns.
pub async fn follow(operator: &Operator) {
    let mut told = Told::default();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let caches = &operator.caches;
        let Some((volumes, pvs)) = caches.volumes.cached().zip(caches.persistent_volumes.cached()) else {
            continue;
        };
        let claims = told.candidates(&volumes, &pvs, Instant::now());
        let Some(service) = operator.issuer.metadata_client().filter(|_| !claims.is_empty()) else {
            continue;
        };
        let overview = async { parse::<Overview>(service.forward(Call::get(routes::OVERVIEW)).await?).await };
        match overview.await {
            Ok(overview) => told.report(&claims, &overview, Instant::now(), operator).await,
            Err(error) => {
                tracing::debug!(error = error.why, "cannot look up the writes of the volumes; will retry")
            }
        }
    }
}

/// Claims by the IDs of their volumes.
type Claims = HashMap<u32, Vec<ObjectReference>>;

/// The time of the last event about each volume.
#[derive(Default)]
struct Told(HashMap<u32, Instant>);

impl Told {
    /// The `ReadWriteMany` claims in the mode `strict` that have had no event lately.
    fn candidates(&mut self, volumes: &[Arc<Volume>], pvs: &[Arc<PersistentVolume>], now: Instant) -> Claims {
        self.0.retain(|_, at| now.duration_since(*at) < REPEAT_AFTER);
        let is_shared = |pv: &&Arc<PersistentVolume>| {
            pv.spec
                .iter()
                .flat_map(|spec| spec.access_modes.iter().flatten())
                .any(|mode| mode == "ReadWriteMany")
        };
        let shared: Vec<Arc<PersistentVolume>> = pvs.iter().filter(is_shared).cloned().collect();
        let by_handle = claims_by_handle(&shared);
        let mut claims = Claims::new();
        for (id, status) in volumes.iter().filter_map(|volume| identify(volume)) {
            if status.consistency.as_deref() == Some(Consistency::Strict.as_str())
                && !self.0.contains_key(&id)
                && let Some(bound) = status.volume_handle.as_deref().and_then(|handle| by_handle.get(handle))
            {
                claims.insert(id, bound.iter().map(|claim| events::of_claim(claim)).collect());
            }
        }
        claims
    }

    async fn report(&mut self, claims: &Claims, overview: &Overview, now: Instant, operator: &Operator) {
        let mut due = Vec::new();
        for Mounted { details, mounts } in &overview.claims {
            if let Some(bound) = claims.get(&details.id)
                && let Some(cost) = SmallWrites::of(mounts)
            {
                due.push((details.id, bound, cost));
            }
        }
        due.truncate(EVENTS_MAX);
        for (id, bound, cost) in due {
            self.0.insert(id, now);
            for claim in bound {
                let message = message(claim, &cost, &operator.settings.namespace);
                events::inform(&operator.client, claim.clone(), "ManySmallWrites", message).await;
            }
        }
    }
}

/// `namespace` is Holdfast's own.
fn message(claim: &ObjectReference, cost: &SmallWrites, namespace: &str) -> String {
    let title = [&claim.namespace, &claim.name].map(|part| part.as_deref().unwrap_or_default()).join("/");
    let (cause, advice, words) = (cost.cause(), SmallWrites::ADVICE, SmallWrites::migration(&title));
    format!("{cause}; {advice}; run: kubectl holdfast {words} -n {namespace}")
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::{Arc, Duration, Instant, Told};
    use crate::mock_api::MockApi;

    #[tokio::test]
    async fn a_strict_shared_claim_is_told_once_an_hour_while_its_writes_last() {
        let (api, operator) = MockApi::start().await;
        let (mut volumes, mut pvs) = (Vec::new(), Vec::new());
        for (id, mode, access) in
            [(1, "strict", "ReadWriteMany"), (2, "cached", "ReadWriteMany"), (3, "strict", "ReadWriteOnce")]
        {
            let handle = format!("v1.c.{id}");
            let status = json!({"volumeID": id, "volumeHandle": handle, "consistency": mode});
            let volume = json!({"metadata": {"name": "v"}, "spec": {"capacity": "1Gi"}, "status": status});
            volumes.push(Arc::new(from_value(volume).expect("a Volume")));
            let spec = json!({
                "csi": {"driver": crate::DRIVER, "volumeHandle": handle}, "accessModes": [access],
                "claimRef": {"namespace": "shop", "name": format!("c{id}")},
            });
            let pv = json!({"spec": spec, "status": {"phase": "Bound"}});
            pvs.push(Arc::new(from_value(pv).expect("a PersistentVolume")));
        }
        let (mut told, began) = (Told::default(), Instant::now());
        // The minute, its small writes, whether the leader is asked, and the events.
        for (minute, writes, asks, events) in [
            (0, 0, true, 0),
            (1, 5_000, true, 1),
            (2, 5_000, false, 0),
            (61, 5_000, true, 1),
            (130, 0, true, 0),
        ] {
            let own =
                json!({"writes": writes, "bufferable": writes, "waiting_ms": 50_000, "files": [[1, writes]]});
            let mounts = json!([{"node": "n1", "figures": {"strict_writes": [own]}}]);
            let mounted = [1, 2, 3].map(|id| json!({"details": {"id": id}, "mounts": mounts}));
            let overview = from_value(json!({"claims": mounted})).expect("an overview");
            let now = began + Duration::from_secs(60 * minute);
            let claims = told.candidates(&volumes, &pvs, now);
            told.report(&claims, &overview, now, &operator).await;
            let created = api.changes();
            assert_eq!((!claims.is_empty(), created.len()), (asks, events), "in minute {minute}");
            for event in created.iter().map(|change| &change.body) {
                assert!(
                    event["type"] == "Normal" && event["involvedObject"]["kind"] == "PersistentVolumeClaim"
                );
                let command = "kubectl holdfast migrate shop/c1 --storage-class holdfast-shared";
                assert!(event["message"].as_str().is_some_and(|text| text.contains(command)), "{event}");
            }
        }
    }
}
