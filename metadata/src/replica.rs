//! A replica of the metadata service: each has all rows, and the leader serves them.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use meta_raft::{
    Group, LeaderInfo, LeaveError, LsmView, Member, Members, Position, Roster, RowStore, Space, Stopped,
};
use namespace::RowsError;
use status::metadata_disk::MetadataDisk;
use tokio::sync::watch;
use types::Epoch;

use crate::disk::Disk;
use crate::disk::group::{self, Disks};
use crate::folder::{CreateError, Folder, OpenError, Options};
use crate::lag::Lags;
use crate::partitions::source::{Source, Sources};
use crate::running::Running;
use crate::service::Service;
use crate::stats::ServiceStats;

/// A replica of the metadata service. Dropping it stops it at once, as a crash would.
pub struct Replica(Arc<Running>);

impl Replica {
    /// Makes a new replica in a data directory, durably, with a number that no other one ever had. Blocks.
    ///
    /// # Errors
    /// If there is one already, or the filesystem fails.
    pub fn create(data: &Path, options: &Options) -> Result<(), CreateError> {
        Folder::create(data, options, true)
    }

    /// Opens the replica in a data directory; one that never had others may have some from now on. From then on it takes part in
    /// its group, or looks for one. Blocks, but not for others.
    ///
    /// # Errors
    /// As [`Service::open`].
    pub fn open(data: &Path, options: Options, group: Group) -> Result<Replica, OpenError> {
        Running::open(data, options, Some(group), None).map(|running| Replica(Arc::new(running)))
    }

    /// As [`Replica::open`], for a partition other than 0. All those of a process share `disk`.
    pub(crate) fn open_on(
        disk: Arc<Disk>,
        data: &Path,
        options: Options,
        group: Group,
    ) -> Result<Replica, OpenError> {
        Running::open(data, options, Some(group), Some(disk)).map(|running| Replica(Arc::new(running)))
    }

    /// Its number in the group.
    pub fn id(&self) -> u64 {
        self.0.partition.id()
    }

    /// Answers another replica. Its bytes are those of [`meta_raft::Peers`].
    ///
    /// # Errors
    /// If it has stopped.
    pub async fn answer(&self, request: Vec<u8>) -> Result<Vec<u8>, Stopped> {
        if request == group::QUESTION {
            return Ok(self.disks().answer());
        }
        self.lags().note_received(&request);
        let _probing = meta_raft::transfer_of(&request).map(|_| self.disks().own.probing());
        self.0.partition.answer(request).await
    }

    /// The leader, now and whenever that changes.
    pub fn standing(&self) -> watch::Receiver<LeaderInfo> {
        self.0.partition.standing()
    }

    /// Waits until the group has a leader, and returns whether that is another replica. `false` once this one has stopped.
    pub async fn follows(&self) -> bool {
        let mut standing = self.standing();
        // Dropping either wait loses nothing.
        tokio::select! {
            led = standing.wait_for(|now| now.leads.is_some() || now.leader.is_some()) => {
                led.is_ok_and(|now| now.leads.is_none())
            }
            _ = self.0.partition.wait_stopped() => false,
        }
    }

    /// The service, as soon as this replica leads: for as long as it does, see [`Service::deposed`]. `None` once it has stopped.
    pub async fn leads(&self) -> Option<Service> {
        let mut standing = self.standing();
        // Dropping either wait loses nothing.
        let tenure = tokio::select! {
            leads = standing.wait_for(|now| now.leads.is_some()) => leads.ok()?.leads,
            _ = self.0.partition.wait_stopped() => return None,
        };
        Some(Service::of(Arc::clone(&self.0), tenure))
    }

    /// The replicas of the group, as this one knows them.
    pub fn replicas(&self) -> (Members, Vec<Member>) {
        self.0.partition.replicas()
    }

    /// See [`meta_raft::Partition::is_elected`].
    pub fn is_elected(&self) -> bool {
        self.0.partition.is_elected()
    }

    /// See [`meta_raft::Partition::roster`].
    pub fn roster(&self) -> Option<Roster> {
        self.0.partition.roster()
    }

    /// See [`meta_raft::Partition::is_removed`].
    pub fn is_removed(&self, roster: &Roster, address: &str) -> bool {
        self.0.partition.is_removed(roster, address)
    }

    /// The highest feature level that a member supports; `None` if it does not answer within a second.
    pub async fn level_of(&self, member: &Member) -> Option<u32> {
        self.0.partition.level_of(member).await
    }

    /// Whether a member's filesystem is nearly full. Only the leader knows that of others.
    pub fn is_short_of_space(&self, id: u64) -> bool {
        let watch = &self.0.watch;
        let space = if id == self.id() { Some(watch.space()) } else { watch.space_of(id) };
        space.is_some_and(|space| space != Space::Enough)
    }

    /// The watch on the disks of its group.
    pub(crate) fn disks(&self) -> &Disks {
        &self.0.disks
    }

    /// The watch on the lags in its group.
    pub(crate) fn lags(&self) -> &Lags {
        &self.0.lags
    }

    /// The disks of the members, by their IDs. A follower that has a leader knows only its own.
    pub(crate) fn known_disks(&self) -> BTreeMap<u64, MetadataDisk> {
        let mut all = self.disks().all(self.id());
        let standing = self.standing().borrow().clone();
        if standing.leads.is_none() && standing.leader.is_some() {
            all.retain(|id, _| *id == self.id());
        }
        all
    }

    /// See [`remote::Replica::stalled`].
    pub(crate) fn stalled(&self) -> watch::Receiver<bool> {
        self.0.watchdog.stalled.clone()
    }

    /// Removes replicas from the group, wherever its leader is.
    ///
    /// # Errors
    /// If that makes no sense, or no leader does it within some seconds.
    pub async fn leave(&self, ids: Vec<u64>) -> Result<(), LeaveError> {
        self.0.partition.leave(ids).await
    }

    /// Transfers leadership to another replica, if this one leads and there is one that can. Returns when that is
    /// done, or after some time.
    pub async fn hand_over(&self) {
        self.0.partition.hand_over().await;
    }

    /// Its rows, which may be stale.
    pub(crate) fn view(&self) -> LsmView {
        self.0.partition.view()
    }

    /// The [generation](namespace::generation) of its rows.
    pub(crate) fn generation(&self) -> Result<Epoch, RowsError> {
        namespace::generation(&self.view())
    }

    /// A service that reads this replica's rows without asking whether they are current.
    pub(crate) fn unconfirmed(&self) -> Service {
        Service::of(Arc::clone(&self.0), None)
    }

    pub(crate) fn running(&self) -> &Running {
        &self.0
    }

    /// One of the other partitions. Call it on a replica of partition 0.
    pub(crate) fn source(&self, partition: u8) -> Source {
        self.0.source(partition)
    }

    /// In partition 0, where the other partitions are.
    pub(crate) fn sources(&self) -> &Arc<Sources> {
        &self.0.sources
    }

    /// Whether it leads, or is a voter that has a leader. The rows of any other replica may be stale without bound.
    pub(crate) fn has_leader(&self) -> bool {
        let standing = self.standing().borrow().clone();
        self.0.partition.stats().applied.is_some()
            && (standing.leads.is_some() || standing.leader.is_some() && self.replicas().0.votes(self.id()))
    }

    /// The index of the last entry that it has applied.
    pub(crate) fn applied(&self) -> u64 {
        self.0.partition.stats().applied.map_or(0, |position| position.index)
    }

    /// The index of the last entry whose changes are in its rows.
    pub(crate) fn visible(&self) -> u64 {
        self.0.rows.applied().position.map_or(0, |position| position.index)
    }

    /// Answers a poll for its latest batches; `None` if that is malformed. It never waits for the disk.
    pub(crate) fn batches(&self, poll: &[u8]) -> Option<Vec<u8>> {
        self.0.ring.answer(poll, self.visible())
    }

    /// The index of the last entry that may have [outdated backups](namespace::outdates_backups).
    pub(crate) fn last_change(&self) -> u64 {
        let installed = self.installed().map_or(0, |position| position.index);
        self.0.last_change.load(Ordering::Relaxed).max(installed)
    }

    /// The position of the last snapshot that has replaced its rows.
    pub(crate) fn installed(&self) -> Option<Position> {
        self.0.rows.installed()
    }

    /// Waits until the batch that it is applying is visible.
    pub(crate) fn settle(&self) {
        self.0.rows.settle();
    }

    /// Why it has stopped, if it has.
    pub(crate) fn failure(&self) -> Option<Stopped> {
        self.0.partition.stopped()
    }

    /// As [`Replica::hand_over`], but only to the replica at `address`.
    pub(crate) async fn hand_over_to(&self, address: &str) {
        self.hand_over_to_any(&[address.to_owned()]).await;
    }

    /// As [`Replica::hand_over`], but only to a replica at one of these addresses.
    pub(crate) async fn hand_over_to_any(&self, addresses: &[String]) {
        let members = self.replicas().1.into_iter();
        let ids: Vec<u64> =
            members.filter(|member| addresses.contains(&member.address)).map(|member| member.id).collect();
        self.0.partition.hand_over_to(&ids).await;
    }

    /// Answers a query from this replica's own rows, which may be stale. `None` if they cannot be read now.
    pub(crate) fn peek(&self, query: &namespace::Query) -> Option<namespace::Answer> {
        let answer = namespace::query(&self.view(), query).ok();
        answer.filter(|_| self.0.partition.stopped().is_none())
    }

    /// Figures of this moment.
    pub fn stats(&self) -> ServiceStats {
        self.0.stats()
    }

    /// Makes all rows durable now, which lets the log be purged. Safety does not need it.
    ///
    /// # Errors
    /// If it has stopped.
    pub async fn sync(&self) -> Result<(), Stopped> {
        for (_, sibling) in self.hosted() {
            sibling.0.partition.sync().await?;
        }
        self.0.partition.sync().await
    }

    /// Resolves when it has stopped, with the reason.
    pub fn stopped(&self) -> impl Future<Output = Stopped> + Send + use<> {
        self.0.partition.wait_stopped()
    }

    /// Transfers leadership, makes the rows durable and stops. On return nothing of the folder is in use.
    pub async fn close(&self) -> Stopped {
        self.0.close().await
    }
}

#[cfg(test)]
pub(crate) mod tests;
