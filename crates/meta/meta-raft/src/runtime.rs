//! The async runtime for Raft: a single-threaded executor that is deterministic in simulations.
//!
//! In production, ready tasks are polled round-robin and time is real. In a simulation, a seeded random generator
//! picks the next task, and time is virtual: it advances by a fixed step per poll, and jumps to the next timer when
//! no task is ready. So a seed always gives the same run. Both modes share all code except the choice of task and the
//! clock.
//!
//! Determinism requires the set of ready tasks to be *ordered*. The next task is picked from that set and never by
//! wake-up order, because channels wake their waiters in an order that the seed does not control.

mod adapter;
mod executor;
mod host;

use std::time::Duration;

use openraft_rt::AsyncRuntime;

pub(crate) use adapter::Rt;
pub use executor::Executor;
pub use host::Host;

/// Spawns a task on the current executor. It runs until it completes or the executor is dropped.
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    drop(<Rt as AsyncRuntime>::spawn(task));
}

/// Returns a random number from the current executor's generator.
pub fn draw() -> u64 {
    executor::random()
}

/// Returns the current executor's time. On a thread without an executor it returns the real monotonic time, which
/// executors also use outside simulations.
pub(crate) fn now() -> Duration {
    executor::now()
}

/// Sleeps for `span` on the current executor's clock.
pub fn sleep(span: Duration) -> impl Future<Output = ()> + Send {
    <Rt as AsyncRuntime>::sleep(span)
}

/// Sleeps for at most `period`, until that clock reaches a multiple of it. Periodic tasks whose periods divide each
/// other thus wake the thread together.
pub fn sleep_aligned(period: Duration) -> impl Future<Output = ()> + Send {
    adapter::Sleep::aligned(period)
}

/// How often the executors of this thread have run out of work, and have had to be woken.
#[cfg(test)]
pub(crate) fn wakeups() -> u64 {
    executor::WAKEUPS.get()
}
