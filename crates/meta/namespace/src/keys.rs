//! Row keys: `table u8 | volume u32 | kind u8 | …`. Numbers are big-endian, so a scan returns them in numeric order.

use alloc::vec::Vec;
use types::{Dseq, ExtentId, GroupId, Ino, SessionId, VolumeId};

use crate::rows::{Rows, RowsError};

/// The first byte of the Raft adapter's keys, such as the applied index and the membership. This crate never reads or
/// writes those keys.
pub const RAFT_TABLE: u8 = 0;

/// The first byte of every key of this crate.
pub const NAMESPACE_TABLE: u8 = 1;

/// The reserved volume ID under which cluster-wide rows are stored.
pub(crate) const CLUSTER: VolumeId = VolumeId(0);

/// Row kinds: the byte that follows the volume ID in a key.
pub(crate) mod kind {
    /// Declares the kinds of cluster-wide rows, both as constants and as an enum for exhaustive matches.
    macro_rules! cluster_kinds {
        ($($(#[$doc:meta])* $variant:ident: $constant:ident = $letter:literal,)*) => {
            $($(#[$doc])* pub(crate) const $constant: u8 = $letter;)*

            /// The kind of a cluster-wide row.
            #[derive(Clone, Copy)]
            pub(crate) enum ClusterKind {
                $($variant,)*
            }

            impl ClusterKind {
                pub(crate) fn of(letter: u8) -> Option<ClusterKind> {
                    match letter {
                        $($constant => Some(ClusterKind::$variant),)*
                        _ => None,
                    }
                }
            }
        };
    }

    cluster_kinds! {
        Clock: CLOCK = b't',
        Counters: COUNTERS = b'c',
        Node: NODE = b'n',
        Group: GROUP = b'g',
        Disk: DISK = b'd',
        Name: NAME = b'v',
        Restored: RESTORED = b'r',
        Level: LEVEL = b'f',
        Layout: LAYOUT = b'l',
        Closed: CLOSED = b'h',
        Record: RECORD = b'k',
        Reclaimable: RECLAIMABLE = b'b',
        Bucket: BUCKET = b'u',
        Object: OBJECT = b'o',
        Covered: COVERED = b'w',
        Replication: REPLICATION = b'p',
        Partitions: PARTITIONS = b'x',
        Backup: BACKUP = b'a',
        BackupPlan: BACKUP_PLAN = b'i',
        /// The row of a partition other than 0. This kind occurs only in recovery points.
        OfPartition: OF_PARTITION = b'y',
        Floor: FLOOR = b'z',
    }

    pub(crate) const VOLUME: u8 = b'V';
    pub(crate) const INODE: u8 = b'I';
    pub(crate) const DENTRY: u8 = b'D';
    pub(crate) const PARENT: u8 = b'P';
    pub(crate) const INLINE: u8 = b'N';
    pub(crate) const MAP: u8 = b'M';
    pub(crate) const EXTENT: u8 = b'E';
    pub(crate) const XATTR: u8 = b'X';
    pub(crate) const SYMLINK: u8 = b'Y';
    pub(crate) const SESSION: u8 = b'S';
    pub(crate) const SLOT: u8 = b'T';
    pub(crate) const WRITER: u8 = b'W';
    pub(crate) const PINNED: u8 = b'O';
    pub(crate) const RECLAIM: u8 = b'G';
    pub(crate) const PROJECT: u8 = b'U';
    pub(crate) const LOCK: u8 = b'L';
    pub(crate) const ATTRIBUTE_BYTES: u8 = b'B';
    pub(crate) const LOGGED: u8 = b'R';
    pub(crate) const INTENT: u8 = b'Z';
    pub(crate) const KEY: u8 = b'K';
    pub(crate) const PATH_POLICIES: u8 = b'Q';
    pub(crate) const FINGERPRINT: u8 = b'F';
    pub(crate) const FINGERPRINTED: u8 = b'A';
    pub(crate) const CATALOG: u8 = b'C';
    pub(crate) const HISTORY: u8 = b'H';
    pub(crate) const INDEX: u8 = b'J';
    pub(crate) const LEDGER: u8 = b'm';
    pub(crate) const ACCOUNT: u8 = b'q';
    pub(crate) const SUSPENDED_QUOTA: u8 = b's';
    pub(crate) const FENCED: u8 = b'j';
    pub(crate) const LEASE_SCOPE: u8 = b'e';
    pub(crate) const PACKING: u8 = b'_';
}

/// Classes of reclaim rows: the byte that follows the kind in their keys.
pub(crate) mod class {
    pub(crate) const INODE: u8 = 1;
    pub(crate) const TAIL: u8 = 2;
    pub(crate) const SESSION: u8 = 3;
    /// Sorts after the three classes that `Reclaim` processes, so that those form one key range.
    pub(crate) const DEAD_EXTENT: u8 = 4;
    /// The progress of a volume's deletion. It sorts after the dead extents, and exists until they are gone.
    pub(crate) const DELETION: u8 = 5;
    pub(crate) const UNVISITED: u8 = 6;
}

/// The length of the prefix that all keys have: table, volume and kind.
pub(crate) const PREFIX: usize = 6;

/// The prefix of all of a volume's rows of one kind.
pub(crate) fn prefix(volume: VolumeId, kind: u8) -> Vec<u8> {
    let mut key = Vec::with_capacity(32);
    key.push(NAMESPACE_TABLE);
    key.extend_from_slice(&volume.0.to_be_bytes());
    key.push(kind);
    key
}

pub(crate) fn with(volume: VolumeId, kind: u8, parts: &[&[u8]]) -> Vec<u8> {
    let mut key = prefix(volume, kind);
    for part in parts {
        key.extend_from_slice(part);
    }
    key
}

/// The exclusive end of the range of keys that start with `prefix`.
pub(crate) fn after(prefix: &[u8]) -> Vec<u8> {
    let mut key = prefix.to_vec();
    while let Some(last) = key.pop() {
        if last < u8::MAX {
            key.push(last + 1);
            break;
        }
    }
    key
}

pub(crate) fn clock() -> Vec<u8> {
    prefix(CLUSTER, kind::CLOCK)
}

pub(crate) fn counters() -> Vec<u8> {
    prefix(CLUSTER, kind::COUNTERS)
}

pub(crate) fn restored() -> Vec<u8> {
    prefix(CLUSTER, kind::RESTORED)
}

pub(crate) fn level() -> Vec<u8> {
    prefix(CLUSTER, kind::LEVEL)
}

pub(crate) fn layout() -> Vec<u8> {
    prefix(CLUSTER, kind::LAYOUT)
}

pub(crate) fn closed(group: GroupId) -> Vec<u8> {
    with(CLUSTER, kind::CLOSED, &[&group.0.to_be_bytes()])
}

pub(crate) fn record(key: &[u8]) -> Vec<u8> {
    with(CLUSTER, kind::RECORD, &[key])
}

pub(crate) fn reclaimable(volume: VolumeId) -> Vec<u8> {
    with(CLUSTER, kind::RECLAIMABLE, &[&volume.0.to_be_bytes()])
}

pub(crate) fn node(node: u64) -> Vec<u8> {
    with(CLUSTER, kind::NODE, &[&node.to_be_bytes()])
}

pub(crate) fn group(group: GroupId) -> Vec<u8> {
    with(CLUSTER, kind::GROUP, &[&group.0.to_be_bytes()])
}

pub(crate) fn disk(disk: &[u8; 16]) -> Vec<u8> {
    with(CLUSTER, kind::DISK, &[disk])
}

pub(crate) fn volume_name(name: &[u8]) -> Vec<u8> {
    with(CLUSTER, kind::NAME, &[name])
}

pub(crate) fn volume(volume: VolumeId) -> Vec<u8> {
    prefix(volume, kind::VOLUME)
}

/// The key of an inode's row of this kind. If an inode can have several, it is their common prefix.
pub(crate) fn of_inode(volume: VolumeId, kind: u8, ino: Ino) -> Vec<u8> {
    with(volume, kind, &[&ino.0.to_be_bytes()])
}

pub(crate) fn inode(volume: VolumeId, ino: Ino) -> Vec<u8> {
    of_inode(volume, kind::INODE, ino)
}

pub(crate) fn dentry(volume: VolumeId, dir: Ino, cookie: u64) -> Vec<u8> {
    with(volume, kind::DENTRY, &[&dir.0.to_be_bytes(), &cookie.to_be_bytes()])
}

pub(crate) fn parent(volume: VolumeId, ino: Ino, dir: Ino, cookie: u64) -> Vec<u8> {
    with(volume, kind::PARENT, &[&ino.0.to_be_bytes(), &dir.0.to_be_bytes(), &cookie.to_be_bytes()])
}

pub(crate) fn map(volume: VolumeId, ino: Ino, start: u64) -> Vec<u8> {
    with(volume, kind::MAP, &[&ino.0.to_be_bytes(), &start.to_be_bytes()])
}

/// The key of the intent whose last write has the sequence number `last`.
pub(crate) fn intent(volume: VolumeId, ino: Ino, last: Dseq) -> Vec<u8> {
    with(volume, kind::INTENT, &[&ino.0.to_be_bytes(), &last.0.to_be_bytes()])
}

pub(crate) fn extent(id: ExtentId) -> Vec<u8> {
    with(id.volume, kind::EXTENT, &[&id.to_bytes()])
}

pub(crate) fn xattr(volume: VolumeId, ino: Ino, name: &[u8]) -> Vec<u8> {
    with(volume, kind::XATTR, &[&ino.0.to_be_bytes(), name])
}

pub(crate) fn session(volume: VolumeId, session: SessionId) -> Vec<u8> {
    with(volume, kind::SESSION, &[&session.0.to_be_bytes()])
}

/// The prefix of a session's command slots.
pub(crate) fn slots(volume: VolumeId, session: SessionId) -> Vec<u8> {
    with(volume, kind::SLOT, &[&session.0.to_be_bytes()])
}

pub(crate) fn slot(volume: VolumeId, session: SessionId, slot: u8) -> Vec<u8> {
    with(volume, kind::SLOT, &[&session.0.to_be_bytes(), &[slot]])
}

/// The key of the reclaim row for an unlinked inode, a truncated tail or a closed session. `id` is the inode or session
/// number.
pub(crate) fn reclaim(volume: VolumeId, class: u8, id: u64) -> Vec<u8> {
    with(volume, kind::RECLAIM, &[&[class], &id.to_be_bytes()])
}

/// The prefix of all reclaim rows of a class.
pub(crate) fn reclaim_class(volume: VolumeId, class: u8) -> Vec<u8> {
    with(volume, kind::RECLAIM, &[&[class]])
}

/// The key of the row that records the progress of a volume's deletion.
pub(crate) fn deletion(volume: VolumeId) -> Vec<u8> {
    reclaim_class(volume, class::DELETION)
}

pub(crate) fn dead_extent(id: ExtentId) -> Vec<u8> {
    with(id.volume, kind::RECLAIM, &[&[class::DEAD_EXTENT], &id.to_bytes()])
}

/// A cursor that parses the fields of a key.
pub(crate) struct KeyReader<'a>(&'a [u8]);

impl<'a> KeyReader<'a> {
    /// Splits a key into its volume, its kind and a reader for the rest. `None` if the key is not in this crate's
    /// table.
    pub(crate) fn open(key: &'a [u8]) -> Option<(VolumeId, u8, KeyReader<'a>)> {
        if key.len() < PREFIX || key[0] != NAMESPACE_TABLE {
            return None;
        }
        let volume = u32::from_be_bytes([key[1], key[2], key[3], key[4]]);
        Some((VolumeId(volume), key[5], KeyReader(&key[PREFIX..])))
    }

    pub(crate) fn byte(&mut self) -> Option<u8> {
        let (first, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(*first)
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        let (head, rest) = self.0.split_first_chunk::<8>()?;
        self.0 = rest;
        Some(u64::from_be_bytes(*head))
    }

    pub(crate) fn u32(&mut self) -> Option<u32> {
        let (head, rest) = self.0.split_first_chunk::<4>()?;
        self.0 = rest;
        Some(u32::from_be_bytes(*head))
    }

    pub(crate) fn extent(&mut self) -> Option<ExtentId> {
        let (head, rest) = self.0.split_first_chunk::<16>()?;
        self.0 = rest;
        Some(ExtentId::from_bytes(head))
    }

    pub(crate) fn rest(&mut self) -> &'a [u8] {
        core::mem::take(&mut self.0)
    }

    pub(crate) fn at_end(&self) -> bool {
        self.0.is_empty()
    }
}

/// The single volume that all keys in `from..to` belong to; pass `from` twice for one key. `None` if the range may
/// include cluster-wide rows or rows of another volume.
pub fn volume_of_range(from: &[u8], to: &[u8]) -> Option<VolumeId> {
    let (volume, ..) = KeyReader::open(from)?;
    let end = after(&from[..PREFIX - 1]);
    (volume != CLUSTER && to <= end.as_slice()).then_some(volume)
}

/// Whether `from..to` contains only cluster-wide rows that every mount needs to run its commands: the clock, the
/// counters, placement groups, disks, the restore row or the feature level. Pass `from` twice for one key.
pub fn is_of_disks(from: &[u8], to: &[u8]) -> bool {
    let Some((CLUSTER, kind, _)) = KeyReader::open(from) else { return false };
    let is_shared = matches!(
        kind,
        kind::CLOCK | kind::COUNTERS | kind::GROUP | kind::DISK | kind::RESTORED | kind::LEVEL
    );
    is_shared && to <= after(&from[..PREFIX]).as_slice()
}

/// The group ID at the end of a key.
pub(crate) fn group_of(key: &[u8]) -> GroupId {
    GroupId(key.last_chunk::<4>().map_or(0, |id| u32::from_be_bytes(*id)))
}

/// The extent ID in the key of an extent row, or of an entry in the list of dead extents.
pub(crate) fn extent_of(key: &[u8]) -> Option<ExtentId> {
    let (_, kind, mut rest) = KeyReader::open(key)?;
    if kind == kind::RECLAIM {
        rest.byte()?;
    }
    rest.extent()
}

/// The inode number that follows the prefix in the key of a map row, or of another per-inode row.
pub(crate) fn map_ino(key: &[u8]) -> Ino {
    let ino = key.get(PREFIX..).and_then(|rest| rest.first_chunk::<8>());
    Ino(ino.map_or(0, |bytes| u64::from_be_bytes(*bytes)))
}

/// The number in the last eight bytes of a key, such as a cookie, a map row's offset or an inode number.
pub(crate) fn last_u64(key: &[u8]) -> u64 {
    key.last_chunk::<8>().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

/// The [`last_u64`] of each of the first `max` keys that start with `prefix`.
pub(crate) fn numbers_under(rows: &dyn Rows, prefix: &[u8], max: usize) -> Result<Vec<u64>, RowsError> {
    let mut numbers = Vec::new();
    rows.scan(prefix, &after(prefix), false, &mut |key, _| {
        numbers.push(last_u64(key));
        numbers.len() < max
    })?;
    Ok(numbers)
}
