//! Scrub: reads every stored copy within a period, so that bit rot is found while another copy can repair it.
//!
//! A read verifies only the copy that it uses. In an archive that nobody reads, one copy after another could go bad
//! unnoticed, until a rebuild needs the last one. [`Scrub`] therefore reads them all, and reports each bad one to placement.

mod control;
mod disk;
mod schedule;
mod state;
mod task;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use clock::Clock;
use extents::{Group, Placement, Slot};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use meta_client::{CallError, MetaService};
use namespace::AnswerError;
use store::DiskId;
use tokio::time::timeout;

pub use control::ScrubControl;
use disk::{Context, Cursor, DiskScrub, Outcome, Tally, readable};
use schedule::Schedule;
pub use state::ScrubState;
pub use task::Scrubbing;

/// For this many seconds after an error, a disk is neither read nor asked whether it has the copies found on other disks.
const AVOID_SECONDS: u64 = 300;

/// At the end of a pass, when nothing else is left to read, it is tried again after this many seconds.
const AVOID_AT_END_SECONDS: u64 = 10;

/// A disk that takes longer than this for one step is deferred.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// The backoff after a failure, and the interval at which disks and settings are looked at.
const RETRY: Duration = Duration::from_secs(2);

/// Why a step of a scrub failed. It can be retried.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ScrubError {
    /// The metadata service did not answer.
    #[error(transparent)]
    Ask(#[from] CallError),
    /// The type of the metadata service's answer is not that of the query.
    #[error(transparent)]
    Answer(#[from] AnswerError),
}

/// The result of a step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scrubbed {
    /// This many bytes were read.
    Bytes(u64),
    /// The step completed a pass.
    Pass,
}

/// Repeatedly reads every copy of every live extent, and verifies its header, blocks and content against the extent's
/// row.
///
/// Each bad copy, and each copy missing from a complete slot, is logged once per pass and reported to placement.
/// Placement repairs it, or else lists the affected files in the check. Fragments without a row are left to
/// [`Sweep`](crate::Sweep), because their extent may be about to commit.
///
/// Each disk has its own reader, cursor and rate, so a slow one delays no other. An unreadable disk is deferred until it works
/// again. When only deferred disks are left, they are retried for as long as the scrub is patient. Then each gets a last
/// attempt, and the pass skips those that fail it.
pub struct Scrub {
    context: Arc<Context>,
    state: ScrubState,
    /// The disks of the current pass.
    disks: BTreeMap<DiskId, (Cursor, Phase)>,
    /// One step for each disk that is being read.
    running: FuturesUnordered<BoxFuture<'static, Step>>,
    /// Whether all disks but the deferred ones are done.
    is_ending: bool,
    /// Whether the end of the pass still waits for those.
    is_patient: bool,
    /// The damaged copies of the metadata, once this pass has verified them.
    bad_metadata: Option<u64>,
    /// When the disks were last looked at, in seconds since 1970.
    planned: u64,
    /// Without it, steps have neither pauses nor a timeout.
    pace: Option<(Arc<dyn Clock>, Arc<Schedule>)>,
}

/// The state of a disk in a pass.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Reading,
    /// It is not being read yet, or is unavailable.
    Waiting,
    /// It failed a call at this time, in seconds since 1970.
    Failed(u64),
    Skipped,
    Done,
}

/// A step of one disk that has ended.
struct Step {
    reader: DiskScrub,
    outcome: Result<Outcome, ScrubError>,
    took: Duration,
}

impl Scrub {
    /// A scrub of the groups of `placement` that resumes at `state`.
    pub fn new(placement: Arc<dyn Placement>, service: Arc<dyn MetaService>, state: ScrubState) -> Scrub {
        Scrub {
            context: Arc::new(Context { placement, service, errors: Default::default() }),
            state: state.upgraded(),
            disks: BTreeMap::new(),
            running: FuturesUnordered::new(),
            is_ending: false,
            is_patient: false,
            bad_metadata: None,
            planned: 0,
            pace: None,
        }
    }

    /// Its progress.
    pub fn state(&self) -> &ScrubState {
        &self.state
    }

    /// Whether there are groups but none of their disks can be read, as when a new leader has not heard from any agent.
    fn has_no_disks(&self) -> bool {
        let groups = self.context.placement.groups();
        !groups.is_empty() && slots(&groups).all(|slot| readable(slot).is_none())
    }

    /// A disk that the end of the pass waits for, if there is nothing to read now.
    fn awaited(&self, now: u64) -> Option<DiskId> {
        if !self.is_ending || !self.is_patient || !self.running.is_empty() {
            return None;
        }
        let groups = self.context.placement.groups();
        let mut deferred = self.disks.iter().filter(|(_, (_, phase))| phase.is_deferred());
        let has_work = deferred.clone().any(|(disk, (cursor, phase))| {
            phase.is_due(now, self.avoid_seconds()) && is_available(&groups, *disk, *cursor)
        });
        deferred.next().map(|(disk, _)| *disk).filter(|_| !has_work)
    }

    /// How long a disk is left alone after it has failed a call.
    fn avoid_seconds(&self) -> u64 {
        match (self.is_ending, self.is_patient) {
            (false, _) => AVOID_SECONDS,
            (true, true) => AVOID_AT_END_SECONDS,
            (true, false) => 0,
        }
    }

    /// Waits until one disk has read about a MiB; `now` is in seconds since 1970. The steps of the other disks continue with the
    /// next call, also if the future is dropped. After an error, the same fragments are read again.
    pub async fn step(&mut self, now: u64) -> Result<Scrubbed, ScrubError> {
        self.state.begin();
        if self.running.is_empty() || now.abs_diff(self.planned) >= RETRY.as_secs() {
            self.start_readers(now);
        }
        let Some(Step { mut reader, outcome, took }) = self.running.next().await else {
            return Ok(self.end_round(now));
        };
        let Tally { fragments, bytes, bad } = std::mem::take(&mut reader.tally);
        self.state.fragments += fragments;
        self.state.bytes += bytes;
        self.state.bad_in_pass += bad;
        let phase = match outcome {
            Ok(Outcome::More) | Err(_) => Phase::Reading,
            Ok(Outcome::Done) => Phase::Done,
            Ok(Outcome::Unavailable | Outcome::Failed) if self.is_ending && !self.is_patient => {
                Phase::Skipped
            }
            Ok(Outcome::Unavailable) => Phase::Waiting,
            Ok(Outcome::Failed) => Phase::Failed(now),
        };
        self.disks.insert(reader.disk, (reader.cursor, phase));
        self.state.set_cursor(reader.disk, (phase != Phase::Done).then_some(reader.cursor));
        if phase == Phase::Reading {
            let pause = match &self.pace {
                Some((_, schedule)) if outcome.is_ok() => schedule.pause(reader.disk, bytes, took),
                _ => RETRY,
            };
            self.start_step(reader, pause, now);
        }
        outcome.map(|_| Scrubbed::Bytes(bytes))
    }

    /// Drops the steps in flight. The next step resumes at the cursors.
    fn halt(&mut self) {
        self.running.clear();
        for (_, phase) in self.disks.values_mut().filter(|(_, phase)| *phase == Phase::Reading) {
            *phase = Phase::Waiting;
        }
    }

    /// Starts a reader on each disk that is new to the pass, or was deferred and may work now.
    fn start_readers(&mut self, now: u64) {
        let groups = self.context.placement.groups();
        for disk in slots(&groups).map(|slot| slot.disk) {
            self.disks.entry(disk).or_insert_with(|| match self.state.cursor(disk) {
                Some(cursor) => (cursor, Phase::Waiting),
                None => (Cursor { group: 0, after: None }, Phase::Done),
            });
        }
        let (mut readers, avoid_seconds) = (Vec::new(), self.avoid_seconds());
        for (disk, (cursor, phase)) in &mut self.disks {
            if phase.is_due(now, avoid_seconds) && is_available(&groups, *disk, *cursor) {
                *phase = Phase::Reading;
                self.context.errors.lock().remove(disk);
                readers.push(DiskScrub::new(Arc::clone(&self.context), *disk, self.state.passes, *cursor));
            }
        }
        readers.into_iter().for_each(|reader| self.start_step(reader, Duration::ZERO, now));
        let unfinished = self.disks.values().filter(|(_, phase)| *phase != Phase::Done);
        self.state.group = unfinished.map(|(cursor, _)| cursor.group).min().unwrap_or(self.state.group);
        self.planned = now;
    }

    fn start_step(&self, mut reader: DiskScrub, pause: Duration, now: u64) {
        let clock = self.pace.as_ref().map(|(clock, _)| Arc::clone(clock));
        self.running.push(Box::pin(async move {
            let Some(clock) = clock else {
                return Step { outcome: reader.step(now).await, reader, took: Duration::ZERO };
            };
            if !pause.is_zero() {
                clock.sleep(pause).await;
            }
            let began = clock.elapsed();
            let outcome = timeout(STEP_TIMEOUT, reader.step(now)).await;
            let outcome = outcome.unwrap_or_else(|_| Ok(reader.timed_out(clock.now().unix_secs())));
            Step { reader, outcome, took: clock.elapsed().saturating_sub(began) }
        }));
    }

    /// No disk is being read. Gives the deferred ones another attempt, or else ends the pass.
    fn end_round(&mut self, now: u64) -> Scrubbed {
        let may_retry = !self.is_ending || self.is_patient;
        if may_retry && self.disks.values().any(|(_, phase)| phase.is_deferred()) {
            self.is_ending = true;
            return Scrubbed::Bytes(0);
        }
        let skipped =
            std::mem::take(&mut self.disks).into_values().filter(|(_, phase)| *phase != Phase::Done);
        self.state.skipped_disks = skipped.count() as u64;
        self.state.bad_in_pass += self.bad_metadata.take().unwrap_or(0);
        let ScrubState { bad_in_pass, fragments, bytes, skipped_disks, .. } = self.state;
        tracing::info!(fragments, bytes, bad = bad_in_pass, skipped_disks, "a scrub pass is complete");
        self.state.finish(now);
        self.context.errors.lock().clear();
        self.is_ending = false;
        Scrubbed::Pass
    }
}

impl Phase {
    fn is_deferred(self) -> bool {
        matches!(self, Phase::Waiting | Phase::Failed(_))
    }

    /// Whether the disk should get a reader.
    fn is_due(self, now: u64, avoid_seconds: u64) -> bool {
        match self {
            Phase::Failed(at) => now.abs_diff(at) >= avoid_seconds,
            phase => phase == Phase::Waiting,
        }
    }
}

/// Whether a disk's next slot can be read, or it has none left.
fn is_available(groups: &[Group], disk: DiskId, cursor: Cursor) -> bool {
    cursor.slot(groups, disk).is_none_or(|(group, index)| readable(&group.slots[index]).is_some())
}

fn slots(groups: &[Group]) -> impl Iterator<Item = &Slot> {
    groups.iter().flat_map(|group| &group.slots)
}

/// The bytes that are stored on each reachable disk of the groups.
fn stored(groups: &[Group]) -> BTreeMap<DiskId, u64> {
    let disks: BTreeMap<_, _> =
        slots(groups).filter_map(|slot| slot.store.as_ref().map(|store| (slot.disk, store))).collect();
    let spaces = disks.into_iter().map(|(disk, store)| (disk, store.grown_space()));
    spaces.map(|(disk, space)| (disk, space.total.saturating_sub(space.free))).collect()
}
