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

/// One entry of the log: commands that are applied in order, at one time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The leader's clock. The entry is applied at [`next_time`](crate::next_time).
    pub time: Nanos,
    /// At most 512.
    pub commands: Vec<Envelope>,
}

/// A command, and the slot that makes it apply once.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Envelope {
    /// `None` for commands of the service itself, which are idempotent.
    pub slot: Option<SlotRef>,
    /// What to do.
    pub command: Command,
}

/// A command slot of a session, as in NFSv4.1 (RFC 8881 section 2.10.6).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SlotRef {
    /// The volume of the session.
    pub volume: VolumeId,
    /// Whose slot.
    pub session: SessionId,
    /// The session's fencing number.
    pub epoch: Epoch,
    /// Which of its 256 slots.
    pub slot: u8,
    /// One more than the slot's last; the first is 1.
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

/// What to do. Commands with a slot concern the slot's volume.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Command {
    /// A node, or `up`, starts: sessions of the same node with a lower incarnation are closed.
    RegisterNode {
        /// Which node.
        node: u64,
        /// Larger at each start.
        incarnation: u64,
    },
    /// A disk joins; repeated, its size is updated. `ESTALE` if it was retired.
    AddDisk {
        /// The disk's uuid.
        disk: [u8; 16],
        /// Its usable data bytes.
        bytes: u64,
    },
    /// A placement group is made, all of its slots In; if one has just these disks its id is answered.
    AddGroup {
        /// 1 to 16 distinct disks that have joined, in the order of their slots.
        disks: Vec<[u8; 16]>,
    },
    /// A disk is away: its slots turn Absent and their groups' epochs rise, but for the last In slot of a group.
    DiskAbsent {
        /// Which.
        disk: [u8; 16],
    },
    /// A disk is back: its Absent slots turn Filling.
    DiskBack {
        /// Which.
        disk: [u8; 16],
    },
    /// A Filling slot turns In. `ESTALE` if the group has changed.
    SlotFilled {
        /// Which group.
        group: GroupId,
        /// Whose slot.
        disk: [u8; 16],
        /// The group's epoch in which it was filled.
        epoch: Epoch,
    },
    /// Another disk takes an Absent slot over, Filling. `EBUSY` if the slot is not Absent.
    ReplaceSlot {
        /// Which group.
        group: GroupId,
        /// Whose slot it is; without another slot left this disk is retired.
        old: [u8; 16],
        /// Whose it becomes.
        new: [u8; 16],
    },
    /// As `DiskAbsent`, for one group only.
    SlotAbsent {
        /// Which group.
        group: GroupId,
        /// Whose slot.
        disk: [u8; 16],
    },
    /// As `ReplaceSlot`, but a disk without another slot left may come back, as one that has nothing.
    TakeSlot {
        /// Which group.
        group: GroupId,
        /// Whose slot it is.
        old: [u8; 16],
        /// Whose it becomes.
        new: [u8; 16],
    },
    /// A disk is not used again: its slots turn Absent. `EBUSY` if it is the last In slot of a group.
    RetireDisk {
        /// Which.
        disk: [u8; 16],
    },
    /// A change by the placement driver that needs feature level 1.
    Placement(PlacementChange),
    /// A change of snapshots, clones or the trash.
    Snapshot(SnapshotChange),
    /// A change by two-way replication. Only the leader sends it without a slot.
    TwoWay(VolumeId, crate::two_way::TwoWayChange),
    /// A volume is made; if one has the name its id is answered and nothing changes.
    CreateVolume {
        /// 1 to 63 of `a-z 0-9 -`.
        name: Vec<u8>,
        /// Most bytes of file data, as `usage` counts them.
        limit: u64,
        /// Key of the name hashes.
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
    /// The volume's limit changes; below what is used is allowed and refuses growth.
    SetLimit {
        /// Which volume.
        volume: VolumeId,
        /// Most bytes.
        limit: u64,
    },
    /// A mount begins. `EBUSY` while another session has the volume exclusively.
    OpenSession {
        /// Which volume.
        volume: VolumeId,
        /// On which node.
        node: u64,
        /// In which start of it; below the registered one is `ESTALE`.
        incarnation: u64,
    },
    /// As `OpenSession`, and can be sent again: a repeat is answered with the session that it opened, as long as that is
    /// open, and opens no other one ever. [`Reply::Held`] while another session has the volume, `EAGAIN` if there was one
    /// of this number: ask for the next number.
    OpenNumbered {
        /// Which volume.
        volume: VolumeId,
        /// On which node.
        node: u64,
        /// In which start of it; another one than the registered is `ESTALE`.
        incarnation: u64,
        /// What [`Query::NextSession`](crate::Query::NextSession) answered.
        session: SessionId,
        /// Drawn for this mount: two that ask for the same number are told apart by it.
        nonce: u64,
    },
    /// As `OpenNumbered`, for a mount that replays [intents](Intent). While a volume has any, the other ways to open it fail with
    /// `EUCLEAN`.
    #[allow(missing_docs)] // the fields are those of `OpenNumbered`
    OpenAdopting { volume: VolumeId, node: u64, incarnation: u64, session: SessionId, nonce: u64 },
    /// As `OpenNumbered`, for a session that does not have the volume alone: others that were opened so may have it too.
    /// [`Reply::Held`] while one has it exclusively.
    OpenShared {
        /// Which volume.
        volume: VolumeId,
        /// On which node.
        node: u64,
        /// In which start of it; another one than the registered is `ESTALE`.
        incarnation: u64,
        /// As in `OpenNumbered`.
        session: SessionId,
        /// As in `OpenNumbered`.
        nonce: u64,
    },
    /// As `OpenShared`, for a mount that leaves the intents of other shared mounts to them. Where only this opens a volume,
    /// `OpenShared` fails with `EOPNOTSUPP`. From feature level 2 on.
    #[allow(missing_docs)] // the fields are those of `OpenShared`
    JoinShared { volume: VolumeId, node: u64, incarnation: u64, session: SessionId, nonce: u64 },
    /// A shared session goes on in another process: it gets a new fencing number, so that nothing that is still under way
    /// from the one before is applied. Can be sent again. `EAGAIN` if the session has another number than `epoch` by now.
    Reopen {
        /// Which volume.
        volume: VolumeId,
        /// Which session.
        session: SessionId,
        /// Its fencing number until now.
        epoch: Epoch,
        /// Drawn by the process that goes on with it.
        nonce: u64,
    },
    /// As `Reopen`, from a mount that leaves the intents of other sessions alone. While open sessions have such intents, `Reopen`
    /// fails with `EOPNOTSUPP`. From feature level 2 on.
    #[allow(missing_docs)] // the fields are those of `Reopen`
    ReopenBeside { volume: VolumeId, session: SessionId, epoch: Epoch, nonce: u64 },
    /// As `CloseSession`, but leaves a [record](crate::FenceRecord) with which a shared mount resumes. From feature level 2 on.
    #[allow(missing_docs)] // the fields are those of `CloseSession`
    FenceSession { volume: VolumeId, session: SessionId },
    /// A shared mount has resumed in this session. It gets back the `locks` of its `fenced` session, except where a conflicting
    /// lock was granted in between, and the record is deleted. Without a record nothing happens.
    #[allow(missing_docs)]
    ResumeFrom { fenced: SessionId, locks: Vec<(Ino, LockOwner)> },
    /// Changes what mounts keep for their volume's storage policy. Idempotent.
    Policy(VolumeId, SessionId, crate::PolicyChange),
    /// Records the highest lease that a shared session may hold, so that the next leader waits for it. From feature level 1 on.
    RecordLeases {
        /// Which volume.
        volume: VolumeId,
        /// Which session.
        session: SessionId,
        /// The highest level of its leases.
        highest: Lease,
    },
    /// As `RecordLeases`, and also records the inodes that the session may have leased. From feature level 2 on.
    #[allow(missing_docs)] // the other fields are those of `RecordLeases`
    RecordScope { volume: VolumeId, session: SessionId, highest: Lease, scope: crate::LeaseScope },
    /// Sets inode numbers aside, which a shared mount uses for the files that it creates in its journal.
    ReserveInodes,
    /// Sets the kind of a gateway's session.
    SetSessionKind(crate::SessionKind),
    /// Gives a nameless file a name: `Renamed`, with the file that it has replaced.
    Publish(crate::Publish),
    /// A mount ended: its slots, pins and leases go.
    CloseSession {
        /// Which volume.
        volume: VolumeId,
        /// Which session.
        session: SessionId,
    },
    /// A session's extent counters below `settled` are committed or given up: later commits of them are refused.
    Settle {
        /// Which volume.
        volume: VolumeId,
        /// Which session.
        session: SessionId,
        /// The mark; never moves down.
        settled: u64,
    },
    /// At most `steps` rows of deleted files and spent sessions are reclaimed.
    Reclaim {
        /// Which volume.
        volume: VolumeId,
        /// At most 1,000.
        steps: u32,
    },
    /// A volume goes with all that is in it. Its name is free at once; `Reclaim` and `DropExtents` give its space back.
    /// `EBUSY` while a session has it open, `ENOENT` if there never was one of that number, [`Reply::Gone`] if nothing
    /// is left of it. While something is, it is `Done` again.
    DeleteVolume {
        /// Which volume.
        volume: VolumeId,
    },
    /// The fragments of these dead extents are deleted: their rows go.
    DropExtents {
        /// All of one volume, all dead.
        ids: Vec<ExtentId>,
    },

    /// A new name for a new inode (open(2) with `O_CREAT`, mkdir(2), mknod(2), symlink(2)).
    Create {
        /// In which directory.
        parent: Ino,
        /// 1 to 255 bytes without `/` and NUL, not `.` or `..`.
        name: Vec<u8>,
        /// What.
        kind: NewKind,
        /// 0o7777, before the umask.
        mode: u32,
        /// The caller's; a default access control list of the directory takes its place.
        umask: u32,
        /// The caller.
        cred: Cred,
    },
    /// A new file without a name, which the session has open (open(2) with `O_TMPFILE`): it is kept until `Unpin`.
    CreateNameless {
        /// The directory that it belongs to: it gives what it gives to a file that is created in it.
        parent: Ino,
        /// As in `Create`.
        mode: u32,
        /// As in `Create`.
        umask: u32,
        /// The caller.
        cred: Cred,
    },
    /// Another name for a file, or the first one for a nameless file that is open (link(2)). Whether one that lost its last
    /// name may get a new one is for the caller to say.
    Link {
        /// The file.
        ino: Ino,
        /// In which directory.
        parent: Ino,
        /// The new name.
        name: Vec<u8>,
    },
    /// A name goes (unlink(2)).
    Unlink {
        /// In which directory.
        parent: Ino,
        /// The name.
        name: Vec<u8>,
        /// The session has it open: at no name left it is kept for the session until `Unpin`.
        pinned: bool,
        /// The caller.
        cred: Cred,
    },
    /// An empty directory goes (rmdir(2)).
    Rmdir {
        /// In which directory.
        parent: Ino,
        /// The name.
        name: Vec<u8>,
        /// As in `Unlink`.
        pinned: bool,
        /// The caller.
        cred: Cred,
    },
    /// A name changes (renameat2(2)).
    Rename {
        /// From which directory.
        parent: Ino,
        /// The old name.
        name: Vec<u8>,
        /// To which directory.
        new_parent: Ino,
        /// The new name.
        new_name: Vec<u8>,
        /// What becomes of the new name.
        mode: RenameMode,
        /// The session has what is replaced open, as in `Unlink`.
        pinned: bool,
        /// The caller.
        cred: Cred,
    },
    /// The session has the nameless inode open no more.
    Unpin {
        /// Which.
        ino: Ino,
    },
    /// Attributes change (chmod(2), chown(2), truncate(2), utimensat(2)); an access control list follows the mode.
    SetAttr {
        /// Whose.
        ino: Ino,
        /// To what.
        set: SetAttr,
        /// Set-id bits are cleared by truncate or chown as the kernel asks (`FATTR_KILL_SUIDGID`).
        kill_priv: bool,
        /// With `size`: every record of the grant up to here is in or gone.
        applied: Option<(Grant, Dseq)>,
        /// The caller.
        cred: Cred,
    },
    /// An extended attribute is set (setxattr(2)).
    SetXattr {
        /// Whose.
        ino: Ino,
        /// `user.`, `trusted.` or `security.` and 1 to 255 bytes in all, or `system.posix_acl_access` or
        /// `system.posix_acl_default`.
        name: Vec<u8>,
        /// At most 64 KiB. An access control list is in Linux' form and at most 4 KiB; the access list moves the mode,
        /// and one that says no more than the mode is not kept.
        value: Vec<u8>,
        /// If it is there or not.
        mode: XattrMode,
        /// The caller.
        cred: Cred,
    },
    /// An extended attribute goes (removexattr(2)).
    RemoveXattr {
        /// Whose.
        ino: Ino,
        /// Which.
        name: Vec<u8>,
        /// The caller.
        cred: Cred,
    },
    /// The session may write the file from now on, under a new grant.
    GrantWrite {
        /// Which file.
        ino: Ino,
    },
    /// The rows come from a backup: numbers go on above what was given out since, and every session is over. Repeated, it
    /// only passes over more.
    Restored {
        /// The highest epoch that any disk knows of any group.
        epoch: Epoch,
        /// Sessions of which the disks have extents, the newest of each volume or more.
        sessions: Vec<(VolumeId, SessionId)>,
        /// Until then no fragment of a session before this is garbage: another backup may name it.
        keep_until: Nanos,
    },
    /// Written data becomes the file's. No limit refuses it: the data was accepted against them.
    Commit(Commit),
    /// Stores small synced writes until a commit includes them. Only in a `Journal`, and from feature level 1 on.
    Intent(Intent),
    /// Commits the intents of a shared mount whose session is closed. Only in a `Journal`, and from feature level 2 on.
    Replay(Replay),
    /// Space is set aside, or given back (fallocate(2)). A range that touches more than 65,536 map rows is `EFBIG`:
    /// ask in parts.
    Fallocate {
        /// Which file.
        ino: Ino,
        /// What.
        mode: FallocateMode,
        /// First byte.
        offset: u64,
        /// Bytes, at least 1.
        len: u64,
        /// Set-id bits and capabilities are cleared.
        kill_priv: bool,
    },
    /// A range of a file becomes a range of another, or a range of the same that is apart from it, by naming the same
    /// extents (copy_file_range(2)). Holes and space that is set aside become holes. The answer says how much was
    /// copied: less at the source's end, or where many map rows meet; 0 if the first bytes lie in a row and not in an
    /// extent, on either side.
    CopyRange {
        /// From which file.
        from: Ino,
        /// First byte there.
        from_offset: u64,
        /// To which file; its size grows over the range.
        to: Ino,
        /// First byte there.
        to_offset: u64,
        /// Bytes at most.
        len: u64,
        /// Set-id bits and capabilities of the destination are cleared.
        kill_priv: bool,
    },
    /// The file was read: atime moves if relatime says so.
    Touch {
        /// Which.
        ino: Ino,
        /// When; in the future is now.
        at: Nanos,
    },
    /// What an exclusive mount has done, in its order; applied up to the first that comes to something else than the
    /// mount has answered. A refusal of a command that was not answered yet is its reply, and stops nothing.
    Journal {
        /// At most 512.
        commands: Vec<Journaled>,
    },
    /// Limits of a directory with all below it are set; of the root: the volume's. Below what is used is allowed and
    /// refuses growth. At least one is given; `None` leaves one as it is, `u64::MAX` is no limit. A directory that has
    /// no quota yet gets one, and what is below it is counted: `CountQuota` goes on with that while something is `Left`,
    /// and another one that needs counting is `EBUSY` meanwhile.
    SetQuota {
        /// Which directory.
        dir: Ino,
        /// Most bytes, as `Attr::allocated` counts them.
        bytes: Option<u64>,
        /// Most inodes.
        inodes: Option<u64>,
    },
    /// A directory's quota, or the volume's limits, go; `ENODATA` if there are none. Answers as `SetQuota`.
    RemoveQuota {
        /// Which directory.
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
        /// At most 1,000.
        steps: u32,
    },
    /// Bytes are written to the file as it is then (write(2) on a volume that several mounts have). Growth over a limit is
    /// `ENOSPC` or `EDQUOT`.
    ///
    /// The file's first 4,096 bytes can be a row, which takes bytes and no part of an extent. So what may lie there is sent as
    /// bytes, all as an extent, or both: `EAGAIN`, and nothing changes, if it is not what the file needs now.
    Write {
        /// Which file.
        ino: Ino,
        /// The first byte; `None`: where the file ends.
        at: Option<u64>,
        /// How many bytes, 1 to 1 MiB.
        len: u32,
        /// The first of them, at most 4,096; all of them if there is no extent.
        head: Vec<u8>,
        /// All of them, as an extent that no row names yet.
        extent: Option<ExtentRow>,
        /// Set-id bits and capabilities are cleared.
        kill_priv: bool,
    },
    /// As `Unpin`, of many.
    UnpinAll {
        /// At most 1,000.
        inos: Vec<Ino>,
    },
    /// A command that a request of the mount's kernel asks for. The slot keeps the request's number beside the reply, so that
    /// a process that goes on with the mount finds what came of a request that the kernel sends again.
    ForRequest {
        /// The kernel's number of the request.
        request: u64,
        /// The command.
        command: LeafCommand,
    },
    /// A range of a file is locked (fcntl(2), flock(2)): [`Reply::Done`], or [`Reply::Blocked`] while another owner's lock
    /// excludes it. What the owner had locked there is replaced. `ENOLCK` if a file has too many locks.
    Lock {
        /// Which file.
        ino: Ino,
        /// What, and whose it becomes.
        lock: Lock,
        /// The kernel's number of a request that may wait, else 0. Sent again it is the same one.
        request: u64,
        /// Blocked, the request is queued, and [`granted_to`](crate::granted_to) tells when it has the lock; it is sent again then. Sent without
        /// this, it leaves the queue, unless it has the lock by now. `EDEADLK` if owners of record locks would wait for each other.
        waits: bool,
    },
    /// An owner's locks of a range go, and requests that wait get them.
    Unlock {
        /// Which file.
        ino: Ino,
        /// Whose.
        owner: LockOwner,
        /// First byte.
        start: u64,
        /// Last byte, which is in it.
        last: u64,
    },
    /// The same bytes lie in other extents from now on: compaction. No attribute changes but the space that the file
    /// takes. `EAGAIN`, and nothing changes, if one of the replaced map rows is not there any more as it was read:
    /// something was written over it, or it was cut, punched out or truncated.
    Rewrite {
        /// Which file.
        ino: Ino,
        /// Map rows as they were read, whole, ascending; at most 8,192.
        from: Vec<Segment>,
        /// Extents that no row names yet.
        extents: Vec<ExtentRow>,
        /// What stands in their place: exactly the same bytes of the file, ascending.
        to: Vec<Segment>,
    },
}

/// A command of a mount that holds no other command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeafCommand(pub Box<Command>);
