use std::collections::BTreeMap;

use k8s_api::{Snapshot, SnapshotSpec, Volume, VolumeSpec};
use parking_lot::Mutex;
use serde_json::{Value, from_value, json};
use status::quota::What;
use status::volume::{VolumeReport, VolumeRequest};
use status::volume_backup::{
    PLANS_MAX, PlanSpec, SERIES_MAX, TargetSpec, VolumeBackupAnswer, VolumeBackupRequest, VolumeBackupsReport,
};
use volume_api::{Answer, ErrorCode, Request};

use super::inodes::{self, Quotas, Root};
use super::usage::{self, INODES, Listings, SNAPSHOT_BYTES};
use super::{admit_snapshot, admit_volume, namespace_of};
use crate::Operator;
use crate::metadata_client::{MetadataError, VolumeService};
use crate::mock_api::MockApi;
use crate::mock_service::MockService;
use crate::volume_backup::service::BackupService;

/// A metadata leader.
#[derive(Default)]
struct Leader {
    backups: VolumeBackupsReport,
    volumes: Vec<VolumeReport>,
    deleted: Vec<VolumeReport>,
    /// The inode quotas of the volumes' roots, by name, and whether each is a cap.
    quotas: Mutex<BTreeMap<String, (u64, bool)>>,
    snapshots: MockService,
}

impl BackupService for Leader {
    async fn backups(&self, _: VolumeBackupRequest) -> Result<VolumeBackupAnswer, MetadataError> {
        Ok(VolumeBackupAnswer::Status(self.backups.clone()))
    }
}

impl Listings for Leader {
    async fn list(&self, request: VolumeRequest) -> Result<Vec<VolumeReport>, MetadataError> {
        let mut all =
            if request == VolumeRequest::ListDeleted { &self.deleted } else { &self.volumes }.clone();
        if let VolumeRequest::Find { name } = request {
            all.retain(|volume| volume.name == name);
        }
        for volume in &mut all {
            volume.limit_inodes = self.quotas.lock().get(&volume.name).map_or(1 << 21, |(quota, _)| *quota);
        }
        Ok(all)
    }

    /// A snapshot has a thousand times its number.
    async fn snapshot_inodes(&self, _: &str, number: u64) -> Result<Option<u64>, MetadataError> {
        Ok(Some(number * 1_000))
    }
}

impl Quotas for Leader {
    async fn root_quota(&self, volume: &str, what: What) -> Result<Root, MetadataError> {
        let mut quotas = self.quotas.lock();
        if let What::Cap { inodes } = what {
            quotas.remove(volume);
            quotas.extend(inodes.map(|cap| (volume.to_owned(), (cap, true))));
        }
        Ok(match quotas.get(volume) {
            None => Root::Unlimited,
            Some((_, true)) => Root::Capped,
            Some((_, false)) => Root::Chosen,
        })
    }
}

impl VolumeService for Leader {
    fn cluster_id(&self) -> String {
        self.snapshots.cluster_id()
    }

    async fn request(&self, request: &Request) -> Result<Answer, MetadataError> {
        self.snapshots.request(request).await
    }
}

fn reported(id: u32, inodes: u64, held_bytes: u64) -> VolumeReport {
    let report = json!({
        "name": format!("v{id}"), "id": id, "size_bytes": 1 << 30, "limit_bytes": 1 << 30, "used_bytes": 0, "inodes": inodes,
        "redundancy": "replica:1", "consistency": "strict", "mounted_on": [], "read_only": false, "snapshots": 0,
        "held_bytes": held_bytes, "flattening": false, "rolling_back": false, "snapshot_schedule": "none",
        "trash_retention_seconds": 60,
    });
    from_value(report).expect("a report")
}

/// The resource of the volume `id`.
fn resource(id: u32, namespace: &str) -> Value {
    let spec = json!({"capacity": "1Gi", "claim": format!("{namespace}/data")});
    json!({"metadata": {"name": format!("v{id}")}, "spec": spec, "status": {"volumeID": id}})
}

/// The PersistentVolume of the volume `id`, in a class with backups.
fn pv(id: u32, namespace: &str, phase: &str) -> Value {
    let attributes = json!({"backupTarget": "vault"});
    let csi = json!({"driver": crate::DRIVER, "volumeHandle": format!("v1.c.{id}"), "volumeAttributes": attributes});
    let spec = json!({"csi": csi, "claimRef": {"namespace": namespace, "name": "data"}});
    json!({"metadata": {"name": format!("v{id}")}, "spec": spec, "status": {"phase": phase}})
}

fn quota(namespace: &str, resource: &str, hard: &str) -> Value {
    json!({"metadata": {"namespace": namespace, "name": hard}, "spec": {"hard": {resource: hard}}})
}

/// In `greedy` and `modest`, the claim `data` has a class with backups, and the claim `scratch` one without.
async fn start() -> (MockApi, Operator) {
    let (api, operator) = MockApi::start().await;
    for resource in ["resourcequotas", "volumes", "snapshots", "persistentvolumes"] {
        api.list(resource, json!([]));
    }
    let class = |name: &str, parameters: Value| json!({"metadata": {"name": name}, "provisioner": crate::DRIVER, "parameters": parameters});
    let classes = [class("data", json!({"BackupTarget": "vault"})), class("scratch", json!({}))];
    api.list("/apis/storage.k8s.io/v1/storageclasses", json!(classes));
    for namespace in ["greedy", "modest"] {
        for name in ["data", "scratch"] {
            let claim = json!({"metadata": {}, "spec": {"storageClassName": name}});
            api.reply(&format!("GET namespaces/{namespace}/persistentvolumeclaims/{name}"), claim);
        }
    }
    (api, operator)
}

/// Why a new Volume for this claim is refused.
async fn refusal(name: &str, claim: &str, leader: &Leader, operator: &Operator) -> Option<String> {
    let volume = Volume::new(name, VolumeSpec { claim: Some(claim.to_owned()), ..VolumeSpec::default() });
    let error = admit_volume(&volume, leader, operator).await.err()?;
    assert_eq!(error.kind(), Some(ErrorCode::Full), "{error}");
    Some(error.to_string())
}

#[tokio::test]
async fn a_namespace_that_takes_plans_until_it_is_refused_leaves_some_for_others() {
    let ((api, operator), mut leader) = (start().await, Leader::default());
    // It has 1,000 plans, one of them for a deleted claim, and 1,000 bound claims that wait for theirs.
    for id in 0..1_000 {
        let mut plan = json!(PlanSpec {
            name: format!("v{id}"),
            volumes: vec![format!("v{id}")],
            ..PlanSpec::default()
        });
        (plan["state"], plan["overdue"]) = (json!("idle"), json!(false));
        leader.backups.plans.push(from_value(plan).expect("a plan"));
    }
    let phase = |id: u32| if id == 0 || id >= 2_000 { "Released" } else { "Bound" };
    let mut pvs: Vec<Value> = (0..2_010).map(|id| pv(id, "greedy", phase(id))).collect();
    api.list("persistentvolumes", json!(pvs));
    api.list("volumes", json!(Vec::from_iter((3_000..3_100).map(|id| resource(id, "greedy")))));
    let mut admitted = 0;
    let why = loop {
        match refusal(&format!("v{}", 3_000 + admitted), "greedy/data", &leader, &operator).await {
            Some(why) => break why,
            None => admitted += 1,
        }
        assert!(admitted < 100, "it is never refused");
    };
    assert_eq!(admitted, 48, "a single namespace gets as many as release 0.3 had in all");
    assert!(
        why.contains("greedy has 2048 backup plans")
            && why.contains(&format!("{} are kept", PLANS_MAX - 2_048)),
        "{why}"
    );
    assert_eq!(refusal("v3000", "greedy/data", &leader, &operator).await, None, "a repeated request");
    assert_eq!(refusal("plain", "greedy/scratch", &leader, &operator).await, None);

    // A new count finds each admitted volume once, whether or not it has its PersistentVolume by now.
    pvs.push(pv(3_000, "greedy", "Bound"));
    api.list("persistentvolumes", json!(pvs));
    operator.limits.backups.lock().await.counted = None;
    assert_eq!(refusal("more", "greedy/data", &leader, &operator).await, Some(why));
    assert_eq!(refusal("other", "modest/data", &leader, &operator).await, None);

    leader.volumes.push(reported(9, 1, 0));
    assert_eq!(refusal("v9", "greedy/data", &leader, &operator).await, None, "the volume exists already");
    api.list("persistentvolumes", json!(pvs[..1_900]));
    operator.limits.backups.lock().await.counted = None;
    assert_eq!(refusal("more", "greedy/data", &leader, &operator).await, None, "it has deleted claims");
}

#[tokio::test]
async fn the_series_of_deleted_claims_count_against_their_namespace() {
    for (series, is_refused) in [(29_000, false), (30_000, true), (SERIES_MAX, true)] {
        let ((_api, operator), mut leader) = (start().await, Leader::default());
        let mut target = json!(TargetSpec { name: "vault".into(), ..TargetSpec::default() });
        (target["state"], target["damaged_backups"]) = (json!("ready"), json!(0));
        target["series"] = json!(series);
        target["series_by_namespace"] =
            json!([{"namespace": "greedy", "series": series - 10}, {"namespace": "modest", "series": 10}]);
        leader.backups.targets.push(from_value(target).expect("a target"));
        assert_eq!(refusal("a", "greedy/data", &leader, &operator).await.is_some(), is_refused, "{series}");
        assert_eq!(refusal("b", "modest/data", &leader, &operator).await, None, "{series}");
    }
}

#[tokio::test]
async fn a_namespace_at_its_inode_quota_stops_growing_until_it_is_below_it() {
    let (api, mut operator) = start().await;
    let volumes = vec![reported(1, 6_000, 0), reported(2, 1_000, 0), reported(3, 90_000, 0)];
    let leader = Leader { volumes, deleted: vec![reported(4, 3_000, 0)], ..Leader::default() };
    // An administrator has chosen the same number as the operator will. The third volume is a copy of one that had a cap.
    leader.quotas.lock().extend([("v2".to_owned(), (8_000, false)), ("v3".to_owned(), (91_000, true))]);
    operator.trash.insert(4, "greedy/old");
    api.list("volumes", json!([resource(1, "greedy"), resource(2, "greedy"), resource(3, "modest")]));
    api.list("persistentvolumes", json!([pv(1, "greedy", "Bound")]));
    for (hard, cap, event) in [
        ("10001", None, None),
        ("10k", Some(8_000), Some("InodeQuotaReached")),
        ("10k", Some(8_000), None),
        ("1M", None, Some("InodeQuotaLifted")),
    ] {
        api.list("resourcequotas", json!([quota("greedy", INODES, hard), quota("greedy", INODES, "2M")]));
        operator.limits = super::State::default();
        let limits = usage::limits(INODES, &operator).await.expect("the limits");
        inodes::round(&limits, &leader, &operator).await.expect("a round");
        let quotas = ["v1", "v2", "v3"].map(|name| leader.quotas.lock().get(name).map(|(quota, _)| *quota));
        assert_eq!(quotas, [cap, Some(8_000), None], "{hard}");
        let events = Vec::from_iter(api.changes().into_iter().map(|change| change.body["reason"].clone()));
        assert_eq!(events, Vec::from_iter(event.map(Value::from)), "{hard}");
        assert_eq!(refusal("new", "greedy/scratch", &leader, &operator).await.is_some(), cap.is_some());
        assert_eq!(refusal("new", "modest/scratch", &leader, &operator).await, None);
    }
}

#[tokio::test]
async fn clones_count_before_any_measurement_shows_them() {
    let (api, operator) = start().await;
    let leader = Leader { volumes: vec![reported(1, 1_000, 0)], ..Leader::default() };
    api.list("volumes", json!([resource(1, "greedy")]));
    api.list("resourcequotas", json!([quota("greedy", INODES, "10k")]));
    for (name, namespace, is_admitted) in [
        ("a", "greedy", true),
        ("a", "greedy", true),
        ("b", "greedy", true),
        ("c", "greedy", false),
        ("d", "modest", true),
    ] {
        let (claim, source) = (Some(format!("{namespace}/scratch")), Some("s1.c.1.4".to_owned()));
        let clone = Volume::new(name, VolumeSpec { claim, source, ..VolumeSpec::default() });
        assert_eq!(admit_volume(&clone, &leader, &operator).await.is_ok(), is_admitted, "{name}");
    }
}

#[tokio::test]
async fn the_snapshots_of_present_and_purged_volumes_count_toward_the_quota() {
    let (api, operator) = start().await;
    let (volumes, deleted) =
        (vec![reported(1, 1, 1 << 30), reported(2, 1, 9 << 30)], vec![reported(3, 1, 1 << 30)]);
    let snapshots = MockService::with_snapshots(&[(1, 1, "taken")]);
    let leader = Leader { volumes, deleted, snapshots, ..Leader::default() };
    api.list("volumes", json!([resource(1, "greedy"), resource(2, "modest")]));
    let metadata = json!({"name": "old", "labels": {"holdfast.io/namespace": "greedy"}});
    api.list("snapshots", json!([{"metadata": metadata, "spec": {"volumes": [3]}}]));
    for (hard, name, id, is_refused) in [
        ("3Gi", "new", 1, false),
        ("2Gi", "new", 1, true),
        ("2Gi", "taken", 1, false),
        ("2Gi", "new", 2, false),
    ] {
        api.list("resourcequotas", json!([quota("greedy", SNAPSHOT_BYTES, hard)]));
        let snapshot = Snapshot::new(name, SnapshotSpec { volumes: vec![id], ..SnapshotSpec::default() });
        let namespace = namespace_of(&snapshot, &operator).await.expect("an answer").expect("a claim");
        let kind =
            admit_snapshot(&snapshot, &namespace, &leader, &operator).await.err().map(|error| error.kind());
        assert_eq!(kind, is_refused.then_some(Some(ErrorCode::Full)), "{hard} {name} {id}");
    }
}
