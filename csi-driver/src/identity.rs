//! The CSI Identity service: name, version and capabilities of the driver.

use tonic::{Request, Response, Status};

use crate::NAME;
use crate::proto::csi::plugin_capability::service::Type as ServiceType;
use crate::proto::csi::plugin_capability::volume_expansion::Type as ExpansionType;
use crate::proto::csi::plugin_capability::{Service, Type, VolumeExpansion};
use crate::proto::csi::{
    GetPluginCapabilitiesRequest, GetPluginCapabilitiesResponse, GetPluginInfoRequest, GetPluginInfoResponse,
    PluginCapability, ProbeRequest, ProbeResponse, identity_server::Identity,
};

/// The Identity service; it has no state.
pub struct Identities;

#[tonic::async_trait]
impl Identity for Identities {
    async fn get_plugin_info(
        &self,
        _: Request<GetPluginInfoRequest>,
    ) -> Result<Response<GetPluginInfoResponse>, Status> {
        let vendor_version = env!("CARGO_PKG_VERSION").to_string();
        Ok(Response::new(GetPluginInfoResponse { name: NAME.to_string(), vendor_version }))
    }

    async fn get_plugin_capabilities(
        &self,
        _: Request<GetPluginCapabilitiesRequest>,
    ) -> Result<Response<GetPluginCapabilitiesResponse>, Status> {
        let types = [
            Type::Service(Service { r#type: ServiceType::ControllerService.into() }),
            Type::Service(Service { r#type: ServiceType::GroupControllerService.into() }),
            Type::Service(Service { r#type: ServiceType::VolumeAccessibilityConstraints.into() }),
            Type::VolumeExpansion(VolumeExpansion { r#type: ExpansionType::Online.into() }),
        ];
        let capabilities = types.map(|one| PluginCapability { r#type: Some(one) }).to_vec();
        Ok(Response::new(GetPluginCapabilitiesResponse { capabilities }))
    }

    /// Always ready: while the engine is replaced, each call waits for it.
    async fn probe(&self, _: Request<ProbeRequest>) -> Result<Response<ProbeResponse>, Status> {
        Ok(Response::new(ProbeResponse {}))
    }
}
