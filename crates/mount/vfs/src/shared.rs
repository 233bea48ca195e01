//! What differs on a shared mount, where other mounts change the volume too.
//!
//! An inode's cached state is used only while the lease under which it was read lasts. Writes are buffered
//! under a write lease, and written through otherwise.
//!
//! | module | has |
//! |---|---|
//! | `buffer` | buffering under a write lease, and its credit of space |
//! | `write_through` | writes that are durable when they return |
//! | `log_first` | small writes in the mode `strict`, which are in the intent log before they are buffered |
//! | `replay` | replay of the intents that another shared mount has left behind |
//! | `stalled` | the writes of files whose leases are returned without a flush |
//! | `other_writers` | renames, links and syncs that wait for the stalled files of other mounts |
//! | `loss`, `unreported` | changes lost with a fenced session; losses that no call has reported |
//! | `inherited` | the replies of fenced sessions, which the arena keeps |
//! | `atimes` | atime updates, which recall no lease |
//! | `privileges` | removal of file capabilities when data changes |
//! | `compact` | compaction of small writes beside other writers |
//! | `tally` | the writes in the mode `strict` that the mode `cached` would buffer |

mod atimes;
mod buffer;
mod compact;
mod inherited;
mod log_first;
mod loss;
mod other_writers;
mod privileges;
mod replay;
mod stalled;
mod tally;
mod unreported;
mod write_through;

use meta_client::{Leases, SessionError, WriteBackClient};
use namespace::{Answer, Command, Query, QuotaInfo, Reply, VolumeInfo};
use types::{Consistency, Errno, Feature, Ino};

pub(crate) use self::atimes::UnsentReads;
pub(crate) use self::buffer::credit_for;
pub(crate) use self::compact::Pieces;
pub(crate) use self::inherited::inherited_replies;
pub(crate) use self::log_first::BeingLogged;
pub(crate) use self::loss::LOCKS_LOST;
pub use self::loss::{LockLoss, Loss, LossError};
pub(crate) use self::tally::Tallies;
pub use self::tally::WriteTally;
pub(crate) use self::unreported::Unreported;
use crate::errno;
use crate::node::Node;
use crate::op::{Handle, ReadFlags, StatFs};
use crate::vfs::Vfs;

/// The lease-dependent state of a cached inode on a shared mount.
#[derive(Debug, Default)]
pub(crate) struct Leased {
    /// The lease stamp taken before the cached attributes were read.
    pub(crate) attr_stamp: Option<u64>,
    /// Identifies the write lease under which the write grant was taken; see [`Leases::write_term`].
    pub(crate) term: Option<u64>,
    /// The file is known to have no file capabilities: during that write lease, or on an exclusive mount.
    pub(crate) has_no_capability: bool,
    /// The file is unlinked, and the service confirmed during that write lease that it keeps the file for
    /// this session.
    pub(crate) is_pinned: bool,
    /// The number of write-through writes in progress. No write is buffered meanwhile.
    pub(crate) writing_through: u32,
    /// The file's version after the last of them, which has waited for all earlier writes of any mount.
    pub(crate) written_through: Option<u64>,
    series: log_first::Series,
}

impl Vfs {
    /// The leases of a shared mount.
    pub fn leases(&self) -> Option<&Leases> {
        self.volume.session.leases()
    }

    pub(crate) fn is_shared(&self) -> bool {
        self.leases().is_some()
    }

    pub(crate) fn is_strict(&self) -> bool {
        self.leases().is_some_and(|leases| leases.consistency() == Consistency::Strict)
    }

    /// Whether the cluster's feature level allows leases.
    pub fn may_take_leases(&self) -> bool {
        self.volume.extents.metadata_features().has(Feature::Leases)
    }

    /// Whether it allows a mount to grant locks itself.
    pub fn may_take_lock_leases(&self) -> bool {
        self.volume.extents.metadata_features().has(Feature::LockLeases)
    }

    /// Whether a file is known to be open for writing on this mount.
    pub fn has_writers(&self, ino: Ino) -> bool {
        self.table.find(ino).is_some_and(|node| node.state().writers > 0)
    }

    /// The mount's client of the metadata service.
    pub fn client(&self) -> &WriteBackClient {
        &self.volume.session
    }

    /// The key of an encrypted volume.
    pub fn volume_key(&self) -> Option<&extents::VolumeKey> {
        self.volume.extents.key()
    }

    /// Runs a query. `Answer::Failed` is an error here.
    #[border::boxed]
    pub async fn ask(&self, query: Query) -> Result<Answer, Errno> {
        self.volume.ask(query).await
    }

    /// Runs a command that belongs to no request. `Reply::Failed` is an error here.
    #[border::boxed]
    pub async fn call(&self, command: Command) -> Result<Reply, Errno> {
        self.volume.call(command).await
    }

    /// The errno for an error from [`Vfs::client`]. If the error ends the session, that is recorded too.
    pub fn session_failed(&self, error: &SessionError) -> Errno {
        self.volume.session_failed(error)
    }

    /// Resolves when [`Vfs::is_over`]. Cancel safe.
    pub async fn until_over(&self) {
        let ended = self.volume.ended.notified();
        if !self.is_over() {
            ended.await;
        }
    }

    /// Reads the volume's row, and applies its current options, such as the number of copies, to new extents.
    #[border::boxed]
    pub async fn volume_info(&self) -> Result<VolumeInfo, Errno> {
        match self.ask(Query::Volume { volume: self.volume.id() }).await? {
            Answer::Volume(volume) => {
                self.volume.extents.follow(&volume.options);
                self.volume.extents.note_stored(volume.used);
                self.space.follow(&volume.options);
                Ok(volume)
            }
            other => Err(errno::of_wrong_answer(&other)),
        }
    }

    /// Whether less than a tenth of the disks is free.
    pub fn are_disks_short(&self) -> bool {
        let disks = self.volume.extents.grown_space();
        disks.free <= disks.total / 10
    }

    /// What statfs(2) reports on a shared mount for an inode with these quotas, the innermost first.
    #[border::boxed]
    pub async fn free_space(&self, ino: Ino, volume: &VolumeInfo, quotas: &[QuotaInfo]) -> StatFs {
        let path_room = self.path_room(ino).await;
        self.complete_commits();
        let room = match volume.options.tier.offloads() {
            true => u64::MAX,
            false => self.room.left(
                self.space.scope(),
                self.volume.extents.grown_space(),
                volume.leaving + volume.dead,
            ),
        };
        StatFs::of(volume, quotas, room.saturating_add(path_room), self.space.charged().growth, |_| 0)
    }

    /// Commits the buffered writes of these files.
    #[border::boxed]
    pub async fn flush_files(&self, inos: &[Ino]) -> Result<(), Errno> {
        let dirty = inos.iter().copied().filter(|ino| self.arena.summary(*ino).is_some());
        self.flush_these(dirty.collect()).await.1.pop().map_or(Ok(()), Err)
    }

    /// Checks that a read is allowed. Returns the file's size if it is cached and current, and otherwise
    /// `u64::MAX`.
    pub(crate) async fn prepare_shared_read(
        &self,
        node: &Node,
        handle: Handle,
        flags: ReadFlags,
    ) -> Result<u64, Errno> {
        if !handle.reads() {
            return Err(Errno::EBADF);
        }
        self.check_device_intact(node.ino, handle)?;
        // If the lease has expired, another mount may be buffering writes. A map read would not recall them,
        // but a read of the attributes does.
        if !flags.fills_pages && self.leases().is_some_and(|leases| leases.is_doubtful(node.ino)) {
            self.fetch_attr(node).await?;
        }
        Ok(self.current_attr(node).map_or(u64::MAX, |attr| attr.size))
    }
}
