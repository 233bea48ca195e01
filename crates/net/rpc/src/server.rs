//! The listener of a server: admission by certificate, and limits of connections.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use identity::{Credentials, Name};
use message_kinds::ENROLLMENT_PREFACE;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::connection::{self, Shared};
use crate::fabric::{self, Fabric};
use crate::limits::Limits;
use crate::message::Serve;
use crate::peer::proven_name;
use crate::rejected::{Rejection, note_alert};
use crate::room::Room;
use crate::socket::{BURST, Socket, socket};

/// The most concurrent handshakes. Further peers wait in the listen queue until a handshake ends or is overdue.
const HANDSHAKES_MAX: usize = 128;

/// A handshake is overdue after this long if its peer has sent nothing.
const SILENT_GRACE: Duration = Duration::from_millis(100);

/// Any handshake is overdue after this long. Without it, peers that connect all at once would displace each other for good.
const GRACE: Duration = Duration::from_secs(1);

/// How often overdue handshakes are looked for while there is no room.
const ROOM_POLL: Duration = Duration::from_millis(20);

/// The pause after `accept` fails, for example because the process has run out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The channel that receives enrollment connections, with all their bytes still unread.
type Enrollment = Option<mpsc::Sender<TcpStream>>;

/// Serves calls from this cluster's processes. Dropping the future closes the connections, but started calls run to
/// completion. Needs a tokio runtime with I/O and timers.
pub async fn serve(on: TcpListener, who: Arc<Credentials>, limits: Limits, what: Arc<dyn Serve>) {
    serve_with_enrollment(on, who, limits, what, None).await;
}

/// Like [`serve`], but passes connections that begin with [`ENROLLMENT_PREFACE`] to `enrollment`.
#[border::boxed]
pub async fn serve_with_enrollment(
    on: TcpListener,
    who: Arc<Credentials>,
    limits: Limits,
    what: Arc<dyn Serve>,
    enrollment: Enrollment,
) {
    serve_over(fabric::rdma(), on, who, limits, what, enrollment).await;
}

/// Like [`serve_with_enrollment`], with RDMA connections from `fabric`.
pub(crate) async fn serve_over(
    fabric: Arc<dyn Fabric>,
    on: TcpListener,
    who: Arc<Credentials>,
    limits: Limits,
    what: Arc<dyn Serve>,
    enrollment: Enrollment,
) {
    let most = limits.connections;
    let room = Room::new(limits.bytes_of_all);
    let shared = Arc::new(Shared { limits, what, room, who: who.clone(), fabric });
    let mut handshakes = Handshakes { enrollment, ..Handshakes::default() };
    let mut connections = JoinSet::new();
    let mut failing = false;
    loop {
        let has_room = handshakes.has_room();
        // Every branch is cancel safe: a branch that loses has consumed nothing.
        tokio::select! {
            () = tokio::time::sleep(ROOM_POLL), if !has_room => {}
            accepted = on.accept(), if has_room => match accepted {
                Ok((stream, _)) => {
                    failing = false;
                    if handshakes.greet(stream, &who, shared.limits.handshake) {
                        shared.what.rejected(Rejection::TooMany);
                    }
                }
                Err(why) => {
                    if !failing {
                        tracing::warn!(%why, "cannot accept connections; if there are too many open files, raise the limit");
                        failing = true;
                    }
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            },
            Some(known) = handshakes.tasks.join_next() => match known {
                Ok(Ok((stream, peer))) if connections.len() < most => {
                    connections.spawn(run(stream, peer, shared.clone()));
                }
                Ok(Ok((_, peer))) => {
                    tracing::warn!(%peer, most, "rejected a peer: the connection limit is reached");
                    shared.what.rejected(Rejection::TooMany);
                }
                Ok(Err(Some(why))) => shared.what.rejected(why),
                // The peer disconnected, is enrolling, or was displaced by a newer handshake.
                Ok(Err(None)) | Err(_) => {}
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn run(mut stream: TlsStream<Socket>, peer: Arc<Name>, shared: Arc<Shared>) {
    stream.get_mut().1.set_buffer_limit(Some(BURST));
    // TCP_USER_TIMEOUT closes the connection to a dead node, or to a peer that reads no responses, even while the
    // server is not reading. Clients do not set it, because an overloaded server may stop reading for longer.
    let silence_ms = u32::try_from(shared.limits.silence.as_millis()).unwrap_or(u32::MAX);
    if let Err(why) = rustix::net::sockopt::set_tcp_user_timeout(stream.get_ref().0.get_ref(), silence_ms) {
        tracing::debug!(%why, "cannot set TCP_USER_TIMEOUT");
    }
    let why = connection::run(stream, peer.clone(), shared.clone()).await;
    match Rejection::of_connection(&why) {
        Some(kind) => {
            tracing::warn!(%peer, %why, "closed a connection");
            shared.what.rejected(kind);
        }
        None => tracing::debug!(%peer, %why, "a connection ended"),
    }
}

type Known = Result<(TlsStream<Socket>, Arc<Name>), Option<Rejection>>;

/// Handshakes in progress: peers that have not shown a certificate yet.
#[derive(Default)]
struct Handshakes {
    tasks: JoinSet<Known>,
    enrollment: Enrollment,
    /// Oldest first.
    waiting: VecDeque<Handshake>,
}

struct Handshake {
    task: AbortHandle,
    spoke: Arc<AtomicBool>,
    began: tokio::time::Instant,
}

impl Handshakes {
    /// Whether another handshake can start, if necessary by displacing an overdue one.
    fn has_room(&mut self) -> bool {
        self.waiting.retain(|handshake| !handshake.task.is_finished());
        self.waiting.len() < HANDSHAKES_MAX
            || self.silent().is_some()
            || self.waiting.front().is_some_and(|oldest| oldest.began.elapsed() >= GRACE)
    }

    /// The position of the oldest handshake that is overdue because its peer has sent nothing.
    fn silent(&self) -> Option<usize> {
        let is_overdue =
            |one: &Handshake| !one.spoke.load(Ordering::Relaxed) && one.began.elapsed() >= SILENT_GRACE;
        self.waiting.iter().position(is_overdue)
    }

    /// Starts a handshake. Returns whether it displaced another handshake.
    fn greet(&mut self, stream: TcpStream, who: &Arc<Credentials>, timeout: Duration) -> bool {
        self.waiting.retain(|handshake| !handshake.task.is_finished());
        let full = self.waiting.len() >= HANDSHAKES_MAX;
        if full && let Some(handshake) = self.waiting.remove(self.silent().unwrap_or(0)) {
            handshake.task.abort();
        }
        let spoke = Arc::new(AtomicBool::new(false));
        let task =
            self.tasks.spawn(meet(stream, who.clone(), spoke.clone(), self.enrollment.clone(), timeout));
        self.waiting.push_back(Handshake { task, spoke, began: tokio::time::Instant::now() });
        full
    }
}

/// Performs the server's side of the handshake, which authenticates the peer's name.
async fn meet(
    stream: TcpStream,
    who: Arc<Credentials>,
    spoke: Arc<AtomicBool>,
    enrollment: Enrollment,
    timeout: Duration,
) -> Known {
    let address = stream.peer_addr();
    let handshake = async {
        // Until it speaks, a peer costs nothing but its socket.
        stream.readable().await?;
        spoke.store(true, Ordering::Relaxed);
        if let Some(enrollment) = enrollment {
            let mut first = [0; ENROLLMENT_PREFACE.len()];
            if stream.peek(&mut first).await? == first.len() && first == ENROLLMENT_PREFACE {
                let _ = enrollment.send(stream).await; // fails only while the process stops
                return Ok(None);
            }
        }
        TlsAcceptor::from(who.server()).accept(socket(stream)?).await.map(Some)
    };
    let met = tokio::time::timeout(timeout, handshake).await;
    let stream = met.map_err(|_| Some(Rejection::Silent))?.map_err(|why: io::Error| {
        if let Ok(address) = address {
            note_alert(&who, address, &why);
        }
        let kind = Rejection::of_handshake(&why);
        tracing::debug!(%why, ?kind, "rejected a peer");
        kind
    })?;
    let Some(stream) = stream else { return Err(None) };
    let peer = proven_name(stream.get_ref().1);
    Ok((stream, Arc::new(peer.ok_or(Some(Rejection::NoCertificate))?)))
}
