//! A connection to the holder, with the messages that wait to be sent on it.

use std::collections::VecDeque;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

use rustix::io::Errno;

use crate::fd_store::{ITEMS_MAX, MOUNTS_MAX};
use crate::socket::{self, ReceiveError, Received, Wait};
use crate::wire::{Message, Role};

/// The maximum number of queued messages: a full transfer of the store, plus as many changes. A peer that lags
/// further is disconnected.
const QUEUE_MAX: usize = 2 * (ITEMS_MAX + MOUNTS_MAX);

pub(crate) struct Peer {
    socket: OwnedFd,
    /// The role that the peer declared in its `Hello` message.
    pub(crate) role: Option<Role>,
    /// Whether the peer is a standby that has fetched the store and receives every change.
    pub(crate) follows: bool,
    /// Whether to close the connection once the queued refusal has been sent.
    pub(crate) ends: bool,
    queue: VecDeque<(Message, Option<Arc<OwnedFd>>)>,
}

impl Peer {
    pub(crate) fn new(socket: OwnedFd) -> Peer {
        Peer { socket, role: None, follows: false, ends: false, queue: VecDeque::new() }
    }

    pub(crate) fn socket(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    pub(crate) fn hear(&self) -> Result<Received, ReceiveError> {
        socket::receive(self.socket.as_fd(), Wait::No)
    }

    pub(crate) fn has_queued_messages(&self) -> bool {
        !self.queue.is_empty()
    }

    pub(crate) fn say(&mut self, message: Message) {
        self.say_with_descriptor(message, None);
    }

    pub(crate) fn say_with_descriptor(&mut self, message: Message, descriptor: Option<Arc<OwnedFd>>) {
        self.queue.push_back((message, descriptor));
    }

    pub(crate) fn refuse(&mut self, why: impl ToString) {
        self.say(Message::Refused { why: why.to_string() });
    }

    /// Sends as many queued messages as the socket accepts. An error means that the peer must be disconnected: it is
    /// gone, lags too far, or was marked for closing.
    pub(crate) fn flush(&mut self) -> Result<(), Errno> {
        while let Some((message, descriptor)) = self.queue.front() {
            let beside = descriptor.as_ref().map(|descriptor| descriptor.as_fd());
            match socket::send(self.socket.as_fd(), message, beside, Wait::No) {
                Ok(()) => drop(self.queue.pop_front()),
                Err(Errno::AGAIN) if self.queue.len() <= QUEUE_MAX => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        if self.ends { Err(Errno::CONNABORTED) } else { Ok(()) }
    }
}
