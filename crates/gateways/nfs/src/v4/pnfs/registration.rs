//! Keeps a data server registered with its gateway.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use onc_rpc::{Client, ClientError, Rejection};

use super::DataServer;
use super::heartbeat::{self, HEARTBEAT, PROGRAM, VERSION};

const PERIOD: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, thiserror::Error)]
enum HeartbeatError {
    #[error("{0}; check --gateway, and that the gateway is running")]
    Unreachable(#[from] io::Error),
    #[error("the gateway does not offer pNFS; start it with --pnfs")]
    Disabled,
    #[error("the gateway exports other volumes; give both the same --volume flags")]
    OtherVolumes,
}

impl From<ClientError> for HeartbeatError {
    fn from(error: ClientError) -> HeartbeatError {
        match error {
            ClientError::Rejected(Rejection::BadCredentials) => HeartbeatError::OtherVolumes,
            ClientError::Rejected(_) => HeartbeatError::Disabled,
            other => io::Error::other(other).into(),
        }
    }
}

impl DataServer {
    /// Sends heartbeats to `gateway`, which is `HOST:PORT`. Clients are sent to `advertised`. Never returns.
    #[border::boxed]
    pub async fn register(self: Arc<Self>, gateway: String, advertised: SocketAddr) {
        let mut reported = None;
        loop {
            let (server, target) = (self.clone(), gateway.clone());
            let outcome = tokio::task::spawn_blocking(move || server.beat(&target, advertised)).await;
            let outcome = outcome.unwrap_or_else(|error| Err(io::Error::from(error).into()));
            let condition = outcome.as_ref().err().map(std::mem::discriminant);
            if reported.replace(condition) != Some(condition) {
                match outcome {
                    Ok(()) => tracing::info!(%gateway, %advertised, "registered with the NFS gateway"),
                    Err(error) => tracing::warn!(%gateway, "cannot register with the NFS gateway: {error}"),
                }
            }
            tokio::time::sleep(PERIOD).await;
        }
    }

    fn beat(&self, gateway: &str, advertised: SocketAddr) -> Result<(), HeartbeatError> {
        let mut client = connect(gateway)?;
        let sent = self.now();
        let nonce = self.gateway.boot().wrapping_add(sent.as_nanos() as u64);
        let request = heartbeat::request(&self.key, nonce, &self.fence().heartbeat(advertised));
        let reply = client.call(HEARTBEAT, &request)?;
        let roster = heartbeat::roster(&self.key, nonce, &reply).ok_or(HeartbeatError::OtherVolumes)?;
        self.fence().renew(roster, sent, self.now());
        Ok(())
    }
}

/// Each heartbeat has a new connection, so that it reaches the current gateway after a failover.
fn connect(gateway: &str) -> io::Result<Client> {
    let mut outcome = Err(io::Error::other("the name has no address"));
    for address in gateway.to_socket_addrs()? {
        outcome = outcome.or_else(|_| Client::connect_within(address, PROGRAM, VERSION, TIMEOUT));
    }
    outcome
}
