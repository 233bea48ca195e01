use meta_client::memory::MemoryService;
use namespace::{Command, PlacementChange, Reply};
use status::admin::AdminAnswer;
use status::problem::Code;
use status::volume::VolumeChange::{self, Create, Delete, Resize};
use status::volume::{VolumeReport, VolumeRequest};
use types::{Consistency, VolumeId, VolumeOptions};
use volume_api::{Answer, ErrorCode, Request};

use super::{FixedSizes, InstallationInfo, VolumeAdmin};
use crate::lifecycle::Volumes;

mod block;
mod unread;

const MIB: u64 = 1 << 20;

/// An installation with two disks.
struct Bench {
    service: MemoryService,
    installation: InstallationInfo,
}

impl Bench {
    fn new(fixed_sizes: Option<FixedSizes>) -> Bench {
        let installation = InstallationInfo {
            fixed_sizes,
            is_kubernetes: false,
            lacks_master_key: false,
            node_name: Box::new(|node| Some(format!("n{node}"))),
        };
        let bench = Bench { service: MemoryService::new(), installation };
        [1, 2].into_iter().for_each(|disk| bench.add_disk(disk));
        bench
    }

    fn add_disk(&self, disk: u8) {
        assert_eq!(self.service.run(Command::AddDisk { disk: [disk; 16], bytes: 257 * MIB }), Reply::Done);
    }

    fn admin(&self) -> VolumeAdmin<'_> {
        let available = store::Space { total: 512 * MIB, free: 512 * MIB };
        let disks = crate::DiskSpace {
            areas: vec![placement::UsableSpace { available, has_all_disks: true, ..Default::default() }],
            stalled: [].into(),
        };
        let (service, installation) = (&self.service, &self.installation);
        VolumeAdmin {
            service,
            installation,
            default_copies: 1,
            failure_domains: 2,
            is_stretched: false,
            driver: None,
            measurements: None,
            trash_owners: None,
            disks,
        }
    }

    async fn ask(&self, request: VolumeRequest) -> AdminAnswer {
        self.admin().handle("test", request).await
    }

    async fn change(&self, name: &str, change: VolumeChange) -> AdminAnswer {
        self.ask(VolumeRequest::Change { name: name.into(), change, bypass_kubernetes: false }).await
    }

    async fn volume(&self, name: &str, change: VolumeChange) -> VolumeReport {
        match self.change(name, change.clone()).await {
            AdminAnswer::Volume(volume) => volume,
            other => panic!("{change:?}: {other:?}"),
        }
    }

    async fn refuses(&self, name: &str, change: VolumeChange, says: &str) {
        let before = self.list().await;
        let answer = self.change(name, change).await;
        assert!(matches!(&answer, AdminAnswer::Refused { why, .. } if why.contains(says)), "{answer:?}");
        assert_eq!(self.list().await, before);
    }

    async fn list(&self) -> Vec<VolumeReport> {
        let AdminAnswer::Volumes { volumes } = self.ask(VolumeRequest::List).await else { panic!("no list") };
        volumes
    }
}

fn create(bytes: Option<u64>, copies: Option<u8>) -> VolumeChange {
    Create { bytes, copies, consistency: None, options: [].into(), partition: None }
}

#[tokio::test]
async fn a_volume_is_created_once_and_other_settings_are_refused() {
    let bench = Bench::new(None);
    let made = bench.volume("v", create(None, None)).await;
    assert_eq!((made.size_bytes, made.redundancy.as_str()), (256 * MIB, "replica:2"));
    assert_eq!(bench.volume("v", create(Some(256 * MIB), Some(2))).await, made);
    for (name, volumes) in [("v", vec![made]), ("w", vec![])] {
        assert_eq!(
            bench.ask(VolumeRequest::Find { name: name.into() }).await,
            AdminAnswer::Volumes { volumes }
        );
    }
    bench.refuses("v", create(Some(MIB), None), "volume resize").await;
    bench.refuses("v", create(None, Some(1)), "policy set").await;
    bench.refuses("w", create(None, Some(3)), "needs 3 storage nodes").await;
    bench.refuses("w", create(Some(0), None), "out of range").await;
    bench.refuses("W", create(None, None), "invalid volume name").await;
    bench.refuses("w", Resize { bytes: None }, "does not exist").await;
}

#[tokio::test]
async fn a_strict_volume_has_one_copy_and_its_strict_clones_stay_on_its_node() {
    let bench = Bench::new(None);
    let raise = namespace::PlacementChange::RaiseLevel { level: 2 };
    assert_eq!(bench.service.run(Command::Placement(raise)), Reply::Done);
    let strict_on = |node: &str| {
        [("locality".to_owned(), "strict".to_owned()), ("node".to_owned(), node.to_owned())].into()
    };
    let strict =
        |copies| Create { bytes: None, copies, consistency: None, options: strict_on("a"), partition: None };
    let clone = |source: &str, node| VolumeChange::Clone {
        source: source.into(),
        snapshot: None,
        bytes: None,
        consistency: None,
        read_only: false,
        placement: strict_on(node),
    };
    bench.refuses("v", strict(Some(2)), "needs replica:1").await;
    assert_eq!(bench.volume("v", strict(None)).await.redundancy, "replica:1");
    bench.volume("plain", create(None, Some(1))).await;
    bench.refuses("w", clone("v", "b"), "must be on node a").await;
    bench.refuses("w", clone("plain", "a"), "needs a strict source").await;
    bench.volume("w", clone("v", "a")).await;
}

#[tokio::test]
async fn refusals_have_exact_codes() {
    let bench = Bench::new(None);
    bench.volume("v", create(None, None)).await;
    for (name, change, expected) in [
        ("v", create(Some(MIB), None), Code::Exists),
        ("w", Resize { bytes: None }, Code::NotFound),
        ("w", create(None, Some(3)), Code::Refused),
    ] {
        let answer = bench.change(name, change).await;
        assert!(
            matches!(answer, AdminAnswer::Refused { code, temporary: false, .. } if code == expected),
            "{answer:?}"
        );
    }
}

#[tokio::test]
async fn a_mounted_volume_grows_but_is_neither_shrunk_nor_deleted() {
    let bench = Bench::new(None);
    let id = bench.volume("v", create(Some(9 * MIB), None)).await.id;
    assert_eq!(bench.volume("v", Resize { bytes: Some(MIB - 1) }).await.size_bytes, MIB);
    bench.service.run(Command::RegisterNode { node: 7, incarnation: 1 });
    bench.service.run(Command::OpenSession { volume: VolumeId(id), node: 7, incarnation: 1 });
    assert_eq!(bench.volume("v", Resize { bytes: None }).await.size_bytes, 256 * MIB);
    bench.refuses("v", Resize { bytes: Some(MIB) }, "mounted on n7").await;
    bench.refuses("v", Delete { id, purge: false }, "mounted on n7").await;
    bench.service.run(Command::RegisterNode { node: 7, incarnation: 2 });
    bench.refuses("w", Delete { id, purge: false }, "is called v").await;
    assert_eq!(bench.change("v", Delete { id, purge: false }).await, AdminAnswer::Done);
    assert_eq!(bench.list().await, []);
    bench.volume("v", create(None, None)).await;
    bench.refuses("v", Delete { id, purge: false }, "created again").await;
}

#[tokio::test]
async fn volumes_of_kubernetes_are_changed_only_on_purpose() {
    let mut bench = Bench::new(None);
    let id = bench.volume("v", create(None, None)).await.id;
    bench.installation.is_kubernetes = true;
    for change in [create(None, None), Resize { bytes: Some(MIB) }, Delete { id, purge: false }] {
        bench.refuses("v", change, "PersistentVolumeClaim").await;
    }
    let bypass = VolumeRequest::Change {
        name: "v".into(),
        change: Delete { id, purge: false },
        bypass_kubernetes: true,
    };
    assert_eq!(bench.ask(bypass).await, AdminAnswer::Done);
}

#[tokio::test]
async fn on_one_machine_only_a_chosen_size_does_not_follow_the_disks() {
    let tmp = tempfile::tempdir().expect("a directory");
    let sizes = FixedSizes::of(tmp.path());
    let bench = Bench::new(Some(sizes.clone()));
    for (name, bytes) in [("a", None), ("b", Some(MIB)), ("c", None), ("d", Some(MIB))] {
        bench.volume(name, create(bytes, None)).await;
    }
    bench.volume("c", Resize { bytes: Some(2 * MIB) }).await;
    bench.volume("d", Resize { bytes: None }).await;
    bench.add_disk(3);
    for name in ["a", "b", "c", "d", "missing"] {
        sizes.follow_disks(&bench.service, name, 1).await.expect("resized");
    }
    let mebibytes: Vec<u64> = bench.list().await.iter().map(|volume| volume.size_bytes / MIB).collect();
    assert_eq!(mebibytes, [768, 1, 2, 768]);
}

#[tokio::test]
async fn a_consistency_waits_for_the_upgrade_and_cannot_be_changed() {
    let bench = Bench::new(None);
    let create = |mode: &str| Create {
        partition: None,
        bytes: None,
        copies: None,
        consistency: Some(mode.to_owned()),
        options: [].into(),
    };
    assert_eq!(bench.volume("old", create("strict")).await.consistency, "strict");
    bench.refuses("v", create("cached"), "upgrade all").await;
    bench.service.run(Command::Placement(PlacementChange::RaiseLevel { level: 1 }));
    let made = bench.volume("v", create("cached")).await;
    assert_eq!(made.consistency, "cached");
    assert_eq!(bench.volume("v", create("cached")).await, made);
    bench.refuses("v", create("strict"), "already exists with consistency cached").await;
    bench.refuses("w", create("fast"), "close-to-open").await;
}

#[tokio::test]
async fn the_volume_api_waits_for_the_upgrade_and_compares_the_consistency() {
    let service = MemoryService::new();
    let volumes =
        Volumes { service: &service, node: 1, cluster: String::new(), dir_of: &|_| None, driver: None };
    let create = async |consistency| {
        let (name, options) = ("v".to_owned(), VolumeOptions { consistency, ..VolumeOptions::default() });
        let request = Request::Create {
            name,
            bytes: MIB,
            options,
            claim: None,
            access_modes: Vec::new(),
            partition: None,
        };
        match volumes.handle(&request).await.map_err(|refusal| refusal.kind)? {
            Some(Answer::Volume(volume)) => Ok(volume.consistency),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(create(Some(Consistency::Cached)).await, Err(ErrorCode::Later));
    service.run(Command::Placement(PlacementChange::RaiseLevel { level: 1 }));
    for _ in 0..2 {
        assert_eq!(create(Some(Consistency::Cached)).await, Ok(Some("cached".to_owned())));
    }
    assert_eq!(create(None).await, Err(ErrorCode::Exists));
}

fn texts(pairs: &[(&str, &str)]) -> std::collections::BTreeMap<String, String> {
    pairs.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
}

#[tokio::test]
async fn a_repeated_creation_adds_the_missing_settings_only_to_an_unused_volume() {
    let bench = Bench::new(None);
    let with_settings = || {
        let options = texts(&[("trashRetention", "1h")]);
        Create { bytes: Some(8 * MIB), copies: None, consistency: None, options, partition: None }
    };
    // Feature level 0 refuses the second step.
    let answer = bench.change("v", with_settings()).await;
    assert!(
        matches!(&answer, AdminAnswer::Refused { why, .. } if why.contains("created without")),
        "{answer:?}"
    );
    assert_eq!(bench.service.run(Command::Placement(PlacementChange::RaiseLevel { level: 1 })), Reply::Done);
    assert_eq!(bench.volume("v", with_settings()).await.trash_retention_seconds, 3_600);

    let used = VolumeId(bench.volume("used", create(Some(8 * MIB), None)).await.id);
    let snapshot = namespace::SnapshotChange::Create { name: "s".into(), volumes: vec![(used, true)] };
    assert!(!matches!(bench.service.run(Command::Snapshot(snapshot)), Reply::Failed(_)));
    bench.refuses("used", with_settings(), "other settings").await;
}

#[tokio::test]
async fn a_modification_changes_nothing_unless_every_part_is_accepted() {
    let mut bench = Bench::new(None);
    assert_eq!(bench.service.run(Command::Placement(PlacementChange::RaiseLevel { level: 1 })), Reply::Done);
    let create = |retention| {
        let options = texts(&[("trashRetention", retention), ("redundancy", "replica:1")]);
        Create { bytes: Some(8 * MIB), copies: None, consistency: None, options, partition: None }
    };
    bench.refuses("v", create("soon"), "invalid duration").await;
    assert_eq!(bench.volume("v", create("1h")).await.trash_retention_seconds, 3_600);
    bench.refuses("v", create("2h"), "already exists").await;

    // Returns whether the request was accepted, and whether it reached the placement driver.
    let modify = async |bench: &Bench, size, answer| {
        let changes = texts(&[("size", size), ("trashRetention", "2h"), ("compression", "lz4")]);
        let (request, mut was_asked) = (status::modify::ModifyVolume::new("v", changes), false);
        let set_options = async {
            was_asked = true;
            answer
        };
        let answer = bench.admin().modify("test", &request, set_options).await;
        (answer == AdminAnswer::Done, was_asked)
    };
    let before = bench.list().await;
    assert_eq!(modify(&bench, "0", AdminAnswer::Done).await, (false, false));
    assert_eq!(modify(&bench, "16Mi", AdminAnswer::refused("no")).await, (false, true));
    bench.installation.is_kubernetes = true;
    assert_eq!(modify(&bench, "16Mi", AdminAnswer::Done).await, (false, false));
    bench.installation.is_kubernetes = false;
    assert_eq!(bench.list().await, before);
    assert_eq!(modify(&bench, "16Mi", AdminAnswer::Done).await, (true, true));
    let volume = bench.volume("v", VolumeChange::Flatten).await;
    assert_eq!((volume.size_bytes, volume.trash_retention_seconds), (16 * MIB, 7_200));
}

#[tokio::test]
async fn a_clone_says_whether_its_snapshot_lacks_unsynced_writes() {
    let bench = Bench::new(None);
    assert_eq!(bench.service.run(Command::Placement(PlacementChange::RaiseLevel { level: 1 })), Reply::Done);
    let source = bench.service.create_volume("v", 8 * MIB);
    for (name, is_flushed) in [("whole", true), ("partial", false)] {
        let take =
            namespace::SnapshotChange::Create { name: name.into(), volumes: vec![(source, is_flushed)] };
        assert_eq!(bench.service.run(Command::Snapshot(take)), Reply::Done);
        let clone = VolumeChange::Clone {
            source: "v".into(),
            snapshot: Some(name.into()),
            bytes: None,
            consistency: None,
            read_only: false,
            placement: [].into(),
        };
        assert_eq!(bench.volume(name, clone).await.source_unflushed, !is_flushed);
    }
    let noted = bench.list().await.into_iter().filter(|volume| volume.source_unflushed);
    assert_eq!(noted.map(|volume| volume.name).collect::<Vec<_>>(), ["partial"]);
}

#[tokio::test]
async fn an_encrypted_volume_needs_a_process_with_a_key() {
    let mut bench = Bench::new(None);
    bench.installation.lacks_master_key = true;
    let options = [(VolumeOptions::ENCRYPTION.to_owned(), "aes-256-gcm".to_owned())].into();
    let encrypted = Create { bytes: None, copies: None, consistency: None, options, partition: None };
    bench.refuses("secret", encrypted, "--key-file").await;
    bench.volume("plain", create(None, None)).await;
}

#[tokio::test]
async fn a_kms_key_needs_kubernetes() {
    let mut bench = Bench::new(None);
    for (is_kubernetes, key, is_accepted) in [(false, "k", false), (false, "none", true), (true, "k", true)] {
        bench.installation.is_kubernetes = is_kubernetes;
        let request = status::modify::ModifyVolume::new("v", [("kmsKey".to_owned(), key.to_owned())].into());
        let answer = bench.admin().modify("test", &request, async { AdminAnswer::Done }).await;
        assert_eq!(answer == AdminAnswer::Done, is_accepted, "{answer:?}");
    }
}
