//! Finds this agent's address in the storage network, and serves the disks there too.
//!
//! The address may come and go, for example with the interface's carrier. Without it, callers use the primary address.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use identity::Credentials;
use ipnet::IpNet;
use remote::{AgentServer, StorageNetwork};
use rpc::Limits;
use store::StorageAddress;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

/// How often the interfaces are listed.
const INTERVAL: Duration = Duration::from_secs(2);

/// Keeps the address in the heartbeats of `stores` current. `primary` is the address on which they are served. Never returns.
pub(crate) async fn serve(
    network: IpNet,
    primary: SocketAddr,
    stores: Arc<AgentServer>,
    who: Arc<Credentials>,
) {
    // Dropping the set ends the second server.
    let (mut current, mut server) = (None, JoinSet::new());
    loop {
        // If the interfaces cannot be listed, the address stays as it is.
        let mut addresses = rpc::local_addresses().unwrap_or_else(|_| Vec::from_iter(current));
        addresses.retain(|ip| network.contains(ip));
        if current.is_none_or(|ip| !addresses.contains(&ip)) {
            server.shutdown().await;
            let first = addresses.first().context("no interface that is up has an address in it");
            let state = match first.and_then(|ip| Ok((*ip, listen(*ip, primary)?))) {
                Ok((ip, listener)) => {
                    if let Some(listener) = listener {
                        let limits = Limits::default().for_disks();
                        server.spawn(rpc::serve(listener, Arc::clone(&who), limits, stores.clone()));
                    }
                    let at = SocketAddr::new(ip, primary.port());
                    tracing::info!(%at, "serving the disks on the storage network");
                    current = Some(ip);
                    StorageNetwork::Attached(StorageAddress { at, prefix: network.prefix_len() })
                }
                Err(error) => {
                    if !matches!(stores.status().storage_network(), StorageNetwork::Missing(_)) {
                        let error = format!("{error:#}");
                        tracing::warn!(%network, error, "cannot use the storage network; will retry");
                    }
                    current = None;
                    StorageNetwork::Missing(network.to_string())
                }
            };
            stores.status().set_storage_network(state);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Listens on `ip`, unless the primary listener accepts its connections already.
fn listen(ip: IpAddr, primary: SocketAddr) -> anyhow::Result<Option<TcpListener>> {
    if primary.ip() == ip || primary.ip().is_unspecified() && (primary.is_ipv6() || ip.is_ipv4()) {
        return Ok(None);
    }
    let at = SocketAddr::new(ip, primary.port());
    let listener = rpc::listen(at).and_then(TcpListener::from_std);
    listener.map(Some).with_context(|| format!("cannot listen on {at}"))
}
