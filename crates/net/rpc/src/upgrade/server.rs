//! The server's side: answers a connection's requests for RDMA, and serves its one RDMA connection.

use std::convert::Infallible;
use std::future::pending;
use std::net::IpAddr;

use identity::Role;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use super::{
    EXTRA_WINDOW, NO_MEMORY_FOR_EXTRA_LANE, SETUP_TIMEOUT, has_memory_for_extra_lane, offer_to_wire,
    window_from_wire,
};
use crate::connection::{self, Session};
use crate::message::Message;
use crate::peer::proven_name;

/// Takes the number and the kind of each request that the TCP connection reads.
pub(crate) type Requests = watch::Sender<(u64, u16)>;

/// The offers that the TCP connection must write, with the numbers of their requests.
pub(crate) type Offers = mpsc::Receiver<(u64, Message)>;

/// Returns the TCP connection's ends of both channels, and the future that handles the requests. `local` is the TCP
/// connection's own address.
pub(crate) fn start(
    session: Session,
    local: Option<IpAddr>,
) -> ((Requests, Offers), impl Future<Output = Infallible>) {
    let (tell, mut requests) = watch::channel((0, 0));
    let (offers, to_write) = mpsc::channel(1);
    let handling = async move {
        let mut latest = None;
        loop {
            // A new request replaces the connection of the earlier one, which the client has given up.
            tokio::select! {
                biased;
                Ok(()) = requests.changed() => latest = Some(*requests.borrow_and_update()),
                () = async {
                    if let Some(request) = latest {
                        // Boxed, so that a connection without RDMA does not have room for a second TLS connection.
                        let why = Box::pin(serve(&session, request, local, &offers)).await.unwrap_or_else(|why| why);
                        tracing::debug!(peer = %session.peer, why, "no RDMA connection");
                    }
                    pending().await
                } => {}
            }
        }
    };
    ((tell, to_write), handling)
}

/// Answers a request and serves its connection. Returns why that ended, or why there was none.
async fn serve(
    session: &Session,
    (number, kind): (u64, u16),
    local: Option<IpAddr>,
    offers: &mpsc::Sender<(u64, Message)>,
) -> Result<String, String> {
    let shared = &session.shared;
    let listening = match window_from_wire(kind) {
        // A peer at another site cannot reach this site's RDMA addresses.
        _ if shared.who.name().role == Role::Replicator => Err("replication uses only TCP".to_owned()),
        _ if kind == EXTRA_WINDOW && !has_memory_for_extra_lane() => Err(NO_MEMORY_FOR_EXTRA_LANE.to_owned()),
        Some(window) => shared.fabric.listen(window, local).await.map_err(|fallback| fallback.why),
        None => Err(format!("it does not know window {kind}")),
    };
    let offer = offer_to_wire(listening.as_ref().map(|(offer, _)| offer).map_err(String::as_str));
    let _ = offers.send((number, offer)).await; // fails only while the TCP connection ends
    let accepted = timeout(SETUP_TIMEOUT, listening?.1).await.map_err(|_| "the peer did not connect")?;
    let handshake = TlsAcceptor::from(shared.who.server()).accept(accepted.map_err(|fallback| fallback.why)?);
    let stream = timeout(shared.limits.handshake, handshake).await.map_err(|_| "the handshake timed out")?;
    let stream = stream.map_err(|why| format!("the handshake failed: {why}"))?;
    if proven_name(stream.get_ref().1).as_ref() != Some(&*session.peer) {
        return Err("another process used the peer's offer".into());
    }
    Ok(connection::serve(stream, session.clone(), None).await.to_string())
}
