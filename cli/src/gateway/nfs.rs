//! `holdfast gateway nfs`: all NFS versions on one port.

mod portmapper;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use futures_util::FutureExt;
use gateway::Gateway;
use nfs::Exports;
use onc_rpc::portmap::Table;
use onc_rpc::{Limits, Program};
use tokio::net::TcpListener;
use tokio::sync::oneshot;

use super::{Server, Stop};
use crate::args::NfsArgs;

/// Fails if an address is in use. A process that cannot serve must not fence one that does.
pub(super) fn check_addresses(args: &NfsArgs) -> anyhow::Result<()> {
    let _listener = rpc::listen(args.listen).with_context(|| cannot_listen(args.listen))?;
    portmapper::check(args)
}

pub(super) async fn start(args: &NfsArgs, gateway: Arc<Gateway>, stop: Stop) -> anyhow::Result<Server> {
    let exports = Arc::new(Exports { gateway, policy: args.policy() });
    let options = nfs::v4::Options { lease: Duration::from_secs(args.lease_seconds), pnfs: args.pnfs };
    let version_4 = nfs::v4::Server::start(exports.clone(), options)
        .await
        .map_err(|errno| anyhow!("cannot read the gateway's locks: {errno}"))?;
    let programs = [nfs::v3::programs(&exports), version_4.programs()].concat();
    tokio::spawn(version_4.maintain());
    // The program for data servers is not for clients.
    let for_clients = programs.iter().filter(|program| !program.authenticates_calls());
    let mut listed: Vec<_> = for_clients.map(|program| program.id()).collect();
    listed.sort_unstable();

    let (stop_portmapper, stopped) = oneshot::channel::<()>();
    let stop = Box::pin(stop.map(move |()| drop(stop_portmapper)));
    let Server { address, run, .. } = serve(args.listen, exports.clone(), programs, stop)?;
    let table = Table { server: address, programs: listed };
    let portmapper = portmapper::start(args, table, exports, Box::pin(stopped.map(drop))).await?;
    Ok(Server::new(address, futures_util::future::join(run, portmapper).map(drop)))
}

/// Offers RPC programs at an address.
pub(super) fn serve(
    address: SocketAddr,
    exports: Arc<Exports>,
    programs: Vec<Arc<dyn Program>>,
    stop: Stop,
) -> anyhow::Result<Server> {
    let listener =
        rpc::listen(address).and_then(TcpListener::from_std).with_context(|| cannot_listen(address))?;
    let server = onc_rpc::Server::new(programs, exports, Limits::default());
    Ok(Server::new(listener.local_addr()?, server.serve(listener, stop)))
}

fn cannot_listen(address: SocketAddr) -> String {
    format!("cannot listen on {address}; choose another address with --listen")
}
