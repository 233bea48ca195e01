//! A clock interface with real and simulated implementations.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use types::Nanos;

/// Where a component takes its time from.
pub trait Clock: Send + Sync + 'static {
    /// The wall-clock time. It can jump backward when the clock is set.
    fn now(&self) -> Nanos;

    /// Monotonic time since an arbitrary fixed point.
    fn elapsed(&self) -> Duration;

    /// Resolves when `span` has passed. Dropping it has no effect.
    fn sleep(&self, span: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>>;
}

/// Returns a function that tells how much time has passed since this call, by the machine's monotonic clock.
pub fn stopwatch() -> impl Fn() -> Duration + Send + Sync + 'static {
    let start = Instant::now();
    move || start.elapsed()
}

/// The next time at which `phase` plus a multiple of `period` has passed since a point that is fixed for the process. It is at most
/// `period` away, which must not be zero.
pub fn next_multiple(period: Duration, phase: Duration) -> tokio::time::Instant {
    static EPOCH: LazyLock<tokio::time::Instant> = LazyLock::new(tokio::time::Instant::now);
    let (epoch, now) = (*EPOCH, tokio::time::Instant::now());
    // A paused clock of a test may be behind the epoch.
    let since = now.duration_since(epoch).as_nanos() as i128 - epoch.duration_since(now).as_nanos() as i128;
    let passed = (since - phase.as_nanos() as i128).rem_euclid(period.as_nanos() as i128);
    now + period - Duration::from_nanos(passed as u64)
}

/// Sleeps for at most `period`, until its [`next_multiple`]. Periodic tasks whose periods divide each other thus wake the process
/// together. Needs a tokio runtime with its timer.
pub fn sleep_aligned(period: Duration) -> tokio::time::Sleep {
    tokio::time::sleep_until(next_multiple(period, Duration::ZERO))
}

/// The machine's own clocks. [`Clock::sleep`] needs a tokio runtime with its timer.
#[derive(Clone, Copy, Debug)]
pub struct SystemClock {
    start: Instant,
}

impl SystemClock {
    /// A clock whose [`Clock::elapsed`] starts now.
    pub fn new() -> SystemClock {
        SystemClock { start: Instant::now() }
    }
}

impl Default for SystemClock {
    fn default() -> SystemClock {
        SystemClock::new()
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Nanos {
        match SystemTime::now().duration_since(UNIX_EPOCH) {
            Ok(since) => Nanos::from_parts(since.as_secs() as i64, since.subsec_nanos()),
            Err(before) => Nanos(-(before.duration().as_nanos() as i64)),
        }
    }

    fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    fn sleep(&self, span: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(tokio::time::sleep(span))
    }
}

/// A simulated clock that advances only on request. [`Clock::sleep`] advances it and returns at once.
#[derive(Clone, Debug)]
pub struct SimClock {
    /// The time of day, which can be set.
    now: Arc<AtomicI64>,
    /// The time that has passed, in ns.
    passed: Arc<AtomicU64>,
}

impl SimClock {
    /// A clock that shows `now`.
    pub fn new(now: Nanos) -> SimClock {
        SimClock { now: Arc::new(AtomicI64::new(now.0)), passed: Arc::default() }
    }

    /// Lets time pass.
    pub fn advance(&self, span: Duration) {
        self.passed.fetch_add(span.as_nanos() as u64, Ordering::Relaxed);
        self.set_ahead(span);
    }

    /// Sets the wall clock forward without changing the monotonic time.
    pub fn set_ahead(&self, span: Duration) {
        self.now.fetch_add(span.as_nanos() as i64, Ordering::Relaxed);
    }

    /// Sets the wall clock back without changing the monotonic time.
    pub fn set_back(&self, span: Duration) {
        self.now.fetch_sub(span.as_nanos() as i64, Ordering::Relaxed);
    }
}

impl Clock for SimClock {
    fn now(&self) -> Nanos {
        Nanos(self.now.load(Ordering::Relaxed))
    }

    fn elapsed(&self) -> Duration {
        Duration::from_nanos(self.passed.load(Ordering::Relaxed))
    }

    fn sleep(&self, span: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        self.advance(span);
        Box::pin(std::future::ready(()))
    }
}
