//! A writer of numbered files, and the count of those that `fsync` has acknowledged.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use random::content;

use crate::harness::wait::until;

/// The sizes of the files in turn: one inside the metadata, one for the intent log, and one that must reach the disks.
const SIZES: [usize; 3] = [2_000, 20_000, 150_000];

/// Keeps the load light.
const PAUSE: Duration = Duration::from_millis(50);

/// The files 0, 1, 2 and so on of one volume.
pub struct Ledger {
    seed: u64,
    synced: Arc<AtomicU64>,
    writer: Option<(Arc<AtomicBool>, JoinHandle<io::Result<()>>)>,
}

fn bytes(seed: u64, number: u64) -> Vec<u8> {
    content(seed << 32 | number, SIZES[number as usize % SIZES.len()])
}

impl Ledger {
    /// A ledger without files.
    pub fn new(seed: u64) -> Ledger {
        Ledger { seed, synced: Arc::default(), writer: None }
    }

    /// How many files were acknowledged.
    pub fn synced(&self) -> u64 {
        self.synced.load(SeqCst)
    }

    /// Starts writing the next files in a directory, unless a writer runs.
    pub fn start(&mut self, dir: PathBuf) {
        let (seed, synced, is_stopped) = (self.seed, Arc::clone(&self.synced), Arc::<AtomicBool>::default());
        let stops = Arc::clone(&is_stopped);
        let write = move || {
            while !stops.load(SeqCst) {
                let number = synced.load(SeqCst);
                let mut file = File::create(dir.join(number.to_string()))?;
                file.write_all(&bytes(seed, number))?;
                file.sync_all()?;
                synced.store(number + 1, SeqCst);
                thread::sleep(PAUSE);
            }
            Ok(())
        };
        self.writer.get_or_insert_with(|| (is_stopped, thread::spawn(write)));
    }

    /// The count at which a file of each size will have been begun and acknowledged from now on.
    pub fn goal(&self) -> u64 {
        self.synced() + 1 + SIZES.len() as u64
    }

    /// Waits until the [goal](Ledger::goal) is reached.
    pub fn advances(&self, within: Duration) -> anyhow::Result<()> {
        let goal = self.goal();
        until(within, "synced more files", || {
            ensure!(!self.has_ended(), "the writer has got an error");
            Ok(self.synced() >= goal)
        })
    }

    fn has_ended(&self) -> bool {
        self.writer.as_ref().is_none_or(|(_, writer)| writer.is_finished())
    }

    /// Waits until the writer ends with an error, and returns whether it has.
    pub fn fails(&mut self, within: Duration) -> bool {
        until(within, "ended", || Ok(self.has_ended())).is_ok() && self.stop().is_err()
    }

    /// Stops the writer, if one runs. Fails if it has had an error.
    pub fn stop(&mut self) -> anyhow::Result<()> {
        let Some((is_stopped, writer)) = self.writer.take() else { return Ok(()) };
        is_stopped.store(true, SeqCst);
        writer.join().map_err(|_| anyhow!("the writer panicked"))?.context("write a file")
    }

    /// Checks every acknowledged file in a directory, and returns their number.
    pub fn check(&self, dir: &Path) -> anyhow::Result<u64> {
        let synced = self.synced();
        for number in 0..synced {
            let read =
                fs::read(dir.join(number.to_string())).with_context(|| format!("read file {number}"))?;
            ensure!(read == bytes(self.seed, number), "file {number} is not what was synced");
        }
        Ok(synced)
    }
}
