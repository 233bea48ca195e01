//! Repacking: copies what is still in use of the emptiest extents into new ones, so that the old ones can be freed. See
//! docs/design/repacking.md.
//!
//! A step takes one page of each wasteful volume's candidates:
//!
//! 1. It reads and verifies them, and drops their dead frames.
//! 2. It joins the rest into carriers, and stores those like any new extent.
//! 3. One command moves the members. Reclaim then frees their old copies.
//!
//! Another process may handle the bytes of the first two; see `copier`. Extents with bad blocks come first; see `damaged`.
//!
//! A carrier that is not committed is garbage once its counter is settled or its session is fenced. So an interrupted step leaves
//! nothing to undo, and only the metadata service says which carriers may be deleted.

mod carriers;
pub(crate) mod copier;
mod damaged;
mod disks;
mod effort;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use extents::Group;
use futures_util::future::join_all;
use meta_client::VolumeWatch;
use namespace::{
    Candidate, Carrier, ExtentRow, FILL_PARTS, PackingChange, PlacementChange, PlacementQuery, Query, Waste,
};
use types::{EXTENT_MAX, ExtentId, Feature, SessionId, VolumeId};

use self::carriers::{Kind, Load};
use self::copier::{CandidatesRead, Copier, HeldFrames, Written, read_candidates};
use self::disks::Targets;
use self::effort::{Effort, Growth};
use crate::driver::{Driver, DriverError};
use crate::stats::{PlacementStats, add};
use crate::view::View;

/// The candidates that one step examines.
const LOOK: u32 = 256;

/// The most carriers that one step writes for a volume.
const CARRIERS_MAX: usize = 32;

/// The smallest carrier that is tried when a disk has no longer run of free blocks.
const CARRIER_MIN: u32 = 32 << 10;

/// After this many steps, a volume's index is read from its start again, where emptier extents may have appeared. Reading from there
/// each time would pass the tombstones of all that was repacked.
const STEPS_PER_PASS: u32 = 8;

/// How long a volume waits if it has waste, but none that can or should be repacked now.
const RETRY: Duration = Duration::from_secs(10);

/// How long an extent that could not be read is left alone, and how many such extents of a volume are remembered.
const UNREADABLE_FOR: Duration = Duration::from_secs(60);
const UNREADABLE_MAX: usize = 4_096;

/// How long this process copies a volume's data itself after any failure of another one, which may not reach all disks.
const COPY_HERE_FOR: Duration = Duration::from_secs(60);

/// What a step has done.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum RepackStep {
    /// There was nothing to do.
    Idle,
    /// More may be left.
    More,
    /// More may be left, and the disks need the space.
    Urgent,
}

/// The repacking task of one leader.
pub struct Repack {
    driver: Arc<Driver>,
    stats: Arc<PlacementStats>,
    watch: VolumeWatch,
    volumes: BTreeMap<VolumeId, Progress>,
    takes_all: bool,
}

#[derive(Default)]
struct Progress {
    /// When to look at the volume again even if it does not change.
    due: Option<Duration>,
    /// The session that this leader has drawn, and its next counter.
    session: Option<(SessionId, u64)>,
    cursor: Vec<u8>,
    /// The steps that have repacked something since the cursor was empty.
    steps: u32,
    /// The size of carriers, while the disks refuse larger ones.
    limit: Option<u32>,
    unreadable: BTreeMap<ExtentId, Duration>,
    growth: Growth,
    /// When to look at its extents with lost blocks again, and the last one that was looked at.
    damage: (Duration, Option<ExtentId>),
    /// No other process copies its data before this time.
    copies_here_until: Duration,
}

impl Repack {
    /// Creates the task for the groups of `driver`.
    pub fn new(driver: Arc<Driver>, stats: Arc<PlacementStats>) -> Repack {
        Repack { driver, stats, watch: VolumeWatch::default(), volumes: BTreeMap::new(), takes_all: false }
    }

    /// Sets [`Pace::repacks_all`](crate::Pace::repacks_all).
    pub(crate) fn taking_all(self, takes_all: bool) -> Repack {
        Repack { takes_all, ..self }
    }

    /// Takes one step for each volume that has changed or is due. A volume that fails holds up no other, and is reported if nothing
    /// else could be done. Volumes whose data different processes copy take their steps at the same time.
    #[border::boxed]
    pub async fn step(&mut self) -> Result<RepackStep, DriverError> {
        if !self.driver.has(Feature::Repacking) {
            return Ok(RepackStep::Idle);
        }
        for (id, volume) in self.watch.changed(self.driver.service()).await? {
            match volume.filter(|volume| volume.holds_data()) {
                Some(_) => self.volumes.entry(id).or_default().due = Some(Duration::ZERO),
                None => _ = (self.volumes.remove(&id), self.driver.hints().repacked.remove(&id)),
            }
            self.watch.done(id);
        }
        let (driver, stats, takes_all) = (self.driver.as_ref(), self.stats.as_ref(), self.takes_all);
        let (now, copiers) = (driver.elapsed(), driver.hints().copiers.clone());
        let mut lanes = BTreeMap::<Option<String>, Vec<Step<'_>>>::new();
        for (id, progress) in &mut self.volumes {
            let is_due = progress.due.is_some_and(|due| due <= now) || damaged::is_due(driver, *id, progress);
            if !is_due || !driver.service().is_reachable(*id) {
                continue;
            }
            let copier =
                copiers.as_ref().filter(|_| progress.copies_here_until <= now).and_then(|of| of(*id));
            let lane = lanes.entry(copier.as_ref().map(|copier| copier.address().to_owned())).or_default();
            lane.push(Step { driver, stats, takes_all, volume: *id, progress, copier });
        }
        let mut running = Vec::new();
        for steps in lanes.into_values() {
            running.push(run_lane(steps, now));
        }
        let (mut done, mut failure) = (RepackStep::Idle, None);
        for (step, error) in join_all(running).await {
            (done, failure) = (done.max(step), error.or(failure));
        }
        failure.filter(|_| done == RepackStep::Idle).map_or(Ok(done), Err)
    }
}

/// Takes steps one after the other. Returns the most that one has done, and the last failure.
async fn run_lane(steps: Vec<Step<'_>>, now: Duration) -> (RepackStep, Option<DriverError>) {
    let (mut done, mut failure, mut view) = (RepackStep::Idle, None, None);
    for mut step in steps {
        match step.run(&mut view).await {
            Ok(step) => done = done.max(step),
            Err(error) => (step.progress.due, failure) = (Some(now + RETRY), Some(error)),
        }
    }
    (done, failure)
}

type LoadsByKind = Vec<Vec<Load>>;

/// One step for one volume.
struct Step<'a> {
    driver: &'a Driver,
    stats: &'a PlacementStats,
    takes_all: bool,
    volume: VolumeId,
    progress: &'a mut Progress,
    /// The process that copies the data, unless it is this one.
    copier: Option<Arc<dyn Copier>>,
}

impl Step<'_> {
    /// `view` is made when it is first needed, because most volumes have no waste.
    async fn run(&mut self, view: &mut Option<View>) -> Result<RepackStep, DriverError> {
        let Waste { is_counted, unsettled, space, .. } = self.ask(0).await?;
        if !is_counted {
            return self.change(PackingChange::Count).await.map(|()| RepackStep::More);
        }
        let has_begun = unsettled.is_some();
        if has_begun {
            self.driver.hints().repacked.insert(self.volume);
        }
        if self.drop_bad_blocks(view, has_begun).await? {
            return Ok(RepackStep::More);
        }
        let redundancy = self.driver.redundancy_of(self.volume);
        let (now, takes_all) = (self.driver.elapsed(), self.takes_all && space.candidates > 0);
        let rests_at = self.progress.growth.note(space.dead, now).filter(|_| !takes_all);
        let least = if rests_at.is_some() { Effort::Relaxed } else { Effort::Normal };
        let retry = Some(rests_at.unwrap_or(now + RETRY));
        let fill_below = |effort: Effort| match takes_all {
            true => FILL_PARTS,
            false => effort.max(least).fill_below(&space, redundancy),
        };
        if fill_below(Effort::Full) == 0 {
            return Ok(self.rest(None));
        }
        if !has_begun && !self.driver.all_clients_read_carriers() {
            return Ok(self.rest(Some(now + RETRY)));
        }
        let view = view.get_or_insert_with(|| self.driver.view());
        if fill_below(Effort::of_cluster(view)) == 0 {
            return Ok(self.rest(retry));
        }
        let Waste { mut candidates, next, .. } = self.ask(LOOK).await?;
        let effort_for = |candidate: &Candidate| Effort::of_group(view, candidate.row.group);
        let is_beyond =
            candidates.last().is_some_and(|last| last.fill >= fill_below(Effort::of_cluster(view)));
        self.progress.unreadable.retain(|_, until| now < *until);
        candidates.retain(|candidate| {
            candidate.fill < fill_below(effort_for(candidate))
                && !self.progress.unreadable.contains_key(&candidate.row.id)
        });
        let effort = candidates.iter().map(effort_for).fold(least, Effort::max);
        let candidates = if takes_all { candidates } else { effort.enough(candidates, &space, redundancy) };
        let has_repacked = self.repack(view, candidates, effort).await?;

        self.progress.steps += u32::from(has_repacked);
        match next.filter(|_| !is_beyond && self.progress.steps < STEPS_PER_PASS) {
            Some(next) => self.progress.cursor = next,
            None if self.progress.steps == 0 => return Ok(self.rest(retry)),
            None => (self.progress.cursor, self.progress.steps) = (Vec::new(), 0),
        }
        Ok(if has_repacked && effort > Effort::Normal { RepackStep::Urgent } else { RepackStep::More })
    }

    /// Leaves the volume alone until it changes, or is `due`.
    fn rest(&mut self, due: Option<Duration>) -> RepackStep {
        let progress = &mut *self.progress;
        (progress.due, progress.cursor, progress.steps) = (due, Vec::new(), 0);
        RepackStep::Idle
    }

    async fn ask(&self, look: u32) -> Result<Waste, DriverError> {
        let query = PlacementQuery::Waste { volume: self.volume, cursor: self.progress.cursor.clone(), look };
        Ok(self.driver.ask(query).await?.into_waste()?)
    }

    async fn change(&self, change: PackingChange) -> Result<(), DriverError> {
        self.driver.change(PlacementChange::Packing { volume: self.volume, change }).await
    }

    /// Returns whether any carrier was committed.
    async fn repack(
        &mut self,
        view: &View,
        candidates: Vec<Candidate>,
        effort: Effort,
    ) -> Result<bool, DriverError> {
        let mut targets = Targets::new(self.driver, view, effort);
        let mut kinds = BTreeMap::<Kind, Vec<Candidate>>::new();
        for candidate in candidates {
            if targets.has_room_for(&candidate) {
                kinds.entry(targets.kind_of(&candidate.row)).or_default().push(candidate);
            }
        }
        let kinds: Vec<_> = kinds.into_values().filter(|candidates| carriers::may_gain(candidates)).collect();
        let Some((kinds, frames)) = self.read(kinds).await else { return Ok(false) };
        let limit = self.progress.limit.unwrap_or(EXTENT_MAX as u32);
        let mut planned = Vec::<(Load, Group)>::new();
        for loads in kinds {
            for load in carriers::join(loads, limit) {
                planned.extend(targets.choose(&load).map(|group| (load, group)));
            }
        }
        planned.truncate(CARRIERS_MAX);
        if planned.is_empty() {
            return Ok(false);
        }
        // Until the command is known to have settled these counters, the session must not be used again.
        let (session, first) = match self.progress.session.take() {
            Some(known) => known,
            None => (self.begin().await?, 1),
        };
        let (volume, settled) = (self.volume, first + planned.len() as u64);
        let carriers: Vec<Carrier> = (first..)
            .zip(&planned)
            .map(|(counter, (load, group))| load.carrier(ExtentId { volume, session, counter }, group.id))
            .collect();
        let rows: Vec<ExtentRow> = carriers.iter().map(|carrier| carrier.row).collect();
        let writes: Vec<_> =
            rows.iter().zip(&planned).map(|(row, (load, group))| disks::write_of(row, load, group)).collect();
        let outcomes = frames.write(writes).await;
        if outcomes.contains(&Written::Failed) {
            self.copy_here();
        }
        self.progress.limit = match outcomes.contains(&Written::NoSpace) {
            true => Some((limit / 2).max(CARRIER_MIN)),
            false => Some(limit * 2).filter(|limit| u64::from(*limit) < EXTENT_MAX),
        };
        let mut stored = Vec::new();
        for (mut carrier, outcome) in carriers.into_iter().zip(outcomes) {
            if let Written::Stored(content_crc) = outcome {
                carrier.row.content_crc = content_crc;
                stored.push(carrier);
            }
        }
        let commit = PackingChange::Commit { session, settled, carriers: stored };
        let committed = self.change(commit).await;
        self.progress.session = committed.is_ok().then_some((session, settled));
        let garbage = disks::delete_garbage(self.driver, &rows).await?;
        committed?;
        let kept = || rows.iter().filter(|row| !garbage.contains(&row.id));
        add(&self.stats.repacked_bytes, kept().map(|row| u64::from(row.stored_len)).sum());
        Ok(kept().next().is_some())
    }

    /// Reads the candidates of each kind. Returns what survives of them, by kind; `None` if nothing was read.
    async fn read(&mut self, kinds: Vec<Vec<Candidate>>) -> Option<(LoadsByKind, Box<dyn HeldFrames>)> {
        let (mut loads, mut rows, mut reads) = (LoadsByKind::new(), Vec::new(), Vec::new());
        for candidates in kinds {
            for candidate in candidates {
                rows.push((loads.len(), candidate.row));
                reads.push(disks::read_of(self.driver, candidate));
            }
            loads.push(Vec::new());
        }
        let read = match self.copier.clone() {
            _ if reads.is_empty() => return None,
            Some(copier) => copier.read(reads).await,
            None => Some(read_candidates(reads).await),
        };
        let Some(CandidatesRead { remains, frames }) = read else {
            self.copy_here();
            return None;
        };
        for (part, ((kind, row), remains)) in (0..).zip(rows.into_iter().zip(remains)) {
            match remains {
                Some(remains) => loads[kind].push(Load::of(row, part, remains)),
                None if self.copier.is_some() => self.copy_here(),
                None if self.progress.unreadable.len() < UNREADABLE_MAX => {
                    self.progress.unreadable.insert(row.id, self.driver.elapsed() + UNREADABLE_FOR);
                }
                None => {}
            }
        }
        Some((loads, frames))
    }

    /// Notes that data could not be read or written.
    fn copy_here(&mut self) {
        if self.copier.is_some() {
            self.progress.copies_here_until = self.driver.elapsed() + COPY_HERE_FOR;
        }
    }

    /// Draws a session, and has the sweep look for what the previous one has left behind.
    async fn begin(&mut self) -> Result<SessionId, DriverError> {
        let (volume, previous) = (self.volume, self.ask(0).await?.unsettled);
        let session = self.driver.service().read(Query::NextSession { volume }).await?.into_next_session()?;
        self.driver.hints().repacked.insert(volume);
        self.change(PackingChange::Begin(session)).await?;
        if let Some(first) = previous {
            let ids =
                || (0..CARRIERS_MAX as u64).map(|more| ExtentId { counter: first.counter + more, ..first });
            let disks = self.driver.state().disks.clone();
            disks.iter().for_each(|row| self.driver.note_undeleted(store::DiskId(row.disk), ids()));
        }
        Ok(session)
    }
}
