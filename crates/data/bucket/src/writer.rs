//! What tells a process from a copy of itself.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Instant, SystemTime};

use uuid::Uuid;

/// The process in which a bucket sync runs.
#[derive(Clone)]
pub struct Writer {
    /// Identifies the data directory until the machine restarts. Only one process runs in a place, so a bucket sync that finds its own
    /// place in the owner need not ask whether that writer still runs.
    pub place: u64,
    /// The process has followed the previous leader, so it is not part of a copy that has just been started.
    pub is_successor: bool,
    /// Draws a random number. Two clones of a running machine must draw different ones.
    pub entropy: Arc<dyn Fn() -> u64 + Send + Sync>,
}

impl Writer {
    /// The process that runs on a data directory.
    pub fn of_directory(data: &Path, is_successor: bool) -> Writer {
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id");
        let place = match (boot, fs::metadata(data)) {
            (Ok(boot), Ok(directory)) => hash((boot, directory.dev(), directory.ino())),
            _ => hash(Uuid::new_v4()),
        };
        // The kernel of a clone may not have reseeded its generator yet. The clocks differ in their nanoseconds even then.
        let entropy = Arc::new(|| hash((Uuid::new_v4(), SystemTime::now(), Instant::now())));
        Writer { place, is_successor, entropy }
    }

    /// A writer for simulations, whose numbers follow from `seed`. Each bucket sync needs a seed of its own.
    pub fn seeded(place: u64, seed: u64) -> Writer {
        let draws = AtomicU64::new(0);
        let entropy = Arc::new(move || hash((seed, draws.fetch_add(1, Ordering::Relaxed))));
        Writer { place, is_successor: false, entropy }
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
