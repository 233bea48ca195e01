//! The operator's use of the crate `rpc`, which builds only for Linux. The program supplies it, so that the kubectl plugin can
//! use the rest of this crate on macOS.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use identity::Credentials;
use tokio::net::TcpListener;
use tokio::sync::watch;

/// Opens the operator's ports and its connection to the metadata service.
pub trait Transport: Sync {
    /// Listens on all IPv4 and IPv6 addresses.
    fn listen(&self, port: u16) -> io::Result<TcpListener>;

    /// A link to the replica that leads.
    fn link(&self, replicas: watch::Receiver<Vec<SocketAddr>>, who: Arc<Credentials>) -> Arc<dyn Link>;
}

/// A connection to the metadata leader, which is reopened when it is lost.
pub trait Link: Send + Sync {
    /// Sends a call, and repeats it until there is an answer or the time is up.
    fn call(
        &self,
        kind: u16,
        head: Vec<u8>,
        within: Duration,
    ) -> BoxFuture<'static, Result<Vec<u8>, CallError>>;

    /// Whether the connection is open.
    fn connected(&self) -> watch::Receiver<bool>;
}

/// Why a call has no answer.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The time is up.
    #[error(transparent)]
    TimedOut(anyhow::Error),
    /// The leader does not know this kind of call, or does not allow it to operators.
    #[error(transparent)]
    Unsupported(anyhow::Error),
    /// Any other failure.
    #[error(transparent)]
    Other(anyhow::Error),
}
