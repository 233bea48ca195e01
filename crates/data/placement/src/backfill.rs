//! Fills slots from the complete ones: the rebuild of missing copies, and the copy to a slot's successor.
//!
//! When a disk of a group with three copies is lost, another disk takes its place, or *slot*, in the group. That disk is
//! empty, and applications keep writing. A fill copies what it lacks from the other two, and then marks the slot complete.
//! `slot.rs` explains why no concurrent write is missed.

mod flow;
mod slot;
mod unpaced;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use device::IoError;
use futures_util::future::join_all;
use meta_client::MetaService;
use namespace::{Command, PlacementChange};
use store::{DiskId, ListError, PutError};
use tokio::task::JoinSet;
use types::{Epoch, GroupId};

use crate::cleanup::SweepError;
use crate::driver::{Driver, DriverError};
use crate::plan::moves::{self, Reason};
use crate::stats::PlacementStats;
use crate::view::{GroupView, View};
use flow::Flow;
use slot::{Cursor, SlotFill};

/// The most slots that are filled at a time.
const SLOTS_MAX: usize = 256;

/// The most concurrent fills that read from one disk. Only one fill writes to each disk.
const READERS_MAX: usize = 4;

/// Why a step failed. It can be retried; what was copied stays.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BackfillError {
    /// A store did not list its fragments.
    #[error("cannot list fragments")]
    List(#[from] ListError),
    /// A disk of the group could not be fenced with the new epoch.
    #[error("cannot update the placement group's epoch on a disk")]
    Fence(#[from] IoError),
    /// The target disk did not accept a copy.
    #[error("cannot write a missing copy to disk {disk}")]
    Put {
        /// The target disk.
        disk: DiskId,
        /// The disk's error.
        source: PutError,
    },
    /// The only disk that may have a good copy does not answer.
    #[error("disk {0} is not responding and may hold the only copies of some extents")]
    Away(DiskId),
    /// The copied fragments could not be checked against the extent rows.
    #[error(transparent)]
    Compare(#[from] SweepError),
    /// The groups could not be changed.
    #[error(transparent)]
    Driver(#[from] DriverError),
}

/// What a step did.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum BackfillStep {
    /// There is nothing to fill, or no complete slot to copy from.
    Nothing,
    /// There is more to copy.
    More,
    /// A slot is complete now.
    Filled,
}

/// Fills many slots at a time, those of the groups with the fewest copies first.
pub struct Backfill {
    driver: Arc<Driver>,
    service: Arc<dyn MetaService>,
    stats: Arc<PlacementStats>,
    cursors: BTreeMap<(GroupId, DiskId), Cursor>,
    /// Slots whose last step failed. Other slots take priority over them.
    failed: BTreeMap<(GroupId, DiskId), Failed>,
    /// How often steps were planned.
    steps: u64,
    /// The steps that [`Backfill::advance`] has started, and for the target disk of each, the disks that it reads.
    running: JoinSet<Ended>,
    sources: BTreeMap<DiskId, Vec<DiskId>>,
    /// The driver's count of client I/O as last seen, and until when clients count as active.
    served: u64,
    clients_until: Duration,
}

/// When a slot failed.
#[derive(Clone, Copy)]
struct Failed {
    step: u64,
    at: Duration,
}

/// A step of one slot that has ended.
struct Ended {
    key: (GroupId, DiskId),
    /// The group's epoch when the step began.
    epoch: Epoch,
    is_move: bool,
    /// `None` once the slot has everything.
    outcome: Result<Option<Cursor>, BackfillError>,
}

/// A slot to be filled.
struct Task<'a> {
    group: &'a GroupView,
    index: usize,
    disk: usize,
    key: (GroupId, DiskId),
    /// Why the slot moves, if this fill is a move and not a rebuild.
    moves: Option<Reason>,
}

impl Backfill {
    /// Fills the slots that are in state Filling, and the successors of slots.
    pub fn new(driver: Arc<Driver>, service: Arc<dyn MetaService>, stats: Arc<PlacementStats>) -> Backfill {
        Backfill {
            served: driver.served(),
            driver,
            service,
            stats,
            cursors: BTreeMap::new(),
            failed: BTreeMap::new(),
            steps: 0,
            running: JoinSet::new(),
            sources: BTreeMap::new(),
            clients_until: Duration::ZERO,
        }
    }

    /// Copies about 4 MiB to each disk that lacks some, and waits for all of them. Fails only if no slot made progress.
    pub async fn step(&mut self) -> Result<BackfillStep, BackfillError> {
        let view = self.driver.view();
        let mut tasks = self.runnable(&view);
        // A slot that keeps failing would slow down every step.
        if tasks.first().is_some_and(|task| !self.failed.contains_key(&task.key)) {
            tasks
                .retain(|task| self.failed.get(&task.key).is_none_or(|failed| self.steps - failed.step > 16));
        }
        let chosen = self.choose(&view, tasks);
        let ended = join_all(chosen.iter().map(|task| self.step_of(&view, task, Flow::PACED))).await;
        self.settle(ended).await
    }

    /// The next step of a slot.
    fn step_of(&self, view: &View, task: &Task<'_>, flow: Flow) -> impl Future<Output = Ended> + use<> {
        let (key, epoch, is_move) = (task.key, task.group.epoch, task.moves.is_some());
        let fill = SlotFill {
            driver: Arc::clone(&self.driver),
            service: Arc::clone(&self.service),
            stats: Arc::clone(&self.stats),
            group: view.joined(task.group),
            index: task.index,
            target: key.1,
            store: view.disks[task.disk].store.clone(),
            moves: task.moves,
            flow,
            began: self.driver.elapsed(),
        };
        let cursor = self.cursors.get(&key).cloned();
        async move { Ended { key, epoch, is_move, outcome: fill.step(cursor).await } }
    }

    /// Takes the results of steps. Fails if one failed and none made progress.
    async fn settle(&mut self, ended: Vec<Ended>) -> Result<BackfillStep, BackfillError> {
        let (mut outcomes, mut complete) = (Vec::new(), Vec::new());
        for step in ended {
            self.cursors.remove(&step.key);
            match step.outcome {
                Ok(Some(cursor)) => {
                    self.cursors.insert(step.key, cursor);
                    outcomes.push((step.key, Ok(BackfillStep::More)));
                }
                Ok(None) => complete.push(step),
                // The fill of another slot has fenced the group meanwhile. This fill restarts with the new epoch.
                Err(BackfillError::Put { source: PutError::StaleEpoch { current, .. }, .. })
                    if self.driver.group(step.key.0).is_some_and(|group| group.epoch >= current) =>
                {
                    outcomes.push((step.key, Ok(BackfillStep::More)));
                }
                Err(error) => outcomes.push((step.key, Err(error))),
            }
        }
        let finished = self.finish(&complete).await?;
        outcomes.extend(complete.iter().map(|step| step.key).zip(finished));
        let (mut best, mut failure) = (BackfillStep::Nothing, None);
        for (key, outcome) in outcomes {
            match outcome {
                Ok(step) => {
                    self.failed.remove(&key);
                    best = best.max(step);
                }
                Err(error) => {
                    let at = self.driver.elapsed();
                    if let BackfillError::Put { disk, source: PutError::NoSpace(_) } = error {
                        self.driver.presence().set_full(disk, at);
                    }
                    if self.failed.insert(key, Failed { step: self.steps, at }).is_none() {
                        tracing::warn!(group = %key.0, disk = %key.1, %error, "cannot fill a slot; retrying");
                    }
                    failure = Some(error);
                }
            }
        }
        failure.filter(|_| best == BackfillStep::Nothing).map_or(Ok(best), Err)
    }

    /// Marks these slots as complete, except in groups that have changed. Doing so one by one would read all groups for each.
    async fn finish(&self, tasks: &[Ended]) -> Result<Vec<Result<BackfillStep, BackfillError>>, DriverError> {
        if tasks.is_empty() {
            return Ok(Vec::new());
        }
        let commands = tasks.iter().map(|task| {
            let ((group, disk), epoch) = (task.key, task.epoch);
            match task.is_move {
                true => Command::Placement(PlacementChange::CompleteMove { group, epoch }),
                false => Command::SlotFilled { group, disk: disk.0, epoch },
            }
        });
        // A returning disk may have fragments that the others lack. Request the audit first, so that no drain is
        // granted before it.
        let request_audits = || tasks.iter().for_each(|task| self.driver.hints().request_audit(task.key.0));
        request_audits();
        let outcomes = self.driver.try_changes(commands.collect()).await?;
        request_audits();
        let mut filled = BTreeSet::new();
        for (task, _) in tasks.iter().zip(&outcomes).filter(|(_, outcome)| **outcome == Ok(true)) {
            tracing::info!(group = %task.key.0, disk = %task.key.1, "re-replication of a slot is complete");
            filled.insert(task.key.0);
        }
        self.driver.encode_after(|group| filled.contains(&group.id));
        let step = |is_done| if is_done { BackfillStep::Filled } else { BackfillStep::More };
        Ok(outcomes.into_iter().map(|outcome| Ok(step(outcome?))).collect())
    }

    /// The slots that can be filled now, the most urgent first. Also forgets those that are gone, and updates the progress.
    fn runnable<'a>(&mut self, view: &'a View) -> Vec<Task<'a>> {
        let mut tasks = tasks(view);
        let keys: BTreeSet<(GroupId, DiskId)> = tasks.iter().map(|task| task.key).collect();
        self.cursors.retain(|key, _| keys.contains(key));
        self.failed.retain(|key, _| keys.contains(key));
        self.count(view, &tasks);
        self.steps += 1;
        let is_throttled = self.driver.is_throttled();
        tasks.retain(|task| {
            let is_held_back = match task.moves {
                None | Some(Reason::Node) => false,
                Some(Reason::Paused) => true,
                Some(Reason::Disk | Reason::Spread) => is_throttled,
            };
            // An unreachable disk cannot be fenced, and may still accept writes with an old epoch.
            let can_run = view.disks[task.disk].works && view.joined(task.group).is_reachable();
            !is_held_back && can_run && !view.is_stranded(task.group)
        });
        tasks.sort_by_cached_key(|task| {
            let urgency = (task.moves.map(|reason| reason as u8), view.copies_held(task.group));
            (
                self.failed.get(&task.key).map(|failed| failed.step),
                urgency,
                !self.cursors.contains_key(&task.key),
            )
        });
        tasks
    }

    /// The first of these tasks for each idle disk, as far as their sources have capacity.
    fn choose<'a>(&self, view: &View, mut tasks: Vec<Task<'a>>) -> Vec<Task<'a>> {
        let mut writers: BTreeSet<DiskId> = self.sources.keys().copied().collect();
        let mut readers = BTreeMap::<DiskId, usize>::new();
        self.sources.values().flatten().for_each(|disk| *readers.entry(*disk).or_default() += 1);
        tasks.retain(|task| {
            let has_source = view
                .sources(task.group)
                .any(|disk| readers.get(&disk.id).is_none_or(|count| *count < READERS_MAX));
            let runs = has_source && writers.len() < SLOTS_MAX && writers.insert(task.key.1);
            if runs {
                view.sources(task.group).for_each(|disk| *readers.entry(disk.id).or_default() += 1);
            }
            runs
        });
        tasks
    }

    /// Updates the progress of the rebuild.
    fn count(&self, view: &View, tasks: &[Task<'_>]) {
        let rebuilds = || tasks.iter().filter(|task| task.moves.is_none());
        let left = |task: &Task<'_>| view.disks[task.disk].lacks(task.group.id, task.group.bytes);
        let PlacementStats { fill_slots, fill_done, fill_total, .. } = self.stats.as_ref();
        let count = rebuilds().count() as u64;
        if fill_slots.swap(count, Ordering::Relaxed) == 0 && count > 0 {
            fill_done.store(0, Ordering::Relaxed);
        }
        fill_total
            .store(fill_done.load(Ordering::Relaxed) + rebuilds().map(left).sum::<u64>(), Ordering::Relaxed);
    }
}

fn tasks(view: &View) -> Vec<Task<'_>> {
    let mut tasks = Vec::new();
    for group in &view.groups {
        for (index, disk) in group.receivers() {
            let is_successor = group.slots[index].disk != disk;
            let moves = (is_successor && group.disks_except(index).all(|other| view.may_join(disk, other)))
                .then(|| moves::reason(view, group, index))
                .flatten();
            // Other successors belong to a salvage, or are about to be cleared.
            if is_successor == moves.is_some() {
                tasks.push(Task { group, index, disk, key: (group.id, view.disks[disk].id), moves });
            }
        }
    }
    tasks
}
