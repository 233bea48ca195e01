//! Leases of shared mounts: their levels, the messages about them, and the two commands that they need.
//!
//! The leader keeps the leases themselves in memory. The rows only record which sessions may hold any, so that a new leader
//! knows whom to wait for. docs/design/leases.md describes the protocol.

use alloc::vec::Vec;
use types::{Errno, Feature, Ino, Nanos, SessionId, VolumeId};

use crate::command::Reply;
use crate::footprint;
use crate::keys;
use crate::pace::{Demand, Pace};
use crate::query::{Answer, Query};
use crate::row::session::Session;
use crate::stalled::{FoundMark, Mark};
use crate::tx::{Fail, Outcome, Tx};
use crate::wire::{wire_enum, wire_struct};

/// The key of a lease on every inode of a volume. No inode has this number.
pub const WHOLE_VOLUME: Ino = Ino(0);

/// A recall of this number, which no inode has, asks the mount to replay abandoned intents. A mount of release 0.2
/// treats it as the recall of a lease that it does not hold.
pub const REPLAY_WANTED: Ino = Ino(u64::MAX);

/// A recall of this number tells the mount to send [`LeaseAction::Atimes`]. A mount of release 0.4 treats it as the recall of a
/// lease that it does not hold.
pub const ATIMES_MOVED: Ino = Ino(u64::MAX - 1);

/// The lowest key of a lease on a file's locks. All inode numbers are below it.
pub const FIRST_LOCK_LEASE: Ino = Ino(1 << 63);

/// The key of the lease on a file's locks, which is independent of the leases on the file. The holder of a write lease grants the
/// locks itself. That of a read lease may have closed the file, and is asked before another session's lock is refused.
pub fn lock_lease(file: Ino) -> Ino {
    Ino(file.0 | FIRST_LOCK_LEASE.0)
}

/// Whether a key is a [`lock_lease`].
pub fn is_lock_lease(key: Ino) -> bool {
    (FIRST_LOCK_LEASE..REPLAY_WANTED).contains(&key)
}

/// The inode that the lease with this key concerns.
pub fn leased_inode(key: Ino) -> Ino {
    Ino(key.0 & !FIRST_LOCK_LEASE.0)
}

/// The most inodes in one message.
pub const LEASES_PER_MESSAGE: usize = 4_096;

/// The name in an [`InodeUse`] of a file's content. No directory entry can have it.
const CONTENT: &[u8] = b"/";

/// The most inode numbers in one reservation.
const RESERVED_MAX: u64 = 1_024;

/// One reservation takes at most the volume's remaining inodes divided by this.
const RESERVED_DIVISOR: u64 = 64;

/// What a lease on an inode allows. Each level includes those below it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub enum Lease {
    /// No lease.
    #[default]
    None,
    /// The session may cache the names under which it found the inode.
    Name,
    /// The session may cache the inode's attributes, directory entries and pages.
    Read,
    /// The session may change the inode locally. No other session has a lease on it.
    Write,
}

/// A lease that is recalled or returned.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Downgrade {
    /// The inode, or [`WHOLE_VOLUME`] for every lease of the session.
    pub ino: Ino,
    /// The level that the session keeps.
    pub keeps: Lease,
    /// Grants with a higher serial number are not affected.
    pub serial: u64,
}

/// A request of a shared session about its leases. It may arrive more than once.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeaseRequest {
    /// The session's volume.
    pub volume: VolumeId,
    /// The session.
    pub session: SessionId,
    /// Identifies the session's current set of leases. It grows each time the session drops all of them.
    pub generation: u64,
    /// What it asks for.
    pub action: LeaseAction,
}

/// What a [`LeaseRequest`] asks for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LeaseAction {
    /// Renews all leases: `Recalls` or `Reset`.
    Poll {
        /// The serial number of the last recall that the session has received.
        after: u64,
        /// Whether the response may wait for a recall.
        waits: bool,
    },
    /// Begins a generation, in which the session holds nothing: `Done` or `Reset`.
    Join {
        /// The leadership ID from the `Reset` that caused this request.
        leader: u64,
    },
    /// Asks for leases: `Granted`.
    Acquire {
        /// The service recalls conflicting leases for the first inode. The others are granted only if nothing conflicts.
        inos: Vec<Ino>,
        /// `Read` or `Write`.
        lease: Lease,
        /// The kernel needs pages of the first inode, so the request waits for its turn even if the inode is contended.
        for_pages: bool,
    },
    /// Returns leases: `Done`.
    Release(Vec<Downgrade>),
    /// Runs a query about an inode without recalling the session's own leases: `Answer`.
    Read {
        /// The query.
        query: Query,
        /// The session has a read lease on the inode, so no other session can be writing it.
        is_leased: bool,
    },
    /// An exclusive mount asks whether it must flush its buffered writes for a snapshot: `Flush`, or `Done` if not.
    AwaitFlush {
        /// The number of the last `Flush` that the mount has carried out, or 0.
        flushed: u64,
        /// Whether the response may wait for a snapshot.
        waits: bool,
    },
    /// Makes all mounts of the volume flush: `Flushed`. It is sent only within the service's process, without a
    /// session.
    FlushMounts,
    /// Recalls the leases of other sessions that would delay an operation, and changes nothing: `Done` or `Busy`. Release 0.2
    /// refuses this request.
    MakeWay {
        /// The inodes that the operation reads or changes. A directory comes before its entries.
        uses: Vec<InodeUse>,
        /// Whether the response waits until those leases are returned.
        waits: bool,
    },
    /// What every mount asks once a second, from feature level 2: `Pace`, or `Done` if the volume is gone.
    Pace {
        /// Only a shared mount divides the volume's limits with others.
        demand: Option<Demand>,
    },
    /// Sets and ends marks on stalled files: `Done`. Release 0.3 refuses this request.
    Mark {
        /// Grows with each such request of a generation, so that a late copy is ignored.
        number: u64,
        /// The session must have a write lease or a mark on each of these files.
        stalled: Vec<Mark>,
        /// The files whose writes are durable by now, or that are deleted.
        ended: Vec<Ino>,
    },
    /// Asks for the marks of other sessions on a range of inodes, and for those that were lost lately: `Marks`. It recalls
    /// nothing. Release 0.3 refuses this request.
    ListMarks {
        /// The first inode of the range.
        first: Ino,
        /// Its last inode.
        last: Ino,
    },
    /// As `Acquire` for one write lease, but the response never has [`WHOLE_VOLUME`]. The mount buffers no data under it, and
    /// sends `Acquire` before the kernel may have dirty pages. It needs feature level 3.
    AcquireOnly {
        /// The inode, or a [`lock_lease`].
        ino: Ino,
    },
    /// Asks which inodes were read lately, so that the mount can update the atimes that it has cached: `Atimes`.
    Atimes {
        /// The position in the last response of this leadership, or 0.
        after: u64,
    },
}

/// An inode that an operation reads or changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InodeUse {
    /// The inode, or the directory of `name`.
    pub ino: Ino,
    /// The name of the inode; empty if `ino` itself is meant.
    pub name: Vec<u8>,
    /// Whether the operation changes the inode, or removes the name.
    pub changes: bool,
}

impl InodeUse {
    /// A read of an inode.
    pub fn read(ino: Ino) -> InodeUse {
        InodeUse { ino, name: Vec::new(), changes: false }
    }

    /// A read of a file's content, which also waits while the file is stalled. Release 0.3 ignores it.
    pub fn content(ino: Ino) -> InodeUse {
        InodeUse::read(ino).of_entry(CONTENT)
    }

    /// Whether this is [`InodeUse::content`].
    pub fn is_of_content(&self) -> bool {
        self.name == CONTENT
    }

    /// A change of an inode.
    pub fn change(ino: Ino) -> InodeUse {
        InodeUse { ino, name: Vec::new(), changes: true }
    }

    /// The same use of the inode that has `name` in this directory.
    pub fn of_entry(self, name: &[u8]) -> InodeUse {
        InodeUse { name: name.to_vec(), ..self }
    }
}

/// The response to a [`LeaseRequest`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LeaseResponse {
    /// The request took effect.
    Done,
    /// The service does not grant leases, or not yet.
    Unsupported,
    /// The session is closed.
    Fenced,
    /// The service does not know this generation. The session must drop all leases, and then join.
    Reset {
        /// Identifies this leadership.
        leader: u64,
        /// The session, or an earlier engine of it, has been granted leases.
        had_leases: bool,
    },
    /// The leases to return, by ascending serial number.
    Recalls(Vec<Downgrade>),
    /// The leases that were granted, which may be none.
    Granted {
        /// The inodes, or [`WHOLE_VOLUME`].
        inos: Vec<Ino>,
        /// The serial number of the grant.
        serial: u64,
        /// The service's time. Changes under a write lease must be stamped later.
        time: Nanos,
    },
    /// The answer to a query.
    Answer(Answer),
    /// The mount must make all calls that it has answered durable, and then report this number.
    Flush(u64),
    /// The result of `FlushMounts`.
    Flushed(Flushed),
    /// Another session has not returned its lease yet. The recall remains in effect.
    Busy,
    /// The volume, and how fast the mount may work.
    Pace(Pace),
    /// The first [`LEASES_PER_MESSAGE`] marks of the range, by ascending inode.
    Marks(Vec<FoundMark>),
    /// The next [`LEASES_PER_MESSAGE`] reads that the service has recorded.
    Atimes {
        /// The inodes, each with the time of its read.
        reads: Vec<(Ino, Nanos)>,
        /// The position of the last one.
        position: u64,
    },
}

/// Whether the mounts of a volume have flushed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Flushed {
    /// Every call that returned before the request is durable.
    All,
    /// A mount did not respond, or is too old to. What it has synced is durable.
    Unresponsive,
    /// A mount responds, but has not finished in time.
    Late,
}

wire_enum!(Lease { 0 => None, 1 => Name, 2 => Read, 3 => Write });
wire_enum!(Flushed { 0 => All, 1 => Unresponsive, 2 => Late });
wire_struct!(Downgrade { ino, keeps, serial });
wire_struct!(InodeUse { ino, name, changes });
wire_struct!(LeaseRequest { volume, session, generation, action });
wire_enum!(LeaseAction {
    1 => Poll { after, waits },
    2 => Join { leader },
    3 => Acquire { inos, lease, for_pages },
    4 => Release(returned),
        5 => Read { query, is_leased },
    6 => AwaitFlush { flushed, waits },
    7 => FlushMounts,
    12 => MakeWay { uses, waits },
    13 => Pace { demand },
    14 => Mark { number, stalled, ended },
    15 => ListMarks { first, last },
    16 => AcquireOnly { ino },
    17 => Atimes { after },
});
wire_enum!(LeaseResponse {
    0 => Done,
    1 => Unsupported,
    2 => Fenced,
    3 => Reset { leader, had_leases },
    4 => Recalls(recalls),
    5 => Granted { inos, serial, time },
        6 => Answer(answer),
    7 => Flush(number),
    8 => Flushed(result),
    12 => Busy,
    13 => Pace(pace),
    15 => Marks(marks),
    17 => Atimes { reads, position },
});

/// Records the highest lease that a shared session may hold.
pub(crate) fn record(tx: &mut Tx<'_, '_>, session: SessionId, highest: Lease) -> Outcome<Reply> {
    let key = keys::session(tx.id, session);
    let row: Session = tx.get(&key)?.ok_or(Fail::Fenced)?;
    if !row.is_shared || !tx.has(Feature::Leases)? {
        return Err(Errno::EINVAL.into());
    }
    tx.put(key, &Session { leases: highest, ..row });
    Ok(Reply::Done)
}

/// Reserves inode numbers for files that a shared mount creates locally. Near the volume's inode limit it reserves
/// none, so that the service checks each new inode.
pub(crate) fn reserve_inodes(tx: &mut Tx<'_, '_>) -> Outcome<Reply> {
    let count = (footprint::inodes_left(&tx.volume) / RESERVED_DIVISOR).min(RESERVED_MAX);
    let first = tx.volume.next_ino;
    tx.volume.next_ino = Ino(first.0 + count);
    Ok(Reply::Reserved { first, count })
}
