//! The server of the control protocol: the engine carries out the requests of the CSI driver.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use request_id::{RequestId, SLOW, warn_limited};
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, socket_with};

use crate::packet::{receive, send};
use crate::request::{Answer, ErrorCode, Handler, Refusal, Traced};

/// Requests in flight, at most. More wait to be accepted (backpressure).
const REQUESTS_MAX: usize = 64;

/// The pause in accepting while that many are in flight, or when descriptors have run out.
const PAUSE: Duration = Duration::from_millis(20);

/// A socket at `path`, in the place of one that a dead engine left. Only its owner and root may use it.
pub fn bind(path: &Path) -> io::Result<OwnedFd> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let socket = socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
    rustix::net::bind(&socket, &SocketAddrUnix::new(path)?)?;
    // Before listen(2): until then no process can connect.
    std::fs::set_permissions(path, PermissionsExt::from_mode(0o600))?;
    rustix::net::listen(&socket, REQUESTS_MAX as i32)?;
    Ok(socket)
}

/// Accepts requests on `listener` for as long as the process lives. `handler` carries out each on a thread of its own.
pub fn serve(listener: OwnedFd, handler: Arc<dyn Handler>) -> io::Result<()> {
    let running = Arc::new(AtomicUsize::new(0));
    let accept = move || loop {
        if running.load(Ordering::Relaxed) >= REQUESTS_MAX {
            std::thread::sleep(PAUSE);
            continue;
        }
        let accepted = rustix::net::accept_with(&listener, SocketFlags::CLOEXEC);
        let Ok(socket) =
            accepted.inspect_err(|error| tracing::warn!(%error, "cannot accept a volume request"))
        else {
            std::thread::sleep(PAUSE);
            continue;
        };
        running.fetch_add(1, Ordering::Relaxed);
        let (handler, done) = (Arc::clone(&handler), Arc::clone(&running));
        let one = move || {
            answer(&socket, handler.as_ref());
            done.fetch_sub(1, Ordering::Relaxed);
        };
        if let Err(error) = std::thread::Builder::new().name("request".into()).spawn(one) {
            tracing::warn!(%error, "cannot start a thread for a volume request");
            running.fetch_sub(1, Ordering::Relaxed);
        }
    };
    std::thread::Builder::new().name("requests".into()).spawn(accept).map(drop)
}

fn answer(socket: &OwnedFd, handler: &dyn Handler) {
    let answer = match receive(socket) {
        Ok(None) => return,
        Ok(Some((Traced { request_id, request }, devices))) => {
            let (request_id, began) =
                (request_id.map_or_else(RequestId::generate, RequestId), Instant::now());
            let (result, took) = (request_id.during(|| handler.handle(request, devices)), began.elapsed());
            match &result {
                Err(error) => warn_limited!(%request_id, ?took, %error, "refused a volume request"),
                Ok(_) if took > SLOW => warn_limited!(%request_id, ?took, "served a volume request slowly"),
                Ok(_) => tracing::debug!(%request_id, ?took, "served a volume request"),
            }
            result.unwrap_or_else(Answer::Refused)
        }
        Err(error) => {
            Answer::Refused(Refusal::new(ErrorCode::Invalid, format!("cannot read the request: {error}")))
        }
    };
    // A driver that does not wait for the answer sends the request again.
    if let Err(error) = send(socket.as_fd(), &answer, &[]) {
        tracing::debug!(%error, "cannot send a response");
    }
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
