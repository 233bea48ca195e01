//! The metadata service: commands, linearizable reads and backups of one partition on a thread of its own.

use std::future::ready;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use meta_client::{CallError, MetaFuture, MetaService};
use meta_raft::{FrozenRows, RowStore, Stopped, Tenure, Unanswered};
use namespace::{Answer, Command, Envelope, Partitions, PlacementChange, Query, Reply, VolumeInfo};
use status::metadata_disk::MetadataDisk;
use status::partitions::ReplicaCounters;
use types::Nanos;

use crate::backup::{Backup, Head};
use crate::changed_keys::ChangedRows;
use crate::folder::{CreateError, Folder, OpenError, Options};
use crate::partitions::loads::Loads;
use crate::partitions::look_up;
use crate::partitions::source::{Frozen, Listed, Need, Unread};
use crate::running::{Leading, Running};
use crate::stats::ServiceStats;

mod level;
mod scans;

/// The group number in log records. Each partition has a log of its own, so it is the same in all.
pub(crate) const GROUP: u32 = 0;

/// The metadata service over the folder `meta/` of a data directory: alone, or as long as its replica leads
/// ([`Replica::leads`](crate::Replica::leads)).
///
/// Dropping one that is alone stops it at once, as a crash would: nothing that was answered is lost. [`Service::close`] makes
/// the rows durable first, so that the next start replays nothing.
pub struct Service {
    running: Arc<Running>,
    leading: Leading,
    /// The partition has at least this feature level.
    known_level: AtomicU32,
}

impl Service {
    /// Makes a new service in a data directory, durably: after a crash on the way there is none, and the next call begins
    /// anew. Blocks.
    ///
    /// # Errors
    /// If there is one already, or the filesystem fails.
    pub fn create(data: &Path, options: &Options) -> Result<(), CreateError> {
        Folder::create(data, options, false)
    }

    /// Whether a data directory holds a service. An unfinished one does not count.
    pub fn exists(data: &Path) -> bool {
        Folder::of(data).path.exists()
    }

    /// Whether a restore was cut off between the old metadata and the new ones: there are none now.
    pub fn was_cut_off(data: &Path) -> bool {
        crate::restore::was_cut_off(data)
    }

    /// What is missing of a service that was made in a data directory, if something is. What is there may be damaged.
    pub fn missing(data: &Path) -> Option<PathBuf> {
        let folder = Folder::of(data);
        let rows = folder.rows_now().unwrap_or_else(|_| folder.rows());
        [folder.path.clone(), folder.log(), rows].into_iter().find(|part| !part.exists())
    }

    /// Opens the service in a data directory: every command that was ever answered is in its rows on return. Blocks.
    ///
    /// # Errors
    /// If the folder is not there, in use, damaged, from a later release, or that of a replica with others. Damage is never cut
    /// away.
    pub fn open(data: &Path, options: Options) -> Result<Service, OpenError> {
        let running = Arc::new(Running::open(data, options, None, None)?);
        Ok(Service::of(running, None))
    }

    /// Of a replica that leads in a tenure; without one it has no others.
    pub(crate) fn of(running: Arc<Running>, tenure: Option<Tenure>) -> Service {
        Service {
            leading: Leading::new(running.partition.clone(), tenure),
            running,
            known_level: AtomicU32::new(0),
        }
    }

    pub(crate) fn running(&self) -> &Running {
        &self.running
    }

    /// The term in which its replica leads, if it has others.
    pub(crate) fn term(&self) -> Option<u64> {
        self.leading.tenure.map(|tenure| tenure.term)
    }

    /// All volumes, by name. Those of other partitions may be a little out of date.
    ///
    /// # Errors
    /// If the service has stopped, or a partition cannot be read.
    pub fn volumes(&self) -> Result<Vec<VolumeInfo>, CallError> {
        let (all, listed) = self.known_volumes()?;
        listed.complete()?;
        Ok(all)
    }

    /// As [`Service::volumes`], with the last known volumes of the partitions that cannot be read.
    pub(crate) fn known_volumes(&self) -> Result<(Vec<VolumeInfo>, Listed), CallError> {
        let mut all = Vec::new();
        let listed = self.each_volume(|volume| all.push(volume.clone()))?;
        all.sort_by(|one, other| one.name.cmp(&other.name));
        Ok((all, listed))
    }

    /// The volumes that are known, to give names to IDs. A volume that is not among them may exist all the same.
    pub(crate) fn volumes_for_labels(&self) -> Vec<VolumeInfo> {
        self.known_volumes().map(|(all, _)| all).unwrap_or_default()
    }

    /// Visits [`Service::known_volumes`] without copying them. `visit` must not list volumes itself.
    pub(crate) fn each_volume(&self, mut visit: impl FnMut(&VolumeInfo)) -> Result<Listed, CallError> {
        let listed = self.running.each_other_volume(self.partitions()?.count, &mut visit);
        self.each_own_volume(&mut visit)?;
        Ok(listed)
    }

    /// Visits the volumes of this partition.
    pub(crate) fn each_own_volume(&self, visit: &mut dyn FnMut(&VolumeInfo)) -> Result<(), CallError> {
        self.running.changed.each(&self.leading, visit)
    }

    /// Answers a query for all volumes of this partition, or for the changed ones, whether or not its replica leads.
    pub(crate) fn look_at_volumes(&self, query: &Query) -> Result<Answer, CallError> {
        self.running.changed.look(&self.leading, query)
    }

    /// The wrapped data key of a volume, which is empty if it has none, and its earlier ones. They may be out of date.
    pub(crate) async fn wrapped_keys(
        &self,
        volume: &VolumeInfo,
    ) -> Result<(Vec<u8>, Vec<namespace::EarlierKey>), CallError> {
        if !volume.options.is_encrypted() {
            return Ok(Default::default());
        }
        let partition = self.partitions()?.of(volume.id);
        let read = |query: Query| async move {
            if partition == 0 {
                return self.leading.look(&query);
            }
            let answer = self.running.source(partition).peek_stale(&query).await;
            answer.ok_or_else(|| CallError::from(Unread { partition, why: "no replica answers".into() }))
        };
        look_up(namespace::lookup_keys(volume.id), read).await
    }

    /// The partitions by this replica's rows.
    pub(crate) fn partitions(&self) -> Result<Partitions, CallError> {
        let (query, parse) = namespace::lookup_partitions();
        let rows = self.leading.look(&query)?.into_rows().map_err(CallError::of_answer)?;
        parse(&rows).map_err(|error| CallError::Stopped(error.to_string()))
    }

    /// What the leaders of the other partitions have reported.
    pub(crate) fn loads(&self) -> &Loads {
        &self.running.loads
    }

    /// The counters of partition 0, and of this process's replicas of the others.
    pub(crate) fn counters(&self) -> Vec<ReplicaCounters> {
        let others = self.running.hosted().into_iter();
        let others = others.map(|(partition, replica)| replica.running().counters(partition));
        std::iter::once(self.running.counters(0)).chain(others).collect()
    }

    /// Whether a command only confirms the feature level. It changes no row, and a partition serves no reads until a new main
    /// leader has logged it.
    fn is_barrier(&self, command: &Command) -> bool {
        matches!(command, Command::Placement(PlacementChange::RaiseLevel { level })
            if *level <= self.stats().partition.feature_level)
    }

    /// Shows `observer` each batch of rows from now on.
    pub(crate) fn observe(&self, observer: meta_raft::Observer) {
        self.running.rows.observe(observer);
    }

    /// The rows that have changed since a cut of the bucket, if they are known.
    pub(crate) fn changed_since(&self, cut: u64) -> Option<ChangedRows> {
        self.running.changed_since(cut)
    }

    /// Whether it answers; it does from the moment it was opened until it stops.
    pub fn is_ready(&self) -> bool {
        !self.leading.is_over()
    }

    /// Whether a call through this handle has failed because no majority confirmed the leadership. The replica may still
    /// lead, or may not know yet that it does not.
    pub(crate) fn was_unconfirmed(&self) -> bool {
        self.leading.was_unconfirmed.load(Ordering::Relaxed)
    }

    /// Why it refuses even essential and promised commands, if it does.
    pub(crate) fn out_of_room(&self) -> Option<String> {
        self.running.watch.out_of_room(&self.running.rows)
    }

    /// The state of its disk. Never waits for that disk.
    pub fn disk(&self) -> MetadataDisk {
        self.running.disks.own.report()
    }

    /// Figures of this moment.
    pub fn stats(&self) -> ServiceStats {
        self.running.stats()
    }

    /// Resolves when the service has stopped, with the reason: after [`Service::close`], or at the first failure of
    /// its log or its rows, after which nothing is answered any more.
    pub fn stopped(&self) -> impl Future<Output = Stopped> + Send + use<> {
        self.running.partition.wait_stopped()
    }

    /// Resolves when its replica does not lead any more, or has stopped.
    pub fn deposed(&self) -> impl Future<Output = ()> + Send + use<> {
        let leading = self.leading.clone();
        async move { leading.ends().await }
    }

    /// Makes all rows durable now, which lets the log be purged. Safety does not need it.
    ///
    /// # Errors
    /// If the service has stopped.
    pub async fn sync(&self) -> Result<(), CallError> {
        self.running.partition.sync().await.map_err(|reason| stopped(&reason))
    }

    /// The rows as they are now, to be written into a backup; `made` is the time now. The tables that hold them stay on
    /// the disk until it is written or dropped, so one at a time is enough.
    ///
    /// # Errors
    /// If the service has stopped, or its rows cannot be read, which stops it, or there are several partitions.
    pub fn backup(&self, cluster: [u8; 16], made: Nanos) -> Result<Backup, CallError> {
        self.backup_with(Vec::new(), cluster, made)
    }

    /// As [`Service::backup`], of all partitions. `needs` is for those from 1 on. Writing the backup blocks on the other servers too.
    pub(crate) async fn backup_of_all(
        &self,
        needs: &[Need],
        cluster: [u8; 16],
        made: Nanos,
    ) -> Result<Backup, CallError> {
        let mut others = Vec::new();
        for partition in 1..self.partitions()?.count {
            let need = needs.get(usize::from(partition) - 1).copied().unwrap_or(Need::LED);
            others.push(self.running.source(partition).freeze(need).await?.value);
        }
        self.backup_with(others, cluster, made)
    }

    /// Partition 0 is frozen last, so that it has the placement groups that the others name.
    fn backup_with(&self, others: Vec<Frozen>, cluster: [u8; 16], made: Nanos) -> Result<Backup, CallError> {
        let (head, rows) = self.freeze(cluster, made)?;
        let partition = others.len() as u8 + 1;
        if partition < self.partitions()?.count {
            return Err(Unread { partition, why: "the backup has begun without it".into() }.into());
        }
        Ok(Backup::of_partitions(head, std::iter::once(Box::new(rows) as Frozen).chain(others).collect()))
    }

    /// As [`Service::backup`], with exactly the rows of this partition.
    pub(crate) fn backup_alone(&self, cluster: [u8; 16], made: Nanos) -> Result<Backup, CallError> {
        self.freeze(cluster, made).map(|(head, rows)| Backup::of_frozen(head, rows))
    }

    /// The rows of this partition as they are now.
    pub(crate) fn freeze(&self, cluster: [u8; 16], made: Nanos) -> Result<(Head, FrozenRows), CallError> {
        let rows = &self.running.rows;
        // After the freeze: the level never falls, so that of the frozen rows is no higher.
        let frozen = rows.freeze().and_then(|frozen| Ok((frozen, rows.feature_level()?)));
        if let Some(reason) = self.running.partition.stopped() {
            return Err(stopped(&reason));
        }
        match frozen {
            Ok(((applied, rows), level)) => match applied.position {
                Some(position) => {
                    Ok((Head { cluster, position: crate::backup::in_head(position), made, level }, rows))
                }
                None => Err(CallError::Stopped("the metadata store records no log position".into())),
            },
            Err(error) => {
                self.running.partition.fail(&format!("cannot read the metadata store for a backup: {error}"));
                Err(CallError::Stopped(error.to_string()))
            }
        }
    }

    /// Answers what was called, makes the rows durable and stops. On return nothing of the folder is in use, and the next
    /// start replays nothing if the reason says closed. One of several replicas goes on: see
    /// [`Replica::close`](crate::Replica::close).
    pub async fn close(&self) -> Stopped {
        match self.leading.tenure {
            None => self.running.close().await,
            Some(_) => Stopped { reason: "its replica is still running".into(), closed: true },
        }
    }
}

impl MetaService for Service {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        match self.running.watch.read_only() {
            Some(_) if envelope.command.is_essential() => self.call_promised(envelope),
            Some(why) => Box::pin(ready(Err(CallError::ReadOnly(why)))),
            None => self.propose(envelope),
        }
    }

    fn call_promised(&self, envelope: Envelope) -> MetaFuture<Reply> {
        match self.out_of_room().filter(|_| !self.is_barrier(&envelope.command)) {
            Some(why) => Box::pin(ready(Err(CallError::ReadOnly(why)))),
            None => self.propose(envelope),
        }
    }

    fn read_only(&self) -> Option<String> {
        self.running.watch.read_only()
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        let answer = scans::run(&query, || self.running.look(&self.leading, &query));
        // After the rows were read: those of a leader that was cut off can be stale.
        match self.leading.is_certain() {
            true => Box::pin(ready(answer)),
            false => {
                let leading = self.leading.clone();
                Box::pin(async move { leading.confirm().await.and(answer) })
            }
        }
    }
}

pub(crate) fn stopped(reason: &Stopped) -> CallError {
    CallError::Stopped(reason.to_string())
}

impl Leading {
    /// Answers a query from the rows of this moment, on the caller's thread. Rows that cannot be read stop the
    /// partition.
    ///
    /// Where there are others, this counts only if it is certain or confirmed afterwards that this replica leads.
    pub(crate) fn look(&self, query: &Query) -> Result<Answer, CallError> {
        let answer = namespace::query(&self.partition.view(), query);
        if let Err(error) = &answer {
            self.partition.fail(&format!("cannot read the metadata store for a query: {error}"));
        }
        match self.partition.stopped() {
            Some(reason) => Err(stopped(&reason)),
            None => answer.map_err(|error| CallError::Stopped(error.to_string())),
        }
    }

    /// Whether the leader's lease holds: no other replica can have led until now.
    fn is_certain(&self) -> bool {
        self.tenure.is_none_or(|tenure| self.partition.is_certain(tenure))
    }

    async fn confirm(&self) -> Result<(), CallError> {
        let Some(tenure) = self.tenure else { return Ok(()) };
        // Raft's thread answers nothing while it is blocked. Dropping either wait loses nothing.
        let is_confirmed = tokio::select! {
            biased;
            is_confirmed = self.partition.confirm(tenure) => is_confirmed,
            () = self.ends() => false,
        };
        if !is_confirmed {
            self.was_unconfirmed.store(true, Ordering::Relaxed);
            return Err(CallError::Stopped(meta_raft::Deposed.to_string()));
        }
        Ok(())
    }
}

/// Why a command has no reply.
pub(crate) fn unanswered(why: &Unanswered) -> CallError {
    CallError::Stopped(why.to_string())
}

#[cfg(test)]
mod tests;
