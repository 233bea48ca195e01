//! The binary encoding of log entries, envelopes, commands and replies, as docs/FORMATS/rows.md specifies it. Queries
//! and answers are in `questions.rs`.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::hash::Hasher;
use siphasher::sip::SipHasher24;

use crate::command::{
    Command, Commit, Content, Cred, Entry, Envelope, FallocateMode, LeafCommand, NewKind, RenameMode, Reply,
    Segment, SetAttr, SetTime, SlotRef, XattrMode,
};
use crate::command_table::{NEWEST_VERSION, VERSION};
use crate::journal::Journaled;
use crate::lock::{Lock, LockInfo, LockKind, LockOwner, LockRange};
use crate::query::{Attr, FileKind, QuotaState, SessionInfo};
use crate::reply::Unplaceable;
use crate::wire::{DecodeError, Reader, Wire, wire_enum, wire_struct};

pub(crate) mod options;
mod questions;
mod storage;

pub use questions::{
    decode_answer, decode_lease_request, decode_lease_response, decode_query, encode_answer,
    encode_lease_request, encode_lease_response, encode_query,
};

/// The tag of [`Command::Journal`].
pub(crate) const JOURNAL: u8 = 45;

/// The tag of [`Command::ForRequest`].
pub(crate) const FOR_REQUEST: u8 = 52;

/// The tags of commands that may not be nested in another command. They either contain commands themselves, or may be
/// unknown to a release that knows the enclosing command.
pub(crate) const STANDS_ALONE: [u8; 10] = [
    JOURNAL,
    FOR_REQUEST,
    RESUME_FROM,
    RESTORE_UNSENT,
    TOUCH_ALL,
    PUBLISH,
    SET_SESSION_KIND,
    PLACEMENT,
    SNAPSHOT,
    POLICY,
];

/// The tags of [`Command::Lock`] and [`Command::Unlock`]. They may be in a journal, but not in a `ForRequest`.
const LOCK: u8 = 48;
const UNLOCK: u8 = 49;

/// The tags of [`Command::ResumeFrom`] and [`Command::RestoreUnsent`].
const RESUME_FROM: u8 = 56;
const RESTORE_UNSENT: u8 = 77;

/// The tag of [`Command::TouchAll`].
const TOUCH_ALL: u8 = 78;

/// The tags of [`Command::Publish`] and [`Command::SetSessionKind`].
const PUBLISH: u8 = 74;
const SET_SESSION_KIND: u8 = 75;

/// The tag of [`Command::Placement`].
const PLACEMENT: u8 = 24;

/// The tag of [`Command::Snapshot`].
const SNAPSHOT: u8 = 27;

/// The tag of [`Command::Policy`].
const POLICY: u8 = 28;

/// The tag of [`Reply::Journaled`].
pub(crate) const JOURNALED: u8 = 21;

/// The most commands in one log entry.
pub const ENTRY_COMMANDS_MAX: usize = 512;

/// Encodes a log entry.
pub fn encode_entry(entry: &Entry) -> Vec<u8> {
    let mut out = Vec::from([version_of(&entry.commands)]);
    entry.time.write(&mut out);
    entry.commands.write(&mut out);
    out
}

/// Decodes what [`encode_entry`] wrote.
///
/// # Errors
/// The bytes are malformed or have an unknown version. List lengths are checked against the input, so a forged length
/// cannot cause a large allocation.
pub fn decode_entry(bytes: &[u8]) -> Result<Entry, DecodeError> {
    let (version, reader) = versioned(bytes)?;
    let (time, commands): (_, Vec<Envelope>) = reader.whole()?;
    is_version_of(version, &commands)?;
    if commands.len() > ENTRY_COMMANDS_MAX {
        return Err(DecodeError::Bound("the number of commands"));
    }
    Ok(Entry { time, commands })
}

/// Encodes an envelope, which a client keeps until it has the reply.
pub fn encode_envelope(envelope: &Envelope) -> Vec<u8> {
    versioned_bytes(version_of(core::slice::from_ref(envelope)), envelope)
}

/// Reads what [`encode_envelope`] wrote.
///
/// # Errors
/// As [`decode_entry`].
pub fn decode_envelope(bytes: &[u8]) -> Result<Envelope, DecodeError> {
    let (version, reader) = versioned(bytes)?;
    let envelope = reader.whole()?;
    is_version_of(version, core::slice::from_ref(&envelope))?;
    Ok(envelope)
}

/// Encodes a journaled command, which a mount keeps until the service has applied it.
pub fn encode_journaled(command: &Journaled) -> Vec<u8> {
    versioned_bytes(VERSION, command)
}

/// Reads what [`encode_journaled`] wrote.
///
/// # Errors
/// As [`decode_entry`].
pub fn decode_journaled(bytes: &[u8]) -> Result<Journaled, DecodeError> {
    first_version(bytes)?.whole()
}

/// Encodes a reply, which a mount keeps until it has answered the kernel's request.
pub fn encode_reply(reply: &Reply) -> Vec<u8> {
    versioned_bytes(VERSION, reply)
}

/// Reads what [`encode_reply`] wrote.
///
/// # Errors
/// As [`decode_entry`].
pub fn decode_reply(bytes: &[u8]) -> Result<Reply, DecodeError> {
    first_version(bytes)?.whole()
}

/// A hash of the encoded command. It distinguishes a retry of a slot's last command from a different command with the
/// same sequence number.
pub fn digest(command: &Command) -> u64 {
    let mut bytes = Vec::new();
    command.write(&mut bytes);
    let mut hasher = SipHasher24::new_with_key(b"holdfast command");
    hasher.write(&bytes);
    hasher.finish()
}

fn versioned_bytes(version: u8, value: &impl Wire) -> Vec<u8> {
    let mut out = Vec::with_capacity(256);
    out.push(version);
    value.write(&mut out);
    out
}

/// The lowest encoding version that has all these commands.
fn version_of(commands: &[Envelope]) -> u8 {
    commands.iter().map(|envelope| envelope.command.spec().version).max().unwrap_or(VERSION)
}

fn is_version_of(version: u8, commands: &[Envelope]) -> Result<(), DecodeError> {
    if version == version_of(commands) { Ok(()) } else { Err(DecodeError::Version(version)) }
}

fn versioned(bytes: &[u8]) -> Result<(u8, Reader<'_>), DecodeError> {
    let mut reader = Reader::new(bytes);
    match u8::read(&mut reader)? {
        version @ VERSION..=NEWEST_VERSION => Ok((version, reader)),
        version => Err(DecodeError::Version(version)),
    }
}

fn first_version(bytes: &[u8]) -> Result<Reader<'_>, DecodeError> {
    match versioned(bytes)? {
        (VERSION, reader) => Ok(reader),
        (version, _) => Err(DecodeError::Version(version)),
    }
}

wire_struct!(Envelope { slot, command });
wire_struct!(SlotRef { volume, session, epoch, slot, seq });
wire_struct!(Cred { uid, gid });
wire_struct!(SetAttr { mode, uid, gid, size, atime, mtime });

wire_struct!(Segment { start, len, extent, offset });
wire_struct!(Commit { ino, grant, applied, content, size, mtime, kill_priv });
wire_struct!(SessionInfo { volume, session, epoch, node });
wire_struct!(LockOwner { kind, id });
wire_struct!(LockRange { start, last, exclusive });
wire_struct!(Lock { owner, handle, pid, range });
wire_struct!(LockInfo { ino, kind, session, node, pid, range, waits });
wire_struct!(Attr {
    ino,
    kind,
    mode,
    nlink,
    uid,
    gid,
    rdev,
    size,
    allocated,
    atime,
    mtime,
    ctime,
    btime,
    change,
    grant,
    applied,
    project
});

wire_enum!(NewKind {
    1 => File,
    2 => Directory,
    3 => Symlink(target),
    4 => Fifo,
    5 => Socket,
    6 => CharDevice(number),
    7 => BlockDevice(number),
});

wire_enum!(FileKind {
    1 => File,
    2 => Directory,
    3 => Symlink,
    4 => Fifo,
    5 => Socket,
    6 => CharDevice,
    7 => BlockDevice,
});

wire_enum!(LockKind {
    1 => Record,
    2 => Flock,
});

wire_enum!(QuotaState {
    0 => Counting,
    1 => Set,
    2 => Removing,
    3 => Removed,
});

wire_enum!(RenameMode {
    0 => Replace,
    1 => NoReplace,
    2 => Exchange,
    3 => Whiteout,
    4 => NoReplaceWhiteout,
});

wire_enum!(SetTime {
    0 => Now,
    1 => To(time),
});

wire_enum!(XattrMode {
    0 => Set,
    1 => Create,
    2 => Replace,
});

wire_enum!(FallocateMode {
    0 => Allocate,
    1 => AllocateKeepSize,
    2 => PunchHole,
    3 => Zero,
    4 => ZeroKeepSize,
});

wire_enum!(Content {
    0 => Inline(bytes),
    1 => Segments { extents, segments },
});

wire_enum!(Command {
    1 => RegisterNode { node, incarnation },
    2 => AddDisk { disk, bytes },
    3 => CreateVolume { name, limit, hash_key, mode, cred },
    4 => SetLimit { volume, limit },
    5 => OpenSession { volume, node, incarnation },
    6 => CloseSession { volume, session },
    7 => Settle { volume, session, settled },
    8 => Reclaim { volume, steps },
    9 => DropExtents { ids },
    10 => Restored { epoch, sessions, keep_until },
    11 => OpenShared { volume, node, incarnation, session, nonce },
    12 => Reopen { volume, session, epoch, nonce },
    13 => DeleteVolume { volume },
    14 => CreateWithOptions { options, name, limit, hash_key, mode, cred },
    15 => OpenNumbered { volume, node, incarnation, session, nonce },
    16 => AddGroup { disks },
    17 => DiskAbsent { disk },
    18 => DiskBack { disk },
    19 => SlotFilled { group, disk, epoch },
    20 => ReplaceSlot { group, old, new },
    21 => RetireDisk { disk },
    22 => SlotAbsent { group, disk },
    23 => TakeSlot { group, old, new },
    24 => Placement(change),
    25 => OpenAdopting { volume, node, incarnation, session, nonce },
    26 => RecordLeases { volume, session, highest },
    27 => Snapshot(change),
    28 => Policy(volume, session, change),
    29 => JoinShared { volume, node, incarnation, session, nonce },
    30 => FenceSession { volume, session },
    31 => ReopenBeside { volume, session, epoch, nonce },
    32 => Create { parent, name, kind, mode, umask, cred },
    33 => Link { ino, parent, name },
    34 => Unlink { parent, name, pinned, cred },
    35 => Rmdir { parent, name, pinned, cred },
    36 => Rename { parent, name, new_parent, new_name, mode, pinned, cred },
    37 => Unpin { ino },
    38 => SetAttr { ino, set, kill_priv, applied, cred },
    39 => SetXattr { ino, name, value, mode, cred },
    40 => RemoveXattr { ino, name, cred },
    41 => GrantWrite { ino },
    42 => Commit(commit),
    43 => Fallocate { ino, mode, offset, len, kill_priv },
    44 => Touch { ino, at },
    45 => Journal { commands },
    46 => CreateNameless { parent, mode, umask, cred },
    47 => Write { ino, at, len, head, extent, kill_priv },
    48 => Lock { ino, lock, request, waits },
    49 => Unlock { ino, owner, start, last },
    50 => CopyRange { from, from_offset, to, to_offset, len, kill_priv },
    51 => UnpinAll { inos },
    52 => ForRequest { request, command },
    53 => Intent(intent),
    54 => ReserveInodes,
    55 => Replay(replay),
    56 => ResumeFrom { fenced, locks },
    86 => TwoWay(volume, change),
    70 => SetQuota { dir, bytes, inodes },
    71 => RemoveQuota { dir },
    72 => CountQuota { steps },
    73 => OwnerQuota(owner, limits),
    74 => Publish(publish),
    75 => SetSessionKind(kind),
    76 => RecordScope { volume, session, highest, scope },
    77 => RestoreUnsent { fenced, locks },
    78 => TouchAll { reads },
    60 => Rewrite { ino, from, extents, to },
});

impl Wire for LeafCommand {
    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
    }

    fn read(from: &mut Reader<'_>) -> Result<LeafCommand, DecodeError> {
        // Check the tag before decoding, because deeply nested commands would overflow the stack.
        match from.peek() {
            Some(tag) if STANDS_ALONE.contains(&tag) || [LOCK, UNLOCK].contains(&tag) => {
                Err(DecodeError::Tag { what: "a request's command", tag })
            }
            _ => Ok(LeafCommand(Box::new(Wire::read(from)?))),
        }
    }
}

wire_enum!(Reply {
    0 => Done,
    1 => Failed(errno),
    2 => Attr(attr),
    3 => Removed(attr),
    4 => Renamed { moved, other },
    5 => Volume(id),
    6 => Group(id),
    7 => Session(info),
    8 => Granted(grant),
    9 => Left(rows),
    10 => SlotMisuse,
    11 => ReplyGone,
    12 => Fenced,
    13 => Gone,
    14 => Held(info),
    15 => Blocked,
    16 => Reserved { first, count },
    20 => Copied { attr, bytes },
    21 => Journaled { replies, differs },
    22 => Written { attr, bytes },
    23 => Unplaceable(why),
});

wire_enum!(Unplaceable {
    0 => Unsettled,
    1 => NoNodes,
    2 => NodeWithoutDisk,
    3 => NodeLeaving,
    4 => NodeFull,
    5 => ClassTooSmall,
    6 => ColdClassTooSmall,
    7 => TooManyGroups,
    8 => NotStretchable,
});

#[cfg(test)]
mod tests;
