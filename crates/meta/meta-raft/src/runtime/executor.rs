//! A single-threaded executor and its polling loop. A thread that waits for a result may poll the tasks itself
//! instead of waking the executor's thread; this is called helping.

mod shared;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::pin;
use std::sync::{Arc, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use clock::SimClock;
use parking_lot::Mutex;

use shared::{Entered, MAIN, State, machine_time, poll};
pub(super) use shared::{Shared, current, is_simulated, now, random};

/// A simulation counts as stuck after this much simulated time. Raft's timers would otherwise keep it running
/// forever.
const STUCK: Duration = Duration::from_secs(2 * 3600);

/// How much simulated time one poll takes.
const POLL: Duration = Duration::from_micros(1);

#[cfg(test)]
thread_local! {
    /// How often the executors of this thread have run out of work.
    pub(super) static WAKEUPS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// An executor that polls one task at a time.
///
/// Dropping it drops all tasks at their current await points, which simulations use as a crash. A panic in a task
/// propagates out of [`Executor::run`].
pub struct Executor {
    shared: Arc<Shared>,
}

impl Executor {
    /// Creates an executor that uses real time and polls tasks round-robin. `seed` seeds Raft's random choices.
    pub fn new(seed: u64) -> Executor {
        Executor::with(seed, None)
    }

    /// Creates a deterministic executor. `seed` alone decides the task order, and the executor advances `clock`.
    pub fn simulated(seed: u64, clock: SimClock) -> Executor {
        Executor::with(seed, Some(clock))
    }

    fn with(seed: u64, simulated: Option<SimClock>) -> Executor {
        let state = State {
            ready: BTreeSet::new(),
            fresh: Vec::new(),
            ended: BTreeSet::new(),
            frozen: BTreeMap::new(),
            has_dead: false,
            timers: BTreeMap::new(),
            next: MAIN,
            last: MAIN,
            random: seed,
            asleep: None,
            closed: false,
        };
        Executor {
            shared: Arc::new(Shared {
                state: Mutex::new(state),
                tasks: shared::TasksLock::default(),
                simulated,
            }),
        }
    }

    /// Polls `main` and all tasks until `main` completes. Unfinished tasks continue in the next call.
    ///
    /// # Panics
    /// If a task panics, or if a simulation is still running after two hours of simulated time.
    pub fn run<T>(&mut self, main: impl Future<Output = T>) -> T {
        let _entered = Entered::new(&self.shared);
        let began = self.shared.now();
        let mut main = pin!(main);
        let main_waker = self.shared.waker(MAIN);
        self.shared.wake(MAIN);
        let mut turn = None;
        loop {
            // If a helping thread holds the task lock, it releases it once no task is ready or its poll limit is
            // reached.
            let tasks = turn.get_or_insert_with(|| {
                self.shared.tasks.lock().expect("a task panicked on a helping thread")
            });
            let next_timer = self.shared.fire();
            let chosen = self.shared.lock().choose(self.shared.simulated.is_some());
            self.shared.take_fresh(tasks);
            match chosen {
                None => {
                    turn = None;
                    self.wait(next_timer);
                    let stuck = self.shared.simulated.is_some() && self.shared.now() - began > STUCK;
                    assert!(!stuck, "a simulation that gets nowhere hangs");
                }
                Some(MAIN) => {
                    self.tick();
                    if let Poll::Ready(value) = main.as_mut().poll(&mut Context::from_waker(&main_waker)) {
                        return value;
                    }
                }
                // Only simulations have hosts.
                Some(id) if self.shared.simulated.is_some() && self.shared.holds(tasks, id) => {}
                Some(id) => {
                    self.tick();
                    poll(tasks, id);
                }
            }
        }
    }

    fn tick(&self) {
        if let Some(clock) = &self.shared.simulated {
            clock.advance(POLL);
        }
    }

    /// Waits until a task is ready or the next timer is due.
    fn wait(&self, next_timer: Option<Duration>) {
        #[cfg(test)]
        WAKEUPS.set(WAKEUPS.get() + 1);
        if let Some(clock) = &self.shared.simulated {
            let deadline = next_timer.expect("a simulation in which nothing will ever happen hangs");
            clock.advance(deadline.saturating_sub(self.shared.now()));
            return;
        }
        let next_timer = {
            let mut state = self.shared.lock();
            if !state.ready.is_empty() {
                return;
            }
            // Read the next timer again, because a helping thread may have set an earlier one.
            let next_timer = state.next_timer();
            state.asleep = Some((std::thread::current(), next_timer));
            next_timer
        };
        match next_timer {
            Some(deadline) => std::thread::park_timeout(deadline.saturating_sub(machine_time())),
            None => std::thread::park(),
        }
        self.shared.lock().asleep = None;
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        let _entered = Entered::new(&self.shared);
        // Close first, because dropping a task may wake or spawn other tasks.
        self.shared.lock().closed = true;
        let tasks = std::mem::take(&mut *self.shared.tasks.lock().unwrap_or_else(PoisonError::into_inner));
        drop(tasks);
        loop {
            let (fresh, timers) = {
                let mut state = self.shared.lock();
                state.closed = true;
                (std::mem::take(&mut state.fresh), std::mem::take(&mut state.timers))
            };
            if fresh.is_empty() && timers.is_empty() {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests;
