//! Decides when the rounds of one replication run, and keeps track of their progress.

use std::sync::Arc;
use std::time::{Duration, Instant};

use extents::Placement;
use one_way::{Error, ErrorKind, Site, SkippedFiles};
use parking_lot::{Mutex, MutexGuard};
use sites::protocol::{Progress, Task};
use status::replication::Verification;
use tokio::sync::watch;

use crate::engine::Engine;
use crate::peer::{Channel, Peer};
use crate::standing::{Standing, silent_disks};
use crate::wall_time;

/// The lag peaks at this share of the objective plus the duration of a round.
const ROUNDS_PER_RPO: u32 = 3;

/// The pause after a failed round, and after one whose data the other site has refused.
const RETRY: Duration = Duration::from_secs(2);
const RETRY_REFUSED_DATA: Duration = Duration::from_secs(30);

/// A round that has moved this many bytes is past the failure of the one before.
const FLOWING_BYTES: u64 = 64 << 10;

/// After this long without a message, a running transfer is waiting for something.
const QUIET: Duration = Duration::from_secs(5);

/// The time between two reads of the role and the sizes.
const OBSERVED_EVERY: Duration = Duration::from_secs(1);

/// The time between two counts of a primary's incomplete files, each of which may read thousands of rows.
const COUNTED_EVERY: Duration = Duration::from_secs(5);

pub(crate) struct Worker {
    placement: Arc<dyn Placement>,
    peer: Arc<Peer>,
    our_name: String,
    engine: Engine,
    task: watch::Sender<Task>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The results of finished rounds and requests.
    handled: Progress,
    /// When the last complete step began.
    last_step: Option<Instant>,
    /// The error of the last step, and when to try again.
    failure: Option<(Error, Instant)>,
    /// The complete steps since the open request for a round.
    steps: u32,
    /// The engine's bytes when the running step began.
    step_began_at: Option<u64>,
    /// The engine's rounds, and its bytes after the last of them.
    baseline: (u64, u64),
    /// The role and the sizes.
    observed: Standing,
    /// The incomplete files of a primary. They are only for the heartbeat: this site's status reads them from the metadata.
    incomplete: SkippedFiles,
    /// The requests of the other site that are being answered.
    answering: usize,
    /// The engine's bytes, and since when they have not changed during a transfer.
    unchanged: Option<(u64, Instant)>,
}

impl State {
    fn is_quiet(&mut self, bytes: u64) -> bool {
        let is_running = self.step_began_at.is_some() || self.answering > 0;
        let unchanged = self.unchanged.filter(|(before, _)| *before == bytes);
        self.unchanged = is_running.then(|| unchanged.unwrap_or_else(|| (bytes, Instant::now())));
        self.unchanged.is_some_and(|(_, since)| since.elapsed() >= QUIET)
    }
}

/// Counts a request until it is answered or dropped.
struct Answering<'a>(&'a Worker);

impl Drop for Answering<'_> {
    fn drop(&mut self) {
        self.0.state().answering -= 1;
    }
}

impl Worker {
    pub(crate) fn new(
        site: Site,
        placement: Arc<dyn Placement>,
        peer: Arc<Peer>,
        task: &Task,
    ) -> Arc<Worker> {
        let link = Arc::new(Channel { peer: Arc::clone(&peer), replication: task.record.spec.name.clone() });
        let our_name = peer.contact.borrow().hello.your_name.clone();
        let engine = Engine::new(site, &task.record, link, &our_name);
        Arc::new(Worker {
            placement,
            peer,
            our_name,
            engine,
            task: watch::Sender::new(task.clone()),
            state: Mutex::default(),
        })
    }

    /// Whether it need not be replaced. Conflict reports contain the name that the other site has for this one.
    pub(crate) fn fits(&self, peer: &Arc<Peer>) -> bool {
        let is_named = matches!(self.engine, Engine::OneWay(_))
            || peer.contact.borrow().hello.your_name == self.our_name;
        Arc::ptr_eq(&self.peer, peer) && is_named
    }

    /// Called after each check-in, which is also the tick of the schedule.
    pub(crate) fn update(&self, task: &Task) {
        self.task.send_replace(task.clone());
    }

    /// Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        tokio::join!(self.run_rounds(), self.run_verifications(), self.observe());
    }

    async fn observe(&self) {
        if matches!(self.engine, Engine::TwoWay(..)) {
            return;
        }
        let mut counted: Option<Instant> = None;
        loop {
            let observed = self.engine.standing().await;
            if observed.is_secondary {
                counted = None;
            } else if counted.is_none_or(|at| at.elapsed() >= COUNTED_EVERY) {
                let incomplete = self.engine.incomplete_files().await;
                self.state().incomplete = incomplete;
                counted = Some(Instant::now());
            }
            self.state().observed = observed;
            tokio::time::sleep(OBSERVED_EVERY).await;
        }
    }

    async fn run_rounds(&self) {
        let mut tasks = self.task.subscribe();
        loop {
            let task = tasks.borrow_and_update().clone();
            if self.is_due(&task) {
                self.step(&task).await;
                let steps = self.state().steps;
                if let Some(request) = task.sync
                    && self.engine.has_synced(&task.record, request, steps).await
                {
                    self.state().handled.synced = request;
                }
            }
            tasks.changed().await.expect("the sender is part of self");
        }
    }

    fn is_due(&self, Task { record, sync, .. }: &Task) -> bool {
        let Some(half) = self.peer.half(record).ok().filter(|_| self.fits(&self.peer)) else { return false };
        let (state, period) = (self.state(), Duration::from_secs(record.spec.rpo_seconds) / ROUNDS_PER_RPO);
        let is_new = |handled| sync.is_some_and(|number| number != handled);
        match &state.failure {
            Some((_, retry)) => is_new(state.handled.attempted) || Instant::now() >= *retry,
            None => {
                let is_awaited = is_new(state.handled.synced)
                    || record.two_way && half.is_urgent
                    || self.engine.is_awaited();
                is_awaited || state.last_step.is_none_or(|last| last.elapsed() >= period)
            }
        }
    }

    async fn step(&self, Task { record, sync, .. }: &Task) {
        let _turn = self.peer.rounds.acquire().await;
        let (began, before) = (Instant::now(), self.engine.stats().bytes);
        self.state().step_began_at = Some(before);
        let outcome = self.engine.step().await;
        let (replication, bytes) = (&record.spec.name, self.engine.stats().bytes - before);
        let mut state = self.state();
        let previous = state.failure.take().map(|(error, _)| error);
        state.step_began_at = None;
        if let Some(number) = sync.filter(|number| *number != state.handled.attempted) {
            (state.handled.attempted, state.steps) = (number, 0);
        }
        match outcome {
            Ok(false) => {}
            Ok(true) => {
                match previous {
                    Some(_) => tracing::info!(replication, "replication has resumed"),
                    None => tracing::debug!(replication, bytes, took = ?began.elapsed(), "finished a round"),
                }
                state.handled.last_round_millis = Some(began.elapsed().as_millis() as u64);
                (state.last_step, state.steps) = (Some(began), state.steps.saturating_add(1));
            }
            Err(error) => {
                if previous.as_ref() != Some(&error) {
                    tracing::warn!(replication, %error, "a round has failed; retrying");
                }
                let is_wasteful = error.kind != ErrorKind::Unavailable && bytes > FLOWING_BYTES;
                state.failure =
                    Some((error, Instant::now() + if is_wasteful { RETRY_REFUSED_DATA } else { RETRY }));
            }
        }
    }

    async fn run_verifications(&self) {
        let (mut tasks, mut done) = (self.task.subscribe(), None);
        while tasks.changed().await.is_ok() {
            let Task { record, verify, .. } = tasks.borrow_and_update().clone();
            let Some(number) = verify.filter(|_| verify != done && self.peer.half(&record).is_ok()) else {
                continue;
            };
            let ((different, files), error) = match self.engine.verify().await {
                Ok(found) => (found, None),
                Err(error) => (Default::default(), Some(error.message)),
            };
            let handled = &mut self.state().handled;
            handled.verification = Some(Verification { at: wall_time().as_secs(), different, files, error });
            (handled.verified, done) = (number, verify);
        }
    }

    /// Answers a request of the other site.
    pub(crate) async fn answer(&self, request: &[u8]) -> Vec<u8> {
        self.peer.incoming.pass(request.len()).await;
        self.state().answering += 1;
        let answering = Answering(self);
        let response = self.engine.answer(request).await;
        drop(answering);
        self.peer.outgoing.pass(response.len()).await;
        response
    }

    /// Whether someone waits for a round.
    pub(crate) fn is_urgent(&self) -> bool {
        self.task.borrow().sync.is_some()
    }

    /// What the heartbeat tells the other site.
    pub(crate) fn standing(&self) -> Standing {
        let (ours, _) = self.own_view();
        let ours = ours.with_incomplete(&self.state().incomplete);
        Standing { problem: self.peer.failure().or(ours.problem), ..ours }
    }

    /// This site's standing, and whether only a resync ends its problem.
    fn own_view(&self) -> (Standing, bool) {
        let (mut state, stats) = (self.state(), self.engine.stats());
        let is_flowing = state.step_began_at.is_some_and(|before| stats.bytes > before + FLOWING_BYTES);
        let error = state.failure.clone().map(|(error, _)| error).or(stats.problem).filter(|_| !is_flowing);
        let has_diverged = error
            .as_ref()
            .is_some_and(|error| matches!(error.kind, ErrorKind::SplitBrain | ErrorKind::NeedsResync));
        let waiting = state.is_quiet(stats.bytes).then(|| silent_disks(&*self.placement)).flatten();
        let problem = error.map(|error| error.message).or(waiting);
        (Standing { problem, ..state.observed.clone() }.with_skipped(&stats.skipped), has_diverged)
    }

    pub(crate) fn progress(&self) -> Progress {
        let record = self.task.borrow().record.clone();
        // Before the skipped files, so that a finished request never comes with those from before it.
        let handled = self.state().handled.clone();
        let ((ours, has_diverged), half) = (self.own_view(), self.peer.half(&record));
        let obstacle = half.as_ref().err().cloned();
        let both = ours.combine(&half.map(|half| half.standing).unwrap_or_default(), &record.spec);
        let (mut state, stats) = (self.state(), self.engine.stats());
        if state.baseline.0 != stats.rounds {
            state.baseline = (stats.rounds, stats.bytes);
        }
        Progress {
            is_syncing: state.step_began_at.is_some(),
            transferred_bytes: stats.bytes - state.baseline.1,
            // A split brain outlasts the loss of the link.
            problem: obstacle.filter(|_| !has_diverged).or(both.problem),
            has_diverged: has_diverged && !both.has_no_primary,
            has_no_primary: both.has_no_primary,
            skipped_files: both.skipped_files,
            skipped: both.skipped,
            warning: both.warning,
            ..handled
        }
    }

    pub(crate) async fn close(&self) {
        self.engine.close().await;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}
