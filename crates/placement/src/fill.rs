//! Fills slots from the complete ones: the rebuild of missing copies, and the copy to a slot's successor.

mod slot;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use device::IoError;
use futures_util::future::join_all;
use meta_client::MetaService;
use namespace::{Command, PlacementChange};
use store::{DiskId, ListError, PutError};
use types::GroupId;

use crate::cleanup::SweepError;
use crate::driver::{Driver, DriverError};
use crate::figures::Figures;
use crate::plan::moves::{self, Reason};
use crate::view::{GroupView, View};
use slot::{Cursor, SlotFill};

/// The most slots that are filled at a time.
const SLOTS_MAX: usize = 256;

/// The most of them that read from one disk. One writes to each disk.
const READERS_MAX: usize = 4;

/// Why a step failed. It can be retried; what was copied stays.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FillError {
    /// A store did not list its fragments.
    #[error("cannot list fragments")]
    List(#[from] ListError),
    /// A store of the group did not take its new epoch.
    #[error("cannot update the placement group's epoch on a disk")]
    Fence(#[from] IoError),
    /// The disk that is filled did not take a copy.
    #[error("cannot write a missing copy to disk {disk}")]
    Put {
        /// Which.
        disk: DiskId,
        /// Why.
        source: PutError,
    },
    /// The only disk that may have a good copy does not answer.
    #[error("disk {0} is not responding and may hold the only copies of some extents")]
    Away(DiskId),
    /// What was copied could not be compared with the rows.
    #[error(transparent)]
    Compare(#[from] SweepError),
    /// The groups could not be changed.
    #[error(transparent)]
    Driver(#[from] DriverError),
}

/// What a step did.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FillStep {
    /// There is nothing to fill, or no complete slot to copy from.
    Nothing,
    /// There is more to copy.
    More,
    /// A slot is complete now.
    Filled,
}

/// Fills many slots at a time, those of the groups with the fewest copies first.
pub struct Fill {
    driver: Arc<Driver>,
    service: Arc<dyn MetaService>,
    figures: Arc<Figures>,
    cursors: BTreeMap<(GroupId, DiskId), Cursor>,
    /// The step in which a slot last failed. It lets others go first.
    failed: BTreeMap<(GroupId, DiskId), u64>,
    steps: u64,
}

/// A slot to be filled.
struct Task<'a> {
    group: &'a GroupView,
    index: usize,
    disk: usize,
    key: (GroupId, DiskId),
    /// Why it moves, if the disk is a successor.
    moves: Option<Reason>,
}

impl Fill {
    /// Fills the slots that are in state Filling, and the successors of slots.
    pub fn new(driver: Arc<Driver>, service: Arc<dyn MetaService>, figures: Arc<Figures>) -> Fill {
        Fill { driver, service, figures, cursors: BTreeMap::new(), failed: BTreeMap::new(), steps: 0 }
    }

    /// Copies about 4 MiB to each disk that lacks some. Fails only if no slot made progress.
    pub async fn step(&mut self) -> Result<FillStep, FillError> {
        let view = self.driver.view();
        let tasks = tasks(&view);
        let keys: BTreeSet<(GroupId, DiskId)> = tasks.iter().map(|task| task.key).collect();
        self.cursors.retain(|key, _| keys.contains(key));
        self.failed.retain(|key, _| keys.contains(key));
        self.count(&view, &tasks);
        self.steps += 1;
        let chosen = self.choose(&view, tasks);
        let steps = chosen.iter().map(|task| {
            let fill = SlotFill {
                driver: &self.driver,
                service: self.service.as_ref(),
                figures: &self.figures,
                group: view.joined(task.group),
                index: task.index,
                target: &view.disks[task.disk],
                moves: task.moves,
            };
            fill.step(self.cursors.get(&task.key).copied())
        });
        let (mut outcomes, mut complete) = (Vec::new(), Vec::new());
        for (task, outcome) in chosen.iter().zip(join_all(steps).await) {
            self.cursors.remove(&task.key);
            match outcome {
                Ok(Some(cursor)) => {
                    self.cursors.insert(task.key, cursor);
                    outcomes.push((task, Ok(FillStep::More)));
                }
                Ok(None) => complete.push(task),
                Err(error) => outcomes.push((task, Err(error))),
            }
        }
        let finished = self.finish(&complete).await?;
        let (mut best, mut failure) = (FillStep::Nothing, None);
        for (task, outcome) in outcomes.into_iter().chain(complete.into_iter().zip(finished)) {
            match outcome {
                Ok(step) => {
                    self.failed.remove(&task.key);
                    best = best.max(step);
                }
                Err(error) => {
                    if let FillError::Put { disk, source: PutError::NoSpace(_) } = error {
                        self.driver.presence().set_full(disk, self.driver.elapsed());
                    }
                    if self.failed.insert(task.key, self.steps).is_none() {
                        tracing::warn!(group = %task.key.0, disk = %task.key.1, %error, "cannot fill a slot; retrying");
                    }
                    failure = Some(error);
                }
            }
        }
        failure.filter(|_| best == FillStep::Nothing).map_or(Ok(best), Err)
    }

    /// Marks these slots as complete, except in groups that have changed. Doing so one by one would read all groups for each.
    async fn finish(&self, tasks: &[&Task<'_>]) -> Result<Vec<Result<FillStep, FillError>>, DriverError> {
        if tasks.is_empty() {
            return Ok(Vec::new());
        }
        let commands = tasks.iter().map(|task| {
            let ((group, disk), epoch) = (task.key, task.group.epoch);
            match task.moves {
                Some(_) => Command::Placement(PlacementChange::CompleteMove { group, epoch }),
                None => Command::SlotFilled { group, disk: disk.0, epoch },
            }
        });
        // A disk that returns may have fragments that the others lack. Requested first, so that no drain is granted before.
        let request_audits =
            || tasks.iter().for_each(|task| self.driver.hints().request_audit(task.group.id));
        request_audits();
        let outcomes = self.driver.try_changes(commands.collect()).await?;
        request_audits();
        let mut filled = BTreeSet::new();
        for (task, _) in tasks.iter().zip(&outcomes).filter(|(_, outcome)| **outcome == Ok(true)) {
            tracing::info!(group = %task.key.0, disk = %task.key.1, "re-replication of a slot is complete");
            filled.insert(task.group.id);
        }
        self.driver.encode_after(|group| filled.contains(&group.id));
        let step = |is_done| if is_done { FillStep::Filled } else { FillStep::More };
        Ok(outcomes.into_iter().map(|outcome| Ok(step(outcome?))).collect())
    }

    /// The tasks of this step.
    fn choose<'a>(&self, view: &View, mut tasks: Vec<Task<'a>>) -> Vec<Task<'a>> {
        let is_throttled = self.driver.is_throttled();
        tasks.retain(|task| {
            let is_held_back = match task.moves {
                None | Some(Reason::Node) => false,
                Some(Reason::Paused) => true,
                Some(Reason::Disk | Reason::Spread) => is_throttled,
            };
            // A member that cannot be reached cannot be fenced, and may still take the writes of an old epoch.
            let can_run = view.disks[task.disk].works && view.joined(task.group).is_reachable();
            !is_held_back && can_run && !view.is_stranded(task.group)
        });
        tasks.sort_by_cached_key(|task| {
            let urgency = (task.moves.map(|reason| reason as u8), view.copies_held(task.group));
            (self.failed.get(&task.key).copied(), urgency, !self.cursors.contains_key(&task.key))
        });
        // A slot that keeps failing would slow down every step.
        let has_healthy = tasks.first().is_some_and(|task| !self.failed.contains_key(&task.key));
        let is_due = |task: &Task<'_>| {
            self.failed.get(&task.key).is_none_or(|at| !has_healthy || self.steps - at > 16)
        };
        let (mut writers, mut readers) = (BTreeSet::new(), BTreeMap::<DiskId, usize>::new());
        tasks.retain(|task| {
            let has_source = view
                .sources(task.group)
                .any(|disk| readers.get(&disk.id).is_none_or(|count| *count < READERS_MAX));
            let runs = is_due(task) && has_source && writers.len() < SLOTS_MAX && writers.insert(task.disk);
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
        let left = |task: &Task<'_>| match self.cursors.get(&task.key) {
            Some(cursor) => cursor.left,
            None => view.disks[task.disk].lacks(task.group.id, task.group.bytes),
        };
        let Figures { fill_slots, fill_done, fill_total, .. } = self.figures.as_ref();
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
