//! `holdfast gateway nfs`: all NFS versions on one port.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use gateway::Gateway;
use nfs::Exports;
use onc_rpc::{Limits, Program};
use tokio::net::TcpListener;

use super::{Server, Stop};
use crate::args::NfsArgs;

pub(super) async fn start(args: &NfsArgs, gateway: Arc<Gateway>, stop: Stop) -> anyhow::Result<Server> {
    let exports = Arc::new(Exports { gateway, policy: args.policy() });
    let options = nfs4::Options { lease: Duration::from_secs(args.lease_seconds), pnfs: args.pnfs };
    let version_4 = nfs4::Server::start(exports.clone(), options)
        .await
        .map_err(|errno| anyhow!("cannot read the gateway's locks: {errno}"))?;
    let programs = [nfs3::programs(&exports), version_4.programs()].concat();
    tokio::spawn(version_4.maintain());
    serve(args.listen, exports, programs, stop)
}

/// Offers RPC programs at an address.
pub(super) fn serve(
    address: SocketAddr,
    exports: Arc<Exports>,
    programs: Vec<Arc<dyn Program>>,
    stop: Stop,
) -> anyhow::Result<Server> {
    let listener = rpc::listen(address)
        .and_then(TcpListener::from_std)
        .with_context(|| format!("cannot listen on {address}; choose another address with --listen"))?;
    let server = onc_rpc::Server::new(programs, exports, Limits::default());
    Ok(Server::new(listener.local_addr()?, server.serve(listener, stop)))
}
