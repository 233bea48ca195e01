//! The controller's calls for block volumes.

use tonic::{Code, Request};

use super::{MIB, create, good, range, service};
use crate::access::tests::{block, mounted};
use crate::proto::csi::controller_server::Controller;
use crate::proto::csi::volume_capability::access_mode::Mode;
use crate::proto::csi::volume_content_source::{Type, VolumeSource};
use crate::proto::csi::{
    ControllerExpandVolumeRequest, CreateVolumeRequest, ValidateVolumeCapabilitiesRequest,
    VolumeContentSource,
};

fn request(name: &str, is_block: bool) -> CreateVolumeRequest {
    let mode = Mode::SingleNodeWriter;
    let capability = if is_block { block(mode) } else { mounted(mode, &[]) };
    CreateVolumeRequest { volume_capabilities: vec![capability], ..good(name) }
}

#[tokio::test]
async fn a_volume_keeps_its_mode_in_every_call() {
    for is_block in [true, false] {
        let (_dir, fake, service) = service();
        let volume_id = create(&service, request("a", is_block)).await.expect("created").volume_id;
        assert_eq!(fake.state().volumes[&1].is_block, is_block);
        let error = create(&service, request("a", !is_block)).await.expect_err("it has the other mode");
        assert_eq!(error.code(), Code::AlreadyExists);

        for asked in [is_block, !is_block] {
            let validate = ValidateVolumeCapabilitiesRequest {
                volume_id: volume_id.clone(),
                volume_capabilities: request("a", asked).volume_capabilities,
                ..Default::default()
            };
            let answer = service.validate_volume_capabilities(Request::new(validate)).await;
            assert_eq!(answer.expect("answered").into_inner().confirmed.is_some(), asked == is_block);

            let source = Type::Volume(VolumeSource { volume_id: volume_id.clone() });
            let clone = CreateVolumeRequest {
                volume_content_source: Some(VolumeContentSource { r#type: Some(source) }),
                ..request("clone", asked)
            };
            let expected = if asked == is_block { None } else { Some(Code::InvalidArgument) };
            assert_eq!(create(&service, clone).await.err().map(|error| error.code()), expected);
        }

        // The repeated call must ask for it too.
        for _ in 0..2 {
            let expand = ControllerExpandVolumeRequest {
                volume_id: volume_id.clone(),
                capacity_range: range(9 * MIB),
                volume_capability: None,
            };
            let answer = service.controller_expand_volume(Request::new(expand)).await.expect("expanded");
            assert_eq!(answer.into_inner().node_expansion_required, is_block);
        }
    }
}

#[tokio::test]
async fn a_class_with_any_consistency_can_have_block_claims() {
    let (_dir, _fake, service) = service();
    let parameters = [("consistency".to_owned(), "strict".to_owned())].into();
    create(&service, CreateVolumeRequest { parameters, ..request("a", true) }).await.expect("created");
}
