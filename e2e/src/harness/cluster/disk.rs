//! A simulated disk, served by a process of its own for as long as its cluster exists.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use random::Random;

use crate::harness::disk::{Disk, Loss};
use crate::harness::wait;

/// A disk is made within this.
const MADE_WITHIN: Duration = Duration::from_secs(60);

/// The control socket of the disk in a folder.
fn socket(dir: &Path) -> PathBuf {
    dir.join("power.sock")
}

/// Where the filesystem on it lies.
pub fn folder(dir: &Path) -> PathBuf {
    dir.join("disk")
}

/// Serves until it is told to end.
pub fn serve(dir: &Path, bytes: u64) -> anyhow::Result<()> {
    let mut disk = Disk::new(dir, bytes)?;
    let listener = UnixListener::bind(socket(dir)).context("listen")?;
    let last = loop {
        let (stream, _) = listener.accept().context("accept")?;
        let mut line = String::new();
        BufReader::new(&stream).read_line(&mut line).context("read an order")?;
        let done = match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["cut"] => disk.cut(Loss::All, &mut Random::new(0)).map(|cut| cut.lost),
            ["back"] => disk.come_back().map(|()| 0),
            ["hang"] => disk.hang().map(|()| 0),
            ["slow", millis] => {
                disk.slow(Duration::from_millis(millis.parse()?));
                Ok(0)
            }
            ["resume"] => Ok(disk.recover()),
            _ => break stream,
        };
        tell(&stream, done);
    };
    drop(disk);
    tell(&last, Ok(0));
    Ok(())
}

/// Replies to an order; the client may be gone.
fn tell(mut stream: &UnixStream, done: anyhow::Result<u64>) {
    let told = match done {
        Ok(lost) => format!("done {lost}\n"),
        Err(error) => format!("{error:#}\n"),
    };
    let _ = stream.write_all(told.as_bytes());
}

/// Waits until the disk can be used.
pub fn wait(dir: &Path) -> anyhow::Result<()> {
    wait::until(MADE_WITHIN, "a disk", || Ok(socket(dir).exists()))
}

/// Sends an order; answers how many blocks were lost, or how many requests were delayed.
fn order(dir: &Path, word: &str) -> anyhow::Result<u64> {
    let mut stream = UnixStream::connect(socket(dir)).context("reach the disk")?;
    stream.write_all(format!("{word}\n").as_bytes()).context("ask the disk")?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).context("hear the disk")?;
    let lost = line.trim().strip_prefix("done ").and_then(|lost| lost.parse().ok());
    ensure!(lost.is_some(), "the disk does not {word}: {}", line.trim());
    Ok(lost.unwrap_or(0))
}

/// Cuts the power: what was not flushed is lost, and every access fails.
pub fn cut(dir: &Path) -> anyhow::Result<u64> {
    order(dir, "cut")
}

/// Turns the power on again: the disk has what it kept.
pub fn back(dir: &Path) -> anyhow::Result<()> {
    order(dir, "back").map(|_| ())
}

/// Does something while the disks in these directories answer nothing. Fails if one of them was never asked.
pub fn while_disks_hang<T>(dirs: &[PathBuf], what: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
    during("hang", dirs, what)
}

/// The same while each of their requests takes `delay` longer.
pub fn while_disks_are_slow<T>(
    dirs: &[PathBuf],
    delay: Duration,
    what: impl FnOnce() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    during(&format!("slow {}", delay.as_millis()), dirs, what)
}

fn during<T>(fault: &str, dirs: &[PathBuf], what: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let done = dirs.iter().try_for_each(|dir| order(dir, fault).map(drop)).and_then(|()| what());
    let requests: Vec<_> = dirs.iter().map(|dir| order(dir, "resume")).collect();
    let done = done?;
    for count in requests {
        ensure!(count? > 0, "no request has reached a disk during `{fault}`");
    }
    Ok(done)
}

/// Ends the disks of the clusters in a directory, which an interrupted or failed test may have left.
///
/// They must be asked to end. If SIGKILL ends the last process of a mount namespace, the kernel unmounts the filesystem on
/// the disk while that process is exiting, and waits forever for it to serve the writes.
pub fn end_disks(directory: &Path) {
    for entry in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        let line = std::fs::read_to_string(entry.path().join("cmdline")).unwrap_or_default();
        if let [_, "cluster", "disk", dir, ..] = line.split('\0').collect::<Vec<_>>()[..]
            && Path::new(dir).starts_with(directory)
        {
            end(Path::new(dir));
        }
    }
}

/// Ends the process that serves it.
pub fn end(dir: &Path) {
    // It may be gone already.
    let _ = order(dir, "end");
}
