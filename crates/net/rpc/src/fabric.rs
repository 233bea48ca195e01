//! The source of RDMA connections. It is a trait so that tests can make it fail without a device.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rdma::{Offer, Window};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::message::BoxFuture;
use crate::transports::{Fallback, Reason};

static IS_DISABLED: AtomicBool = AtomicBool::new(false);

/// Makes this process neither request nor offer RDMA connections. Call it before the first link or server starts.
pub fn disable_rdma() {
    IS_DISABLED.store(true, Ordering::Relaxed);
}

/// A byte stream.
pub(crate) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Duplex for S {}

/// A connection that is being established.
pub(crate) type Connecting = BoxFuture<Result<Box<dyn Duplex>, Fallback>>;

/// See the functions of the crate `rdma`.
pub(crate) trait Fabric: Send + Sync {
    fn probe(&self, window: Window) -> BoxFuture<Result<(), Fallback>>;

    /// Returns the offer, and the wait for its connection.
    fn listen(
        &self,
        window: Window,
        preferred: Option<IpAddr>,
    ) -> BoxFuture<Result<(Offer, Connecting), Fallback>>;

    fn connect(&self, offer: Offer, window: Window) -> Connecting;
}

/// The machine's RDMA devices.
pub(crate) fn rdma() -> Arc<dyn Fabric> {
    Arc::new(Devices)
}

struct Devices;

fn check_enabled() -> Result<(), Fallback> {
    match IS_DISABLED.load(Ordering::Relaxed) {
        true => Err(Fallback::new(Reason::Off, "HOLDFAST_RDMA is off")),
        false => Ok(()),
    }
}

impl Fabric for Devices {
    fn probe(&self, window: Window) -> BoxFuture<Result<(), Fallback>> {
        Box::pin(async move {
            check_enabled()?;
            Ok(rdma::probe(window).await?)
        })
    }

    fn listen(
        &self,
        window: Window,
        preferred: Option<IpAddr>,
    ) -> BoxFuture<Result<(Offer, Connecting), Fallback>> {
        Box::pin(async move {
            check_enabled()?;
            let listener = rdma::Listener::new(window, preferred).await?;
            let offer = listener.offer().clone();
            let accepting: Connecting = Box::pin(async { Ok(Box::new(listener.accept().await?) as _) });
            Ok((offer, accepting))
        })
    }

    fn connect(&self, offer: Offer, window: Window) -> Connecting {
        Box::pin(async move { Ok(Box::new(rdma::connect(&offer, window).await?) as _) })
    }
}

impl From<rdma::Error> for Fallback {
    fn from(why: rdma::Error) -> Fallback {
        let reason = match why {
            rdma::Error::NoDevice(_) => Reason::NoDevice,
            rdma::Error::NoLibraries(_) => Reason::NoLibraries,
            rdma::Error::NoMemory(_) => Reason::NoMemory,
            rdma::Error::PeerHasNoMemory => Reason::Peer,
            rdma::Error::Failed(_) => Reason::Unreachable,
        };
        Fallback::new(reason, why)
    }
}
