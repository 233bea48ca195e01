//! The work of each row.

pub(crate) mod cold;
pub(crate) mod list;
pub(crate) mod names;
pub(crate) mod parallel;
mod pattern;
pub(crate) mod pgbench;
mod postgres;
pub(crate) mod read;
pub(crate) mod sqlite;
pub(crate) mod sync;
pub(crate) mod untar;

use std::fs::File;
use std::time::{Duration, Instant};

use random::Random;
use rustix::fs::{Advice, fadvise};

use crate::row::Done;

/// The unit of most reads and writes.
pub(crate) const BLOCK: usize = 4096;

/// How many per second.
pub(crate) fn rate(count: u64, took: Duration) -> f64 {
    count as f64 / took.as_secs_f64().max(1e-9)
}

/// How long something took.
pub(crate) fn timed(work: impl FnOnce() -> Done<()>) -> Done<Duration> {
    let start = Instant::now();
    work()?;
    Ok(start.elapsed())
}

/// Drops a file from the kernel's page cache. The file must be synced, because dirty pages stay.
pub(crate) fn drop_pages(file: &File) -> Done<()> {
    Ok(fadvise(file, 0, None, Advice::DontNeed)?)
}

/// Numbers that are the same in every run.
pub(crate) struct Numbers(Random);

impl Numbers {
    pub(crate) fn new(seed: u64) -> Numbers {
        Numbers(Random::new(seed))
    }

    /// A number below `end`, which is not 0.
    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.0.below(end)
    }

    /// So many bytes that do not compress.
    pub(crate) fn bytes(&mut self, len: usize) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(len + 8);
        while bytes.len() < len {
            bytes.extend_from_slice(&self.0.draw().to_le_bytes());
        }
        bytes.truncate(len);
        bytes
    }
}
