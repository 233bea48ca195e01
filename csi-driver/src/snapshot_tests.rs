//! Tests of snapshots, group snapshots, clones and settings.

use std::collections::HashMap;

use tonic::{Code, Request, Status};
use volume_api::{Request as VolumeRequest, Settings};

use super::{MIB, Volumes, create, good, range, service};
use crate::access::tests::mounted;
use crate::fake::{CLUSTER, SNAPSHOTS_MAX};
use crate::proto::csi::controller_server::Controller;
use crate::proto::csi::group_controller_server::GroupController;
use crate::proto::csi::volume_capability::access_mode::Mode;
use crate::proto::csi::volume_content_source::{SnapshotSource, Type, VolumeSource};
use crate::proto::csi::{
    ControllerModifyVolumeRequest, CreateSnapshotRequest, CreateVolumeGroupSnapshotRequest,
    CreateVolumeRequest, DeleteSnapshotRequest, DeleteVolumeGroupSnapshotRequest,
    GetVolumeGroupSnapshotRequest, ListSnapshotsRequest, Snapshot, Timestamp, VolumeContentSource,
};

async fn take(service: &Volumes, name: &str, volume: &str) -> Result<Snapshot, Status> {
    let request = CreateSnapshotRequest {
        name: name.into(),
        source_volume_id: volume.into(),
        parameters: HashMap::new(),
    };
    Ok(service.create_snapshot(Request::new(request)).await?.into_inner().snapshot.expect("a snapshot"))
}

fn clone_of(id: &str, name: &str) -> CreateVolumeRequest {
    let source = match id.starts_with("v1.") {
        true => Type::Volume(VolumeSource { volume_id: id.into() }),
        false => Type::Snapshot(SnapshotSource { snapshot_id: id.into() }),
    };
    CreateVolumeRequest {
        volume_content_source: Some(VolumeContentSource { r#type: Some(source) }),
        ..good(name)
    }
}

fn foreign(id: &str) -> String {
    id.replace("ffff.", "fffe.")
}

fn parameters(pairs: &[(&str, &str)]) -> HashMap<String, String> {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

#[tokio::test]
async fn a_snapshot_is_taken_once_and_deleted_by_its_handle() {
    let (_dir, fake, service) = service();
    let (a, b) = (fake.volume("a", 5 << 20), fake.volume("b", 5 << 20));
    let first = take(&service, "first", &a).await.expect("taken");
    assert_eq!((&first.snapshot_id, &first.source_volume_id), (&format!("s1.{CLUSTER}.1.1"), &a));
    assert_eq!((first.size_bytes, first.creation_time), (5 * MIB, Some(Timestamp { seconds: 7, nanos: 5 })));
    assert_eq!(take(&service, "first", &a).await.expect("there"), first);
    for number in 0..SNAPSHOTS_MAX {
        take(&service, &format!("auto-{number}"), &b).await.expect("taken");
    }
    assert!(fake.state().snapshots.values().all(|snapshot| !snapshot.name.starts_with("auto-")));
    for (name, volume, code) in [
        ("first", b.as_str(), Code::AlreadyExists),
        ("more", &b, Code::ResourceExhausted),
        ("", &a, Code::InvalidArgument),
        ("x", "", Code::InvalidArgument),
        ("x", &format!("{a}7"), Code::NotFound),
        ("x", &foreign(&a), Code::FailedPrecondition),
    ] {
        assert_eq!(take(&service, name, volume).await.expect_err(name).code(), code, "{name} {volume}");
    }
    let delete = async |id: &str| {
        let deleted = service.delete_snapshot(Request::new(DeleteSnapshotRequest { snapshot_id: id.into() }));
        deleted.await.map(drop).map_err(|refused| refused.code())
    };
    assert_eq!(delete(&foreign(&first.snapshot_id)).await, Err(Code::FailedPrecondition));
    assert_eq!((delete("").await, delete(&a).await), (Err(Code::InvalidArgument), Ok(())));
    assert!(fake.state().snapshots.contains_key(&(1, 1)));
    assert_eq!((delete(&first.snapshot_id).await, delete(&first.snapshot_id).await), (Ok(()), Ok(())));
    assert!(!fake.state().snapshots.contains_key(&(1, 1)));
}

#[tokio::test]
async fn snapshots_are_listed_by_page_by_volume_and_by_handle() {
    let (_dir, fake, service) = service();
    let (a, b) = (fake.volume("a", 1 << 20), fake.volume("b", 1 << 20));
    let mut all = Vec::new();
    for (number, volume) in [&a, &a, &a, &b, &b].into_iter().enumerate() {
        all.push(take(&service, &format!("s{number}"), volume).await.expect("taken").snapshot_id);
    }
    let list = async |max_entries, token: &str, volume: &str, id: &str| {
        let (starting_token, source_volume_id, snapshot_id) = (token.into(), volume.into(), id.into());
        let request = ListSnapshotsRequest { max_entries, starting_token, source_volume_id, snapshot_id };
        let response = service.list_snapshots(Request::new(request)).await?.into_inner();
        let ids = response.entries.into_iter().map(|entry| entry.snapshot.expect("a snapshot").snapshot_id);
        Ok::<_, Status>((ids.collect::<Vec<_>>(), response.next_token))
    };
    let (page, token) = list(4, "", "", "").await.expect("listed");
    assert_eq!(page, all[..4]);
    assert_eq!(list(4, &token, "", "").await.expect("listed"), (all[4..].to_vec(), String::new()));
    assert_eq!(list(0, "", &b, "").await.expect("listed").0, all[3..]);
    assert_eq!(list(0, "", "", &all[1]).await.expect("listed").0, all[1..2]);
    fake.state().snapshots.remove(&(1, 2));
    for (volume, id) in [("", all[1].as_str()), ("", "x"), ("x", ""), (&b, &all[0]), ("", &foreign(&all[0]))]
    {
        assert_eq!(list(0, "", volume, id).await.expect("listed").0, [""; 0], "{volume} {id}");
    }
    assert_eq!(list(0, "1", "", "").await.expect_err("refused").code(), Code::Aborted);
}

#[tokio::test]
async fn a_clone_needs_a_source_of_this_cluster_that_fits() {
    let (_dir, fake, service) = service();
    let volume = fake.volume("a", 5 << 20);
    let snapshot = take(&service, "s", &volume).await.expect("taken").snapshot_id;
    fake.state().requests.clear();
    let small = |id| CreateVolumeRequest { capacity_range: range(4 * MIB), ..clone_of(id, "c") };
    for (bad, code, sentence) in [
        (clone_of(&format!("{snapshot}0"), "c"), Code::NotFound, "does not exist"),
        (clone_of("x", "c"), Code::NotFound, "s1.CLUSTER.VOLUME.NUMBER"),
        (clone_of(&foreign(&snapshot), "c"), Code::NotFound, "another cluster"),
        (clone_of(&foreign(&volume), "c"), Code::NotFound, "another cluster"),
        (small(&snapshot), Code::OutOfRange, "at least 5.0 MiB"),
        (small(&volume), Code::OutOfRange, "at least 5.0 MiB"),
    ] {
        let refused = create(&service, bad).await.expect_err(sentence);
        assert!(refused.code() == code && refused.message().contains(sentence), "{refused}");
    }
    assert_eq!(fake.state().requests, []);
    use Mode::{MultiNodeReaderOnly, SingleNodeWriter};
    for (name, id, modes, number, is_read_only) in [
        ("restored", &snapshot, &[SingleNodeWriter] as &[Mode], Some(1), false),
        ("mixed", &volume, &[MultiNodeReaderOnly, SingleNodeWriter], None, false),
        ("readers", &snapshot, &[MultiNodeReaderOnly], Some(1), true),
    ] {
        let volume_capabilities = modes.iter().map(|mode| mounted(*mode, &[])).collect();
        let request = CreateVolumeRequest { volume_capabilities, capacity_range: None, ..clone_of(id, name) };
        let made = create(&service, request.clone()).await.expect("made");
        assert_eq!((made.capacity_bytes, made.content_source), (5 * MIB, request.volume_content_source));
        assert_eq!(made.volume_context.contains_key("readOnly"), is_read_only, "{name}");
        let Some(VolumeRequest::Clone { source: 1, snapshot, options, .. }) = fake.state().requests.pop()
        else {
            panic!("no clone request was sent")
        };
        assert_eq!((snapshot, options.is_read_only), (number, is_read_only), "{name}");
    }
}

#[tokio::test]
async fn an_attributes_class_overrides_the_settings_of_the_storage_class() {
    let (_dir, fake, service) = service();
    let request = CreateVolumeRequest {
        parameters: parameters(&[("snapshotSchedule", "1h:24"), ("trashRetention", "7d")]),
        mutable_parameters: parameters(&[("trashRetention", "0")]),
        ..good("a")
    };
    let invalid = CreateVolumeRequest { parameters: parameters(&[("snapshotLimit", "much")]), ..good("a") };
    assert_eq!(create(&service, invalid).await.expect_err("refused").code(), Code::InvalidArgument);
    assert_eq!(fake.state().requests, []);
    let volume = create(&service, request).await.expect("made").volume_id;
    let sent = |values: [Option<&str>; 3]| {
        let settings = Settings::from_values(values.map(|value| value.map(str::to_owned)));
        Some(VolumeRequest::ModifyVolume { volume: 1, changes: settings.changes() })
    };
    assert_eq!(fake.state().requests.pop(), sent([Some("1h:24"), None, Some("0")]));
    let modify = async |id: &str, name, value| {
        let mutable_parameters = parameters(&[(name, value)]);
        let request = ControllerModifyVolumeRequest { volume_id: id.into(), mutable_parameters };
        service.controller_modify_volume(Request::new(request)).await.map(drop).map_err(|error| error.code())
    };
    assert_eq!(modify(&volume, "snapshotLimit", "1Gi").await, Ok(()));
    assert_eq!(modify(&volume, "encryption", "aes-256-gcm").await, Err(Code::InvalidArgument));
    assert_eq!(modify(&volume, "compression", "gzip").await, Err(Code::InvalidArgument));
    assert_eq!(modify(&volume, "snapshotSchedule", "1h").await, Err(Code::InvalidArgument));
    assert_eq!(modify(&foreign(&volume), "snapshotLimit", "2Gi").await, Err(Code::FailedPrecondition));
    assert_eq!(fake.state().requests.pop(), sent([None, Some("1Gi"), None]));
    assert_eq!(modify(&volume, "Redundancy", "ec:2+1").await, Ok(()));
    let options: std::collections::BTreeMap<_, _> = [("redundancy".to_owned(), "ec:2+1".to_owned())].into();
    assert_eq!(
        fake.state().requests.pop(),
        Some(VolumeRequest::ModifyVolume { volume: 1, changes: options.clone() })
    );

    fake.state().is_release_0_2 = true;
    assert_eq!(modify(&volume, "redundancy", "ec:2+1").await, Ok(()));
    assert!(fake.state().requests.contains(&VolumeRequest::SetPolicy { volume: 1, options }));
    assert_eq!(modify(&volume, "trashRetention", "7d").await, Ok(()));
    let settings = Settings { trash_retention: Some("7d".into()), ..Settings::default() };
    assert_eq!(fake.state().requests.pop(), Some(VolumeRequest::Modify { volume: 1, settings }));
}

#[tokio::test]
async fn a_group_is_taken_in_one_request_and_deleted_only_with_its_own_members() {
    let (_dir, fake, service) = service();
    let (a, b) = (fake.volume("a", 1 << 20), fake.volume("b", 1 << 20));
    let request = CreateVolumeGroupSnapshotRequest {
        name: "both".into(),
        source_volume_ids: vec![b, a.clone()],
        parameters: HashMap::new(),
    };
    let group = service.create_volume_group_snapshot(Request::new(request)).await.expect("taken");
    let group = group.into_inner().group_snapshot.expect("a group");
    assert_eq!(
        fake.state().requests,
        [VolumeRequest::TakeSnapshot { name: "both".into(), volumes: vec![1, 2] }]
    );
    let members: Vec<String> = group.snapshots.iter().map(|member| member.snapshot_id.clone()).collect();
    let stranger = take(&service, "alone", &a).await.expect("taken").snapshot_id;
    let get = async |ids: &[String]| {
        let (group_snapshot_id, snapshot_ids) = (group.group_snapshot_id.clone(), ids.to_vec());
        let request = Request::new(GetVolumeGroupSnapshotRequest { group_snapshot_id, snapshot_ids });
        let got = service.get_volume_group_snapshot(request).await;
        got.map(|response| response.into_inner().group_snapshot).map_err(|refused| refused.code())
    };
    let delete = async |ids: &[String]| {
        let (group_snapshot_id, snapshot_ids) = (group.group_snapshot_id.clone(), ids.to_vec());
        let request = Request::new(DeleteVolumeGroupSnapshotRequest { group_snapshot_id, snapshot_ids });
        service.delete_volume_group_snapshot(request).await.map(drop).map_err(|refused| refused.code())
    };
    assert_eq!(delete(&[members[0].clone(), stranger]).await, Err(Code::InvalidArgument));
    assert_eq!((get(&members).await, get(&[]).await), (Ok(Some(group.clone())), Ok(Some(group.clone()))));
    assert_eq!((delete(&members).await, delete(&members).await), (Ok(()), Ok(())));
    assert_eq!(get(&members).await, Err(Code::NotFound));
    assert_eq!(fake.state().snapshots.len(), 1);
}
