//! The scrub's background task: it follows the schedule, waits for disks, and saves the progress.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clock::Clock;
use extents::{BadCopy, Group, Placement};
use meta_client::MetaService;
use status::ScrubReport;
use store::{DiskId, StoreFuture};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use types::Feature;

use super::control::Shared;
use super::schedule::{Schedule, Turn};
use super::{RETRY, Scrub, ScrubControl, ScrubState, Scrubbed};
use crate::Driver;

/// The key of the record with the [`ScrubState`].
const PROGRESS: &str = "scrub/progress";

/// The interval at which the progress is saved: as much is read again after a crash.
const SAVE_EVERY: Duration = Duration::from_secs(60);

/// The same while the count of bad copies has changed.
const SAVE_FINDINGS_EVERY: Duration = Duration::from_secs(1);

/// How long a save may take. A deposed leader cannot save, and must not be kept from stopping.
const SAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The interval at which the progress is shown while disks are read. It has a cursor for each, so not after every step.
const SHOW_EVERY: Duration = Duration::from_millis(100);

/// How long the end of a pass waits for deferred disks.
const DISK_PATIENCE: Duration = Duration::from_secs(600);

/// A running scrub.
pub struct Scrubbing {
    shared: Arc<Shared>,
    stop: watch::Sender<bool>,
    running: JoinHandle<()>,
}

impl Scrubbing {
    /// Starts the task in the current tokio runtime. It resumes at the progress in the metadata, or else at that in the file
    /// at `path`, which is used below feature level 1. `default_days` is the period unless another one is set.
    pub fn start(
        driver: Arc<Driver>,
        service: Arc<dyn MetaService>,
        clock: Arc<dyn Clock>,
        path: PathBuf,
        default_days: u16,
    ) -> Scrubbing {
        let recorded: Option<ScrubState> = driver.record(PROGRESS);
        let is_recorded = recorded.is_some();
        let saved = recorded.unwrap_or_else(|| ScrubState::load(&path));
        let scrub = Scrub::new(Arc::new(Uncounted(Arc::clone(&driver))), service, saved.clone());
        let shared = Arc::new(Shared::new(driver, clock, default_days, saved.clone()));
        let (stop, stopped) = watch::channel(false);
        let task = Task {
            scrub,
            shared: Arc::clone(&shared),
            path,
            saved,
            is_recorded,
            waiting_since: None,
            failing: false,
        };
        Scrubbing { shared, stop, running: tokio::spawn(task.run(stopped)) }
    }

    /// Its progress.
    pub fn state(&self) -> ScrubState {
        self.shared.shown.borrow().0.clone()
    }

    /// Its section of the status document.
    pub fn report(&self) -> ScrubReport {
        self.shared.report()
    }

    /// The handle for requests.
    pub fn control(&self) -> ScrubControl {
        ScrubControl(Arc::clone(&self.shared))
    }

    /// Stops the task, and saves the progress.
    pub async fn stop(self) {
        self.stop.send_replace(true);
        if let Err(error) = self.running.await {
            tracing::error!(%error, "the scrub panicked");
        }
    }
}

/// The driver's groups, accessed without counting as application I/O, which would slow down jobs and rebuilds.
struct Uncounted(Arc<Driver>);

impl Placement for Uncounted {
    fn groups(&self) -> Arc<Vec<Group>> {
        self.0.snapshot()
    }

    fn changed(&self, seen: &Arc<Vec<Group>>) -> StoreFuture<bool> {
        Placement::changed(&*self.0, seen)
    }

    fn lost(&self, disks: Vec<DiskId>) -> StoreFuture<()> {
        Placement::lost(&*self.0, disks)
    }

    fn bad_copy(&self, copy: BadCopy) {
        Placement::bad_copy(&*self.0, copy);
    }
}

struct Task {
    scrub: Scrub,
    shared: Arc<Shared>,
    path: PathBuf,
    /// The progress that was saved last, and whether it is in the metadata.
    saved: ScrubState,
    is_recorded: bool,
    /// Since when this pass has been waiting for deferred disks.
    waiting_since: Option<Duration>,
    /// Whether the last step failed.
    failing: bool,
}

impl Task {
    async fn run(mut self, mut stopped: watch::Receiver<bool>) {
        tokio::select! {
            biased;
            // The channel keeps its value, and an interrupted step is repeated.
            _ = stopped.wait_for(|stop| *stop) => {}
            () = self.work() => {}
        }
        self.save().await;
    }

    async fn work(&mut self) {
        let shared = Arc::clone(&self.shared);
        let mut saved_at = shared.clock.elapsed();
        let (mut schedule, mut scheduled_at, mut shown_at) = (self.schedule(), saved_at, saved_at);
        loop {
            // Do not recompute the schedule for every step: it sums the usage of all slots.
            if shared.clock.elapsed().saturating_sub(scheduled_at) >= RETRY {
                (schedule, scheduled_at) = (self.schedule(), shared.clock.elapsed());
            }
            let passes = self.scrub.state().passes;
            let turn = schedule.turn(self.scrub.state(), shared.now());
            if turn != Turn::Read {
                self.scrub.halt();
            }
            let (pause, waiting) = match turn {
                Turn::Read => self.read().await,
                Turn::Paused => (SAVE_EVERY, None),
                Turn::NotDue(seconds) | Turn::OutsideWindow(seconds) => (Duration::from_secs(seconds), None),
            };
            let is_reading = pause.is_zero() && !self.scrub.running.is_empty();
            if !is_reading || shared.clock.elapsed().saturating_sub(shown_at) >= SHOW_EVERY {
                shown_at = shared.clock.elapsed();
                shared.shown.send_replace((self.scrub.state().clone(), waiting));
            }
            // A bad copy is repaired at once, so a new leader that reads it again would not count it.
            let has_findings = self.scrub.state().bad_in_pass != self.saved.bad_in_pass;
            let interval = if has_findings { SAVE_FINDINGS_EVERY } else { SAVE_EVERY };
            if self.scrub.state().passes > passes
                || shared.clock.elapsed().saturating_sub(saved_at) >= interval
            {
                self.save().await;
                saved_at = shared.clock.elapsed();
            }
            // A simulated clock's sleep never yields, so yield here to let other tasks run.
            tokio::task::yield_now().await;
            tokio::select! {
                biased;
                // Both waits are cancel safe: a pause has no effect, and a notification stays pending.
                () = shared.changed.notified() => schedule = self.schedule(),
                () = std::future::ready(()), if pause.is_zero() => {}
                () = shared.clock.sleep(pause.min(SAVE_EVERY)) => {}
            }
        }
    }

    /// Computes the schedule, and paces the disks by it.
    fn schedule(&mut self) -> Arc<Schedule> {
        let schedule = Arc::new(self.shared.schedule());
        self.scrub.pace = Some((Arc::clone(&self.shared.clock), Arc::clone(&schedule)));
        schedule
    }

    /// Takes a step if possible. Returns the pause until the next one, and what the scrub is waiting for.
    async fn read(&mut self) -> (Duration, Option<String>) {
        if self.scrub.has_no_disks() {
            self.scrub.halt();
            return (RETRY, Some("waiting for disks: none can be reached".to_string()));
        }
        let copy_scrub = self.shared.driver.offload().copy_scrub.clone();
        if let Some(verify) = copy_scrub.filter(|_| self.scrub.bad_metadata.is_none()) {
            self.scrub.bad_metadata = Some(verify().await);
        }
        let (began, now) = (self.shared.clock.elapsed(), self.shared.now());
        self.scrub.is_patient = !self.scrub.is_ending
            || began.saturating_sub(*self.waiting_since.get_or_insert(began)) < DISK_PATIENCE;
        if let Some(disk) = self.scrub.awaited(now) {
            return (RETRY, Some(format!("waiting for disk {disk}, which is unavailable")));
        }
        // Dropping the wait loses no step. The settings and the deferred disks need a look even while all readers hang.
        let Ok(step) = timeout(RETRY, self.scrub.step(now)).await else { return (Duration::ZERO, None) };
        let was_failing = std::mem::replace(&mut self.failing, step.is_err());
        match step {
            Ok(Scrubbed::Pass) => {
                self.waiting_since = None;
                (Duration::ZERO, None)
            }
            Ok(Scrubbed::Bytes(_)) => (Duration::ZERO, None),
            Err(error) => {
                if !was_failing {
                    tracing::warn!(%error, "a scrub step failed; retrying");
                }
                (RETRY, Some(format!("retrying after an error: {error}")))
            }
        }
    }

    /// Saves the progress if it has changed, or if it can now move from the file into the metadata.
    async fn save(&mut self) {
        let (state, replicated) = (self.scrub.state().clone(), self.shared.driver.has(Feature::Jobs));
        if state == self.saved && replicated == self.is_recorded {
            return;
        }
        let saved = match replicated {
            false => state.save(&self.path).map_err(|error| format!("{}: {error}", self.path.display())),
            true => match timeout(SAVE_TIMEOUT, self.shared.driver.put_record(PROGRESS, &state)).await {
                Ok(put) => put.map_err(|error| error.to_string()),
                Err(_) => Err("the metadata service did not answer in time".to_string()),
            },
        };
        if let Err(error) = saved {
            return tracing::warn!(%error, "cannot save the scrub progress");
        }
        if replicated && !self.is_recorded {
            // The file may not exist. If it stays, the record takes precedence.
            let _ = std::fs::remove_file(&self.path);
        }
        (self.saved, self.is_recorded) = (state, replicated);
    }
}
