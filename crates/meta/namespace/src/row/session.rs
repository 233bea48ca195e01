//! `S`, `T`, `W`, `O`: mounts, their slots, what they write and what they hold open.

use alloc::vec::Vec;
use types::{Epoch, Grant, SessionId, VolumeId};

use crate::command::Reply;
use crate::gateway::{GATEWAY_INCARNATION, SessionKind};
use crate::lease::Lease;
use crate::query::SessionInfo;
use crate::wire::{DecodeError, Last, Reader, Wire, wire_struct};

/// `S`, by session; it is open as long as the row is there.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Session {
    pub(crate) epoch: Epoch,
    pub(crate) node: u64,
    pub(crate) incarnation: u64,
    /// Extent counters below are committed or given up.
    pub(crate) settled: u64,
    /// Of the command that opened it, if that can be repeated; the row has it or ends before.
    pub(crate) nonce: Option<u64>,
    /// Others may have the volume too. One more byte behind the nonce, which such a session has.
    pub(crate) is_shared: bool,
    /// The highest lease that a shared session may hold. One more byte, unless it is none.
    pub(crate) leases: Lease,
    /// The kind that a gateway has set. One more byte, after that of the leases.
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

/// `T`, by session and slot: the last command and its answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Slot {
    pub(crate) seq: u64,
    pub(crate) digest: u64,
    pub(crate) reply: Reply,
    /// The kernel's number of the request that asked for it, if it was sent with one.
    pub(crate) request: Last<u64>,
}
wire_struct!(Slot { seq, digest, reply, request });

/// `W`, by inode: who may commit data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Writer {
    pub(crate) session: SessionId,
    pub(crate) grant: Grant,
}
wire_struct!(Writer { session, grant });

/// `O`, by inode: it has no name, but these sessions have it open.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Pinned {
    pub(crate) sessions: Vec<SessionId>,
}
wire_struct!(Pinned { sessions });
