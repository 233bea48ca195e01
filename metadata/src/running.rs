//! The thread on which a partition runs, with its background tasks: reclaim, and the watches on free space and on the disk.

use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;

use clock::{Clock, SystemClock};
use meta_client::{CallError, MetaFuture};
use meta_raft::{
    Applied, Executor, Group, JournalLog, LsmRows, Namespace, Partition, RowStore, Setup, Stopped, Tenure,
    Unanswered,
};
use namespace::{Answer, Envelope, Query, Reply};
use parking_lot::Mutex;
use status::partitions::ReplicaCounters;

use crate::changed::ChangedVolumes;
use crate::changed_keys::{ChangedKeys, ChangedRows};
use crate::disk::group::Disks;
use crate::disk::watchdog::Watchdog;
use crate::disk::{Disk, TimedLog};
use crate::disk_copies::Tap;
use crate::folder::{Folder, OpenError, Options};
use crate::lag::Lags;
use crate::load::LoadMeter;
use crate::partitions::loads::Loads;
use crate::partitions::local::Siblings;
use crate::partitions::ring::Ring;
use crate::partitions::source::Sources;
use crate::reclaim::{Deleted, reclaim};
use crate::service::{GROUP, unanswered};
use crate::space::Watch;
use crate::stats::{LatencyCounts, ServiceStats};

/// A partition that runs. Dropping it stops it at once, as a crash would.
pub(crate) struct Running {
    pub(crate) partition: Partition<LsmRows>,
    pub(crate) rows: Arc<LsmRows>,
    changed_keys: Arc<ChangedKeys>,
    pub(crate) ring: Arc<Ring>,
    pub(crate) tap: Arc<Tap>,
    /// No later log entry than this one has [outdated backups](namespace::outdates_backups).
    pub(crate) last_change: Arc<AtomicU64>,
    pub(crate) watch: Arc<Watch>,
    pub(crate) disks: Arc<Disks>,
    pub(crate) lags: Arc<Lags>,
    pub(crate) watchdog: Watchdog,
    /// In partition 0, the replicas of the other partitions in this process.
    pub(crate) siblings: Siblings,
    /// In partition 0, where the other partitions can be read.
    pub(crate) sources: Arc<Sources>,
    /// In partition 0, what the leaders of the others have reported.
    pub(crate) loads: Loads,
    latency: Arc<LatencyCounts>,
    load: Arc<LoadMeter>,
    /// The bytes of the intents that were logged. Partition 0 also counts those that the other leaders of its set report.
    pub(crate) intent_bytes: AtomicU64,
    /// The bytes in the trash of the other partitions, whose volumes use the same disks.
    pub(crate) other_trash: AtomicU64,
    deleted: Deleted,
    pub(crate) changed: Arc<ChangedVolumes>,
    clock: SystemClock,
    thread: Mutex<Option<JoinHandle<()>>>,
}

/// A partition as long as its replica leads.
#[derive(Clone)]
pub(crate) struct Leading {
    pub(crate) partition: Partition<LsmRows>,
    /// In which tenure; it always does if it has no others.
    pub(crate) tenure: Option<Tenure>,
    /// Set once a read or a command has failed for lack of leadership. Clones share it.
    pub(crate) was_unconfirmed: Arc<AtomicBool>,
}

impl Leading {
    pub(crate) fn new(partition: Partition<LsmRows>, tenure: Option<Tenure>) -> Leading {
        Leading { partition, tenure, was_unconfirmed: Arc::default() }
    }

    /// Logs and applies a command.
    pub(crate) fn call(
        &self,
        envelope: Envelope,
    ) -> impl Future<Output = Result<Reply, Unanswered>> + Send + use<> {
        let bytes = namespace::encode_envelope(&envelope).len();
        self.partition.call_in(self.tenure, envelope, bytes)
    }

    /// Whether it leads no more, or has stopped.
    pub(crate) fn is_over(&self) -> bool {
        self.partition.stopped().is_some()
            || self.tenure.is_some_and(|tenure| self.partition.standing().borrow().leads != Some(tenure))
    }

    /// Resolves when that is so.
    pub(crate) async fn ends(&self) {
        let mut standing = self.partition.standing();
        let deposed = async {
            match self.tenure {
                // The sender lives as long as the partition.
                Some(tenure) => drop(standing.wait_for(|now| now.leads != Some(tenure)).await),
                None => std::future::pending().await,
            }
        };
        // Dropping either wait loses nothing.
        tokio::select! {
            () = deposed => {}
            _ = self.partition.wait_stopped() => {}
        }
    }
}

impl Running {
    /// `shared` is the disk of the process, if this is not partition 0.
    pub(crate) fn open(
        data: &Path,
        options: Options,
        others: Option<Group>,
        shared: Option<Arc<Disk>>,
    ) -> Result<Running, OpenError> {
        let folder = Folder::of(data);
        let (disk, shape, id) = folder.open_log(options.backend)?;
        folder.mend_log(&disk)?;
        let rows = Arc::new(LsmRows::open(&folder.rows(), shape.uuid)?);
        folder.guard_level(&disk, &rows)?;
        let watch = Arc::new(Watch::new(&folder, &options));
        let disks = Arc::new(Disks::new(shared.unwrap_or_else(|| Arc::new(Disk::of(&folder.path)))));
        let lags = Arc::new(Lags::default());
        let others = others.map(|group| Group { peers: lags.watching(group.peers), ..group });
        let peers = others.as_ref().map(|group| Arc::clone(&group.peers));
        let next = rows.applied().position.map_or(0, |last| last.index + 1);
        let changed_keys = Arc::new(ChangedKeys::open(&folder.path, &rows.view(), next));
        let (guard, recorded, synced) = (watch.clone(), changed_keys.clone(), changed_keys.clone());
        let last_change = Arc::new(AtomicU64::new(next.saturating_sub(1)));
        let ring = Arc::new(Ring::default());
        let tap = Arc::new(Tap::new(next.saturating_sub(1)));
        let (noted, polled, tapped) = (last_change.clone(), ring.clone(), tap.clone());
        rows.record_with(Box::new(move |index, batch| {
            recorded.record(index, batch);
            polled.record(index, batch);
            tapped.record(index, batch);
            if batch.iter().any(|(key, _)| namespace::outdates_backups(key)) {
                noted.store(index, Ordering::Relaxed);
            }
        }));
        rows.before_sync(Box::new(move || {
            synced.sync();
            guard.make_room()
        }));
        let (watching, deleted) = (watch.clone(), Deleted::default());
        let (kept, changed) = (rows.clone(), Arc::new(ChangedVolumes::new(rows.clone())));
        let load = Arc::new(LoadMeter::default());
        let (opened, ready) = mpsc::channel();
        let thread = std::thread::Builder::new().name("metadata".into());
        let body = {
            let (deleted, changed, disks) = (deleted.clone(), changed.clone(), disks.clone());
            let (lags, load) = (lags.clone(), load.clone());
            move || {
                // The group has one log: a call that waits for this thread waits for the log.
                inline_poll::wait_here();
                let mut executor = Executor::new(u64::from_le_bytes(std::array::from_fn(|i| shape.uuid[i])));
                let quiet = rows.clone();
                let running = Mutex::new(None);
                let main = async {
                    let log = JournalLog::open(disk, shape).await;
                    let log = log.map_err(|source| OpenError::Log { path: folder.log(), source });
                    let has_others = others.is_some();
                    let partition = match log {
                        Ok((_, records))
                            if options.used
                                && records.is_empty()
                                && (has_others || rows.applied() == Applied::default()) =>
                        {
                            // A group that begins anew would free every fragment that the lost rows named. And a replica
                            // whose rows came with a snapshot fits a log without entries, but has forgotten its votes.
                            Err(OpenError::Empty { path: folder.path.clone() })
                        }
                        Ok((log, records)) => {
                            let (clock, checkpoint_policy) =
                                (options.clock.clone(), options.checkpoint_policy);
                            let machine = Arc::new(Namespace);
                            let on_failure = options.on_failure.clone();
                            let group = GROUP;
                            let setup = Setup {
                                group,
                                id,
                                others,
                                rows,
                                machine,
                                log: TimedLog { log, disk: Arc::clone(&disks.own) },
                                records,
                                clock,
                                checkpoint_policy,
                                on_failure,
                            };
                            let path = folder.path.clone();
                            meta_raft::open(setup)
                                .await
                                .map_err(|source| OpenError::Partition { path, source })
                        }
                        Err(error) => Err(error),
                    };
                    let partition = match partition {
                        Ok(partition) => partition,
                        Err(error) => {
                            // The caller of `open` may have gone away.
                            let _ = opened.send(Err(error));
                            return;
                        }
                    };
                    *running.lock() = Some(partition.clone());
                    watch.look(&partition, &quiet);
                    meta_raft::spawn(watch.clone().run(partition.clone(), quiet.clone()));
                    meta_raft::spawn(load.run(partition.clone()));
                    if let Some(peers) = peers {
                        meta_raft::spawn(watch.clone().run_in_group(partition.clone(), disks.clone()));
                        meta_raft::spawn(disks.run(partition.clone(), peers, watch.clone()));
                        meta_raft::spawn(lags.run(partition.clone()));
                    }
                    if options.reclaim {
                        meta_raft::spawn(reclaim_when_leading(
                            partition.clone(),
                            has_others,
                            deleted,
                            changed,
                            watch,
                            quiet.clone(),
                        ));
                    }
                    let _ = opened.send(Ok(partition.clone()));
                    partition.wait_stopped().await;
                };
                // A panic of any task ends here: the partition is stopped with it, so no caller waits for ever.
                let ended = std::panic::catch_unwind(AssertUnwindSafe(|| executor.run(main)));
                if let (Err(panic), Some(partition)) = (ended, &*running.lock()) {
                    partition.fail(&format!("a task panicked: {}", panic_text(&*panic)));
                }
                drop(executor);
                quiet.quiesce();
            }
        };
        let thread = thread.spawn(body).map_err(OpenError::Thread)?;
        let partition = match ready.recv() {
            Ok(Ok(partition)) => partition,
            Ok(Err(error)) => {
                // The reason was sent already; its panic would add nothing.
                let _ = thread.join();
                return Err(error);
            }
            Err(mpsc::RecvError) => {
                let reason =
                    thread.join().err().map_or("its thread exited".into(), |panic| panic_text(&*panic));
                return Err(OpenError::Stopped(Stopped { reason: reason.into(), closed: false }));
            }
        };
        let watchdog = Watchdog::start(partition.clone(), Arc::clone(&disks.own)).map_err(|error| {
            partition.fail("its watchdog could not be started");
            OpenError::Thread(error)
        })?;
        Ok(Running {
            disks,
            lags,
            watchdog,
            partition,
            rows: kept,
            changed_keys,
            ring,
            tap,
            last_change,
            latency: Arc::default(),
            load,
            intent_bytes: AtomicU64::new(0),
            other_trash: AtomicU64::new(0),
            deleted,
            changed,
            watch: watching,
            siblings: Siblings::default(),
            sources: Arc::default(),
            loads: Loads::default(),
            clock: SystemClock::new(),
            thread: Mutex::new(Some(thread)),
        })
    }

    /// The rows that have changed since a cut of the bucket, if they are known.
    pub(crate) fn changed_since(&self, cut: u64) -> Option<ChangedRows> {
        ChangedRows::since(cut, &self.changed_keys, &self.rows)
    }

    /// Its work and its size, as a replica of this partition.
    pub(crate) fn counters(&self, partition: u8) -> ReplicaCounters {
        let stats = self.partition.stats();
        ReplicaCounters {
            partition,
            applied_commands: stats.commands,
            command_bytes: stats.command_bytes,
            stored_rows: self.rows.stored_rows(),
        }
    }

    pub(crate) fn stats(&self) -> ServiceStats {
        ServiceStats {
            partition: self.partition.stats(),
            latency: self.latency.read(),
            load: self.load.read(),
            read_only: self.watch.read_only(),
            intent_bytes: self.intent_bytes.load(Ordering::Relaxed),
        }
    }

    /// As [`Leading::look`], and it also knows which volumes have changed, and the trash of the other partitions.
    pub(crate) fn look(&self, leading: &Leading, query: &Query) -> Result<Answer, CallError> {
        let mut answer = self.changed.look(leading, query)?;
        if let Answer::Volume(volume) = &mut answer {
            volume.dead = volume.dead.saturating_add(self.other_trash.load(Ordering::Relaxed));
        }
        Ok(answer)
    }

    /// Logs and applies a command.
    pub(crate) fn log(&self, leading: &Leading, envelope: Envelope) -> MetaFuture<Reply> {
        let began = self.clock.elapsed();
        self.intent_bytes.fetch_add(envelope.command.intent_bytes(), Ordering::Relaxed);
        let again = self.deleted.note(&envelope).then(|| (self.deleted.clone(), envelope.clone()));
        let reply = leading.call(envelope);
        let (latency, clock) = (self.latency.clone(), self.clock);
        let was_unconfirmed = Arc::clone(&leading.was_unconfirmed);
        Box::pin(async move {
            let reply = reply.await;
            if matches!(reply, Err(Unanswered::Deposed(_))) {
                was_unconfirmed.store(true, Ordering::Relaxed);
            }
            let reply = reply.map_err(|why| unanswered(&why))?;
            latency.note(clock.elapsed().saturating_sub(began));
            if let Some((deleted, envelope)) = again {
                deleted.note_applied(&envelope, &reply);
            }
            Ok(reply)
        })
    }

    /// Answers what was called, makes the rows durable and stops. On return nothing of the folder is in use.
    pub(crate) async fn close(&self) -> Stopped {
        let stopped = self.partition.close().await;
        self.join();
        stopped
    }

    /// Waits for the thread, which ends as soon as the partition has stopped.
    fn join(&self) {
        let thread = self.thread.lock().take();
        if let Some(thread) = thread {
            // Its panic is the reason of the stop already.
            let _ = thread.join();
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.partition.fail("the service was dropped");
        self.join();
    }
}

/// Reclaims whenever this replica leads, until the partition stops.
async fn reclaim_when_leading(
    partition: Partition<LsmRows>,
    has_others: bool,
    deleted: Deleted,
    changed: Arc<ChangedVolumes>,
    watch: Arc<Watch>,
    rows: Arc<LsmRows>,
) {
    let mut standing = partition.standing();
    while partition.stopped().is_none() {
        let tenure = match has_others {
            false => None,
            true => match standing.wait_for(|now| now.leads.is_some()).await {
                Ok(now) => now.leads,
                Err(_) => return,
            },
        };
        let leading = Leading::new(partition.clone(), tenure);
        reclaim(leading, deleted.clone(), &changed, &watch, &rows).await;
    }
}

fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "no message".into())
}
