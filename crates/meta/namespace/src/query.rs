//! Queries and their answers.

use alloc::vec::Vec;
use types::{
    Dseq, Epoch, Errno, ExtentId, Grant, GroupId, Ino, LayoutId, Nanos, SessionId, VolumeId, VolumeOptions,
};

use crate::cluster::is_volume_name;
pub use crate::cluster_rows::{DiskRow, GroupRow, GroupSlot, SlotState};
use crate::lock::{LockInfo, LockOwner, LockRange};
pub use crate::packing::Packed;
use crate::placement::{PlacementAnswer, PlacementQuery};
use crate::snapshots::{SnapshotAnswer, SnapshotQuery};

/// The type of an inode.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[repr(u8)]
pub enum FileKind {
    /// A regular file.
    File = 1,
    /// A directory.
    Directory = 2,
    /// A symbolic link.
    Symlink = 3,
    /// A FIFO.
    Fifo = 4,
    /// A socket.
    Socket = 5,
    /// A character device.
    CharDevice = 6,
    /// A block device.
    BlockDevice = 7,
}

/// An inode's attributes, as stat(2) shows them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Attr {
    /// The inode.
    pub ino: Ino,
    /// The file type.
    pub kind: FileKind,
    /// The permission, set-ID and sticky bits (0o7777).
    pub mode: u32,
    /// The number of hard links.
    pub nlink: u32,
    /// The owner's UID.
    pub uid: u32,
    /// The group's GID.
    pub gid: u32,
    /// The device number, if it is a device file.
    pub rdev: u32,
    /// Size in bytes.
    pub size: u64,
    /// The bytes allocated to it, a multiple of 4 KiB.
    pub allocated: u64,
    /// The time of the last access.
    pub atime: Nanos,
    /// The time of the last change of its data.
    pub mtime: Nanos,
    /// The time of the last change of its data or attributes.
    pub ctime: Nanos,
    /// The creation time.
    pub btime: Nanos,
    /// A counter that grows with each change.
    pub change: u64,
    /// The latest write grant for the file.
    pub grant: Grant,
    /// The sequence number of the last committed write under that grant.
    pub applied: Dseq,
    /// The nearest enclosing directory with a quota, which may be the inode itself; 0 if there is none.
    pub project: Ino,
}

impl Attr {
    /// Attributes with this number and type, and 0 in all other fields.
    pub fn blank(ino: Ino, kind: FileKind) -> Attr {
        Attr {
            ino,
            kind,
            mode: 0,
            nlink: 0,
            uid: 0,
            gid: 0,
            rdev: 0,
            size: 0,
            allocated: 0,
            atime: Nanos(0),
            mtime: Nanos(0),
            ctime: Nanos(0),
            btime: Nanos(0),
            change: 0,
            grant: Grant(0),
            applied: Dseq(0),
            project: Ino(0),
        }
    }
}

/// A directory entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DirEntry {
    /// The readdir position, at least 3. It stays valid as `after` while the directory exists, whatever else changes in it.
    pub cookie: u64,
    /// The inode that the entry refers to.
    pub ino: Ino,
    /// The type of that inode.
    pub kind: FileKind,
    /// The name.
    pub name: Vec<u8>,
    /// The inode's attributes, if the query requested them.
    pub attr: Option<Attr>,
}

/// An extent's location, encoding and size. A mount sends this in a commit, which stores it as an extent row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ExtentRow {
    /// Its id.
    pub id: ExtentId,
    /// The group that holds its fragments.
    pub group: GroupId,
    /// The layout number of its fragments, which rises when the extent is relocated.
    pub layout: LayoutId,
    /// How it is compressed and encrypted.
    pub codec: types::Codec,
    /// Bytes of plaintext.
    pub plain_len: u32,
    /// Stored bytes.
    pub stored_len: u32,
    /// CRC-32C over the stored bytes' block CRCs.
    pub content_crc: u32,
    /// Its place in the bucket, if it was uploaded.
    pub blob: Option<types::BlobRef>,
    /// Set if the extent was repacked. Its group, layout, stored length, checksum and blob are then those of its carrier. Only the
    /// rows through which files are read have this.
    pub packed: Option<Packed>,
}

impl ExtentRow {
    /// The group of an extent that is only in the bucket. No real group has this ID.
    pub const NO_GROUP: GroupId = GroupId(0);

    /// Whether it is only in the bucket.
    pub fn is_offloaded(&self) -> bool {
        self.group == ExtentRow::NO_GROUP
    }
}

/// A mapped range of a file. Ranges that no segment covers are holes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MapSegment {
    /// First byte in the file.
    pub start: u64,
    /// The length: at most 1 MiB for data in an extent, and unlimited for preallocated space.
    pub len: u64,
    /// The extent and the offset in it, or `None` for preallocated space, which reads as zeros.
    pub data: Option<(ExtentRow, u32)>,
}

/// An open session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionInfo {
    /// Its volume.
    pub volume: VolumeId,
    /// Its id.
    pub session: SessionId,
    /// Its epoch, which fences commands from its earlier processes.
    pub epoch: Epoch,
    /// Its node.
    pub node: u64,
}

/// A volume.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VolumeInfo {
    /// Its id.
    pub id: VolumeId,
    /// Its name. A deleted volume has a suffix, by which [`VolumeInfo::is_deleted`] recognizes it.
    pub name: Vec<u8>,
    /// The limit on file data in bytes: the volume's size, or its quota if that is smaller.
    pub limit: u64,
    /// Its inode quota; `u64::MAX` without one. [`VolumeInfo::inode_limit`] is the limit in effect.
    pub limit_inodes: u64,
    /// The allocated bytes of its files, in whole 4 KiB blocks, including preallocated space.
    pub used: u64,
    /// The part of `used` that belongs to files that are unlinked and closed. Reclaim will free it.
    pub leaving: u64,
    /// Further disk space that will be freed, in bytes: extents that no file refers to, and all volumes in the trash.
    pub dead: u64,
    /// The number of inodes, including unlinked ones that are still open, but not those that wait for reclaim.
    pub inodes: u64,
    /// The directory whose quota is being set or removed, step by step; 0 if none is.
    pub counting: Ino,
    /// The options that it was created with.
    pub options: VolumeOptions,
}

impl VolumeInfo {
    /// Whether the volume was deleted, and is in the trash or waits for its space to be freed. It cannot be opened.
    pub fn is_deleted(&self) -> bool {
        !is_volume_name(&self.name)
    }

    /// Whether its data may still be read: it is not deleted, or the trash, snapshots or clones keep its data.
    pub fn holds_data(&self) -> bool {
        crate::deletion::holds_data(&self.name)
    }
}

/// The state of a directory quota.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum QuotaState {
    /// The existing tree is still being counted. The limits apply to the part that is counted so far.
    Counting,
    /// Everything is counted.
    Set,
    /// The quota is no longer enforced, and its inodes are being moved to the enclosing quota.
    Removing,
    /// The quota is removed. Its row remains only for unlinked inodes that still count toward it.
    Removed,
}

/// A directory quota. It covers the directory and everything below it, including subtrees with quotas of their own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QuotaInfo {
    /// The directory.
    pub dir: Ino,
    /// The nearest enclosing directory with a quota, or 0.
    pub outer: Ino,
    /// The limit on `used_bytes`; `u64::MAX` means unlimited.
    pub limit_bytes: u64,
    /// The limit on inodes; `u64::MAX` means unlimited.
    pub limit_inodes: u64,
    /// The allocated bytes of its files, in whole 4 KiB blocks.
    pub used_bytes: u64,
    /// The number of inodes, including unlinked ones.
    pub inodes: u64,
    /// Whether the quota is being counted, in effect, or being removed.
    pub state: QuotaState,
}

/// How fragmented a window of a file is. A window consists of the map rows that start in one aligned 1 MiB range.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FragmentedWindow {
    /// The file.
    pub ino: Ino,
    /// The file offset at which the window's first map row starts.
    pub start: u64,
    /// The file offset at which its last map row ends, exclusive.
    pub end: u64,
    /// The bytes of file data that the window has in extents.
    pub bytes: u64,
    /// How many map rows compaction would save: those that start exactly where the previous row ends.
    pub needless_rows: u32,
    /// An estimate of the disk space that compaction would save: the window's share of the dead bytes and headers of its
    /// extents. That space is freed only when an extent loses its last reference.
    pub waste: u64,
    /// The disk space that compaction would free immediately, from extents that no other row refers to.
    pub frees: u64,
}

/// A read of the metadata. Each variant's description starts with the [`Answer`] that it returns. A query about an inode that
/// does not exist returns `Failed(ESTALE)`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Query {
    /// `Attr`: the inode that a name refers to, or `Failed(ENOENT)`. `.` and `..` cannot be looked up.
    Lookup {
        /// The volume.
        volume: VolumeId,
        /// The directory.
        parent: Ino,
        /// The name to look up.
        name: Vec<u8>,
    },
    /// `Attr`: the attributes of an inode.
    GetAttr {
        /// The volume.
        volume: VolumeId,
        /// The inode.
        ino: Ino,
    },
    /// `Parent`: the directory that holds an inode's first name (the root holds itself), or `Failed(ENOENT)`. Release 0.1
    /// answers only for directories.
    Parent {
        /// The volume.
        volume: VolumeId,
        /// The inode.
        ino: Ino,
    },
    /// `Entries`: up to `max` directory entries with cookies above `after`, in cookie order. Fewer than `max` means the end.
    ReadDir {
        /// The volume.
        volume: VolumeId,
        /// The directory.
        ino: Ino,
        /// The cookie of the last entry that was read, or 2 for the first page.
        after: u64,
        /// The maximum number of items to return.
        max: u32,
        /// Whether to return each entry's attributes too.
        attrs: bool,
    },
    /// `Bytes`: the target of a symbolic link.
    ReadLink {
        /// The volume.
        volume: VolumeId,
        /// The symbolic link.
        ino: Ino,
    },
    /// `Bytes`: the value of an extended attribute, or `Failed(ENODATA)`.
    GetXattr {
        /// The volume.
        volume: VolumeId,
        /// The inode.
        ino: Ino,
        /// The name.
        name: Vec<u8>,
    },
    /// `Found`: looks up many names at once, for listings over S3.
    LookupMany {
        /// The volume.
        volume: VolumeId,
        /// The directory.
        parent: Ino,
        /// The names.
        names: Vec<Vec<u8>>,
        /// The extended attribute to return with each inode.
        xattr: Vec<u8>,
    },
    /// `Names`: the names of an inode's extended attributes, sorted.
    ListXattr {
        /// The volume.
        volume: VolumeId,
        /// The inode.
        ino: Ino,
    },
    /// `Inline` if the file is empty or is stored entirely inline. Otherwise `Map`: up to `max` segments that overlap
    /// `start..end`, not trimmed to that range.
    Map {
        /// The volume.
        volume: VolumeId,
        /// The file.
        ino: Ino,
        /// The offset of the first byte.
        start: u64,
        /// The end of the range, exclusive.
        end: u64,
        /// The most segments to return. If this many are returned, more may follow.
        max: u32,
    },
    /// `Volume`: the volume with this name, or `Failed(ENOENT)`.
    VolumeByName {
        /// Its name.
        name: Vec<u8>,
    },
    /// `Volume`: the volume with this ID, or `Failed(ENOENT)`.
    Volume {
        /// Its id.
        volume: VolumeId,
    },
    /// `Volumes`: all volumes, sorted by name. Deleted volumes are included until all their space is free.
    Volumes,
    /// `Volumes`: up to `max` volumes with IDs above `after`, in order, including deleted ones. Fewer than `max` means the end.
    VolumesAfter {
        /// The last ID of the previous page, or 0 for the first page.
        after: VolumeId,
        /// The maximum number of items to return.
        max: u32,
    },
    /// `Quotas`: up to `max` directory quotas, for inode numbers above `after`, in order. Removed quotas are omitted.
    Quotas {
        /// The volume.
        volume: VolumeId,
        /// The last ID of the previous page, or 0 for the first page.
        after: Ino,
        /// The maximum number of items to return.
        max: u32,
    },
    /// `Quotas`: the directory quotas that an inode counts toward, innermost first.
    QuotasOf {
        /// The volume.
        volume: VolumeId,
        /// The inode.
        ino: Ino,
    },
    /// `Bytes`: an absolute path of an inode within its volume; any one if it has several. `Failed(ENOENT)` if it is unlinked.
    Path {
        /// The volume.
        volume: VolumeId,
        /// The inode.
        ino: Ino,
    },
    /// `PathEnd`: the last `max` components of the path that `Path` returns, or all if it has fewer.
    PathEnd {
        /// The volume.
        volume: VolumeId,
        /// The inode.
        ino: Ino,
        /// The most components to return. 0 gives `Failed(EINVAL)`.
        max: u32,
    },
    /// `Groups`: all placement groups.
    Groups,
    /// `Disks`: all disks, including retired ones.
    Disks,
    /// `Sessions`: the open sessions of a volume.
    Sessions {
        /// The volume.
        volume: VolumeId,
    },
    /// `NextSession`: the session ID to pass to [`Command::OpenNumbered`](crate::Command::OpenNumbered), or `Failed(ENOENT)`.
    NextSession {
        /// The volume.
        volume: VolumeId,
    },
    /// `Inodes`: up to `max` unlinked inodes that a session has pinned, with numbers above `after`, in order.
    Pinned {
        /// The volume.
        volume: VolumeId,
        /// The session.
        session: SessionId,
        /// The last ID of the previous page, or 0 for the first page.
        after: Ino,
        /// The maximum number of items to return.
        max: u32,
    },
    /// `Locks`: the first lock of another owner that conflicts with a range, if any (fcntl(2) with `F_GETLK`).
    TestLock {
        /// The volume.
        volume: VolumeId,
        /// The file.
        ino: Ino,
        /// The owner's session.
        session: SessionId,
        /// The owner.
        owner: LockOwner,
        /// The range, and whether the lock would be exclusive.
        range: LockRange,
    },
    /// `Locks`: held locks and queued requests of the files above `after`, in whole files until there are `max`. Empty at the
    /// end.
    Locks {
        /// The volume.
        volume: VolumeId,
        /// The last ID of the previous page, or 0 for the first page.
        after: Ino,
        /// The maximum number of items to return.
        max: u32,
    },
    /// `Rows`: what decides whether a session may grant a file's locks itself, for [`LockTable::of_rows`](crate::LockTable::of_rows).
    /// It needs feature level 3.
    #[allow(missing_docs)]
    LockRows { volume: VolumeId, ino: Ino },
    /// `Extents`: up to `max` dead extents, whose fragments can be deleted.
    DeadExtents {
        /// The volume.
        volume: VolumeId,
        /// The maximum number of items to return.
        max: u32,
    },
    /// `Garbage`: those of `ids` that may be deleted from disks. They have no row, and their session is closed or has settled
    /// them.
    Garbage {
        /// Extents that an agent found on its disks. It must list them *before* it sends this query.
        ids: Vec<ExtentId>,
    },
    /// `Scattered`: how fragmented the files are from `(ino, start)` on, so that compaction can choose candidates.
    Scattered {
        /// The volume.
        volume: VolumeId,
        /// The first inode.
        ino: Ino,
        /// The offset in that inode at which to start.
        start: u64,
        /// The number of map rows to examine, at most 16,384.
        look: u32,
    },
    /// `Extents`: the rows of those of `ids` that are alive, in volumes whose data is still needed.
    ExtentRows {
        /// The extents.
        ids: Vec<ExtentId>,
    },
    /// `Rows`: up to `max` raw rows in `from..to`, in key order. Clients cache them in order to run commands locally.
    Rows {
        /// The first key.
        from: Vec<u8>,
        /// The end of the key range, exclusive.
        to: Vec<u8>,
        /// The most rows to return. If this many are returned, more may follow.
        max: u32,
    },
    /// `Rows`: the raw rows with these keys, in the order of the keys. Missing rows are omitted.
    RowsAt {
        /// Keys.
        keys: Vec<Vec<u8>>,
    },
    /// `Time`: the time of the last log entry, by the service's clock. Journaled changes have their mount's time, which may be
    /// later.
    Time,
    /// `Placement`: for the placement driver, in the service's own process.
    Placement(PlacementQuery),
    /// `Snapshots`: for the service's own process.
    Snapshots(SnapshotQuery),
}

/// The result of a [`Query`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// The query failed with this error.
    Failed(Errno),
    /// Attributes.
    Attr(Attr),
    /// The parent directory.
    Parent(Ino),
    /// Directory entries.
    Entries(Vec<DirEntry>),
    /// A symlink target, a path, or the value of an extended attribute.
    Bytes(Vec<u8>),
    /// Names of extended attributes.
    Names(Vec<Vec<u8>>),
    /// An item for each name in order, `None` if the name does not exist. The list ends early if the attribute values are
    /// large.
    Found(Vec<Option<Found>>),
    /// The whole content of a small file, and its attributes.
    Inline {
        /// The content: exactly `attr.size` bytes, at most 4,096.
        bytes: Vec<u8>,
        /// The attributes, consistent with the content.
        attr: Attr,
    },
    /// Segments of a file in ascending order, and its attributes. Segments may lie partly or wholly beyond `attr.size`.
    Map {
        /// The file's inline bytes, at most 4,096, whatever range was requested. A long file has them if it was small and was
        /// then extended. If there are any, no segment starts below 4,096, and the gap up to there reads as zeros.
        prefix: Vec<u8>,
        /// The segments.
        segments: Vec<MapSegment>,
        /// The attributes, consistent with the segments.
        attr: Attr,
    },
    /// A volume.
    Volume(VolumeInfo),
    /// Volumes.
    Volumes(Vec<VolumeInfo>),
    /// Quotas.
    Quotas(Vec<QuotaInfo>),
    /// Groups, in the order of their ids.
    Groups(Vec<GroupRow>),
    /// Disks, in the order of their uuids.
    Disks(Vec<DiskRow>),
    /// Sessions.
    Sessions(Vec<SessionInfo>),
    /// The number of a volume's next session.
    NextSession(SessionId),
    /// The last components of a path.
    PathEnd {
        /// The components, each preceded by `/`. Empty for the root.
        path: Vec<u8>,
        /// The directory that contains the first of these components.
        above: Ino,
    },
    /// Inodes.
    Inodes(Vec<Ino>),
    /// Locks.
    Locks(Vec<LockInfo>),
    /// Extents.
    Extents(Vec<ExtentRow>),
    /// Extents that may be deleted.
    Garbage(Vec<ExtentId>),
    /// Keys and values.
    Rows(Vec<(Vec<u8>, Vec<u8>)>),
    /// A time.
    Time(Nanos),
    /// The answer to the placement driver.
    Placement(PlacementAnswer),
    /// The answer to `Snapshots`.
    Snapshots(SnapshotAnswer),
    /// The fragmentation of files.
    Scattered {
        /// Windows of files, in order.
        windows: Vec<FragmentedWindow>,
        /// The inode and offset at which the next page starts, or `None` at the end.
        next: Option<(Ino, u64)>,
    },
}

/// An inode that [`Query::LookupMany`] has found, and the value of its extended attribute.
pub type Found = (Attr, Option<Vec<u8>>);
