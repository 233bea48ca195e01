use super::{
    ClusterInfo, check_mode, default_copies, own_cluster, require_level, status, with_default_class,
};
use crate::metadata_client::MetadataError;
use crate::mock_api::MockApi;
use k8s_api::{Volume, VolumePhase};
use serde_json::json;
use volume_api::{ErrorCode, Refusal};

fn actual() -> volume_api::Volume {
    let (name, bytes) = ("a".to_owned(), 10 << 30);
    volume_api::Volume {
        id: 17,
        name,
        bytes,
        used: 1 << 20,
        free: 0,
        inodes: 1,
        inodes_max: None,
        dir: None,
        is_fenced: false,
        takes_fuseblk: false,
        is_block: false,
        consistency: None,
        node: None,
        health: volume_api::VolumeHealth::Unknown,
    }
}

fn cluster(free: u64) -> ClusterInfo {
    ClusterInfo { cluster: "C".into(), free }
}

#[test]
fn status_describes_the_volume_and_survives_an_outage() {
    let (mut volume, redundancy) = (Volume::default(), Some("replica:3".to_owned()));
    let good = status(&volume, &Ok(actual()), redundancy.clone(), Some(&cluster(u64::MAX)));
    assert_eq!((good.phase, good.volume_handle.as_deref()), (VolumePhase::Ready, Some("v1.C.17")));
    assert_eq!((good.capacity_bytes, good.used.as_deref()), (Some(10 << 30), Some("1.0 MiB")));
    assert_eq!((&good.message, &good.redundancy), (&None, &redundancy));
    volume.status = Some(good);
    let away = Err(MetadataError::Unavailable("no answer".into()));
    let away = status(&volume, &away, redundancy, Some(&cluster(0)));
    assert_eq!((away.phase, away.volume_id), (VolumePhase::Ready, Some(17)));
    let ready = away.conditions.iter().find(|one| one.r#type == "Ready").expect("a condition");
    assert_eq!((ready.status.as_str(), ready.reason.as_str()), ("False", "Waiting"));
    assert!(away.message.expect("a message").contains("no answer") && away.next_action.is_some());
}

#[test]
fn a_refusal_of_options_ends_with_the_spec_that_it_is_about() {
    let (mut volume, mut refused) = (Volume::default(), k8s_api::VolumeStatus::default());
    crate::api::set(&mut refused.conditions, super::options::APPLIED, false, "Refused".into(), "why".into());
    volume.status = Some(refused);
    let is_refused = |volume: &Volume| {
        let status = status(volume, &Ok(actual()), None, None);
        status.conditions.iter().any(|one| one.r#type == super::options::APPLIED)
    };
    assert!(is_refused(&volume));
    volume.metadata.generation = Some(2);
    assert!(!is_refused(&volume));
}

#[test]
fn an_overcommitted_volume_is_ready_with_a_warning() {
    let (volume, redundancy) = (Volume::default(), Some("replica:2".to_owned()));
    let with = |free| status(&volume, &Ok(actual()), redundancy.clone(), Some(&cluster(free)));
    let (fits, warning) = (with(20 << 30), with(6 << 30));
    assert_eq!((fits.message, fits.next_action), (None, None));
    let text = warning.message.expect("a message");
    assert!(text.contains("10.0 GiB more") && text.contains("room for 3.0 GiB"), "{text}");
    let states = |conditions: &[k8s_api::Condition]| {
        conditions.iter().map(|one| format!("{} {}", one.r#type, one.status)).collect::<Vec<_>>()
    };
    assert_eq!(states(&warning.conditions), ["CapacityOK False", "Ready True"]);
    assert_eq!(states(&fits.conditions), ["CapacityOK True", "Ready True"]);

    let mut tiered = Volume::default();
    tiered.spec.fields.set("tier", Some("s3-only"));
    assert_eq!(status(&tiered, &Ok(actual()), redundancy, Some(&cluster(6 << 30))).message, None);
}

#[tokio::test]
async fn no_volume_is_created_until_the_default_redundancy_is_known() {
    let (api, operator) = MockApi::start().await;
    let copies = async || default_copies(own_cluster("C", &operator).await?.as_ref());
    let waits = async || matches!(copies().await, Err(MetadataError::Unavailable(_)));
    api.fail("GET clusters");
    assert!(waits().await);
    let cluster = |id: &str, redundancy: Option<&str>| {
        let status = k8s_api::ClusterStatus {
            cluster_id: Some(id.to_owned()),
            redundancy: redundancy.map(str::to_owned),
            ..Default::default()
        };
        k8s_api::Cluster { status: Some(status), ..Default::default() }
    };
    api.list("clusters", json!([cluster("other", Some("replica:1")), cluster("C", None)]));
    assert!(waits().await);
    api.list("clusters", json!([cluster("other", Some("replica:1")), cluster("C", Some("replica:3"))]));
    assert_eq!(copies().await.expect("a default"), 3);
}

#[test]
fn the_class_of_the_cluster_applies_unless_a_volume_names_one() {
    let mut cluster = k8s_api::Cluster::default();
    cluster.spec.device_class = Some("ssd".into());
    for (own, expected) in [(None, "ssd"), (Some("any"), "any"), (Some("hdd"), "hdd")] {
        let mut options = types::VolumeOptions::default();
        own.into_iter().for_each(|own| options.set("deviceClass", own).expect("a class"));
        assert_eq!(with_default_class(options, Some(&cluster)).get("deviceClass").as_deref(), Some(expected));
    }
}

#[test]
fn a_refusal_names_its_kind() {
    let refused = Err(MetadataError::Refused(Refusal::new(ErrorCode::Invalid, "3 copies need 3 nodes")));
    let status = status(&Volume::default(), &refused, None, None);
    assert_eq!((status.phase, status.conditions[0].reason.as_str()), (VolumePhase::Pending, "Invalid"));
    assert_eq!(status.message.as_deref(), Some("3 copies need 3 nodes"));
}

#[test]
fn status_shows_the_actual_consistency_and_warns_if_the_spec_differs() {
    let mut volume = Volume::default();
    volume.spec.fields.set("consistency", Some("Cached"));
    let of = |actual| status(&volume, &Ok(actual), None, Some(&cluster(u64::MAX)));
    let same = of(volume_api::Volume { consistency: Some("cached".to_owned()), ..actual() });
    assert_eq!((same.consistency.as_deref(), same.message), (Some("cached"), None));
    let adopted = of(actual());
    assert_eq!(adopted.consistency.as_deref(), Some("strict"));
    assert!(adopted.message.is_some_and(|message| message.contains("spec.consistency is cached")));
}

#[test]
fn a_volume_that_an_old_operator_created_empty_is_not_shown_as_a_clone() {
    let mut volume = Volume::default();
    volume.spec.source = Some("s1.C.1.1".to_owned());
    let of = |volume: &Volume| status(volume, &Ok(actual()), None, Some(&cluster(u64::MAX)));
    volume.status = Some(of(&volume));
    assert_eq!((of(&volume).source, of(&volume).message), (volume.spec.source.clone(), None));
    volume.status = Some(k8s_api::VolumeStatus { source: None, ..of(&volume) });
    assert!(of(&volume).source.is_none() && of(&volume).message.is_some_and(|text| text.contains("empty")));
}

#[test]
fn the_status_of_a_strict_volume_has_its_node_as_soon_as_its_handle() {
    let strict = volume_api::Volume { node: Some("n".to_owned()), ..actual() };
    let of = |actual| status(&Volume::default(), &Ok(actual), None, Some(&cluster(u64::MAX)));
    assert_eq!((of(strict).strict_node(), of(actual()).strict_node()), (Some("n"), None));
}

#[test]
fn a_consistency_waits_for_feature_level_1() {
    assert_eq!(require_level(0).map_err(|refusal| refusal.kind), Err(ErrorCode::Later));
    assert_eq!(require_level(1), Ok(()));
}

#[test]
fn the_status_of_a_block_volume_has_its_mode_as_soon_as_its_handle() {
    let mut volume = Volume::default();
    volume.spec.fields.set("consistency", Some("strict"));
    let of = |actual| status(&volume, &Ok(actual), None, Some(&cluster(u64::MAX)));
    let block = of(volume_api::Volume { is_block: true, consistency: Some("cached".to_owned()), ..actual() });
    assert_eq!((block.is_block(), block.message), (true, None));
    assert!(!of(actual()).is_block());
}

#[test]
fn a_volume_of_the_other_mode_is_adopted_only_if_the_spec_names_none() {
    for (field, is_block, is_accepted) in [
        (None, true, true),
        (Some("true"), true, true),
        (Some("true"), false, false),
        (Some("false"), true, false),
    ] {
        let mut volume = Volume::default();
        volume.spec.fields.set("block", field);
        let checked = check_mode(&volume, &volume_api::Volume { is_block, ..actual() });
        assert_eq!(checked.is_ok(), is_accepted, "{field:?}, {is_block}");
    }
}

#[test]
fn capacity_is_compared_with_the_classes_that_take_new_data() {
    use types::DeviceClass::{Hdd, Nvme, Ssd};
    let classes = |mut spec: serde_json::Value, status: serde_json::Value| {
        spec["capacity"] = json!("1Gi");
        let volume = serde_json::from_value(json!({"metadata": {}, "spec": spec, "status": status}));
        super::device_classes(&volume.expect("a Volume"))
    };
    assert_eq!(classes(json!({"deviceClass": "nvme"}), json!(null)), [Nvme]);
    assert_eq!(classes(json!({}), json!({"deviceClass": "ssd", "coldDeviceClass": "hdd"})), [Ssd, Hdd]);
    assert_eq!(
        classes(json!({"deviceClass": "nvme"}), json!({"deviceClass": "any", "coldDeviceClass": "hdd"})),
        []
    );
}
