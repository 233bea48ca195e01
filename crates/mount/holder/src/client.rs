//! The client side of the holder protocol, for engines and standbys.

use std::os::fd::{AsFd, BorrowedFd, IntoRawFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;

use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, socket_with};

use crate::fd_store::{FdStore, Name, StoredMount};
use crate::socket::{self, ReceiveError, Wait};
use crate::wire::{BadMessage, Message, Role};

/// The reason why a request to the holder failed.
#[derive(Debug, thiserror::Error)]
pub enum HolderClientError {
    /// The holder closed the connection, most likely because it died. The request may have been executed.
    #[error("the holder closed the connection")]
    Gone,
    /// Another holder has taken over. Reconnect to the socket.
    #[error("the holder was replaced by another holder")]
    Succeeded,
    /// The holder refused the request, for the given reason.
    #[error("the holder refused the request: {0}")]
    Refused(String),
    /// The holder's message cannot be decoded.
    #[error("cannot decode the holder's response")]
    Bad(#[from] BadMessage),
    /// The holder's message is not a valid response to the request.
    #[error("unexpected response from the holder")]
    Unexpected,
    /// A system call failed.
    #[error("{call} failed on the connection to the holder")]
    System {
        /// The name of the system call.
        call: &'static str,
        /// The error that it returned.
        #[source]
        source: std::io::Error,
    },
}

fn failed(call: &'static str) -> impl Fn(Errno) -> HolderClientError {
    move |error| match error {
        Errno::PIPE | Errno::CONNRESET => HolderClientError::Gone,
        error => HolderClientError::System { call, source: error.into() },
    }
}

fn copy(descriptor: impl AsFd) -> Result<OwnedFd, HolderClientError> {
    rustix::io::fcntl_dupfd_cloexec(descriptor, 3).map_err(failed("fcntl(2)"))
}

/// A connection to a holder.
///
/// Every call blocks until the holder has responded. After an error the connection is in an unknown state, and must
/// be dropped.
#[derive(Debug)]
pub struct HolderClient {
    socket: OwnedFd,
    start: u64,
}

impl HolderClient {
    /// Connects through a duplicate of descriptor 0. For an engine that a holder has started.
    pub fn inherited() -> Result<HolderClient, HolderClientError> {
        HolderClient::greet(copy(std::io::stdin())?, Role::Engine)
    }

    /// Connects to the holder's socket, which only the holder's user and root may do. Use [`Role::Engine`] for an
    /// engine whose holder has died; it must then [give](HolderClient::give) its descriptors to the new holder.
    pub fn connect(path: &Path, role: Role) -> Result<HolderClient, HolderClientError> {
        let address = SocketAddrUnix::new(path).map_err(failed("bind(2)"))?;
        let socket = socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None);
        let socket = socket.map_err(failed("socket(2)"))?;
        rustix::net::connect(&socket, &address).map_err(failed("connect(2)"))?;
        HolderClient::greet(socket, role)
    }

    fn greet(socket: OwnedFd, role: Role) -> Result<HolderClient, HolderClientError> {
        fuse_mount::outlast_namespace();
        let client = HolderClient { socket, start: 0 };
        client.send(&Message::Hello { role }, None)?;
        let (Message::Welcome { start, .. }, life) = client.receive()? else {
            return Err(HolderClientError::Unexpected);
        };
        // Leak the descriptor on purpose. It closes only when this process dies, which is how the holder detects the
        // death.
        let _ = life.map(IntoRawFd::into_raw_fd);
        Ok(HolderClient { start, ..client })
    }

    /// How many engines the holder has started, this one included: 1 for the first.
    pub fn start(&self) -> u64 {
        self.start
    }

    /// Fetches the whole descriptor store. Call this once. A standby then receives all later changes through
    /// [`HolderClient::follow`].
    pub fn take(&mut self) -> Result<FdStore, HolderClientError> {
        self.send(&Message::Take, None)?;
        self.receive_all()
    }

    /// Reads the descriptor store that this process [left](FdStore::leave) on descriptor 0 before it called exec.
    pub fn left() -> Result<FdStore, HolderClientError> {
        fuse_mount::outlast_namespace();
        HolderClient { socket: copy(std::io::stdin())?, start: 0 }.receive_all()
    }

    fn receive_all(&self) -> Result<FdStore, HolderClientError> {
        let mut kept = FdStore::default();
        while self.learn(&mut kept)? != Some(kept.end()) {}
        Ok(kept)
    }

    /// Receives one message. A change is applied to `kept`; an `End` or `Done` message is returned instead.
    fn learn(&self, kept: &mut FdStore) -> Result<Option<Message>, HolderClientError> {
        match self.receive()? {
            (message @ (Message::End { .. } | Message::Done), _) => Ok(Some(message)),
            (change, descriptor) => {
                kept.change(change, descriptor.map(Arc::new)).map_err(|_| HolderClientError::Unexpected)?;
                Ok(None)
            }
        }
    }

    /// Registers a mount that another process has created. Its FUSE device must be [put](HolderClient::put) next.
    /// Only the engine may call this.
    pub fn add_mount(&mut self, mount: &StoredMount) -> Result<(), HolderClientError> {
        self.order(&Message::Mount { mount: mount.clone() }, None)
    }

    /// Stores a descriptor in the holder, replacing any descriptor of the same name. `mount` is 0 for a descriptor
    /// that belongs to no mount. Only the engine may call this.
    ///
    /// On return, the descriptor outlives this process. Store a clone of the FUSE device *before* reading from it,
    /// because the kernel aborts a clone's requests when its last descriptor is closed.
    pub fn put(
        &mut self,
        mount: u32,
        name: &Name,
        descriptor: BorrowedFd<'_>,
    ) -> Result<(), HolderClientError> {
        self.order(&Message::Put { mount, name: name.clone() }, Some(descriptor))
    }

    /// Removes a mount and its descriptors from the holder. Only the engine may call this, once the mount is gone and
    /// its arena has no buffered writes.
    pub fn drop_mount(&mut self, number: u32) -> Result<(), HolderClientError> {
        self.order(&Message::Drop { mount: number }, None)
    }

    /// Sends the whole descriptor store to a new holder, which then monitors this process. Only for an engine whose
    /// holder has died.
    pub fn give(&mut self, all: &FdStore) -> Result<(), HolderClientError> {
        all.messages().try_for_each(|(message, descriptor)| {
            self.order(&message, descriptor.as_ref().map(|descriptor| descriptor.as_fd()))
        })
    }

    /// Reports that the engine is serving all mounts. If it is killed from now on, the holder restarts it without a
    /// delay.
    pub fn ready(&mut self) -> Result<(), HolderClientError> {
        self.order(&Message::Ready, None)
    }

    /// Reports that the engine is shutting down permanently. Once it has exited, the holder exits too instead of
    /// restarting it. `failed` gives the reason if this is a failure, in which case the stored state is lost.
    pub fn bye(mut self, failed: Option<String>) -> Result<(), HolderClientError> {
        self.order(&Message::Bye { failed }, None)
    }

    /// Waits for the next change of the holder's descriptor store, and applies it to `kept`. Only for a standby that
    /// has called [`HolderClient::take`].
    ///
    /// After [`HolderClientError::Gone`], the caller should [become the holder](crate::hold), unless another standby
    /// does so first.
    pub fn follow(&mut self, kept: &mut FdStore) -> Result<(), HolderClientError> {
        self.learn(kept)?.map_or(Ok(()), |_| Err(HolderClientError::Unexpected))
    }

    /// Takes over from the holder. Returns `kept` with all outstanding changes applied, after the holder has released
    /// its socket. The caller must at once [become the holder](crate::hold) on the same socket, to which the running
    /// engine reconnects. Only for a standby that has called [`HolderClient::take`].
    pub fn succeed(self, mut kept: FdStore) -> Result<FdStore, HolderClientError> {
        self.send(&Message::Succeed, None)?;
        while self.learn(&mut kept)?.is_none() {}
        // Wait for the hang-up, which means that the old holder has removed its socket file.
        match self.receive() {
            Err(HolderClientError::Gone) => Ok(kept),
            Err(error) => Err(error),
            Ok(_) => Err(HolderClientError::Unexpected),
        }
    }

    /// Upgrades the engine to the executable at the absolute path `program`, with the same arguments. Later restarts
    /// use it too. Only for a standby that has not called [`HolderClient::take`].
    ///
    /// On success, the new engine is serving. After a refusal, the old executable is still serving or is being
    /// restarted.
    pub fn replace(&mut self, program: &Path) -> Result<(), HolderClientError> {
        self.order(&Message::Replace { program: program.to_path_buf() }, None)
    }

    /// Makes a holder that only waits for a successor close its descriptors. That ends the mounts, and loses their
    /// buffered writes. Only for a standby that has not called [`HolderClient::take`].
    pub fn abandon(mut self) -> Result<(), HolderClientError> {
        self.order(&Message::Abandon, None)
    }

    /// Returns a duplicate of the connection, to be used only with poll(2). It reports `POLLHUP` when the holder
    /// dies.
    pub fn life(&self) -> Result<OwnedFd, HolderClientError> {
        copy(&self.socket)
    }

    fn order(&mut self, message: &Message, beside: Option<BorrowedFd<'_>>) -> Result<(), HolderClientError> {
        match self.ask(message, beside)? {
            Message::Done => Ok(()),
            _ => Err(HolderClientError::Unexpected),
        }
    }

    fn ask(
        &mut self,
        message: &Message,
        beside: Option<BorrowedFd<'_>>,
    ) -> Result<Message, HolderClientError> {
        self.send(message, beside)?;
        self.receive().map(|(answer, _)| answer)
    }

    fn send(&self, message: &Message, beside: Option<BorrowedFd<'_>>) -> Result<(), HolderClientError> {
        socket::send(self.socket.as_fd(), message, beside, Wait::Yes).map_err(failed("sendmsg(2)"))
    }

    fn receive(&self) -> Result<socket::Received, HolderClientError> {
        match socket::receive(self.socket.as_fd(), Wait::Yes) {
            Ok((Message::Refused { why }, _)) => Err(HolderClientError::Refused(why)),
            Ok((Message::Succeed, _)) => Err(HolderClientError::Succeeded),
            Ok(received) => Ok(received),
            Err(ReceiveError::Closed) => Err(HolderClientError::Gone),
            Err(ReceiveError::Bad(bad)) => Err(bad.into()),
            Err(ReceiveError::System(error)) => Err(failed("recvmsg(2)")(error)),
        }
    }
}
