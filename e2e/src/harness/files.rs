//! Files whose content can be verified, and their readers and writers.
//!
//! Content is cut from one pool of random bytes. Writers and readers therefore only copy and compare, which is fast in any build.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use random::Random;
use rustix::fs::{Advice, fadvise};

const MIB: u64 = 1 << 20;

/// The size of small reads and writes.
pub const BLOCK: u64 = 4_096;

/// Content repeats after so many bytes. The number is odd, so the blocks of a file below 4 GiB all differ.
const PERIOD: u64 = MIB + 7;

static POOL: LazyLock<Vec<u8>> = LazyLock::new(|| random::content(1, PERIOD as usize).repeat(2));

/// The bytes of a range of at most 1 MiB.
fn content(seed: u64, range: &Range<u64>) -> &'static [u8] {
    let start = (Random::new(seed).below(PERIOD) + range.start) % PERIOD;
    &POOL[start as usize..][..(range.end - range.start) as usize]
}

fn pieces(range: Range<u64>, size: u64) -> impl Iterator<Item = Range<u64>> {
    range.clone().step_by(size as usize).map(move |start| start..range.end.min(start + size))
}

/// How much was read or written, and in what time.
#[derive(Clone, Copy)]
pub struct Moved {
    pub bytes: u64,
    pub time: Duration,
}

impl Moved {
    /// In MB/s.
    pub fn rate(self) -> f64 {
        self.bytes as f64 / 1e6 / self.time.as_secs_f64()
    }

    /// In GiB.
    pub fn gib(self) -> f64 {
        self.bytes as f64 / (1_u64 << 30) as f64
    }
}

/// The description of a file.
#[derive(Clone)]
pub struct TestFile {
    /// Its path below a mount.
    pub name: PathBuf,
    pub bytes: u64,
    seed: u64,
    /// The blocks that are overwritten, in order, and the same as a flag for each block. Both are empty for most files.
    updates: Vec<u64>,
    is_updated: Vec<bool>,
}

impl TestFile {
    /// Files of one size in a directory of their own.
    pub fn set(dir: &str, count: u64, bytes: u64) -> Vec<TestFile> {
        let first = checksum::crc32c(dir.as_bytes()).into();
        let file = |(number, seed)| TestFile {
            name: format!("{dir}/{number}").into(),
            bytes,
            seed,
            updates: Vec::new(),
            is_updated: Vec::new(),
        };
        (0..count).zip(first..).map(file).collect()
    }

    /// Opens it for reading.
    pub fn open(&self, mount: &Path) -> anyhow::Result<File> {
        File::open(mount.join(&self.name)).with_context(|| format!("open {}", self.name.display()))
    }

    /// Opens it without the kernel's read-ahead.
    pub fn open_for_blocks(&self, mount: &Path) -> anyhow::Result<File> {
        let file = self.open(mount)?;
        fadvise(&file, 0, None, Advice::Random)?;
        Ok(file)
    }

    /// Writes it in pieces of 1 MiB, without a sync.
    pub fn create(&self, mount: &Path) -> anyhow::Result<File> {
        let path = mount.join(&self.name);
        fs::create_dir_all(path.parent().context("a file has a directory")?)?;
        let mut file = File::create(&path).with_context(|| format!("create {}", path.display()))?;
        pieces(0..self.bytes, MIB).try_for_each(|range| file.write_all(content(self.seed, &range)))?;
        Ok(file)
    }

    /// Chooses random blocks that `update` overwrites. Readers expect their new content from now on.
    pub fn plan_updates(&mut self, writes: u64) {
        let (blocks, mut random) = (self.bytes / BLOCK, Random::new(self.seed));
        self.updates = (0..writes).map(|_| random.below(blocks)).collect();
        self.is_updated = vec![false; blocks as usize];
        self.updates.iter().for_each(|block| self.is_updated[*block as usize] = true);
    }

    /// Overwrites those blocks, and syncs once.
    pub fn update(&self, mount: &Path) -> anyhow::Result<()> {
        let file = File::options().write(true).open(mount.join(&self.name))?;
        for range in self.updates.iter().map(|block| block * BLOCK..(block + 1) * BLOCK) {
            file.write_all_at(content(!self.seed, &range), range.start)?;
        }
        Ok(file.sync_all()?)
    }

    /// Reads at most 1 MiB from a block's start, and verifies it.
    pub fn read_at(&self, file: &File, offset: u64, buffer: &mut [u8]) -> anyhow::Result<()> {
        file.read_exact_at(buffer, offset).with_context(|| format!("read {}", self.name.display()))?;
        let size = if self.is_updated.is_empty() { MIB } else { BLOCK };
        for (range, read) in
            pieces(offset..offset + buffer.len() as u64, size).zip(buffer.chunks(size as usize))
        {
            let is_updated = self.is_updated.get((range.start / BLOCK) as usize) == Some(&true);
            let expected = content(if is_updated { !self.seed } else { self.seed }, &range);
            ensure!(read == expected, "{} has wrong bytes in {range:?}", self.name.display());
        }
        Ok(())
    }
}

/// Lets some threads take the files in order. `work` gets a buffer of its thread, and returns the bytes that it moved.
fn in_threads(
    files: &[TestFile],
    threads: usize,
    work: impl Fn(&TestFile, &mut [u8]) -> anyhow::Result<u64> + Sync,
) -> anyhow::Result<Moved> {
    LazyLock::force(&POOL);
    let (next, began) = (AtomicUsize::new(0), Instant::now());
    let worker = || {
        let mut buffer = vec![0; MIB as usize];
        let mine = std::iter::from_fn(|| files.get(next.fetch_add(1, Relaxed)));
        mine.map(|file| work(file, &mut buffer)).sum::<anyhow::Result<u64>>()
    };
    let bytes = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(worker)).collect();
        threads.into_iter().map(|thread| thread.join().expect("no panic")).sum::<anyhow::Result<u64>>()
    })?;
    Ok(Moved { bytes, time: began.elapsed() })
}

/// Puts files into the random order of this seed.
pub fn shuffle(files: &mut [TestFile], seed: u64) {
    let mut random = Random::new(seed);
    files.sort_by_cached_key(|_| random.draw());
}

/// Writes and syncs each file.
pub fn write(mount: &Path, files: &[TestFile], threads: usize) -> anyhow::Result<Moved> {
    in_threads(files, threads, |file, _| Ok(file.create(mount)?.sync_all().map(|()| file.bytes)?))
}

/// Reads and verifies files from front to back, in pieces of 1 MiB. No read begins after `limit`.
pub fn read(mount: &Path, files: &[TestFile], threads: usize, limit: Duration) -> anyhow::Result<Moved> {
    let began = Instant::now();
    in_threads(files, threads, |file, buffer| {
        if began.elapsed() >= limit {
            return Ok(0);
        }
        let (opened, mut bytes) = (file.open(mount)?, 0);
        for range in pieces(0..file.bytes, MIB).take_while(|_| began.elapsed() < limit) {
            file.read_at(&opened, range.start, &mut buffer[..(range.end - range.start) as usize])?;
            bytes = range.end;
        }
        Ok(bytes)
    })
}

/// Removes the directory of a set, and makes that durable, so that it does not happen during another subject's turn.
pub fn remove(mount: &Path, files: &[TestFile]) -> anyhow::Result<()> {
    let dir = files.first().and_then(|file| file.name.parent()).context("a set has a directory")?;
    fs::remove_dir_all(mount.join(dir)).with_context(|| format!("remove {}", dir.display()))?;
    Ok(File::open(mount)?.sync_all()?)
}

/// Drops all files below a directory from the kernel's page cache. Only clean pages can be dropped, so it syncs first.
pub fn evict(dir: &Path) -> anyhow::Result<()> {
    rustix::fs::syncfs(File::open(dir)?)?;
    let mut pending = vec![dir.to_owned()];
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(&dir)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                pending.push(entry.path());
                continue;
            }
            match File::open(entry.path()) {
                // A running cache renames and deletes its files.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                file => fadvise(file?, 0, None, Advice::DontNeed)?,
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_update_another_file_and_a_wrong_byte_are_noticed() {
        let dir = tempfile::tempdir().expect("a directory");
        let (mount, mut files) = (dir.path(), TestFile::set("a", 2, 2 * MIB + BLOCK));
        let check = |files: &[TestFile]| read(mount, files, 2, Duration::MAX).map(|moved| moved.bytes);
        let written = write(mount, &files, 2).expect("written");
        files[0].plan_updates(20);
        files[0].update(mount).expect("updated");
        assert_eq!(check(&files).expect("intact"), written.bytes);
        assert_eq!(read(mount, &files, 1, Duration::ZERO).expect("stopped").bytes, 0);

        files[0].create(mount).expect("written again");
        assert!(check(&files[..1]).is_err());
        fs::copy(mount.join("a/0"), mount.join("a/1")).expect("copied");
        assert!(check(&files[1..]).is_err());
        files[1].create(mount).and_then(|file| Ok(file.write_all_at(&[0], 2 * MIB + 9)?)).expect("changed");
        assert!(check(&files[1..]).is_err());
    }
}
