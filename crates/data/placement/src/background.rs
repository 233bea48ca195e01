//! The background tasks (reclaim, repacking, sweep, failure detection, re-replication, repair, jobs), and their rate limits.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use clock::Clock;
use extents::BadCopy;
use meta_client::MetaService;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use crate::audit::Audit;
use crate::backfill::{Backfill, BackfillStep};
use crate::damage::retry::Retry;
use crate::driver::Driver;
use crate::growth::Grower;
use crate::jobs::{Jobs, JobsStep};
use crate::reclaim::Reclaim;
use crate::recovery::Recovery;
use crate::repack::{Repack, RepackStep};
use crate::repair::Repair;
use crate::stats::{PlacementStats, add};
use crate::strays::StrayFragments;
use crate::sweep::Sweep;

/// Intervals of the background tasks, and how far they yield to foreground I/O.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pace {
    /// The interval between searches for dead extents, after a search found none.
    pub reclaim_every: Duration,
    /// The pause between two rounds of the sweep over all fragments, and the longest pause within one.
    pub sweep_every: Duration,
    /// The interval between checks for failed disks and for slots to fill.
    pub watch_every: Duration,
    /// The pause between two steps of a task.
    pub between_steps: Duration,
    /// While disks serve clients, the tasks that copy or read data pause for this many times as long as their last step took.
    /// From feature level 2 on, slots are filled without these pauses.
    pub yields: u32,
    /// The backoff after a failure.
    pub after_failure: Duration,
    /// How long an exclusive mount must stay on another node until a volume with preferred locality follows it.
    pub follow_after: Duration,
    /// Whether any waste at all is repacked. Tests with little data need that.
    pub repacks_all: bool,
}

impl Default for Pace {
    fn default() -> Pace {
        Pace {
            reclaim_every: Duration::from_secs(1),
            sweep_every: Duration::from_secs(600),
            watch_every: Duration::from_secs(1),
            between_steps: Duration::from_millis(10),
            yields: 3,
            after_failure: Duration::from_secs(5),
            follow_after: Duration::from_secs(300),
            repacks_all: false,
        }
    }
}

/// The running background tasks. Dropping it stops them at their next pause.
pub struct Background {
    stats: Arc<PlacementStats>,
    stop: watch::Sender<bool>,
    loops: Vec<JoinHandle<()>>,
}

impl Background {
    /// Starts the tasks in the current tokio runtime. The first sweep begins at once, so that garbage of an earlier run is
    /// found early.
    pub fn start(
        driver: Arc<Driver>,
        bad_copies: mpsc::Receiver<BadCopy>,
        service: Arc<dyn MetaService>,
        clock: Arc<dyn Clock>,
        pace: Pace,
    ) -> Background {
        let stats = Arc::new(PlacementStats::default());
        let (stop, stopped) = watch::channel(false);
        let loops = Loops { clock, pace, stats: Arc::clone(&stats), stopped };
        let reclaim = Reclaim::new(Arc::clone(&driver), Arc::clone(&service), Arc::clone(&stats));
        let repack = Repack::new(Arc::clone(&driver), Arc::clone(&stats)).taking_all(pace.repacks_all);
        let sweep = Sweep::new(Arc::clone(&driver), Arc::clone(&stats));
        let strays = StrayFragments::new(Arc::clone(&driver), Arc::clone(&stats));
        let jobs = Jobs::new(Arc::clone(&driver), Arc::clone(&stats)).following_after(pace.follow_after);
        let recovery = Recovery::new(Arc::clone(&driver), Arc::clone(&stats));
        let fill = Backfill::new(Arc::clone(&driver), Arc::clone(&service), Arc::clone(&stats));
        let repair = Repair::new(Arc::clone(&driver), service, Arc::clone(&stats));
        let loops = vec![
            tokio::spawn(loops.clone().reclaim(reclaim)),
            tokio::spawn(loops.clone().repack(repack, Arc::clone(&driver))),
            tokio::spawn(loops.clone().sweep(sweep)),
            tokio::spawn(loops.clone().strays(strays, Arc::clone(&driver))),
            tokio::spawn(loops.clone().watch(Arc::clone(&driver))),
            tokio::spawn(loops.clone().measure(Arc::clone(&driver))),
            tokio::spawn(loops.clone().audit(Audit::new(Arc::clone(&driver)))),
            tokio::spawn(loops.clone().jobs(jobs, Arc::clone(&driver))),
            tokio::spawn(loops.clone().grow(Grower::new(Arc::clone(&driver)))),
            tokio::spawn(loops.clone().recovery(recovery)),
            tokio::spawn(loops.clone().retry(Retry::new(Arc::clone(&driver), Arc::clone(&stats)))),
            tokio::spawn(loops.clone().fill(fill, driver)),
            tokio::spawn(loops.repair(repair, bad_copies)),
        ];
        Background { stats, stop, loops }
    }

    /// The counters of their work.
    pub fn stats(&self) -> &PlacementStats {
        &self.stats
    }

    /// Stops the tasks, and waits until none of their operations is in flight.
    pub async fn stop(mut self) {
        self.stop.send_replace(true);
        for running in self.loops.drain(..) {
            if let Err(error) = running.await {
                tracing::error!(%error, "a background task panicked");
            }
        }
    }
}

#[derive(Clone)]
struct Loops {
    clock: Arc<dyn Clock>,
    pace: Pace,
    stats: Arc<PlacementStats>,
    stopped: watch::Receiver<bool>,
}

impl Loops {
    async fn reclaim(mut self, reclaim: Reclaim) {
        let mut trouble = None;
        loop {
            let outcome = reclaim.step().await.map(|freed| crate::reclaim::pause_after(freed, &self.pace));
            let pause = self.judge("freeing dead extents", outcome, &mut trouble);
            if self.pause(pause).await {
                return;
            }
        }
    }

    async fn repack(mut self, mut repack: Repack, driver: Arc<Driver>) {
        let Pace { reclaim_every, between_steps, .. } = self.pace;
        let mut trouble = None;
        loop {
            let (began, served) = (self.clock.elapsed(), driver.served());
            let outcome = repack.step().await.map(|step| match step {
                RepackStep::Idle => reclaim_every,
                RepackStep::More => between_steps.max(self.yielding(&driver, began, served)),
                RepackStep::Urgent => between_steps,
            });
            let pause = self.judge("repacking extents", outcome, &mut trouble);
            if self.pause(pause).await {
                return;
            }
        }
    }

    async fn sweep(mut self, mut sweep: Sweep) {
        let mut trouble = None;
        loop {
            let outcome = sweep.advance(&self.pace).await;
            let pause = self.judge("sweeping fragments", outcome, &mut trouble);
            if self.pause(pause).await {
                return;
            }
        }
    }

    async fn strays(mut self, mut strays: StrayFragments, driver: Arc<Driver>) {
        let Pace { watch_every, between_steps, .. } = self.pace;
        let mut trouble = None;
        loop {
            let (began, served) = (self.clock.elapsed(), driver.served());
            let outcome = strays.step().await.map(|is_idle| match is_idle {
                true => watch_every,
                false => between_steps.max(self.yielding(&driver, began, served)),
            });
            let pause = self.judge("cleaning up disks that were offline", outcome, &mut trouble);
            if self.pause(pause).await {
                return;
            }
        }
    }

    /// Failure detection: finds disks that fail or are absent while nothing is written to them.
    async fn watch(mut self, driver: Arc<Driver>) {
        let mut trouble = None;
        loop {
            let outcome = driver.reconcile().await.map(|()| self.pace.watch_every);
            let pause = self.judge("reconciling placement groups", outcome, &mut trouble);
            if self.pause(pause).await {
                return;
            }
        }
    }

    async fn fill(mut self, mut fill: Backfill, driver: Arc<Driver>) {
        let mut trouble = None;
        loop {
            let (began, served) = (self.clock.elapsed(), driver.served());
            let is_unpaced = fill.is_unpaced();
            let stepped = if is_unpaced { fill.advance(&self.pace).await } else { fill.step().await };
            let outcome = stepped.map(|step| match step {
                BackfillStep::Nothing => self.pace.watch_every,
                BackfillStep::More | BackfillStep::Filled if is_unpaced => Duration::ZERO,
                BackfillStep::More | BackfillStep::Filled => self.yielding(&driver, began, served),
            });
            let pause = self.judge("re-replication", outcome, &mut trouble);
            if self.pause(pause).await {
                return fill.stop().await;
            }
        }
    }

    /// Keeps the usage of the disks current. It is a task of its own, because a disk that hangs holds it up.
    async fn measure(mut self, driver: Arc<Driver>) {
        while self.unless_stopped(driver.measure()).await.is_some()
            && !self.pause(self.pace.watch_every).await
        {}
    }

    async fn audit(mut self, mut audit: Audit) {
        let Pace { watch_every, between_steps, .. } = self.pace;
        let mut trouble = None;
        loop {
            let outcome = audit.step().await.map(|is_idle| if is_idle { watch_every } else { between_steps });
            let pause = self.judge("comparing the copies of restarted disks", outcome, &mut trouble);
            if self.pause(pause).await {
                return;
            }
        }
    }

    async fn jobs(mut self, mut jobs: Jobs, driver: Arc<Driver>) {
        let Pace { watch_every, between_steps, .. } = self.pace;
        let mut trouble = None;
        loop {
            let (began, served) = (self.clock.elapsed(), driver.served());
            let stepped = jobs.step().await;
            let began = began + jobs.take_time_lost();
            let outcome = stepped.map(|step| match step {
                JobsStep::Idle => watch_every,
                // Unlike a rebuild, a job has no copies at stake, and its steps are larger.
                JobsStep::More => between_steps.max(2 * self.yielding(&driver, began, served)),
            });
            let pause = self.judge("moving data", outcome, &mut trouble);
            if self.pause(pause).await {
                return;
            }
        }
    }

    async fn grow(mut self, mut grower: Grower) {
        let mut trouble = None;
        loop {
            let outcome = grower.step().await.map(|()| self.pace.watch_every);
            let pause = self.judge("adding copies for new nodes", outcome, &mut trouble);
            if self.pause(pause).await {
                return;
            }
        }
    }

    async fn recovery(mut self, mut recovery: Recovery) {
        let mut trouble = None;
        // A search can take long. Canceling it loses only time.
        while let Some(outcome) = self.unless_stopped(recovery.step()).await {
            let outcome = outcome.map(|()| self.pace.watch_every);
            let pause = self.judge("recovering placement groups", outcome, &mut trouble);
            if self.pause(pause).await {
                return;
            }
        }
    }

    async fn retry(mut self, mut retry: Retry) {
        let mut trouble = None;
        // Bad sectors can take long to read. A canceled attempt leaves its findings as they were.
        while let Some(outcome) = self.unless_stopped(retry.step()).await {
            let outcome = outcome.map(|()| self.pace.watch_every);
            let pause = self.judge("repairing damaged copies", outcome, &mut trouble);
            if self.pause(pause).await {
                return;
            }
        }
    }

    /// Runs cancel-safe work; `None` if the task has to stop first.
    async fn unless_stopped<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            _ = self.stopped.wait_for(|stop| *stop) => None,
            done = work => Some(done),
        }
    }

    /// How long to pause in favor of client I/O, if there was any since the step `began`.
    fn yielding(&self, driver: &Driver, began: Duration, served: u64) -> Duration {
        match driver.served() != served || driver.has_served_elsewhere() {
            true => self.clock.elapsed().saturating_sub(began) * self.pace.yields,
            false => Duration::ZERO,
        }
    }

    async fn repair(mut self, repair: Repair, mut bad_copies: mpsc::Receiver<BadCopy>) {
        let mut trouble = None;
        loop {
            // Both waits are cancel safe: the channels keep their values.
            let heard = tokio::select! {
                biased;
                _ = self.stopped.wait_for(|stop| *stop) => return,
                heard = bad_copies.recv() => heard,
            };
            let Some(bad) = heard else { return };
            let outcome = repair.mend(bad).await;
            self.judge("replacing a bad copy", outcome.map(|_| Duration::ZERO), &mut trouble);
        }
    }

    /// The pause after a step. A repeated failure is logged once, until it changes or ends.
    fn judge<E: Error>(
        &self,
        work: &'static str,
        outcome: Result<Duration, E>,
        trouble: &mut Option<String>,
    ) -> Duration {
        match outcome {
            Ok(pause) => {
                *trouble = None;
                pause
            }
            Err(error) => {
                add(&self.stats.failures, 1);
                let text = match error.source() {
                    Some(source) => format!("{error}: {source}"),
                    None => error.to_string(),
                };
                if trouble.as_ref() != Some(&text) {
                    tracing::warn!(error = %text, "{work} failed; retrying");
                    *trouble = Some(text);
                }
                self.pace.after_failure
            }
        }
    }

    /// Pauses; `true` when the task has to stop.
    async fn pause(&mut self, pause: Duration) -> bool {
        // A simulated clock's sleep never yields, so yield here to let other tasks run.
        tokio::task::yield_now().await;
        let sleep = self.clock.sleep(pause);
        tokio::select! {
            biased;
            // Both waits are cancel safe: a pause has no effect, and the channel keeps its value. An error means that the sender was
            // dropped, which stops the task too.
            _ = self.stopped.wait_for(|stop| *stop) => true,
            () = sleep => false,
        }
    }
}
