//! A task's progress, what it waits for, and when it yields its slot.
//!
//! A task that neither advances nor has a request to its bucket under way is waiting for the disks or the metadata service. That is
//! no error, because they may return at any time. But it gives its slot to a task that wants it, and so does one that has had its turn.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use backup_format::Patience;
use backup_plans::protocol::{Finding, Wait};
use clock::Clock;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// How often a task is looked at.
const TICK: Duration = Duration::from_secs(1);

/// A task waits for the cluster if it has done nothing for this long.
const STALL: Duration = Duration::from_secs(10);

/// The least time of a turn. It counts from the first step, and is at least so many times as long as the preparations were.
const TURN: Duration = Duration::from_secs(600);
const TURN_PER_PREPARATION: u32 = 4;

/// A task that is to stop at a checkpoint is dropped if it does nothing for this long.
const CHECKPOINT_STALL: Duration = Duration::from_secs(30);

/// What a task shares with the check-in.
pub(crate) struct Meter {
    pub(crate) bytes: backup_format::Progress,
    /// For the requests to its bucket.
    pub(crate) patience: Arc<Patience>,
    /// Whether other tasks want its slot.
    pub(crate) is_contended: AtomicBool,
    /// Whether it is to start again with new settings.
    pub(crate) is_outdated: AtomicBool,
    /// The damage that it has met.
    pub(crate) finding: Mutex<Option<Finding>>,
    steps: AtomicU64,
    /// The space that it lacks.
    lack: Mutex<Option<String>>,
    is_stalled: AtomicBool,
    /// Set once it has yielded, to what it was waiting for then.
    yielded: Mutex<Option<Waiting>>,
}

pub(crate) type Waiting = Option<(Wait, String)>;

/// When a task last did anything.
struct Pulse {
    seen: (u64, u64),
    at: Instant,
}

impl Meter {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Meter {
        let (bytes, is_contended, is_outdated, finding, steps, lack, is_stalled, yielded) =
            Default::default();
        let patience = Patience::new(clock, Patience::LONG);
        Meter { bytes, patience, is_contended, is_outdated, finding, steps, lack, is_stalled, yielded }
    }

    /// Notes a step. A total of 0 means that it is not known.
    pub(crate) fn advance(&self, done: u64, total: u64) {
        self.bytes.bytes.store(done, Relaxed);
        self.bytes.total_bytes.store(total, Relaxed);
        self.steps.fetch_add(1, Relaxed);
    }

    pub(crate) fn set_lack(&self, lack: Option<String>) {
        *self.lack.lock() = lack;
    }

    pub(crate) fn has_yielded(&self) -> bool {
        self.yielded.lock().is_some()
    }

    pub(crate) fn waiting(&self) -> Waiting {
        if let Some(waiting) = &*self.yielded.lock() {
            return waiting.clone();
        }
        let outage = self
            .patience
            .activity()
            .outage
            .map(|why| (Wait::Target, format!("it waits for its target: {why}")));
        let stall = || (Wait::Cluster, "it waits for the disks or the metadata service".to_owned());
        let lack = self.lack.lock().clone().map(|why| (Wait::Space, why));
        outage.or(lack).or_else(|| self.is_stalled.load(Relaxed).then(stall))
    }

    /// Runs work that saves a checkpoint and fails once `stop` is set. `None` means that it has yielded. Without `stop`, the work is
    /// dropped, and must be able to resume by itself.
    pub(crate) async fn in_turns<T, E>(
        &self,
        work: impl Future<Output = Result<T, E>>,
        stop: Option<&watch::Sender<bool>>,
    ) -> Option<Result<T, E>> {
        let (mut work, mut pulse) = (pin!(work), Pulse { seen: (0, 0), at: Instant::now() });
        let ended = tokio::select! {
            biased;
            result = &mut work => Some(result),
            () = self.until_turn_ends(&mut pulse) => None,
        };
        let waiting = self.waiting();
        self.is_stalled.store(false, Relaxed);
        if ended.is_some() {
            return ended;
        }
        if let Some(stop) = stop {
            stop.send_replace(true);
            pulse.at = Instant::now();
            let stalled = async {
                while self.silence(&mut pulse) < CHECKPOINT_STALL {
                    sleep(TICK).await;
                }
            };
            tokio::select! {
                // It was about to end. If it has failed for another reason, its next attempt shows that.
                result = &mut work => if result.is_ok() { return Some(result) },
                () = stalled => {}
            }
        }
        *self.yielded.lock() = Some(waiting);
        None
    }

    async fn until_turn_ends(&self, pulse: &mut Pulse) {
        let (began, mut end) = (Instant::now(), None);
        loop {
            sleep(TICK).await;
            self.is_stalled.store(self.silence(pulse) >= STALL, Relaxed);
            if end.is_none() && self.steps.load(Relaxed) > 0 {
                end = Some(Instant::now() + TURN.max(began.elapsed() * TURN_PER_PREPARATION));
            }
            let wait = self.waiting().map(|(wait, _)| wait);
            let is_over = wait.is_some() || end.is_some_and(|end| Instant::now() >= end);
            let should_yield = self.is_outdated.load(Relaxed) || is_over && self.is_contended.load(Relaxed);
            // Without its target, it could not save its work.
            if should_yield && wait != Some(Wait::Target) {
                return;
            }
        }
    }

    /// For how long the task has done nothing.
    fn silence(&self, pulse: &mut Pulse) -> Duration {
        let activity = self.patience.activity();
        let seen = (self.steps.load(Relaxed), activity.begun);
        if seen != pulse.seen || activity.pending > 0 {
            *pulse = Pulse { seen, at: Instant::now() };
        }
        pulse.at.elapsed()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::Ordering::Relaxed;
    use std::time::Duration;

    use backup_plans::protocol::Wait;
    use clock::SystemClock;
    use tokio::sync::watch;
    use tokio::time::{Instant, sleep};

    use super::Meter;

    /// Runs work that takes an hour, and makes steps during these seconds. Returns when it has yielded, and why.
    async fn run(is_contended: bool, busy: std::ops::Range<u64>, obeys: bool) -> Option<(u64, Option<Wait>)> {
        let (meter, stop, began) =
            (Meter::new(Arc::new(SystemClock::new())), watch::Sender::new(false), Instant::now());
        meter.is_contended.store(is_contended, Relaxed);
        let work = async {
            for second in 0..3_600 {
                if obeys && *stop.borrow() {
                    return Err(());
                }
                if busy.contains(&second) {
                    meter.advance(second, 0);
                }
                sleep(Duration::from_secs(1)).await;
            }
            Ok(())
        };
        let has_yielded = meter.in_turns(work, Some(&stop)).await.is_none();
        assert_eq!(has_yielded, meter.has_yielded());
        has_yielded.then(|| (began.elapsed().as_secs() / 10 * 10, meter.waiting().map(|(wait, _)| wait)))
    }

    #[tokio::test(start_paused = true)]
    async fn an_outdated_task_saves_its_work_and_yields_at_once() {
        let (meter, stop) = (Meter::new(Arc::new(SystemClock::new())), watch::Sender::new(false));
        meter.is_outdated.store(true, Relaxed);
        let (mut stopped, began) = (stop.subscribe(), Instant::now());
        let work = async { Err::<(), _>(stopped.changed().await) };
        assert!(meter.in_turns(work, Some(&stop)).await.is_none());
        assert!(*stop.borrow() && began.elapsed() < super::STALL);
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_yields_only_a_slot_that_is_wanted_when_it_stalls_or_has_had_its_turn() {
        assert_eq!(run(false, 0..0, true).await, None);
        assert_eq!(run(false, 0..3_600, true).await, None);
        assert_eq!(run(true, 0..3_600, true).await, Some((600, None)));
        assert_eq!(run(true, 0..103, true).await, Some((110, Some(Wait::Cluster))));
        assert_eq!(
            run(true, 0..103, false).await,
            Some((140, Some(Wait::Cluster))),
            "it cannot save a checkpoint"
        );
        assert_eq!(run(true, 0..3_600, false).await, None, "its last steps cannot be interrupted");
    }
}
