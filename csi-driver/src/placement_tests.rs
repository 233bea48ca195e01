use tonic::{Code, Request};
use volume_api::{NODE_LABEL, Request as VolumeRequest, VolumeHealth};

use super::{create, good, service};
use crate::access::tests::mounted;
use crate::proto::csi::controller_server::Controller;
use crate::proto::csi::volume_capability::access_mode::Mode;
use crate::proto::csi::volume_content_source::{Type, VolumeSource};
use crate::proto::csi::{
    ControllerGetVolumeHealthRequest, ControllerGetVolumeRequest, CreateVolumeRequest, TopologyRequirement,
    VolumeContentSource, VolumeHealthErrorType,
};
use crate::topology::of_node;

/// The request for a claim whose pod is scheduled to the node `b`.
fn scheduled(name: &str, locality: &str) -> CreateVolumeRequest {
    let offered =
        TopologyRequirement { requisite: vec![of_node("a"), of_node("b")], preferred: vec![of_node("b")] };
    let parameters = [("locality".to_owned(), locality.to_owned())].into();
    CreateVolumeRequest { parameters, accessibility_requirements: Some(offered), ..good(name) }
}

#[tokio::test]
async fn only_a_strict_volume_is_tied_to_a_node() {
    let (_dir, fake, service) = service();
    let strict = create(&service, scheduled("strict", "strict")).await.expect("made");
    assert_eq!(strict.accessible_topology, [of_node("b")]);
    assert_eq!(strict.accessible_topology[0].segments[NODE_LABEL], "b");
    let sent = fake.state().requests[0].clone();
    assert!(
        matches!(&sent, VolumeRequest::Create { options, .. } if options.copies() == Some(1)),
        "{sent:?}"
    );
    for request in [scheduled("preferred", "preferred"), scheduled("none", "none"), good("immediate")] {
        assert!(create(&service, request).await.expect("made").accessible_topology.is_empty());
    }

    let source = Type::Volume(VolumeSource { volume_id: strict.volume_id });
    let volume_content_source = Some(VolumeContentSource { r#type: Some(source) });
    let clone =
        create(&service, CreateVolumeRequest { volume_content_source, ..scheduled("clone", "strict") }).await;
    assert_eq!(clone.expect("made").accessible_topology, [of_node("source")]);
    let taken = create(&service, scheduled("none", "strict")).await;
    assert_eq!(taken.expect_err("it is not strict").code(), Code::AlreadyExists);
}

#[tokio::test]
async fn a_strict_volume_needs_one_node_and_one_copy() {
    let (_dir, fake, service) = service();
    let strict = || scheduled("a", "strict");
    let mut replicated = strict();
    replicated.parameters.insert("redundancy".to_owned(), "replica:2".to_owned());
    for request in [
        replicated,
        CreateVolumeRequest { accessibility_requirements: None, ..strict() },
        CreateVolumeRequest {
            volume_capabilities: vec![mounted(Mode::MultiNodeMultiWriter, &[])],
            ..strict()
        },
        CreateVolumeRequest { mutable_parameters: [("node".to_owned(), "a".to_owned())].into(), ..strict() },
    ] {
        assert_eq!(create(&service, request).await.expect_err("refused").code(), Code::InvalidArgument);
    }
    assert!(fake.state().requests.is_empty());
}

#[tokio::test]
async fn health_is_reported_in_both_forms() {
    let (_dir, fake, service) = service();
    let volume_id = fake.volume("a", 1 << 20);
    for (health, is_fenced, expected) in [
        (VolumeHealth::Unknown, false, None),
        (VolumeHealth::Healthy, false, None),
        (VolumeHealth::Healthy, true, Some(VolumeHealthErrorType::Inaccessible)),
        (VolumeHealth::Degraded, false, Some(VolumeHealthErrorType::Degraded)),
        (VolumeHealth::Unavailable, false, Some(VolumeHealthErrorType::Inaccessible)),
        (VolumeHealth::Lost, false, Some(VolumeHealthErrorType::DataLoss)),
    ] {
        for volume in fake.state().volumes.values_mut() {
            (volume.health, volume.is_fenced) = (health, is_fenced);
        }
        let request = Request::new(ControllerGetVolumeRequest { volume_id: volume_id.clone() });
        let status = service.controller_get_volume(request).await.expect("found").into_inner().status;
        let condition = status.and_then(|status| status.volume_condition).expect("a condition");
        assert_eq!((condition.abnormal, condition.message.is_empty()), (expected.is_some(), false));
        let request = Request::new(ControllerGetVolumeHealthRequest { volume_id: volume_id.clone() });
        let report = service.controller_get_volume_health(request).await.expect("found").into_inner();
        let problems = report.volume_health.expect("a report").health_statuses;
        assert_eq!(problems.first().map(|problem| problem.status()), expected);
    }
}
