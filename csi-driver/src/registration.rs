//! Kubelet's plugin registration: kubelet finds this socket in its directory, and asks it for the driver's name and endpoint.

use std::path::PathBuf;

use tonic::{Request, Response, Status};

use crate::NAME;
use crate::proto::registration::registration_server::Registration;
use crate::proto::registration::{InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse};

/// The Registration service.
pub struct Registrar {
    /// The path of the driver's socket, as kubelet has it.
    pub endpoint: PathBuf,
}

#[tonic::async_trait]
impl Registration for Registrar {
    async fn get_info(&self, _: Request<InfoRequest>) -> Result<Response<PluginInfo>, Status> {
        Ok(Response::new(PluginInfo {
            r#type: "CSIPlugin".to_string(),
            name: NAME.to_string(),
            endpoint: self.endpoint.to_string_lossy().into_owned(),
            supported_versions: vec!["1.0.0".to_string()],
        }))
    }

    async fn notify_registration_status(
        &self,
        request: Request<RegistrationStatus>,
    ) -> Result<Response<RegistrationStatusResponse>, Status> {
        let RegistrationStatus { plugin_registered, error } = request.into_inner();
        if plugin_registered {
            tracing::info!("kubelet has registered the driver");
        } else {
            tracing::error!(error, "kubelet failed to register the driver and will retry");
        }
        Ok(Response::new(RegistrationStatusResponse {}))
    }
}
