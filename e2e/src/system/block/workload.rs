//! Writers on a filesystem that record what they have synced.
//!
//! Several threads each overwrite random parts of a file, half of them with `O_DIRECT`. Each write has a higher version than all
//! before it. After a crash, a page must be no older than its last synced write, and no newer than its last attempted one. Another
//! thread creates, renames and deletes files.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use anyhow::{Context, anyhow, bail, ensure};
use parking_lot::Mutex;
use random::Random;

use super::{DEADLINE, sectors};
use crate::harness::wait;

const WRITERS: usize = 4;
const PAGE: u64 = 4096;

/// The pages of each writer's file.
const PAGES: u64 = 512;

/// The size of the files that come and go, and how many of them exist at a time.
const SMALL_BYTES: u64 = 5 * PAGE;
const SMALL_FILES: usize = 20;

#[derive(Clone, Copy, Default)]
struct Page {
    synced: u64,
    attempted: u64,
}

/// What the filesystem must contain.
#[derive(Clone)]
pub struct Record {
    pages: [Vec<Page>; WRITERS],
    /// The versions of the small files that must exist, which are also their names.
    small_files: BTreeSet<u64>,
    last_version: u64,
    /// The number of syncs of each thread.
    syncs: [u64; WRITERS + 1],
}

impl Record {
    /// What must hold for any moment between this record and a later one.
    pub fn until(mut self, later: &Record) -> Record {
        for (page, later) in self.pages.iter_mut().flatten().zip(later.pages.iter().flatten()) {
            page.attempted = later.attempted;
        }
        self.small_files.retain(|file| later.small_files.contains(file));
        self
    }

    /// Requires that nothing synced is lost, and that nothing else is wrong.
    pub fn verify(&self, dir: &Path) -> anyhow::Result<()> {
        for (writer, pages) in self.pages.iter().enumerate() {
            let allowed = |offset: u64| {
                let page = pages[(offset / PAGE) as usize];
                page.synced..=page.attempted
            };
            sectors::expect_within(&File::open(large_file(dir, writer))?, 0..PAGES * PAGE, allowed)
                .with_context(|| format!("verify the file of writer {writer}"))?;
        }
        self.small_files.iter().try_for_each(|version| {
            let file = File::open(small_file(dir, *version)).map_err(anyhow::Error::from);
            file.and_then(|file| sectors::expect(&file, 0..SMALL_BYTES, *version))
                .with_context(|| format!("verify the small file {version}"))
        })
    }

    fn next_version(&mut self) -> u64 {
        self.last_version += 1;
        self.last_version
    }
}

fn large_file(dir: &Path, writer: usize) -> PathBuf {
    dir.join(format!("large-{writer}"))
}

fn small_file(dir: &Path, version: u64) -> PathBuf {
    dir.join(format!("small-{version}"))
}

/// The record of one filesystem, which outlives its mounts.
pub struct Workload {
    record: Arc<Mutex<Record>>,
    seeds: Random,
}

impl Workload {
    /// Creates the files.
    pub fn create(dir: &Path, seed: u64) -> anyhow::Result<Workload> {
        for writer in 0..WRITERS {
            let file = File::create(large_file(dir, writer))?;
            file.set_len(PAGES * PAGE).and_then(|()| file.sync_all())?;
        }
        File::open(dir)?.sync_all()?;
        let pages = std::array::from_fn(|_| vec![Page::default(); PAGES as usize]);
        let record = Record { pages, small_files: BTreeSet::new(), last_version: 0, syncs: [0; WRITERS + 1] };
        Ok(Workload { record: Arc::new(Mutex::new(record)), seeds: Random::new(seed) })
    }

    /// The record as it is now.
    pub fn record(&self) -> Record {
        self.record.lock().clone()
    }

    /// Starts the threads, and waits until each has synced.
    pub fn start(&mut self, dir: &Path) -> anyhow::Result<Running> {
        let shared =
            Arc::new(Shared { record: self.record.clone(), dir: dir.to_owned(), stops: false.into() });
        let spawn = |number| {
            let (shared, random) = (shared.clone(), Random::new(self.seeds.draw()));
            std::thread::spawn(move || match number {
                WRITERS => shared.replace_files().context("replace small files"),
                _ => shared.overwrite(number, random).with_context(|| format!("writer {number}")),
            })
        };
        let mut running = Running { threads: (0..=WRITERS).map(spawn).collect(), shared };
        running.await_progress().map(|()| running)
    }
}

struct Shared {
    record: Arc<Mutex<Record>>,
    dir: PathBuf,
    stops: AtomicBool,
}

impl Shared {
    fn overwrite(&self, writer: usize, mut random: Random) -> anyhow::Result<()> {
        let flags = if writer.is_multiple_of(2) { libc::O_DIRECT } else { 0 };
        let file =
            File::options().read(true).write(true).custom_flags(flags).open(large_file(&self.dir, writer))?;
        let bytes = |pages: &Range<usize>| pages.start as u64 * PAGE..pages.end as u64 * PAGE;
        while !self.stops.load(Ordering::Relaxed) {
            let mut unsynced = Vec::new();
            for _ in 0..=random.below(4) {
                let (first, count) = (random.below(PAGES), random.pick(&[1, 1, 2, 5, 16, 40]));
                let pages = first as usize..PAGES.min(first + count) as usize;
                let version = self.record.lock().next_version();
                self.record.lock().pages[writer][pages.clone()]
                    .iter_mut()
                    .for_each(|page| page.attempted = version);
                sectors::write(&file, bytes(&pages), version).context("write")?;
                unsynced.push((pages, version));
            }
            if let Some((pages, version)) = unsynced.last() {
                sectors::expect(&file, bytes(pages), *version)?;
            }
            file.sync_data().context("sync")?;
            let mut record = self.record.lock();
            for (pages, version) in unsynced {
                record.pages[writer][pages].iter_mut().for_each(|page| page.synced = version);
            }
            record.syncs[writer] += 1;
        }
        Ok(())
    }

    fn replace_files(&self) -> anyhow::Result<()> {
        let (dir, temporary) = (File::open(&self.dir)?, self.dir.join("new"));
        while !self.stops.load(Ordering::Relaxed) {
            let (file, version) = (File::create(&temporary)?, self.record.lock().next_version());
            sectors::write(&file, 0..SMALL_BYTES, version).and_then(|()| file.sync_all())?;
            fs::rename(&temporary, small_file(&self.dir, version)).and_then(|()| dir.sync_all())?;
            let mut record = self.record.lock();
            record.small_files.insert(version);
            record.syncs[WRITERS] += 1;
            let oldest =
                if record.small_files.len() > SMALL_FILES { record.small_files.pop_first() } else { None };
            drop(record);
            oldest.into_iter().try_for_each(|version| fs::remove_file(small_file(&self.dir, version)))?;
        }
        Ok(())
    }
}

/// The running threads. Each ends at its first error. Dropping this stops them, and ignores their errors.
pub struct Running {
    threads: Vec<JoinHandle<anyhow::Result<()>>>,
    shared: Arc<Shared>,
}

impl Running {
    /// Waits until each thread has started and completed another sync. Fails if a thread has failed.
    pub fn await_progress(&mut self) -> anyhow::Result<()> {
        let before = self.shared.record.lock().syncs;
        wait::until(DEADLINE, "saw all writers sync", || {
            if self.threads.iter().any(JoinHandle::is_finished) {
                self.join()?;
                bail!("a writer has ended");
            }
            Ok(self.shared.record.lock().syncs.iter().zip(before).all(|(now, before)| *now >= before + 2))
        })
    }

    /// Stops the threads, none of which may have failed.
    pub fn stop(mut self) -> anyhow::Result<()> {
        self.join()
    }

    /// Waits until all threads have failed, as they must once their device is dead.
    pub fn await_failure(mut self) -> anyhow::Result<()> {
        wait::until(DEADLINE, "saw all writers fail", || {
            Ok(self.threads.iter().all(JoinHandle::is_finished))
        })?;
        ensure!(self.join().is_err(), "the writers have ended without an error");
        Ok(())
    }

    fn join(&mut self) -> anyhow::Result<()> {
        self.shared.stops.store(true, Ordering::Relaxed);
        let join =
            |thread: JoinHandle<_>| thread.join().unwrap_or_else(|_| Err(anyhow!("a writer panicked")));
        let results: Vec<anyhow::Result<()>> = self.threads.drain(..).map(join).collect();
        results.into_iter().collect()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.join();
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use super::{PAGE, Page, Workload, large_file, sectors, small_file};

    #[test]
    fn only_unsynced_writes_may_be_lost() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let mut record = Workload::create(dir.path(), 1)?.record();
        record.pages[1][0] = Page { synced: 2, attempted: 3 };
        let file = File::options().write(true).open(large_file(dir.path(), 1))?;
        for (version, is_allowed) in [(0, false), (1, false), (4, false), (2, true), (3, true)] {
            sectors::write(&file, 0..PAGE, version)?;
            assert_eq!(record.verify(dir.path()).is_ok(), is_allowed, "version {version}");
        }
        record.small_files.insert(7);
        fs::write(small_file(dir.path(), 7), "")?;
        assert!(record.verify(dir.path()).is_err());
        Ok(())
    }
}
