//! `holdfast gateway nfs-data`: a pNFS data server.

use std::sync::Arc;

use anyhow::ensure;
use gateway::Gateway;
use nfs::Exports;
use nfs::v4::DataServer;

use super::{Server, Stop};
use crate::args::NfsDataArgs;

pub(super) async fn start(args: &NfsDataArgs, gateway: Arc<Gateway>, stop: Stop) -> anyhow::Result<Server> {
    let data = DataServer::new(gateway.clone());
    let exports = Arc::new(Exports { gateway, policy: args.clients.policy() });
    let server = super::nfs::serve(args.listen, exports, vec![data.clone()], stop)?;
    let advertised = args.advertise.unwrap_or(server.address);
    ensure!(
        !advertised.ip().is_unspecified() && advertised.port() != 0,
        "clients cannot connect to {advertised}; give this machine's IP address and port with --advertise"
    );
    tokio::spawn(data.register(args.gateway.clone(), advertised));
    Ok(server)
}
