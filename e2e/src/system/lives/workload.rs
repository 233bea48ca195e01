//! A workload that uses a mount all the time, and fails on any error or hang.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};

/// It makes progress within this, whatever is being started.
const ON_WITHIN: Duration = Duration::from_secs(30);

/// Makes, writes, reads and removes files of its own.
pub struct Workload {
    rounds: Arc<AtomicU64>,
    ends: Arc<AtomicBool>,
    thread: JoinHandle<anyhow::Result<()>>,
}

impl Workload {
    /// Begins in a folder of its own.
    pub fn start(mount: &Path) -> anyhow::Result<Workload> {
        let folder = mount.join("workload");
        fs::create_dir(&folder).context("make a folder")?;
        let (rounds, ends) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let (counted, told) = (rounds.clone(), ends.clone());
        let thread = std::thread::spawn(move || {
            while !told.load(Ordering::Acquire) {
                round(&folder, counted.load(Ordering::Relaxed))?;
                counted.fetch_add(1, Ordering::Release);
            }
            Ok(())
        });
        Ok(Workload { rounds, ends, thread })
    }

    /// Waits until it has begun and finished a round from now on.
    pub fn makes_progress(&self) -> anyhow::Result<()> {
        let (before, began) = (self.rounds.load(Ordering::Acquire), Instant::now());
        while self.rounds.load(Ordering::Acquire) < before + 2 {
            if self.thread.is_finished() {
                bail!("the workload saw an error");
            }
            ensure!(began.elapsed() < ON_WITHIN, "the mount does not answer for {ON_WITHIN:?}");
            std::thread::sleep(Duration::from_millis(2));
        }
        Ok(())
    }

    /// Ends, and says if anything was wrong.
    pub fn end(self) -> anyhow::Result<()> {
        self.ends.store(true, Ordering::Release);
        match self.thread.join() {
            Ok(done) => done,
            Err(_) => bail!("the workload panicked"),
        }
    }
}

fn round(folder: &Path, number: u64) -> anyhow::Result<()> {
    let path: PathBuf = folder.join(format!("file-{number}"));
    let text = number.to_string();
    let file = fs::File::options().read(true).write(true).create_new(true).open(&path);
    let file = file.context("make a file")?;
    file.write_all_at(text.as_bytes(), 0).context("write")?;
    let mut read = vec![0; text.len()];
    file.read_exact_at(&mut read, 0).context("read")?;
    ensure!(read == text.as_bytes(), "it reads other bytes than it wrote");
    drop(file);
    fs::remove_file(&path).context("remove it")?;
    ensure!(!path.exists(), "what was removed is there");
    Ok(())
}
