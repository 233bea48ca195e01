use std::collections::HashMap;

use tonic::{Code, Request, Status};
use volume_api::Request as VolumeRequest;

use super::Volumes;
use crate::access::tests::{block, mounted};
use crate::fake::{CLUSTER, Fake};
use crate::proto::csi::controller_server::Controller;
use crate::proto::csi::volume_capability::access_mode::Mode;
use crate::proto::csi::{
    CapacityRange, ControllerExpandVolumeRequest, ControllerGetVolumeRequest, CreateVolumeRequest,
    DeleteVolumeRequest, ListVolumesRequest, ValidateVolumeCapabilitiesRequest, Volume, VolumeCapability,
    VolumeContentSource,
};

#[path = "block/controller_tests.rs"]
mod block_volumes;
#[path = "placement_tests.rs"]
mod placement;
#[path = "snapshot_tests.rs"]
mod snapshots;

const MIB: i64 = 1 << 20;

fn service() -> (tempfile::TempDir, Fake, Volumes) {
    let dir = tempfile::tempdir().expect("a folder");
    let (fake, engine) = Fake::start(dir.path());
    (dir, fake, Volumes { engine })
}

fn range(required_bytes: i64) -> Option<CapacityRange> {
    Some(CapacityRange { required_bytes, limit_bytes: 0 })
}

fn good(name: &str) -> CreateVolumeRequest {
    CreateVolumeRequest {
        name: name.to_string(),
        volume_capabilities: vec![mounted(Mode::SingleNodeWriter, &[])],
        capacity_range: range(5 * MIB),
        ..CreateVolumeRequest::default()
    }
}

async fn create(service: &Volumes, request: CreateVolumeRequest) -> Result<Volume, Status> {
    Ok(service.create_volume(Request::new(request)).await?.into_inner().volume.expect("a volume"))
}

#[tokio::test]
async fn a_class_can_spread_its_claims_over_the_partitions() {
    let (_dir, fake, service) = service();
    let with = |name: &str, value: &str| CreateVolumeRequest {
        parameters: [("spreadMetadata".to_owned(), value.to_owned())].into(),
        ..good(name)
    };
    let refused = create(&service, with("pvc-0", "wide")).await.expect_err("refused");
    assert_eq!(refused.code(), Code::InvalidArgument);
    create(&service, with("pvc-1", "true")).await.expect("made");
    create(&service, with("pvc-2", "false")).await.expect("made");
    let choice = |request: &volume_api::Request| match request {
        volume_api::Request::Create { partition, .. } => Some(partition.clone()),
        _ => None,
    };
    let choices: Vec<_> = fake.state().requests.iter().filter_map(choice).collect();
    assert_eq!(choices, [Some(volume_api::PartitionChoice::Spread), None]);
}

#[tokio::test]
async fn the_backup_parameters_of_a_class_become_attributes_of_the_volume() {
    let (_dir, _fake, service) = service();
    let map = |pairs: &[(&str, &str)]| -> HashMap<String, String> {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    };
    let with = |pairs: &[(&str, &str)]| CreateVolumeRequest { parameters: map(pairs), ..good("pvc-1") };
    for bad in [
        with(&[("backupSchedule", "1h:24")]),
        with(&[("backupAt", "02:30")]),
        with(&[("backupTarget", "vault"), ("backupAt", "2 am")]),
        with(&[("backupTarget", "vault"), ("backupTimeZone", "Berlin")]),
        with(&[("backupTarget", "vault"), ("backupKeepAfterDeletion", "6m")]),
        with(&[("backupTarget", "vault"), ("backupSchedule", "1d:7,1m:12")]),
        with(&[("trashRetention", "1m")]),
        with(&[("backupTarget", "")]),
        with(&[("backupTarget", "s3://b/p")]),
        with(&[("backupTarget", "vault"), ("backupSchedule", "hourly")]),
        CreateVolumeRequest { mutable_parameters: map(&[("backupTarget", "vault")]), ..good("pvc-1") },
    ] {
        assert_eq!(create(&service, bad).await.expect_err("refused").code(), Code::InvalidArgument);
    }
    let volume = create(&service, with(&[("backuptarget", "vault"), ("backupSchedule", "60min:24")])).await;
    assert_eq!(
        volume.expect("made").volume_context,
        map(&[("backupTarget", "vault"), ("backupSchedule", "1h:24")])
    );
}

#[tokio::test]
async fn a_volume_is_made_once() {
    let (_dir, fake, service) = service();
    let mut request = good("pvc-1");
    let added = "csi.storage.k8s.io/pvc/name".to_string();
    request.parameters.insert(added, "data".to_string());
    let first = create(&service, request.clone()).await.expect("made");
    assert_eq!(first.volume_id, format!("v1.{CLUSTER}.1"));
    assert_eq!(first.capacity_bytes, 5 * MIB);
    assert_eq!(create(&service, request.clone()).await.expect("there"), first);
    request.capacity_range = range(6 * MIB);
    let other = create(&service, request).await.expect_err("another size");
    assert_eq!(other.code(), Code::AlreadyExists);
    // What cannot be a name becomes one, always the same.
    let odd = create(&service, good("../Größe")).await.expect("made");
    assert_eq!(create(&service, good("../Größe")).await.expect("there"), odd);
    let long = create(&service, good(&"x".repeat(128))).await.expect("made");
    assert_ne!(odd.volume_id, long.volume_id);
    let names: Vec<_> = fake.state().volumes.values().map(|volume| volume.name.clone()).collect();
    assert!(names.iter().all(|name| namespace::is_volume_name(name.as_bytes())), "{names:?}");
    assert_eq!(names.len(), 3);
}

#[tokio::test]
async fn a_volume_keeps_the_consistency_of_its_class() {
    let (_dir, fake, service) = service();
    let with = |name, mode: &str| CreateVolumeRequest {
        parameters: [("consistency".to_string(), mode.to_string())].into(),
        ..good(name)
    };
    let cached = create(&service, with("a", "cached")).await.expect("made");
    assert_eq!(fake.state().volumes[&1].consistency.as_deref(), Some("cached"));
    assert_eq!(create(&service, with("a", "Cached")).await.expect("there"), cached);
    let plain = create(&service, good("b")).await.expect("made");
    assert_eq!(create(&service, with("b", "strict")).await.expect("there"), plain);
    for (bad, code, sentence) in [
        (good("a"), Code::AlreadyExists, "with consistency cached"),
        (with("b", "cached"), Code::AlreadyExists, "with consistency strict"),
        (with("c", "fast"), Code::InvalidArgument, "use strict, cached, close-to-open or uncached"),
    ] {
        let refused = create(&service, bad).await.expect_err(sentence);
        assert!(refused.code() == code && refused.message().contains(sentence), "{refused}");
    }
}

#[tokio::test]
async fn a_volume_of_many_nodes_says_so_to_each_node() {
    let (_dir, fake, service) = service();
    use Mode::{MultiNodeMultiWriter, MultiNodeReaderOnly, SingleNodeMultiWriter};
    for (name, modes, access_modes, shared) in [
        ("once", &[SingleNodeMultiWriter] as &[Mode], &["ReadWriteOnce"] as &[&str], None),
        ("many", &[MultiNodeMultiWriter], &["ReadWriteMany"], Some("true")),
        ("readers", &[MultiNodeReaderOnly], &["ReadOnlyMany"], Some("true")),
        (
            "both",
            &[SingleNodeMultiWriter, MultiNodeReaderOnly],
            &["ReadWriteOnce", "ReadOnlyMany"],
            Some("true"),
        ),
    ] {
        let volume_capabilities = modes.iter().map(|mode| mounted(*mode, &[])).collect();
        let request = CreateVolumeRequest { volume_capabilities, ..good(name) };
        for _ in 0..2 {
            let made = create(&service, request.clone()).await.expect("made");
            assert_eq!(made.volume_context.get("shared").map(String::as_str), shared, "{name}");
            assert_eq!(made.volume_context.contains_key("readOnly"), name == "readers", "{name}");
        }
        let Some(VolumeRequest::Create { access_modes: requested, .. }) = fake.state().requests.pop() else {
            panic!("no create request was sent")
        };
        assert_eq!(requested, access_modes);
    }
}

#[tokio::test]
async fn what_cannot_be_made_is_refused_in_words_and_nothing_is_made() {
    let (_dir, fake, service) = service();
    let with = |capability: VolumeCapability| CreateVolumeRequest {
        volume_capabilities: vec![capability],
        ..good("a")
    };
    let sized = |capacity_range| CreateVolumeRequest { capacity_range, ..good("a") };
    let parameters: HashMap<_, _> = [("redundnacy".to_string(), "replica:3".to_string())].into();
    let with_redundancy = |redundancy: &str| CreateVolumeRequest {
        parameters: [("redundancy".to_string(), redundancy.to_string())].into(),
        ..good("a")
    };
    let mixed = vec![block(Mode::SingleNodeWriter), mounted(Mode::SingleNodeWriter, &[])];
    for (bad, code, sentence) in [
        (good(""), Code::InvalidArgument, "name is required"),
        (
            CreateVolumeRequest { volume_capabilities: vec![], ..good("a") },
            Code::InvalidArgument,
            "volume_capabilities is required",
        ),
        (
            CreateVolumeRequest { volume_capabilities: mixed, ..good("a") },
            Code::InvalidArgument,
            "all block or all mount",
        ),
        (
            CreateVolumeRequest { parameters: [("block".into(), "true".into())].into(), ..good("a") },
            Code::InvalidArgument,
            "set volumeMode: Block in the claim",
        ),
        (with(mounted(Mode::SingleNodeWriter, &["sync"])), Code::InvalidArgument, "\"sync\""),
        (sized(range(0)), Code::InvalidArgument, "size must not be 0"),
        (sized(range(-5)), Code::InvalidArgument, "capacity -5 is out of range"),
        (
            sized(Some(CapacityRange { required_bytes: 2 * MIB, limit_bytes: MIB })),
            Code::OutOfRange,
            "between 2.0 MiB and 1.0 MiB",
        ),
        (
            CreateVolumeRequest { parameters: parameters.clone(), ..good("a") },
            Code::InvalidArgument,
            "\"redundnacy\"",
        ),
        (with_redundancy("replica:0"), Code::InvalidArgument, "use replica:1 to replica:8"),
        (with_redundancy("ec:1+2"), Code::InvalidArgument, "\"ec:1+2\""),
        (
            CreateVolumeRequest { mutable_parameters: parameters, ..good("a") },
            Code::InvalidArgument,
            "\"redundnacy\"",
        ),
        (
            CreateVolumeRequest { volume_content_source: Some(VolumeContentSource::default()), ..good("a") },
            Code::InvalidArgument,
            "needs a snapshot or a volume",
        ),
    ] {
        let refused = create(&service, bad).await.expect_err(sentence);
        assert_eq!(refused.code(), code, "{refused}");
        assert!(refused.message().contains(sentence), "{refused}");
    }
    assert!(fake.state().requests.is_empty());
}

#[tokio::test]
async fn a_volume_grows_and_never_shrinks() {
    let (_dir, fake, service) = service();
    let handle = fake.volume("a", 8 << 20);
    let expand = async |volume_id: &str, capacity_range| {
        let request = ControllerExpandVolumeRequest {
            volume_id: volume_id.to_string(),
            capacity_range,
            volume_capability: None,
        };
        let response = service.controller_expand_volume(Request::new(request)).await?.into_inner();
        assert!(!response.node_expansion_required);
        Ok::<_, Status>(response.capacity_bytes)
    };
    // What is large enough stays as it is.
    assert_eq!(expand(&handle, range(3 * MIB)).await.expect("there"), 8 * MIB);
    for (volume, range, code, sentence) in [
        (
            &handle,
            Some(CapacityRange { required_bytes: 0, limit_bytes: 4 * MIB }),
            Code::OutOfRange,
            "cannot shrink",
        ),
        (&handle, range(0), Code::InvalidArgument, "size must not be 0"),
        (&handle, None, Code::InvalidArgument, "capacity_range is required"),
        (&handle.replace(".1", ".2"), range(9 * MIB), Code::NotFound, "no volume 2"),
        (&format!("{handle}/../2"), range(9 * MIB), Code::NotFound, "v1.CLUSTER.NUMBER"),
        (&String::new(), range(9 * MIB), Code::InvalidArgument, "volume_id is required"),
    ] {
        let refused = expand(volume, range).await.expect_err(sentence);
        assert_eq!(refused.code(), code, "{refused}");
        assert!(refused.message().contains(sentence), "{refused}");
    }
    assert!(fake.state().requests.is_empty());
    assert_eq!(expand(&handle, range(8 * MIB + 1)).await.expect("grown"), 9 * MIB);
    assert_eq!(fake.state().requests, [VolumeRequest::Grow { volume: 1, bytes: 9 << 20 }]);
}

#[tokio::test]
async fn only_an_unmounted_volume_of_this_cluster_is_deleted() {
    let (_dir, fake, service) = service();
    let handle = fake.volume("a", 1 << 20);
    let delete = async |volume_id: &str| {
        let request = DeleteVolumeRequest { volume_id: volume_id.to_string() };
        service.delete_volume(Request::new(request)).await.map(drop).map_err(|refused| refused.code())
    };
    for gone in ["../../volumes", "pvc-1", &handle.replace(".1", ".7")] {
        delete(gone).await.expect("is not there");
    }
    assert_eq!(delete("").await, Err(Code::InvalidArgument));
    // Another cluster may have a volume of the same number.
    assert_eq!(delete(&handle.replace("ffff.1", "fffe.1")).await, Err(Code::FailedPrecondition));
    fake.state().volumes.get_mut(&1).expect("there").dir = Some("/mounted".into());
    assert_eq!(delete(&handle).await, Err(Code::FailedPrecondition));
    assert_eq!(fake.state().volumes.len(), 1);
    fake.state().volumes.get_mut(&1).expect("there").dir = None;
    for _ in 0..2 {
        delete(&handle).await.expect("deleted");
    }
    assert!(fake.state().volumes.is_empty());
}

#[tokio::test]
async fn volumes_are_listed_page_by_page() {
    let (_dir, fake, service) = service();
    let handles: Vec<_> = (0..5).map(|number| fake.volume(&format!("v{number}"), 1 << 20)).collect();
    let list = async |max_entries, token: &str| {
        let request = ListVolumesRequest { max_entries, starting_token: token.to_string() };
        let response = service.list_volumes(Request::new(request)).await?.into_inner();
        let ids = response.entries.into_iter().map(|entry| entry.volume.expect("a volume").volume_id);
        Ok::<_, Status>((ids.collect::<Vec<_>>(), response.next_token))
    };
    assert_eq!(list(0, "").await.expect("listed"), (handles.clone(), String::new()));
    assert_eq!(list(5, "").await.expect("listed"), (handles.clone(), String::new()));
    let (first, token) = list(3, "").await.expect("listed");
    // The last one of a page may go before the next page is asked for.
    fake.state().volumes.remove(&3);
    let (second, end) = list(3, &token).await.expect("listed");
    assert_eq!((first.as_slice(), second.as_slice(), end.as_str()), (&handles[..3], &handles[3..], ""));
    for (most, token, code) in
        [(0, "../1", Code::Aborted), (0, "-1", Code::Aborted), (-1, "", Code::InvalidArgument)]
    {
        assert_eq!(list(most, token).await.expect_err("refused").code(), code);
    }
}

#[tokio::test]
async fn a_volume_is_told_and_what_it_is_good_for() {
    let (_dir, fake, service) = service();
    let handle = fake.volume("a", 1 << 20);
    let told =
        service.controller_get_volume(Request::new(ControllerGetVolumeRequest { volume_id: handle.clone() }));
    let told = told.await.expect("told").into_inner().volume.expect("a volume");
    assert_eq!((told.volume_id.as_str(), told.capacity_bytes), (handle.as_str(), MIB));
    let validate = async |volume_id: &str, modes: &[Mode]| {
        let request = ValidateVolumeCapabilitiesRequest {
            volume_id: volume_id.to_string(),
            volume_capabilities: modes.iter().map(|mode| mounted(*mode, &[])).collect(),
            ..ValidateVolumeCapabilitiesRequest::default()
        };
        let response = service.validate_volume_capabilities(Request::new(request)).await;
        response.map(|response| response.into_inner()).map_err(|refused| refused.code())
    };
    assert!(validate(&handle, &[Mode::SingleNodeWriter]).await.expect("checked").confirmed.is_some());
    let refused = validate(&handle, &[Mode::MultiNodeMultiWriter]).await.expect("checked");
    assert!(
        refused.confirmed.is_none() && refused.message.contains("does not support ReadWriteMany"),
        "{refused:?}"
    );
    assert_eq!(validate(&handle, &[]).await.expect_err("nothing asked"), Code::InvalidArgument);
    assert_eq!(validate("../a", &[Mode::SingleNodeWriter]).await.expect_err("none"), Code::NotFound);
}
