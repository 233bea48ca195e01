//! Sessions (`S`), their command slots (`T`), their write grants (`W`), and the unlinked inodes that they have open
//! (`O`).

use alloc::vec::Vec;
use types::{Epoch, Grant, SessionId, VolumeId};

use crate::command::Reply;
use crate::gateway::{GATEWAY_INCARNATION, SessionKind};
use crate::lease::Lease;
use crate::query::SessionInfo;
use crate::wire::{DecodeError, Last, Reader, Wire, wire_struct};

/// A session row (`S`), keyed by session ID. The session is open as long as this row exists.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Session {
    pub(crate) epoch: Epoch,
    pub(crate) node: u64,
    pub(crate) incarnation: u64,
    /// The settled mark: each of the session's extents with a lower counter is either committed or abandoned.
    pub(crate) settled: u64,
    /// The nonce of the command that opened the session, if that command can be retried. Without one, the encoded row
    /// ends here.
    pub(crate) nonce: Option<u64>,
    /// Whether other sessions may use the volume too. A shared session always has a nonce, and is marked by one byte
    /// after it.
    pub(crate) is_shared: bool,
    /// The highest lease that a shared session may hold. It is encoded as one more byte, which is omitted for
    /// `Lease::None` unless `kind` follows.
    pub(crate) leases: Lease,
    /// The session kind, if a gateway has set one. It is encoded as one more byte after `leases`.
    pub(crate) kind: Option<SessionKind>,
}

/// The byte that marks a shared session's row.
const SHARED: u8 = 1;

impl Wire for Session {
    fn write(&self, out: &mut Vec<u8>) {
        self.epoch.write(out);
        self.node.write(out);
        self.incarnation.write(out);
        self.settled.write(out);
        if let Some(nonce) = self.nonce {
            nonce.write(out);
            if self.is_shared {
                SHARED.write(out);
                if self.leases != Lease::None || self.kind.is_some() {
                    self.leases.write(out);
                    Last(self.kind).write(out);
                }
            }
        }
    }

    fn read(from: &mut Reader<'_>) -> Result<Session, DecodeError> {
        Ok(Session {
            epoch: Wire::read(from)?,
            node: Wire::read(from)?,
            incarnation: Wire::read(from)?,
            settled: Wire::read(from)?,
            nonce: from.peek().map(|_| Wire::read(from)).transpose()?,
            is_shared: match from.peek() {
                None => false,
                Some(SHARED) => u8::read(from)? == SHARED,
                Some(tag) => return Err(DecodeError::Tag { what: "a session", tag }),
            },
            leases: Last::read(from)?.0.unwrap_or_default(),
            kind: Last::read(from)?.0,
        })
    }
}

impl Session {
    pub(crate) fn kind(&self) -> SessionKind {
        let is_gateway = self.incarnation == GATEWAY_INCARNATION;
        self.kind.unwrap_or(if is_gateway { SessionKind::Replica } else { SessionKind::Mount })
    }

    pub(crate) fn info(&self, volume: VolumeId, session: SessionId) -> SessionInfo {
        SessionInfo { volume, session, epoch: self.epoch, node: self.node }
    }
}

/// A command slot (`T`), keyed by session and slot number: the digest of the slot's last command, and its reply.
/// With one more byte in its key, it is the kept reply to an earlier journal batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Slot {
    pub(crate) seq: u64,
    pub(crate) digest: u64,
    pub(crate) reply: Reply,
    /// The ID of the kernel request that caused the command, if the command carried one.
    pub(crate) request: Last<u64>,
}
wire_struct!(Slot { seq, digest, reply, request });

/// A writer row (`W`), keyed by inode: the session and the write grant that may commit data to the file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Writer {
    pub(crate) session: SessionId,
    pub(crate) grant: Grant,
}
wire_struct!(Writer { session, grant });

/// A pin row (`O`), keyed by inode: the sessions that keep an unlinked inode alive, because they may have it open.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Pinned {
    pub(crate) sessions: Vec<SessionId>,
}
wire_struct!(Pinned { sessions });
