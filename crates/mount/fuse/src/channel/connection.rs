//! The FUSE device of a mount, and replies written to it.

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::pin::Pin;
use std::sync::Arc;

use fuse_mount::NegotiatedInit;
use rustix::io::retry_on_intr;
use types::{Errno, Ino};
use vfs::{Chunks, Handle, Kernel};

use super::backlog::Backlog;
use super::slots::{Purpose, RequestSlot};
use super::waiting::Waiting;
use crate::callers::Callers;
use crate::server::Server;

/// The kernel rejects replies with an errno of this value or higher.
const ERRNO_END: i32 = 512;

/// The bit that turns a request ID into the ID of that request's FUSE_INTERRUPT.
const INTERRUPTION: u64 = 1;

/// Length of `fuse_out_header`.
const HEADER_LEN: usize = 16;

/// Replies up to this size are copied into one buffer with their header, which is cheaper than writev(2).
const SMALL: usize = 512;

/// Identifies the request that a reply belongs to.
#[derive(Clone)]
pub(super) struct Ticket {
    /// The request ID as it was received, including the resend bit.
    pub(super) unique: u64,
    /// The slot that saves the request until it is answered. `None` if the kernel can resend it instead.
    pub(super) slot: Option<Arc<RequestSlot>>,
}

impl Ticket {
    /// Moves the request out of its reader thread's slot, so that the thread can read the next request while this one
    /// waits.
    pub(super) fn leaves_its_reader(&mut self) {
        let Some(slot) = self.slot.as_ref().filter(|slot| slot.purpose == Purpose::Reading) else { return };
        match slot.move_out() {
            Ok(other) => self.slot = Some(Arc::new(other)),
            Err(error) => {
                tracing::error!(%error, "cannot save a request for failover; if this process dies, the calling application will hang");
                slot.end();
                self.slot = None;
            }
        }
    }

    /// Marks the request as finished, so that the next engine does not run it again.
    pub(super) fn ends(&self) {
        if let Some(slot) = &self.slot {
            slot.end();
        }
    }
}

/// The FUSE connection of one mount, with the server that runs its requests.
pub(super) struct Connection {
    device: OwnedFd,
    pub(super) agreed: NegotiatedInit,
    pub(super) server: Arc<Server>,
    pub(super) waiting: Waiting,
    /// Only a shared mount counts its requests there. An exclusive one leaves locks to the kernel.
    pub(super) backlog: Arc<Backlog>,
    callers: Callers,
}

impl Kernel for Connection {
    fn await_releases(self: Arc<Self>, handles: Vec<Handle>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(async move {
            let slots = || u64::from(self.server.background().current());
            self.backlog.await_releases(&handles, || super::session::has_more(&self), slots).await;
        })
    }

    fn has_open(&self, pid: u32, inos: &[Ino]) -> Option<bool> {
        self.callers.has_open(pid, inos)
    }

    fn users_of(&self, ino: Ino) -> Vec<u32> {
        let all = crate::users::directories().map(|(pid, _)| pid);
        all.filter(|pid| self.callers.has_open(*pid, &[ino]) == Some(true)).collect()
    }

    fn keeps_atimes(&self, tid: u32) -> bool {
        self.callers.keeps_atimes(tid)
    }
}

impl Connection {
    pub(super) fn new(device: OwnedFd, agreed: NegotiatedInit, server: Arc<Server>) -> Connection {
        let callers = Callers::new(server.background().dev);
        Connection { device, agreed, server, waiting: Waiting::default(), backlog: Arc::default(), callers }
    }

    pub(super) fn device(&self) -> BorrowedFd<'_> {
        self.device.as_fd()
    }

    /// Whether the kernel still waits for the reply to request `unique`.
    pub(super) fn is_awaited(&self, unique: u64) -> bool {
        // An empty reply to the request's FUSE_INTERRUPT has no effect, but fails with `ENOENT` if the request is
        // unknown.
        !matches!(send(self.device(), unique | INTERRUPTION, Ok(&[])), Err(error) if error.raw_os_error() == Some(libc::ENOENT))
    }

    /// Sends the reply to a request. Returns `false` if the kernel did not accept it.
    pub(super) fn reply(&self, ticket: &Ticket, result: Result<&[u8], Errno>) -> bool {
        Connection::end(ticket, send(self.device(), ticket.unique, result))
    }

    /// Answers a read. The kernel copies the data from the buffers in which it arrived.
    pub(super) fn reply_chunks(&self, ticket: &Ticket, chunks: &Chunks) {
        Connection::end(ticket, send_chunks(self.device(), ticket.unique, chunks));
    }

    fn end(ticket: &Ticket, sent: io::Result<()>) -> bool {
        let unique = ticket.unique;
        ticket.ends();
        match sent {
            Ok(()) => return true,
            // An earlier engine has already answered the request, or it was aborted.
            Err(error) if error.raw_os_error() == Some(libc::ENOENT) => {
                tracing::debug!(unique, "the kernel is no longer waiting for this reply");
            }
            // The mount is gone.
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENODEV | libc::ECONNABORTED)) => {}
            // The kernel has ended the request with an error.
            Err(error) => tracing::error!(unique, %error, "the kernel rejected a reply"),
        }
        false
    }
}

/// Writes one reply. The kernel requires the `fuse_out_header` and the body in a single system call.
pub(super) fn send(device: BorrowedFd<'_>, unique: u64, result: Result<&[u8], Errno>) -> io::Result<()> {
    let body = result.unwrap_or_default();
    let error =
        result.err().map_or(0, |error| if (1..ERRNO_END).contains(&error.0) { error.0 } else { libc::EIO });
    let len = HEADER_LEN + body.len();
    let mut small = [0; SMALL];
    let (header, room) = small.split_at_mut(HEADER_LEN);
    header.copy_from_slice(&out_header(unique, error, body.len()));
    let written = if let Some(room) = room.get_mut(..body.len()) {
        room.copy_from_slice(body);
        retry_on_intr(|| rustix::io::write(device, &small[..len]))
    } else {
        retry_on_intr(|| rustix::io::writev(device, &[IoSlice::new(header), IoSlice::new(body)]))
    };
    Ok(written.map(drop)?)
}

fn send_chunks(device: BorrowedFd<'_>, unique: u64, chunks: &Chunks) -> io::Result<()> {
    let mut slices = chunks.slices();
    if slices.len() <= 1 {
        return send(device, unique, Ok(slices.next().unwrap_or_default()));
    }
    let header = out_header(unique, 0, chunks.len());
    let slices: Vec<_> = std::iter::once(&header[..]).chain(slices).map(IoSlice::new).collect();
    Ok(retry_on_intr(|| rustix::io::writev(device, &slices)).map(drop)?)
}

/// Encodes a `fuse_out_header`.
fn out_header(unique: u64, errno: i32, body_len: usize) -> [u8; HEADER_LEN] {
    let mut header = [0; HEADER_LEN];
    header[..4].copy_from_slice(&((HEADER_LEN + body_len) as u32).to_ne_bytes());
    header[4..8].copy_from_slice(&(-errno).to_ne_bytes());
    header[8..].copy_from_slice(&unique.to_ne_bytes());
    header
}

#[cfg(test)]
mod tests {
    use super::{Chunks, HEADER_LEN, SMALL, out_header, send, send_chunks};
    use std::os::fd::AsFd;
    use types::Errno;

    #[test]
    fn the_buffers_of_a_read_are_one_message() {
        let (reader, writer) = std::os::unix::net::UnixDatagram::pair().expect("a pair");
        for count in [0, 1, 2, 1023] {
            let body: Vec<u8> = (0..2 * count).map(|at| at as u8).collect();
            let mut chunks = Chunks::default();
            body.chunks(2).for_each(|pair| chunks.push(pair.to_vec().into()));
            send_chunks(writer.as_fd(), 6, &chunks).expect("sent");
            let mut bytes = vec![0; 4000];
            let len = reader.recv(&mut bytes).expect("received");
            assert_eq!(bytes[..len], [&out_header(6, 0, body.len())[..], &body].concat());
        }
    }

    #[test]
    fn a_reply_carries_its_length_error_and_number() {
        let (reader, writer) = std::os::unix::net::UnixDatagram::pair().expect("a pair");
        let sent = |unique, result: Result<Vec<u8>, Errno>| {
            let result = result.as_deref().map_err(|error| *error);
            send(writer.as_fd(), unique, result).expect("sent");
            let mut bytes = vec![0; 2000];
            let len = reader.recv(&mut bytes).expect("received");
            bytes.truncate(len);
            let word = |at: usize| i32::from_ne_bytes(bytes[at..at + 4].try_into().expect("four"));
            let echoed = u64::from_ne_bytes(bytes[8..16].try_into().expect("eight"));
            (word(0), word(4), echoed, bytes[16..].to_vec())
        };
        let resent = 1 << 63 | 6;
        assert_eq!(sent(resent, Ok(b"abc".to_vec())), (19, 0, resent, b"abc".to_vec()));
        assert_eq!(sent(4, Err(Errno::ENOENT)), (16, -libc::ENOENT, 4, vec![]));
        for len in [SMALL - HEADER_LEN, SMALL - HEADER_LEN + 1, 1500] {
            let body: Vec<u8> = (0..len).map(|at| at as u8).collect();
            assert_eq!(sent(4, Ok(body.clone())), (16 + len as i32, 0, 4, body));
        }
        for odd in [0, -5, 512, i32::MIN] {
            assert_eq!(sent(4, Err(Errno(odd))).1, -libc::EIO, "{odd}");
        }
    }
}
