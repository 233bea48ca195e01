//! State that the applications share with the fault injection: when to stop, what was wrong, how long calls took.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context;
use parking_lot::Mutex;

use super::program::Programs;

/// So many errors are kept; what comes later follows from them.
const ERRORS_MAX: usize = 5;

/// State that the applications share with the fault injection.
pub struct World {
    /// Where they work.
    pub mount: PathBuf,
    /// A folder on an ordinary disk.
    pub outside: PathBuf,
    /// Where random choices start from.
    pub seed: u64,
    /// Entries of the big listing.
    pub files: u64,
    stopping: AtomicBool,
    errors: Mutex<Vec<String>>,
    kills: AtomicU64,
    calls: Mutex<Calls>,
    asked: Mutex<Calls>,
    /// They end with the applications.
    pub(super) programs: Programs,
}

/// Calls that run, and the longest that came back.
#[derive(Default)]
struct Calls {
    next: u64,
    began: BTreeMap<u64, Instant>,
    longest: Duration,
}

impl Calls {
    /// The longest since this was asked last. One that still runs counts with its time so far, so that it shows if it
    /// hangs.
    fn take_longest(&mut self) -> Duration {
        let longest = std::mem::take(&mut self.longest);
        self.began.values().map(Instant::elapsed).fold(longest, Duration::max)
    }
}

/// The longest system calls of some time.
#[derive(Clone, Copy, Debug)]
pub struct Pause {
    /// Of all applications, a sync of much data among them.
    pub any: Duration,
    /// Of the latency probe: its lookups wait for nothing but the server.
    pub asked: Duration,
}

impl World {
    /// For applications in `mount`, which is empty; `outside` is a folder that exists on an ordinary disk.
    pub fn new(mount: &Path, outside: &Path, seed: u64, files: u64) -> Arc<World> {
        Arc::new(World {
            mount: mount.to_owned(),
            outside: outside.to_owned(),
            seed,
            files,
            stopping: AtomicBool::new(false),
            errors: Mutex::default(),
            kills: AtomicU64::new(0),
            calls: Mutex::default(),
            asked: Mutex::default(),
            programs: Programs::default(),
        })
    }

    /// Asks all to come to an end.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
    }

    /// Whether all were asked to come to an end.
    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Whether an application has seen something wrong: going on makes no sense.
    pub fn failed(&self) -> bool {
        !self.errors.lock().is_empty()
    }

    /// The server was killed or stopped. Listings that were begun before are read to their end from now on.
    pub fn killed(&self) {
        self.kills.fetch_add(1, Ordering::Release);
    }

    /// How often the server was killed or stopped.
    pub fn kills(&self) -> u64 {
        self.kills.load(Ordering::Acquire)
    }

    /// Makes one or a few system calls and notes how long they took.
    pub fn timed<T>(&self, call: impl FnOnce() -> T) -> T {
        let _timer = Timer::start(&self.calls);
        call()
    }

    /// As [`World::timed`], for the latency probe.
    pub(super) fn asked<T>(&self, call: impl FnOnce() -> T) -> T {
        let _timer = Timer::start(&self.asked);
        call()
    }

    /// How long the longest calls took since this was asked last, those that still run included.
    pub fn take_pause(&self) -> Pause {
        let asked = self.asked.lock().take_longest();
        Pause { any: self.calls.lock().take_longest().max(asked), asked }
    }

    /// Lets the others and the server work, so that two cores do for all.
    pub(super) fn rest(&self) {
        std::thread::sleep(Duration::from_millis(20));
    }

    pub(super) fn fail(&self, error: String) {
        let mut errors = self.errors.lock();
        if errors.len() < ERRORS_MAX {
            errors.push(error);
        }
    }

    pub(super) fn errors(&self) -> Vec<String> {
        self.errors.lock().clone()
    }

    /// A new folder in the mount.
    pub(super) fn folder(&self, name: &str) -> anyhow::Result<PathBuf> {
        let folder = self.mount.join(name);
        fs::create_dir(&folder).with_context(|| format!("make the folder {name}"))?;
        Ok(folder)
    }
}

/// A call that runs.
struct Timer<'a> {
    calls: &'a Mutex<Calls>,
    number: u64,
}

impl Timer<'_> {
    fn start(calls: &Mutex<Calls>) -> Timer<'_> {
        let mut running = calls.lock();
        let number = running.next;
        running.next += 1;
        running.began.insert(number, Instant::now());
        Timer { calls, number }
    }
}

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        let mut calls = self.calls.lock();
        if let Some(began) = calls.began.remove(&self.number) {
            calls.longest = calls.longest.max(began.elapsed());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::Duration;

    use super::World;

    #[test]
    fn the_longest_call_counts_while_it_runs_and_once_after() {
        let world = World::new(Path::new(""), Path::new(""), 1, 0);
        let pause = Duration::from_millis(20);
        world.timed(|| {
            std::thread::sleep(pause);
            assert!(world.take_pause().any >= pause, "it still runs");
        });
        assert!(world.take_pause().any >= pause, "it came back since");
        world.timed(|| ());
        assert!(world.take_pause().any < pause, "that was told");
    }
}
