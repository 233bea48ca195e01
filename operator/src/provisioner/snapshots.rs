//! Turns the CSI controller's snapshot requests into Snapshot resources.
//!
//! A snapshot need not have a resource: it may be scheduled, or its namespace may have been deleted. A request that names
//! such a snapshot creates a resource that adopts it by its handle. Other listings show only snapshots with a resource.

use k8s_api::{Quantity, Snapshot, SnapshotSpec};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::jiff::Timestamp;
use kube::api::{ListParams, Patch, PatchParams, PostParams};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};
use volume_api::{Answer, ErrorCode, Refusal, SIZE_STEP};

use super::deletion::Origin;
use super::{Provisioner, Reconciled, api_failure, refusal_in, resource_name};
use crate::cache::list;
use crate::handle;
use crate::snapshot::label;

/// The most snapshots in one reply, which must fit in one packet.
const LISTED_MAX: u32 = 256;

/// The annotation whose change makes the operator check a group again.
const MEMBER_DELETED: &str = "holdfast.io/member-deleted";

impl Reconciled for Snapshot {
    fn message(self) -> Option<String> {
        self.status?.message
    }

    fn refusal(&self) -> Option<Refusal> {
        refused(self)
    }

    fn is_erasing(&self) -> bool {
        self.spec.erase
    }
}

impl Provisioner {
    fn snapshots(&self) -> Api<Snapshot> {
        Api::namespaced(self.client.clone(), &self.namespace)
    }

    pub(super) async fn take_snapshot(&self, name: &str, volumes: &[u32]) -> Result<Answer, Refusal> {
        let spec = SnapshotSpec {
            volumes: volumes.iter().map(|id| (*id).into()).collect(),
            ..SnapshotSpec::default()
        };
        let mut snapshots = self.realize(&resource_name(name), spec).await?;
        for snapshot in &mut snapshots {
            snapshot.bytes = self.restore_size(snapshot.volume, snapshot.bytes).await;
        }
        Ok(Answer::Snapshots { snapshots })
    }

    /// The size to report for a snapshot of `bytes`: the request of the volume's claim, if it was only rounded up.
    ///
    /// csi-provisioner refuses a restore that requests less, so a claim of `100M` could not be restored as `100M`.
    async fn restore_size(&self, volume: u32, bytes: u64) -> u64 {
        let requested = self.requested_bytes(volume).await;
        requested
            .filter(|requested| requested.checked_next_multiple_of(SIZE_STEP) == Some(bytes))
            .unwrap_or(bytes)
    }

    async fn requested_bytes(&self, volume: u32) -> Option<u64> {
        let claim = self.find(volume).await.ok()??.spec.claim?;
        let (namespace, name) = claim.split_once('/')?;
        let claims: Api<PersistentVolumeClaim> = Api::namespaced(self.client.clone(), namespace);
        let mut requests = claims.get(name).await.ok()?.spec?.resources?.requests?;
        Quantity::Text(requests.remove("storage")?.0).bytes()
    }

    /// Lists the snapshot `number` of a volume, if it exists.
    pub(super) async fn find_snapshot(&self, volume: u32, number: u64) -> Result<Answer, Refusal> {
        let owners = self.owners(volume, number).await?;
        let mut snapshots = match owners.first() {
            Some(owner) => members(owner),
            None => {
                let (name, spec) = self.adoption(volume, number).await?;
                match self.realize(&name, spec).await {
                    Err(refusal) if refusal.kind == ErrorCode::NotFound => Vec::new(),
                    found => found?,
                }
            }
        };
        snapshots.retain(|snapshot| snapshot.volume == volume);
        Ok(Answer::Snapshots { snapshots })
    }

    pub(super) async fn list_snapshots(
        &self,
        volume: Option<u32>,
        name: Option<&str>,
        after: (u32, u64),
        most: u32,
    ) -> Result<Answer, Refusal> {
        let resources = self.select(&volume.map(label).unwrap_or_default()).await?;
        let mut snapshots: Vec<_> = resources.iter().flat_map(members).collect();
        snapshots.retain(|one| {
            (one.volume, one.number) > after
                && volume.is_none_or(|volume| volume == one.volume)
                && name.is_none_or(|name| name == one.name)
        });
        snapshots.sort_by_key(|one| (one.volume, one.number));
        snapshots.dedup_by_key(|one| (one.volume, one.number));
        snapshots.truncate(most.clamp(1, LISTED_MAX) as usize);
        Ok(Answer::Snapshots { snapshots })
    }

    pub(super) async fn delete_snapshot(&self, volume: u32, number: u64) -> Result<Answer, Refusal> {
        let (alone, groups): (Vec<_>, Vec<_>) =
            self.owners(volume, number).await?.into_iter().partition(|owner| members(owner).len() == 1);
        if alone.is_empty() {
            let (name, spec) = self.adoption(volume, number).await?;
            self.create_snapshot(&name, SnapshotSpec { erase: true, ..spec }).await?;
            self.erase::<Snapshot>(&name, Origin::Temporary).await?;
        }
        for owner in &alone {
            self.erase::<Snapshot>(&owner.name_any(), Origin::Existing).await?;
        }
        for name in groups.iter().map(ResourceExt::name_any) {
            let annotations = json!({MEMBER_DELETED: Timestamp::now().to_string()});
            self.patch_snapshot(&name, json!({"metadata": {"annotations": annotations}})).await?;
            let is_updated = |group: Option<&Snapshot>| group.is_none_or(|group| !has(group, volume, number));
            // The last members may have been deleted at the same time.
            if self.wait(&name, is_updated).await?.is_some_and(|group| members(&group).is_empty()) {
                self.remove::<Snapshot>(&name).await?;
            }
        }
        Ok(Answer::Done)
    }

    /// Creates a resource unless it exists, and waits for its snapshots. A refused resource is removed again.
    async fn realize(&self, name: &str, spec: SnapshotSpec) -> Result<Vec<volume_api::Snapshot>, Refusal> {
        self.create_snapshot(name, spec.clone()).await?;
        let is_final = |one: Option<&Snapshot>| {
            one.is_none_or(|one| one.spec != spec || !members(one).is_empty() || refused(one).is_some())
        };
        let Some(snapshot) = self.wait(name, is_final).await?.filter(|snapshot| !snapshot.spec.erase) else {
            return Err(Refusal::new(ErrorCode::Later, format!("Snapshot {name} is being deleted")));
        };
        if snapshot.spec != spec {
            return Err(Refusal::new(
                ErrorCode::Exists,
                format!("Snapshot {name} already exists for other volumes"),
            ));
        }
        match (members(&snapshot), refused(&snapshot)) {
            (members, Some(refusal)) if members.is_empty() => {
                self.remove::<Snapshot>(name).await.and(Err(refusal))
            }
            (members, _) => Ok(members),
        }
    }

    /// The name and the spec of a resource that adopts a snapshot.
    async fn adoption(&self, volume: u32, number: u64) -> Result<(String, SnapshotSpec), Refusal> {
        let handle = Some(handle::format(&self.cluster().await?, volume, Some(number)));
        Ok((format!("volume-{volume}-snapshot-{number}"), SnapshotSpec { handle, ..SnapshotSpec::default() }))
    }

    /// The resources that contain this snapshot.
    async fn owners(&self, volume: u32, number: u64) -> Result<Vec<Snapshot>, Refusal> {
        let mut owners = self.select(&format!("{}={number}", label(volume))).await?;
        owners.retain(|owner| has(owner, volume, number));
        Ok(owners)
    }

    async fn select(&self, labels: &str) -> Result<Vec<Snapshot>, Refusal> {
        list::trimmed(&self.snapshots(), ListParams::default().labels(labels)).await.map_err(api_failure)
    }

    /// Succeeds if a resource of this name exists.
    async fn create_snapshot(&self, name: &str, spec: SnapshotSpec) -> Result<(), Refusal> {
        match self.snapshots().create(&PostParams::default(), &Snapshot::new(name, spec)).await {
            Err(kube::Error::Api(status)) if status.code == 409 => Ok(()),
            Err(kube::Error::Api(status)) if status.code == 422 => {
                Err(Refusal::new(ErrorCode::Invalid, status.message))
            }
            made => made.map(drop).map_err(api_failure),
        }
    }

    /// Succeeds if the resource does not exist.
    async fn patch_snapshot(&self, name: &str, patch: Value) -> Result<(), Refusal> {
        match self.snapshots().patch(name, &PatchParams::default(), &Patch::Merge(patch)).await {
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
            patched => patched.map(drop).map_err(api_failure),
        }
    }
}

fn has(snapshot: &Snapshot, volume: u32, number: u64) -> bool {
    members(snapshot).iter().any(|member| (member.volume, member.number) == (volume, number))
}

/// The permanent error in the `Ready` condition, if it refers to the current generation of the spec.
fn refused(snapshot: &Snapshot) -> Option<Refusal> {
    let status = snapshot
        .status
        .as_ref()
        .filter(|status| status.observed_generation == snapshot.metadata.generation)?;
    refusal_in(&status.conditions, "Ready")
}

/// Converts a resource's snapshots to the reply type of `volume-api`.
fn members(snapshot: &Snapshot) -> Vec<volume_api::Snapshot> {
    let Some(status) = &snapshot.status else { return Vec::new() };
    let time = status.creation_time.as_ref().and_then(|time| time.parse::<Timestamp>().ok());
    let convert = |member: &k8s_api::SnapshotMember| volume_api::Snapshot {
        volume: member.volume_id as u32,
        number: member.number as u64,
        name: status.name.clone().unwrap_or_default(),
        created: time.map_or(0, |time| time.as_nanosecond() as i64),
        bytes: member.capacity_bytes as u64,
        is_flushed: member.flushed,
    };
    status.members.iter().map(convert).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use volume_api::Answer;

    use super::Provisioner;
    use crate::mock_api::MockApi;

    fn resource(name: &str, members: &[(u32, u64)]) -> Value {
        let member = |(volume, number): &(u32, u64)| json!({"handle": "h", "volumeID": volume, "number": number, "capacityBytes": 4096, "flushed": true});
        let members: Vec<Value> = members.iter().map(member).collect();
        json!({
            "apiVersion": "holdfast.io/v1alpha1", "kind": "Snapshot", "metadata": {"name": name}, "spec": {},
            "status": {"name": name, "creationTime": "1970-01-01T00:00:07.000000005Z", "members": members},
        })
    }

    #[tokio::test]
    async fn a_snapshot_can_be_restored_with_the_request_of_its_claim() {
        let (api, operator) = MockApi::start().await;
        let provisioner = Provisioner::new(operator.client, operator.settings.namespace);
        let spec = json!({"capacity": "96Mi", "claim": "apps/data"});
        api.list("volumes", json!([{"metadata": {"name": "pvc-1"}, "spec": spec}]));
        assert_eq!(provisioner.restore_size(1, 96 << 20).await, 96 << 20, "without a claim");
        for (request, expected) in
            [("100M", 100_000_000), ("96Mi", 96 << 20), ("50M", 96 << 20), ("1Gi", 96 << 20)]
        {
            let claim = json!({"metadata": {}, "spec": {"resources": {"requests": {"storage": request}}}});
            api.reply("GET namespaces/apps/persistentvolumeclaims/data", claim);
            assert_eq!(provisioner.restore_size(1, 96 << 20).await, expected, "{request}");
        }
    }

    #[tokio::test]
    async fn a_listing_has_each_snapshot_once_and_in_order() {
        let (api, operator) = MockApi::start().await;
        let provisioner = Provisioner::new(operator.client, operator.settings.namespace);
        let all = [resource("b", &[(1, 2), (2, 1)]), resource("a", &[(1, 1)]), resource("b", &[(2, 1)])];
        api.list("snapshots", json!(all));
        let ids = |answer| match answer {
            Ok(Answer::Snapshots { snapshots }) => {
                assert!(snapshots.iter().all(|one| one.created == 7_000_000_005));
                snapshots.iter().map(|one| (one.volume, one.number)).collect::<Vec<_>>()
            }
            other => panic!("{other:?}"),
        };
        assert_eq!(ids(provisioner.list_snapshots(None, None, (0, 0), 9).await), [(1, 1), (1, 2), (2, 1)]);
        assert_eq!(ids(provisioner.list_snapshots(None, None, (1, 1), 1).await), [(1, 2)]);
        assert_eq!(ids(provisioner.list_snapshots(Some(1), Some("b"), (0, 0), 9).await), [(1, 2)]);
        assert_eq!(ids(provisioner.find_snapshot(2, 1).await), [(2, 1)]);
        assert!(api.changes().is_empty());
    }
}
