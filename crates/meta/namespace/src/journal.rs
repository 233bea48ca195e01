//! The journal, with which a mount answers metadata operations without waiting for the service.
//!
//! A round trip through Raft for each create or unlink would be slow. A mount therefore runs the same state machine
//! locally, over its cached rows ([`predict`]), answers the application, and sends the commands later in batches. An
//! exclusive mount can do so for its whole volume. A shared mount does so only for inodes on which it has write leases.
//!
//! The service must arrive at the same result as the mount:
//!
//! - It applies the commands in the mount's order, and with the mount's timestamps.
//! - It enforces no space limits on a command that was already answered. The mount has checked them.
//! - A new inode of a shared mount gets the number that the mount chose from its reserved range.
//!
//! Each command carries the result that the mount reported ([`Expected`]). A different result is a bug on one of the
//! two sides. The service then rolls that command back, applies nothing after it, and reports the difference, because
//! the later commands were answered on a false premise.
//!
//! A batch can also contain commands that the mount has not answered yet. They run in their turn with all limits, and a
//! refusal is an ordinary reply.

use alloc::boxed::Box;
use alloc::vec::Vec;
use types::{Errno, ExtentId, Grant, Ino, Nanos, SessionId, VolumeId};

use crate::apply::{mounted, with_lineage};
use crate::command::{Command, Reply, SlotRef};
use crate::encoding;
use crate::keys::{self, KeyReader, PREFIX, kind};
use crate::overlay::Overlay;
use crate::row;
use crate::row::cluster::Clock;
use crate::row::inode::Inode;
use crate::row::session::{Pinned, Session};
use crate::rows::{Batch, Rows, RowsError};
use crate::snapshots::catalog;
use crate::tx::{Fail, Tx};
use crate::wire::{DecodeError, Reader, Wire, wire_enum};

/// The most commands in one journal batch.
pub const JOURNAL_COMMANDS_MAX: usize = 512;

/// A command in a mount's journal. The mount has either run it locally, or waits for the service to run it in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Journaled {
    /// The mount's time, which stamps everything that the command changes; see [`next_time`](crate::next_time).
    pub time: Nanos,
    /// What the mount answered its caller.
    pub expected: Expected,
    /// The command, which must not be a journal itself.
    pub command: Command,
}

/// The result that a mount has reported to its caller for a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Expected {
    /// Not answered yet. The caller waits for the service's reply, which may be a refusal.
    Reply,
    /// Success. The command can no longer be refused, so space limits do not apply; the mount has checked them.
    Success,
    /// Success, and the new inode has this number.
    Ino(Ino),
    /// Success, and this is the new write grant.
    Grant(Grant),
}

wire_enum!(Expected {
    0 => Reply,
    1 => Success,
    2 => Ino(ino),
    3 => Grant(grant),
});

impl Expected {
    /// The expectation for a `command` that succeeded locally with `reply`.
    pub fn of(command: &Command, reply: &Reply) -> Expected {
        match (command, reply) {
            (Command::Create { .. } | Command::CreateNameless { .. }, Reply::Attr(attr)) => {
                Expected::Ino(attr.ino)
            }
            (_, Reply::Granted(grant)) => Expected::Grant(*grant),
            _ => Expected::Success,
        }
    }
}

/// The reply to one command within a journal. It is never a `Reply::Journaled` itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeafReply(pub Box<Reply>);

impl Wire for LeafReply {
    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
    }

    fn read(from: &mut Reader<'_>) -> Result<LeafReply, DecodeError> {
        if from.peek() == Some(encoding::JOURNALED) {
            return Err(DecodeError::Tag { what: "a journaled reply", tag: encoding::JOURNALED });
        }
        Ok(LeafReply(Box::new(Wire::read(from)?)))
    }
}

impl Wire for Journaled {
    fn write(&self, out: &mut Vec<u8>) {
        self.time.write(out);
        self.expected.write(out);
        self.command.write(out);
    }

    fn read(from: &mut Reader<'_>) -> Result<Journaled, DecodeError> {
        let (time, expected) = (Wire::read(from)?, Wire::read(from)?);
        // Check the tag before decoding, because deeply nested journals would overflow the stack.
        if let Some(tag) = from.peek().filter(|tag| encoding::STANDS_ALONE.contains(tag)) {
            return Err(DecodeError::Tag { what: "a journaled command", tag });
        }
        Ok(Journaled { time, expected, command: Wire::read(from)? })
    }
}

/// Applies a journal batch in order. Stops at the first command whose result differs from what the mount reported.
pub(crate) fn run(over: &mut Overlay<'_>, slot: SlotRef, commands: &[Journaled]) -> Result<Reply, RowsError> {
    let mut replies = Vec::new();
    let session: Option<Session> = row::get(over, &keys::session(slot.volume, slot.session))?;
    let is_shared = session.is_some_and(|session| session.is_shared);
    let lineage = catalog::lineage(over, slot.volume)?;
    for (at, item) in commands.iter().enumerate() {
        let answered = item.expected != Expected::Reply;
        let outcome = with_lineage(over, item.time, slot.volume, lineage.as_ref(), |tx| {
            tx.answered = answered;
            (tx.may_be_shared, tx.is_under_lease) = (is_shared, is_shared);
            if is_shared && let Expected::Ino(ino) = item.expected {
                tx.reserved_ino = Some(ino);
            }
            mounted(tx, slot, &item.command)
        });
        let reply = match outcome {
            Ok(reply) => reply,
            Err(Fail::Errno(errno)) => Reply::Failed(errno),
            Err(Fail::Fenced) => Reply::Fenced,
            Err(Fail::Rows(error)) => return Err(error),
        };
        let refused = matches!(reply, Reply::Failed(_) | Reply::Fenced);
        let differs = answered && (refused || Expected::of(&item.command, &reply) != item.expected);
        if refused || differs {
            over.roll_back();
        }
        over.set_savepoint();
        if differs {
            let differs = Some((at as u32, LeafReply(Box::new(reply))));
            return Ok(Reply::Journaled { replies, differs });
        }
        if !answered {
            replies.push(LeafReply(Box::new(reply)));
        }
    }
    Ok(Reply::Journaled { replies, differs: None })
}

/// Runs a command locally, and returns its row changes and its reply. A refused command has no changes.
///
/// # Errors
/// A row cannot be read. `rows` may also fail because it has not cached a row that the command needs.
pub fn predict(
    rows: &dyn Rows,
    slot: SlotRef,
    time: Nanos,
    command: &Command,
) -> Result<(Batch, Reply), RowsError> {
    predict_with(rows, slot, time, command, |_| {})
}

/// As [`predict`], for a shared mount. A new inode gets the number `reserved`. `EAGAIN` if only the service knows the result.
///
/// # Errors
/// As [`predict`].
pub fn predict_shared(
    rows: &dyn Rows,
    slot: SlotRef,
    time: Nanos,
    command: &Command,
    reserved: Option<Ino>,
) -> Result<(Batch, Reply), RowsError> {
    let (batch, reply) = predict_with(rows, slot, time, command, |tx| {
        (tx.is_under_lease, tx.reserved_ino) = (true, reserved)
    })?;
    if !batch.is_empty() {
        for ino in command.targets().changed {
            if is_kept_for_others(rows, slot, ino)? {
                return Ok((Batch::new(), Reply::Failed(Errno::EAGAIN)));
            }
        }
    }
    Ok((batch, reply))
}

/// Whether an inode was unlinked before this session began, and only other sessions pin it. A mount that has resumed
/// after a fence may still have it open. The inode is deleted when those sessions unpin it, without a lease recall, so
/// a prediction is unsafe.
fn is_kept_for_others(rows: &dyn Rows, slot: SlotRef, ino: Ino) -> Result<bool, RowsError> {
    // If the row is not cached, the prediction did not depend on it.
    let inode = row::get::<Inode>(rows, &keys::inode(slot.volume, ino)).ok().flatten();
    if inode.is_none_or(|inode| inode.nlink > 0) {
        return Ok(false);
    }
    let pinned = row::get::<Pinned>(rows, &keys::of_inode(slot.volume, kind::PINNED, ino))?;
    Ok(pinned.is_some_and(|pinned| !pinned.sessions.contains(&slot.session)))
}

fn predict_with(
    rows: &dyn Rows,
    slot: SlotRef,
    time: Nanos,
    command: &Command,
    prepare: impl FnOnce(&mut Tx<'_, '_>),
) -> Result<(Batch, Reply), RowsError> {
    let mut over = Overlay::once(rows);
    // Pass no lineage: a mount caches only current rows, and leaves their versioning to the service.
    let outcome = with_lineage(&mut over, time, slot.volume, None, |tx| {
        tx.is_prediction = true;
        prepare(tx);
        mounted(tx, slot, command)
    });
    match outcome {
        Ok(reply) => Ok((over.into_batch(), reply)),
        Err(Fail::Errno(errno)) => Ok((Batch::new(), Reply::Failed(errno))),
        Err(Fail::Fenced) => Ok((Batch::new(), Reply::Fenced)),
        Err(Fail::Rows(error)) => Err(error),
    }
}

/// The object that a row belongs to. A mount that caches rows uses this to know which of them only its own commands can
/// change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RowOwner {
    /// An inode: its inode row, directory entries, back-pointers, inline bytes, extended attributes, symlink target,
    /// writer and pins.
    Inode(Ino),
    /// The map rows of an inode, which reclaim also changes.
    Map(Ino),
    /// An extent, which reclaim changes too.
    Extent(ExtentId),
    /// The reclaim queue.
    Reclaim,
    /// The volume, its sessions, or the cluster.
    Shared,
}

/// Classifies a row by its key.
pub fn home(key: &[u8]) -> RowOwner {
    let Some((_, kind, mut rest)) = KeyReader::open(key) else { return RowOwner::Shared };
    match kind {
        kind::INODE
        | kind::DENTRY
        | kind::PARENT
        | kind::INLINE
        | kind::XATTR
        | kind::SYMLINK
        | kind::WRITER
        | kind::PINNED => rest.u64().map_or(RowOwner::Shared, |ino| RowOwner::Inode(Ino(ino))),
        kind::MAP => rest.u64().map_or(RowOwner::Shared, |ino| RowOwner::Map(Ino(ino))),
        kind::EXTENT => rest.extent().map_or(RowOwner::Shared, RowOwner::Extent),
        kind::RECLAIM => RowOwner::Reclaim,
        _ => RowOwner::Shared,
    }
}

/// The key range of all rows that have the same kind and inode as `key`.
pub fn siblings(key: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let prefix = key[..key.len().min(PREFIX + 8)].to_vec();
    let after = keys::after(&prefix);
    (prefix, after)
}

/// Whether the range `from..to` stays within the [`siblings`] of `from`.
pub fn ends_among_siblings(from: &[u8], to: &[u8]) -> bool {
    let prefix = &from[..from.len().min(PREFIX + 8)];
    to.starts_with(prefix) || to <= prefix || to == keys::after(prefix)
}

/// The key of an inode's own row.
pub fn inode_key(volume: VolumeId, ino: Ino) -> Vec<u8> {
    keys::inode(volume, ino)
}

/// Whether the key is that of an inode's own row.
pub fn is_inode_row(key: &[u8]) -> bool {
    KeyReader::open(key).is_some_and(|(_, kind, _)| kind == kind::INODE)
}

/// Whether the key is that of a directory's quota.
pub fn is_quota_row(key: &[u8]) -> bool {
    KeyReader::open(key).is_some_and(|(_, kind, _)| kind == kind::PROJECT)
}

/// The range of keys of a directory's entries.
pub fn entries_of(volume: VolumeId, dir: Ino) -> (Vec<u8>, Vec<u8>) {
    siblings(&keys::of_inode(volume, kind::DENTRY, dir))
}

/// Whether this inode row shows that the inode has no map rows. `false` if the row cannot be decoded.
pub fn has_no_map(value: &[u8]) -> bool {
    row::body::<Inode>(value).is_ok_and(|row| !row.may_have_map())
}

/// The time of the last applied log entry.
pub(crate) fn applied_time(rows: &dyn Rows) -> Result<Nanos, RowsError> {
    Ok(row::get::<Clock>(rows, &keys::clock())?.map_or(Nanos(i64::MIN), |clock| clock.last))
}

/// A placeholder slot of a session for [`predict`], which ignores the epoch, the slot number and the sequence number.
pub fn any_slot(volume: VolumeId, session: SessionId) -> SlotRef {
    SlotRef { volume, session, epoch: types::Epoch(0), slot: 0, seq: 0 }
}

/// Whether a reply is `ENOSPC` or `EDQUOT`, which may no longer apply if space was freed meanwhile.
pub fn is_space_error(reply: &Reply) -> bool {
    matches!(reply, Reply::Failed(Errno::ENOSPC | Errno::EDQUOT))
}
