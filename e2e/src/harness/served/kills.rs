//! Repeated kills of an engine.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::thread::JoinHandle;
use std::time::Duration;

use super::{STOP_MAX, processes};

/// Kills the engine of a data directory time after time, until it is dropped or [ended](Kills::end).
pub struct Kills {
    count: Arc<AtomicU64>,
    stop: SyncSender<()>,
    thread: JoinHandle<anyhow::Result<()>>,
}

impl Kills {
    /// Begins with a pause of `every`.
    pub fn begin(data: &Path, every: Duration) -> Kills {
        let (stop, stopped) = mpsc::sync_channel::<()>(0);
        let count = Arc::new(AtomicU64::new(0));
        let (data, killed): (PathBuf, _) = (data.to_owned(), Arc::clone(&count));
        let thread = std::thread::spawn(move || {
            while stopped.recv_timeout(every) == Err(RecvTimeoutError::Timeout) {
                if let Some(engine) = processes::engines(&data).last() {
                    engine.kill(STOP_MAX)?;
                    killed.fetch_add(1, Ordering::Relaxed);
                }
            }
            Ok(())
        });
        Kills { count, stop, thread }
    }

    /// How many kills there were.
    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Ends, and tells how many there were.
    pub fn end(self) -> anyhow::Result<u64> {
        let Kills { count, stop, thread } = self;
        drop(stop);
        thread.join().expect("a thread that kills does not panic")?;
        Ok(count.load(Ordering::Relaxed))
    }
}
