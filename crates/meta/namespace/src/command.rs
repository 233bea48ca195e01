//! Commands: the changes that the state machine applies.

use alloc::boxed::Box;
use alloc::vec::Vec;
use types::{Dseq, Epoch, ExtentId, Grant, GroupId, Ino, Nanos, SessionId, VolumeId, VolumeOptions};

use crate::intent::Intent;
use crate::intent::abandoned::Replay;
use crate::journal::Journaled;
use crate::lease::Lease;
use crate::lock::{Lock, LockOwner};
use crate::owners::{Owner, OwnerLimits};
use crate::placement::PlacementChange;
use crate::query::ExtentRow;
pub use crate::reply::Reply;
use crate::snapshots::SnapshotChange;
pub use crate::wanted::{
    Commit, Content, FallocateMode, NewKind, RenameMode, Segment, SetAttr, SetTime, XattrMode,
};

/// One entry of the Raft log: commands that are applied in order, with one timestamp.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The leader's clock. The entry is applied at [`next_time`](crate::next_time).
    pub time: Nanos,
    /// The commands, at most 512.
    pub commands: Vec<Envelope>,
}

/// A command, with the command slot that makes it apply exactly once.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Envelope {
    /// `None` for commands of the service itself, which are idempotent.
    pub slot: Option<SlotRef>,
    /// The command.
    pub command: Command,
}

/// A command slot of a session, as in NFSv4.1 (RFC 8881 section 2.10.6).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SlotRef {
    /// The volume of the session.
    pub volume: VolumeId,
    /// The session that owns the slot.
    pub session: SessionId,
    /// The session's epoch. A command with any other epoch is fenced.
    pub epoch: Epoch,
    /// The index among the session's 256 slots.
    pub slot: u8,
    /// The sequence number: 1 for the slot's first command, and one higher for each further command.
    pub seq: u64,
}

/// The caller's credentials.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cred {
    /// Effective (filesystem) user id.
    pub uid: u32,
    /// Effective (filesystem) group id.
    pub gid: u32,
}

/// A change of the metadata. A command that is sent in a slot applies to the slot's volume.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Command {
    /// Records that a node or an `up` process has started, and closes that node's sessions from earlier incarnations.
    RegisterNode {
        /// The node.
        node: u64,
        /// A number that grows each time the node starts.
        incarnation: u64,
    },
    /// Adds a disk, or updates the size of a known disk. `ESTALE` if the disk was retired.
    AddDisk {
        /// The disk's uuid.
        disk: [u8; 16],
        /// Its capacity for data, in bytes.
        bytes: u64,
    },
    /// Creates a placement group with all slots In. If a group has exactly these disks, replies with its ID instead.
    AddGroup {
        /// 1 to 16 distinct disks that have joined, in the order of their slots.
        disks: Vec<[u8; 16]>,
    },
    /// Marks a disk as away: its slots become Absent and their groups' epochs rise. A slot that its group cannot spare stays
    /// In.
    DiskAbsent {
        /// The disk's UUID.
        disk: [u8; 16],
    },
    /// Marks a disk as back: its Absent slots become Filling.
    DiskBack {
        /// The disk's UUID.
        disk: [u8; 16],
    },
    /// Marks a Filling slot as complete (In). `ESTALE` if the group's epoch has changed.
    SlotFilled {
        /// The placement group.
        group: GroupId,
        /// The disk in the slot.
        disk: [u8; 16],
        /// The group's epoch in which it was filled.
        epoch: Epoch,
    },
    /// Gives an Absent slot to another disk, in the state Filling. `EBUSY` if the slot is not Absent.
    ReplaceSlot {
        /// The placement group.
        group: GroupId,
        /// The slot's current disk. It is retired if this was its last slot.
        old: [u8; 16],
        /// The disk that takes over the slot.
        new: [u8; 16],
    },
    /// As `DiskAbsent`, for one group only.
    SlotAbsent {
        /// The placement group.
        group: GroupId,
        /// The disk in the slot.
        disk: [u8; 16],
    },
    /// As `ReplaceSlot`, but the old disk is not retired when it loses its last slot. It may return as an empty disk.
    TakeSlot {
        /// The placement group.
        group: GroupId,
        /// The slot's current disk.
        old: [u8; 16],
        /// The disk that takes over the slot.
        new: [u8; 16],
    },
    /// Retires a disk for good; its slots become Absent. `EBUSY` if a group would have too few In slots without it.
    RetireDisk {
        /// The disk's UUID.
        disk: [u8; 16],
    },
    /// A change by the placement driver that needs feature level 1.
    Placement(PlacementChange),
    /// A change of snapshots, clones or the trash.
    Snapshot(SnapshotChange),
    /// A change by two-way replication. Only the leader sends it without a slot.
    TwoWay(VolumeId, crate::two_way::TwoWayChange),
    /// Creates a volume. If the name exists, replies with that volume's ID and changes nothing.
    CreateVolume {
        /// The name: 1 to 63 characters from `a-z`, `0-9` and `-`.
        name: Vec<u8>,
        /// The volume's size: the limit on the allocated bytes of its files.
        limit: u64,
        /// The secret key of the hash that turns file names into readdir cookies.
        hash_key: [u8; 16],
        /// Mode of the root directory.
        mode: u32,
        /// Owner of the root directory.
        cred: Cred,
    },
    /// As `CreateVolume`, for a volume that sets options.
    CreateWithOptions {
        /// The volume's options. `EINVAL` unless the number of copies is unset or 1 to 16.
        options: VolumeOptions,
        /// As in `CreateVolume`.
        name: Vec<u8>,
        /// As in `CreateVolume`.
        limit: u64,
        /// As in `CreateVolume`.
        hash_key: [u8; 16],
        /// As in `CreateVolume`.
        mode: u32,
        /// As in `CreateVolume`.
        cred: Cred,
    },
    /// Resizes a volume. The size may be below the current usage, in which case further growth is refused.
    SetLimit {
        /// The volume.
        volume: VolumeId,
        /// The new size in bytes.
        limit: u64,
    },
    /// Opens an exclusive session for a mount. `EBUSY` while the volume has another session.
    OpenSession {
        /// The volume.
        volume: VolumeId,
        /// The node that the mount runs on.
        node: u64,
        /// The node's incarnation. `ESTALE` unless it is the registered one.
        incarnation: u64,
    },
    /// As `OpenSession`, but safe to retry. A retry returns the same session while that is open, and never opens a second one.
    /// Replies [`Reply::Held`] while the volume has another session, and `EAGAIN` if the session ID is used up: query the next
    /// one.
    OpenNumbered {
        /// The volume.
        volume: VolumeId,
        /// The node that the mount runs on.
        node: u64,
        /// The node's incarnation. `ESTALE` unless it is the registered one.
        incarnation: u64,
        /// The ID for the new session, from [`Query::NextSession`](crate::Query::NextSession).
        session: SessionId,
        /// A random number for this mount, which distinguishes two mounts that ask for the same session ID.
        nonce: u64,
    },
    /// As `OpenNumbered`, for a mount that will replay [intents](Intent). While a volume has intents, `OpenSession` and
    /// `OpenNumbered` fail with `EUCLEAN`.
    #[allow(missing_docs)] // the fields are those of `OpenNumbered`
    OpenAdopting { volume: VolumeId, node: u64, incarnation: u64, session: SessionId, nonce: u64 },
    /// As `OpenNumbered`, but opens a shared session, which can coexist with other shared sessions. Replies [`Reply::Held`]
    /// while the volume has an exclusive session.
    OpenShared {
        /// The volume.
        volume: VolumeId,
        /// The node that the mount runs on.
        node: u64,
        /// The node's incarnation. `ESTALE` unless it is the registered one.
        incarnation: u64,
        /// As in `OpenNumbered`.
        session: SessionId,
        /// As in `OpenNumbered`.
        nonce: u64,
    },
    /// As `OpenShared`, for a mount that does not mistake the intents of other shared mounts for its own. When the volume's
    /// intents require that, `OpenShared` fails with `EOPNOTSUPP`. From feature level 2 on.
    #[allow(missing_docs)] // the fields are those of `OpenShared`
    JoinShared { volume: VolumeId, node: u64, incarnation: u64, session: SessionId, nonce: u64 },
    /// Continues a shared session in a new process. The session gets a new epoch, which fences the commands of the old process
    /// that are still in flight. Safe to retry. `EAGAIN` if the session's epoch is no longer `epoch`.
    Reopen {
        /// The volume.
        volume: VolumeId,
        /// The session.
        session: SessionId,
        /// The session's current epoch.
        epoch: Epoch,
        /// A random number that the new process chose, by which a retry is recognized.
        nonce: u64,
    },
    /// As `Reopen`, from a mount that leaves the intents of other sessions alone. While open sessions have such intents, `Reopen`
    /// fails with `EOPNOTSUPP`. From feature level 2 on.
    #[allow(missing_docs)] // the fields are those of `Reopen`
    ReopenBeside { volume: VolumeId, session: SessionId, epoch: Epoch, nonce: u64 },
    /// As `CloseSession`, but leaves a [record](crate::FenceRecord) with which a shared mount resumes, or skips the
    /// inode numbers that an exclusive mount may have used. From feature level 2 on.
    #[allow(missing_docs)] // the fields are those of `CloseSession`
    FenceSession { volume: VolumeId, session: SessionId },
    /// Resumes a fenced shared mount in this session. Restores the listed `locks` of the session `fenced`, except where a
    /// conflicting lock was granted in between, and deletes the fence record. Does nothing if there is no record.
    #[allow(missing_docs)]
    ResumeFrom { fenced: SessionId, locks: Vec<(Ino, LockOwner)> },
    /// Precedes `ResumeFrom`, and does the same for `locks` that the mount had granted itself and not sent. Idempotent.
    #[allow(missing_docs)]
    RestoreUnsent { fenced: SessionId, locks: Vec<crate::LostLock> },
    /// Changes the state that mounts store for their volume's storage policy. Idempotent.
    Policy(VolumeId, SessionId, crate::PolicyChange),
    /// Records the highest lease that a shared session may hold, so that the next leader waits for it. From feature level 1 on.
    RecordLeases {
        /// The volume.
        volume: VolumeId,
        /// The session.
        session: SessionId,
        /// The highest level of its leases.
        highest: Lease,
    },
    /// As `RecordLeases`, and also records the inodes that the session may have leased. From feature level 2 on.
    #[allow(missing_docs)] // the other fields are those of `RecordLeases`
    RecordScope { volume: VolumeId, session: SessionId, highest: Lease, scope: crate::LeaseScope },
    /// Reserves a range of inode numbers, which a shared mount uses for the files that it creates in its journal.
    ReserveInodes,
    /// Sets the kind of a gateway's session.
    SetSessionKind(crate::SessionKind),
    /// Links an unlinked file under a name, replacing any file there. Replies `Renamed`, with the replaced file.
    Publish(crate::Publish),
    /// Closes a mount's session. Its command slots, pins and leases are released.
    CloseSession {
        /// The volume.
        volume: VolumeId,
        /// The session.
        session: SessionId,
    },
    /// Declares that the session's extents with counters below `settled` are committed or abandoned. Later commits of them
    /// fail.
    Settle {
        /// The volume.
        volume: VolumeId,
        /// The session.
        session: SessionId,
        /// The new settled mark. A value below the current mark is ignored.
        settled: u64,
    },
    /// Cleans up at most `steps` rows of deleted files and closed sessions.
    Reclaim {
        /// The volume.
        volume: VolumeId,
        /// The number of rows to process, capped at 1,000.
        steps: u32,
    },
    /// Deletes a volume and its content. The name is free immediately; `Reclaim` and `DropExtents` free the space later.
    /// `EBUSY` while it has a session, and `ENOENT` if the ID never existed. A retry replies `Done`, or [`Reply::Gone`] once
    /// nothing is left.
    DeleteVolume {
        /// The volume.
        volume: VolumeId,
    },
    /// Deletes the rows of dead extents, after their fragments have been deleted from the disks.
    DropExtents {
        /// The dead extents, all of one volume.
        ids: Vec<ExtentId>,
    },

    /// Creates an inode and its directory entry (open(2) with `O_CREAT`, mkdir(2), mknod(2), symlink(2)).
    Create {
        /// The parent directory.
        parent: Ino,
        /// 1 to 255 bytes without `/` and NUL, not `.` or `..`.
        name: Vec<u8>,
        /// The type of the new inode.
        kind: NewKind,
        /// The requested mode (0o7777), before the umask is applied.
        mode: u32,
        /// The caller's umask. It is ignored if the directory has a default ACL.
        umask: u32,
        /// The caller's credentials.
        cred: Cred,
    },
    /// Creates an unlinked file that stays pinned for the session until `Unpin` (open(2) with `O_TMPFILE`).
    CreateNameless {
        /// The directory from which the file inherits its ACL, group and project, as if it were created there.
        parent: Ino,
        /// As in `Create`.
        mode: u32,
        /// As in `Create`.
        umask: u32,
        /// The caller's credentials.
        cred: Cred,
    },
    /// Adds a hard link to a file, which may be an open file without any (link(2)). The caller decides whether a file that has
    /// lost its last link may get a new one.
    Link {
        /// The file.
        ino: Ino,
        /// The parent directory.
        parent: Ino,
        /// The new name.
        name: Vec<u8>,
    },
    /// Removes a directory entry that is not a directory (unlink(2)).
    Unlink {
        /// The parent directory.
        parent: Ino,
        /// The name.
        name: Vec<u8>,
        /// Whether the session has the file open. If so, a file that loses its last link is kept until `Unpin`.
        pinned: bool,
        /// The caller's credentials.
        cred: Cred,
    },
    /// Removes an empty directory (rmdir(2)).
    Rmdir {
        /// The parent directory.
        parent: Ino,
        /// The name.
        name: Vec<u8>,
        /// As in `Unlink`.
        pinned: bool,
        /// The caller's credentials.
        cred: Cred,
    },
    /// Renames a directory entry (renameat2(2)).
    Rename {
        /// The source directory.
        parent: Ino,
        /// The old name.
        name: Vec<u8>,
        /// The destination directory.
        new_parent: Ino,
        /// The new name.
        new_name: Vec<u8>,
        /// What to do if the new name exists.
        mode: RenameMode,
        /// Whether the session has the replaced file open, as in `Unlink`.
        pinned: bool,
        /// The caller's credentials.
        cred: Cred,
    },
    /// Releases the session's pin on an unlinked inode, which it no longer has open.
    Unpin {
        /// The inode.
        ino: Ino,
    },
    /// Changes attributes (chmod(2), chown(2), truncate(2), utimensat(2)). A change of the mode also updates the ACL.
    SetAttr {
        /// The inode.
        ino: Ino,
        /// The new values.
        set: SetAttr,
        /// Whether to clear the set-ID bits, as the kernel requests for truncate or chown (`FATTR_KILL_SUIDGID`).
        kill_priv: bool,
        /// For a truncate: all writes under this grant up to this sequence number are committed or discarded.
        applied: Option<(Grant, Dseq)>,
        /// The caller's credentials.
        cred: Cred,
    },
    /// Sets an extended attribute (setxattr(2)).
    SetXattr {
        /// The inode.
        ino: Ino,
        /// `user.`, `trusted.` or `security.` and 1 to 255 bytes in all, or `system.posix_acl_access` or
        /// `system.posix_acl_default`.
        name: Vec<u8>,
        /// At most 64 KiB. An ACL is in Linux's format and at most 4 KiB. An access ACL also sets the mode, and is not stored
        /// if the mode expresses all of it.
        value: Vec<u8>,
        /// Whether the attribute must or must not exist already.
        mode: XattrMode,
        /// The caller's credentials.
        cred: Cred,
    },
    /// Removes an extended attribute (removexattr(2)).
    RemoveXattr {
        /// The inode.
        ino: Ino,
        /// The name.
        name: Vec<u8>,
        /// The caller's credentials.
        cred: Cred,
    },
    /// Issues a new write grant for the file to this session. Commits under older grants are refused from now on.
    GrantWrite {
        /// The file.
        ino: Ino,
    },
    /// Completes a restore from a backup: closes all sessions, and advances all counters beyond the values that may have been
    /// used since the backup. Repeating it only skips more values.
    Restored {
        /// The highest epoch that any disk knows of any group.
        epoch: Epoch,
        /// Sessions whose extents were found on the disks, including at least the newest of each volume.
        sessions: Vec<(VolumeId, SessionId)>,
        /// Until this time, no fragment of an earlier session is garbage, because another backup may refer to it.
        keep_until: Nanos,
    },
    /// Adds written data to a file. No space limit applies, because the mount checked the limits when it accepted the writes.
    Commit(Commit),
    /// Stores small synced writes until a commit includes them, from feature level 1 on. Outside a `Journal` it needs level 3
    /// and the write lease of a shared session. It then has one write, allocates its blocks, and gets `Reply::Written`.
    Intent(Intent),
    /// Commits the intents of a shared mount whose session is closed. Only in a `Journal`, and from feature level 2 on.
    Replay(Replay),
    /// Preallocates, zeroes or deallocates a range (fallocate(2)). `EFBIG` if the range touches more than 65,536 map rows; the
    /// caller must then split it.
    Fallocate {
        /// The file.
        ino: Ino,
        /// The operation.
        mode: FallocateMode,
        /// The offset of the first byte.
        offset: u64,
        /// The length in bytes, at least 1.
        len: u64,
        /// Whether to clear the file's set-ID bits and capabilities.
        kill_priv: bool,
    },
    /// Copies a range by sharing its extents (copy_file_range(2)). Ranges in one file must not overlap. Holes and preallocated
    /// space become holes. The reply has the bytes copied: fewer at the end of the source or if the range has many map rows,
    /// and 0 if inline data on either side prevents sharing.
    CopyRange {
        /// The source file.
        from: Ino,
        /// The offset in the source.
        from_offset: u64,
        /// The destination file, which grows if the range ends beyond its size.
        to: Ino,
        /// The offset in the destination.
        to_offset: u64,
        /// The most bytes to copy.
        len: u64,
        /// Whether to clear the destination's set-ID bits and capabilities.
        kill_priv: bool,
    },
    /// Records a read of the file, which updates the atime by the rules of relatime.
    Touch {
        /// The inode.
        ino: Ino,
        /// The time of the read. A time in the future counts as now.
        at: Nanos,
    },
    /// Records the reads of a shared mount that were due for an atime update, each with its time. It recalls no lease, and
    /// skips removed inodes. Idempotent.
    #[allow(missing_docs)]
    TouchAll { reads: Vec<(Ino, Nanos)> },
    /// Applies, in order, commands that a mount has already run locally. It stops at the first whose result differs from what
    /// the mount told its caller. If the caller is still waiting, a refusal is simply that command's reply, and the batch
    /// continues.
    Journal {
        /// The commands, at most 512.
        commands: Vec<Journaled>,
    },
    /// Sets the quota of a directory tree, or of the volume if `dir` is the root. At least one limit must be given: `None`
    /// keeps a limit, and `u64::MAX` means unlimited. A limit may be below the usage, and then refuses growth. A new quota
    /// starts a count of the tree, which `CountQuota` continues until the reply is `Left(0)`. Meanwhile, starting another count
    /// is `EBUSY`.
    SetQuota {
        /// The directory.
        dir: Ino,
        /// The limit on bytes, as `Attr::allocated` counts them.
        bytes: Option<u64>,
        /// The limit on inodes.
        inodes: Option<u64>,
    },
    /// Removes the quota of a directory, or of the volume for the root. `ENODATA` if there is none. Replies as `SetQuota` does.
    RemoveQuota {
        /// The directory.
        dir: Ino,
    },
    /// Sets the quota of a user or group, or removes it (`None`). From feature level 1 on.
    ///
    /// A volume's first quota starts a count, and the removal of its last one starts the deletion of the counts. `CountQuota`
    /// continues either while something is `Left`. `EBUSY` during the deletion, `EINVAL` for a soft limit above the hard one,
    /// `ENODATA` if there is no quota to remove.
    OwnerQuota(Owner, Option<OwnerLimits>),
    /// Continues the counts for quotas that are being set or removed, each by at most `steps` names or inodes.
    CountQuota {
        /// The number of names or inodes to process, capped at 1,000.
        steps: u32,
    },
    /// Writes to a file on a shared volume, in whatever state the file is when the command is applied (write(2)). Growth beyond
    /// a limit is `ENOSPC` or `EDQUOT`.
    ///
    /// The file's first 4,096 bytes may be stored inline, and an inline row cannot refer to an extent. The mount therefore
    /// sends the data as bytes, as an extent, or as both. If the file needs another form, the reply is `EAGAIN` and nothing
    /// changes.
    Write {
        /// The file.
        ino: Ino,
        /// The offset to write at, or `None` to append.
        at: Option<u64>,
        /// The length of the write, from 1 byte to 1 MiB.
        len: u32,
        /// The first bytes of the data, at most 4,096. Without an extent, this is all of the data.
        head: Vec<u8>,
        /// A new extent that contains all of the data.
        extent: Option<ExtentRow>,
        /// Whether to clear the file's set-ID bits and capabilities.
        kill_priv: bool,
    },
    /// As `Unpin`, for several inodes.
    UnpinAll {
        /// The inodes, at most 1,000.
        inos: Vec<Ino>,
    },
    /// A command tagged with the kernel request that caused it. The slot stores the request's ID with the reply, so that after
    /// a failover the next engine can find the result of a request that the kernel sends again.
    ForRequest {
        /// The kernel's ID of the request.
        request: u64,
        /// The command.
        command: LeafCommand,
    },
    /// Locks a file range (fcntl(2), flock(2)), replacing the owner's earlier locks there. Replies [`Reply::Done`], or
    /// [`Reply::Blocked`] if another owner has a conflicting lock. `ENOLCK` if the file has too many locks.
    Lock {
        /// The file.
        ino: Ino,
        /// The lock and its owner.
        lock: Lock,
        /// The kernel's ID of a request that may wait, or else 0. A retry carries the same ID.
        request: u64,
        /// Whether to queue the request if it is blocked. The mount sends it again when [`granted_to`](crate::granted_to) lists
        /// it. Sending it with `false` cancels the wait, unless the lock was granted meanwhile. `EDEADLK` if record locks would
        /// deadlock.
        waits: bool,
    },
    /// Releases an owner's locks in a range, and grants the queued requests that no longer conflict.
    Unlock {
        /// The file.
        ino: Ino,
        /// The lock owner.
        owner: LockOwner,
        /// The offset of the first byte.
        start: u64,
        /// The offset of the last byte, inclusive.
        last: u64,
    },
    /// Commits a compaction: moves unchanged file data to other extents. No attribute changes except the allocated bytes.
    /// `EAGAIN`, without any change, if a map row to replace was overwritten, split, punched out or truncated since it was
    /// read.
    Rewrite {
        /// The file.
        ino: Ino,
        /// The whole map rows to replace, as they were read, in ascending order; at most 8,192.
        from: Vec<Segment>,
        /// The new extents.
        extents: Vec<ExtentRow>,
        /// The new map rows, in ascending order. They must cover exactly the same file ranges as `from`.
        to: Vec<Segment>,
    },
}

/// A mount's command that contains no other command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeafCommand(pub Box<Command>);
