//! Virtual time for a single-threaded tokio runtime: it jumps to the next timer whenever all tasks are idle.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use clock::Clock;
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::{Builder, Runtime};
use types::Nanos;

/// The shortest sleep. Time passes even while a task retries without a pause.
const TICK: Duration = Duration::from_micros(200);

/// The time of day at which every simulation starts, in seconds since 1970.
const START: i64 = 1_800_000_000;

/// A clock that only its [runtime](VirtualClock::runtime) advances.
#[derive(Clone, Default)]
pub(super) struct VirtualClock(Arc<Mutex<Timers>>);

#[derive(Default)]
struct Timers {
    now: Duration,
    created: u64,
    /// By deadline, then in order of creation.
    waiting: BTreeMap<(Duration, u64), Waker>,
}

impl VirtualClock {
    /// A runtime that fires one timer each time it runs out of work. Some task must always wait for a timer.
    pub(super) fn runtime(&self) -> Runtime {
        let clock = self.clone();
        let mut builder = Builder::new_current_thread();
        builder.on_thread_park(move || clock.fire_next());
        builder.build().expect("a runtime without I/O needs no resources")
    }

    fn fire_next(&self) {
        let mut timers = self.timers();
        let Some(((deadline, _), waker)) = timers.waiting.pop_first() else { return };
        timers.now = timers.now.max(deadline);
        drop(timers);
        waker.wake();
    }

    fn timers(&self) -> MutexGuard<'_, Timers> {
        self.0.lock()
    }
}

impl Clock for VirtualClock {
    fn now(&self) -> Nanos {
        let elapsed = self.elapsed();
        Nanos::from_parts(START + elapsed.as_secs() as i64, elapsed.subsec_nanos())
    }

    fn elapsed(&self) -> Duration {
        self.timers().now
    }

    fn sleep(&self, span: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let mut timers = self.timers();
        timers.created += 1;
        let key = (timers.now.saturating_add(span.max(TICK)), timers.created);
        Box::pin(Sleep { clock: self.clone(), key })
    }
}

struct Sleep {
    clock: VirtualClock,
    key: (Duration, u64),
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let mut timers = self.clock.timers();
        if timers.now >= self.key.0 {
            return Poll::Ready(());
        }
        let replaced = timers.waiting.insert(self.key, context.waker().clone());
        drop(timers);
        drop(replaced);
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        // Dropping a waker can drop a task with other timers, so the lock is released first.
        let waker = self.clock.timers().waiting.remove(&self.key);
        drop(waker);
    }
}
