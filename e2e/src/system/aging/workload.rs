//! The applications that age a volume. Each page that they write has a *stamp* of its own, from which its bytes follow.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use random::{Random, content};
use rustix::fs::{FallocateFlags, fallocate};
use types::BLOCK;

/// The pages that are written between two syncs.
const COMMIT: usize = 64;

/// The pages of a small file, and the logs that are kept.
const SMALL: usize = 3;
const LOGS: usize = 10;

const HOLE: u64 = 0;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Workload {
    /// Overwrites single pages of one file. If skewed, nine in ten go to a tenth of the file.
    Database { is_skewed: bool },
    /// The same in the file of a block volume, which also discards a fiftieth each day.
    Disk { is_skewed: bool },
    /// Writes a new log each day in small appends, and deletes the oldest.
    Log,
    /// Replaces small files.
    Tree,
}

/// The stamps of the pages of each file.
#[derive(Clone, Default)]
pub struct Files(BTreeMap<String, Vec<u64>>);

impl Files {
    pub fn stamps(&self) -> impl Iterator<Item = u64> {
        self.0.values().flatten().copied().filter(|stamp| *stamp != HOLE)
    }

    /// Compares every byte, and the names.
    pub fn are_in(&self, dir: &Path) -> anyhow::Result<()> {
        let count = fs::read_dir(dir)?.count();
        ensure!(count == self.0.len(), "{} has {count} files, not {}", dir.display(), self.0.len());
        for (name, stamps) in &self.0 {
            let path = dir.join(name);
            let bytes = fs::read(&path).with_context(|| format!("read {}", path.display()))?;
            ensure!(bytes.len() == stamps.len() * BLOCK as usize, "{} has the wrong size", path.display());
            let wrong =
                bytes.chunks(BLOCK as usize).zip(stamps).position(|(bytes, stamp)| bytes != page(*stamp));
            ensure!(wrong.is_none(), "page {wrong:?} of {} is wrong", path.display());
        }
        Ok(())
    }
}

fn page(stamp: u64) -> Vec<u8> {
    if stamp == HOLE { vec![0; BLOCK as usize] } else { content(stamp, BLOCK as usize) }
}

/// One application in one directory.
pub struct Application {
    pub workload: Workload,
    pub files: Files,
    /// The bytes that it has written or discarded after its first fill.
    pub changed: u64,
    dir: PathBuf,
    pages: usize,
    day: usize,
    random: Random,
}

impl Application {
    /// Fills the directory with this many bytes.
    pub fn start(workload: Workload, dir: PathBuf, bytes: u64, seed: u64) -> io::Result<Application> {
        let (pages, random) = ((bytes / BLOCK) as usize, Random::new(seed));
        let mut new =
            Application { workload, files: Files::default(), changed: 0, dir, pages, day: 0, random };
        match workload {
            Workload::Database { .. } | Workload::Disk { .. } => {
                new.write_run(new.only_file(), 0..pages, 256)?
            }
            Workload::Log => (0..LOGS).try_for_each(|_| new.play_day())?,
            Workload::Tree => (0..pages / SMALL).try_for_each(|file| new.replace(file))?,
        }
        Ok(Application { changed: 0, ..new })
    }

    fn only_file(&self) -> &'static str {
        if matches!(self.workload, Workload::Disk { .. }) { "disk.img" } else { "table" }
    }

    pub fn play_day(&mut self) -> io::Result<()> {
        self.day += 1;
        match self.workload {
            Workload::Database { is_skewed } => self.overwrite(self.pages / 10, is_skewed),
            Workload::Disk { is_skewed } => {
                let start = self.below(self.pages - self.pages / 50);
                self.discard(start..start + self.pages / 50)?;
                self.overwrite(self.pages / 10, is_skewed)
            }
            Workload::Log => {
                self.write_run(&format!("log-{}", self.day), 0..self.pages / LOGS, 2)?;
                let old = format!("log-{}", self.day.saturating_sub(LOGS));
                self.files.0.remove(&old).map_or(Ok(()), |_| fs::remove_file(self.dir.join(old)))
            }
            Workload::Tree => (0..self.pages / SMALL / 10).try_for_each(|_| {
                let file = self.below(self.pages / SMALL);
                self.replace(file)
            }),
        }
    }

    /// Overwrites random pages of a database or a disk.
    pub fn overwrite(&mut self, pages: usize, is_skewed: bool) -> io::Result<()> {
        let (name, file) = (self.only_file(), self.open(self.only_file())?);
        for done in 1..=pages {
            let is_hot = is_skewed && self.random.percent(90);
            let at = self.below(if is_hot { self.pages / 10 } else { self.pages });
            self.write(name, &file, at..at + 1)?;
            if done % COMMIT == 0 {
                file.sync_data()?;
            }
        }
        file.sync_data()
    }

    pub fn discard(&mut self, pages: Range<usize>) -> io::Result<()> {
        let (name, len) = (self.only_file(), pages.len() as u64 * BLOCK);
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        fallocate(self.open(name)?, flags, pages.start as u64 * BLOCK, len)?;
        self.files.0.entry(name.to_owned()).or_default()[pages].fill(HOLE);
        self.changed += len;
        Ok(())
    }

    fn replace(&mut self, file: usize) -> io::Result<()> {
        let (name, temporary) = (format!("file-{file}"), "new");
        self.write(temporary, &self.open(temporary)?, 0..SMALL)?;
        let stamps = self.files.0.remove(temporary).unwrap_or_default();
        fs::rename(self.dir.join(temporary), self.dir.join(&name))?;
        self.files.0.insert(name, stamps);
        Ok(())
    }

    /// Writes pages in order, with a sync after each `step` of them.
    fn write_run(&mut self, name: &str, pages: Range<usize>, step: usize) -> io::Result<()> {
        let file = self.open(name)?;
        pages.clone().step_by(step).try_for_each(|at| {
            self.write(name, &file, at..pages.end.min(at + step)).and_then(|()| file.sync_data())
        })
    }

    fn write(&mut self, name: &str, file: &File, pages: Range<usize>) -> io::Result<()> {
        let stamps = Vec::from_iter(pages.clone().map(|_| self.random.draw() | 1));
        file.write_all_at(
            &Vec::from_iter(stamps.iter().copied().map(page)).concat(),
            pages.start as u64 * BLOCK,
        )?;
        self.changed += pages.len() as u64 * BLOCK;
        let all = self.files.0.entry(name.to_owned()).or_default();
        all.resize(all.len().max(pages.end), HOLE);
        all[pages].copy_from_slice(&stamps);
        Ok(())
    }

    fn open(&self, name: &str) -> io::Result<File> {
        File::options()
            .write(true)
            .create(!self.dir.join(name).exists())
            .truncate(false)
            .open(self.dir.join(name))
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random.below(bound as u64) as usize
    }

    /// The headers of whole small files, which no bound includes, for each byte of data.
    pub fn header_share(&self) -> f64 {
        if self.workload == Workload::Tree { 1.0 / SMALL as f64 } else { 0.0 }
    }
}
