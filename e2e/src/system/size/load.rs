//! Steady small syncs, like those of a database's log.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

/// The places of a file that are overwritten in turn.
const PLACES: u64 = 16;

/// A file that is overwritten and synced at a steady rate.
pub struct Syncs {
    file: File,
    data: Vec<u8>,
    interval: Duration,
    done: u64,
}

impl Syncs {
    pub fn new(path: &Path, bytes: usize, interval: Duration) -> anyhow::Result<Syncs> {
        let file = File::create(path).with_context(|| format!("create {}", path.display()))?;
        Ok(Syncs { file, data: random::content(0, bytes), interval, done: 0 })
    }

    /// Writes, syncs, and sleeps for the rest of the interval. Returns how long the write and the sync took.
    pub fn sync(&mut self) -> anyhow::Result<Duration> {
        let began = Instant::now();
        self.file.write_all_at(&self.data, self.done % PLACES * self.data.len() as u64).context("write")?;
        self.file.sync_data().context("sync")?;
        self.done += 1;
        let took = began.elapsed();
        sleep(self.interval.saturating_sub(took));
        Ok(took)
    }

    /// Continues in a thread.
    pub fn spawn(mut self) -> Load {
        let shared = Arc::new(Shared::default());
        let own = Arc::clone(&shared);
        let thread = std::thread::spawn(move || {
            while !own.stops.load(Ordering::Relaxed) {
                own.longest_ms.fetch_max(self.sync()?.as_millis() as u64, Ordering::Relaxed);
                own.syncs.fetch_add(1, Ordering::Relaxed);
            }
            Ok(())
        });
        Load { shared, thread: Some(thread) }
    }
}

#[derive(Default)]
struct Shared {
    stops: AtomicBool,
    syncs: AtomicU64,
    longest_ms: AtomicU64,
}

/// Syncs in the background. Dropping it tells them to stop.
pub struct Load {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<anyhow::Result<()>>>,
}

impl Load {
    /// The syncs so far, or the error that has ended them.
    pub fn syncs(&mut self) -> anyhow::Result<u64> {
        if self.thread.as_ref().is_some_and(JoinHandle::is_finished) {
            self.join()?;
        }
        ensure!(self.thread.is_some(), "the load has ended");
        Ok(self.shared.syncs.load(Ordering::Relaxed))
    }

    /// The longest sync since the last call.
    pub fn take_longest(&self) -> Duration {
        Duration::from_millis(self.shared.longest_ms.swap(0, Ordering::Relaxed))
    }

    pub fn stop(mut self) -> anyhow::Result<()> {
        self.shared.stops.store(true, Ordering::Relaxed);
        self.join()
    }

    fn join(&mut self) -> anyhow::Result<()> {
        let ended = self.thread.take().map_or(Ok(()), |thread| thread.join().expect("the load has panicked"));
        ended.context("the load has failed")
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.shared.stops.store(true, Ordering::Relaxed);
    }
}
