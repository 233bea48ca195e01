//! The client of the holder's socket: for an engine, or a standby holder.

use std::os::fd::{AsFd, BorrowedFd, IntoRawFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;

use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, socket_with};

use crate::fd_store::{FdStore, Name, StoredMount};
use crate::socket::{self, ReceiveError, Wait};
use crate::wire::{BadMessage, Message, Role};

/// Why a holder did not do what it was asked.
#[derive(Debug, thiserror::Error)]
pub enum HolderClientError {
    /// It has closed the socket, most likely because it is dead. What was asked may have been done.
    #[error("the holder closed the connection")]
    Gone,
    /// Another one has taken its place: connect anew.
    #[error("the holder was replaced by another holder")]
    Succeeded,
    /// It says no.
    #[error("the holder refused the request: {0}")]
    Refused(String),
    /// What it says cannot be understood.
    #[error("cannot decode the holder's response")]
    Bad(#[from] BadMessage),
    /// It says what does not answer the question.
    #[error("unexpected response from the holder")]
    Unexpected,
    /// A system call failed.
    #[error("{call} failed on the connection to the holder")]
    System {
        /// What failed.
        call: &'static str,
        /// How.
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
/// Every call blocks until the holder has answered. One that fails leaves the connection in an unknown state: it is
/// then good for nothing but to be dropped.
#[derive(Debug)]
pub struct HolderClient {
    socket: OwnedFd,
    start: u64,
}

impl HolderClient {
    /// For an engine that a holder has started: by descriptor 0, which this takes a copy of.
    pub fn inherited() -> Result<HolderClient, HolderClientError> {
        HolderClient::greet(copy(std::io::stdin())?, Role::Engine)
    }

    /// By the holder's socket. [`Role::Engine`]: for an engine whose holder is dead, to the next one, which wants to
    /// be [given](HolderClient::give) everything. Other users than the holder's own and root may not connect.
    pub fn connect(path: &Path, role: Role) -> Result<HolderClient, HolderClientError> {
        let address = SocketAddrUnix::new(path).map_err(failed("bind(2)"))?;
        let socket = socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None);
        let socket = socket.map_err(failed("socket(2)"))?;
        rustix::net::connect(&socket, &address).map_err(failed("connect(2)"))?;
        HolderClient::greet(socket, role)
    }

    fn greet(socket: OwnedFd, role: Role) -> Result<HolderClient, HolderClientError> {
        let client = HolderClient { socket, start: 0 };
        client.send(&Message::Hello { role }, None)?;
        let (Message::Welcome { start, .. }, life) = client.receive()? else {
            return Err(HolderClientError::Unexpected);
        };
        // It is never closed: that tells the holder that this process is dead.
        let _ = life.map(IntoRawFd::into_raw_fd);
        Ok(HolderClient { start, ..client })
    }

    /// How many engines the holder has started, this one included: 1 for the first.
    pub fn start(&self) -> u64 {
        self.start
    }

    /// Fetches all that is kept; to be called once. A standby is told of each later change: see [`HolderClient::follow`].
    pub fn take(&mut self) -> Result<FdStore, HolderClientError> {
        self.send(&Message::Take, None)?;
        self.receive_all()
    }

    /// What the program before this one of the same process has [left](FdStore::leave).
    pub fn left() -> Result<FdStore, HolderClientError> {
        HolderClient { socket: copy(std::io::stdin())?, start: 0 }.receive_all()
    }

    fn receive_all(&self) -> Result<FdStore, HolderClientError> {
        let mut kept = FdStore::default();
        while self.learn(&mut kept)? != Some(kept.end()) {}
        Ok(kept)
    }

    /// Does in `fd_store` what the next message says, or answers with it if it says something else.
    fn learn(&self, kept: &mut FdStore) -> Result<Option<Message>, HolderClientError> {
        match self.receive()? {
            (message @ (Message::End { .. } | Message::Done), _) => Ok(Some(message)),
            (change, descriptor) => {
                kept.change(change, descriptor.map(Arc::new)).map_err(|_| HolderClientError::Unexpected)?;
                Ok(None)
            }
        }
    }

    /// Has a mount held that another process has made; its device is [put](HolderClient::put) next. Only for the engine.
    pub fn add_mount(&mut self, mount: &StoredMount) -> Result<(), HolderClientError> {
        self.order(&Message::Mount { mount: mount.clone() }, None)
    }

    /// Has a descriptor kept, in the place of one of the same name. Only for the engine. `mount` is 0 for what belongs to
    /// none.
    ///
    /// When it returns the descriptor outlives this process. A clone of a device is put *before* anything is read from it:
    /// the kernel ends the requests of a clone whose last copy closes.
    pub fn put(
        &mut self,
        mount: u32,
        name: &Name,
        descriptor: BorrowedFd<'_>,
    ) -> Result<(), HolderClientError> {
        self.order(&Message::Put { mount, name: name.clone() }, Some(descriptor))
    }

    /// Has a mount let go, with all that belongs to it. Only for the engine, when the mount is gone and nothing that was
    /// accepted waits in its arena.
    pub fn drop_mount(&mut self, number: u32) -> Result<(), HolderClientError> {
        self.order(&Message::Drop { mount: number }, None)
    }

    /// Gives a new holder all that the old one kept. Only for an engine whose holder is dead. The new one watches this
    /// process from then on.
    pub fn give(&mut self, all: &FdStore) -> Result<(), HolderClientError> {
        all.messages().try_for_each(|(message, descriptor)| {
            self.order(&message, descriptor.as_ref().map(|descriptor| descriptor.as_fd()))
        })
    }

    /// Tells that the engine serves all mounts: if it dies from now on the next one is started at once.
    pub fn ready(&mut self) -> Result<(), HolderClientError> {
        self.order(&Message::Ready, None)
    }

    /// Tells that the engine ends for good: no other one is started once it is dead, and the holder ends too. `failed`
    /// says why, if something failed; what is kept then is lost.
    pub fn bye(mut self, failed: Option<String>) -> Result<(), HolderClientError> {
        self.order(&Message::Bye { failed }, None)
    }

    /// Waits for the next change of what is kept, and does it in `fd_store`. Only after [`HolderClient::take`] as a standby.
    ///
    /// [`HolderClientError::Gone`]: it is for this one to [hold](crate::hold) what is kept, if no other standby is quicker.
    pub fn follow(&mut self, kept: &mut FdStore) -> Result<(), HolderClientError> {
        self.learn(kept)?.map_or(Ok(()), |_| Err(HolderClientError::Unexpected))
    }

    /// Takes the holder's place: `fd_store` and all changes since are answered, and the holder has let go. The caller
    /// [holds](crate::hold) them at once, on the same socket: the engine that serves comes there. Only after
    /// [`HolderClient::take`] as a standby.
    pub fn succeed(self, mut kept: FdStore) -> Result<FdStore, HolderClientError> {
        self.send(&Message::Succeed, None)?;
        while self.learn(&mut kept)?.is_none() {}
        // Its socket is gone from the file system before it hangs up.
        match self.receive() {
            Err(HolderClientError::Gone) => Ok(kept),
            Err(error) => Err(error),
            Ok(_) => Err(HolderClientError::Unexpected),
        }
    }

    /// Has an engine of another program, with the same arguments, take the place of the one that serves; later ones are of
    /// that program too. `program` is a path from the root on. Only for a standby that has not taken anything.
    ///
    /// When it returns the new one serves. Refused: the old program serves on, or does again soon.
    pub fn replace(&mut self, program: &Path) -> Result<(), HolderClientError> {
        self.order(&Message::Replace { program: program.to_path_buf() }, None)
    }

    /// A copy of the connection, only to wait on: it hangs up, `POLLHUP` of poll(2), when the holder is dead.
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
