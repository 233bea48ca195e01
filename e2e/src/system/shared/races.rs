//! Programs that meet another node's changes or a failover, and must notice neither: no `ESTALE`, and no zeros that nobody wrote.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use random::Random;
use rustix::fs::{CWD, OFlags, RenameFlags, renameat_with};
use rustix::mount::{MountFlags, UnmountFlags};

use super::nodes::{Case, kill_engine, mounts};
use crate::harness::cluster::Lab;
use crate::system::Run;
use crate::system::coherence::each;

/// The cases. They use the first two clients.
pub const ALL: &[Case] = &[
    ("files are created beside a log that another node appends to", creators),
    ("an overlay notices neither a failover nor a rename above its layers", overlay),
    ("a directory that another node has moved can be moved on after a failover", moved_directory),
    ("paths are followed while two nodes move their directories", moving_directories),
    ("a reader gets no zeros from a file that another node rewrites", rewritten),
];

/// A new directory, as the first two clients see it.
fn folder(lab: &Lab, name: &str) -> anyhow::Result<[PathBuf; 2]> {
    let dirs = [0, 1].map(|client| mounts(lab)[client].join(name));
    fs::create_dir(&dirs[0]).context("make a directory")?;
    Ok(dirs)
}

fn append(path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    let appended =
        File::options().append(true).create(true).open(path).and_then(|mut file| file.write_all(bytes));
    appended.with_context(|| format!("append to {}", path.display()))
}

/// The appender recalls the log's name while the creators hold the directory's lock.
fn creators(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    const CREATORS: u64 = 4;
    for job in 0..run.count(25, 400) {
        let [one, other] = folder(lab, &format!("job-{job}"))?;
        append(&one.join("log"), &[1; 5_000])?;
        let ended = AtomicU64::new(0);
        each(0..CREATORS as usize + 1, |worker| {
            while worker == 0 && ended.load(Ordering::Relaxed) < CREATORS {
                append(&one.join("log"), &[1; 5_000])?;
            }
            let create = |part| {
                File::open(other.join("log")).context("open the log")?;
                File::create(other.join(format!("result-{worker}-{part}"))).map(drop).context("create a file")
            };
            let created = (0..3).try_for_each(create);
            ended.fetch_add(1, Ordering::Relaxed);
            created
        })?;
    }
    Ok(())
}

fn overlay(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let ([one, other], root) = (folder(lab, "overlay")?, run.scratch("shared-overlay")?);
    let [lower, upper, work] = ["lower", "upper", "work"].map(|layer| one.join("store").join(layer));
    [&lower.join("etc"), &upper, &work].into_iter().try_for_each(fs::create_dir_all)?;
    (0..60).try_for_each(|file| fs::write(lower.join(format!("etc/{file}")), "old "))?;
    let options =
        format!("lowerdir={},upperdir={},workdir={}", lower.display(), upper.display(), work.display());
    rustix::mount::mount(
        "overlay",
        &root,
        "overlay",
        MountFlags::empty(),
        &*std::ffi::CString::new(options)?,
    )
    .context("mount an overlay")?;
    let edited = (0..60).try_for_each(|file| {
        match file {
            10 | 40 => kill_engine(lab, 0)?,
            25 => {
                fs::rename(other.join("store"), other.join("renamed")).context("rename above the layers")?
            }
            _ => {}
        }
        let [old, new] = ["", ".new"].map(|suffix| root.join(format!("etc/{file}{suffix}")));
        append(&old, b"new")?;
        // A new thread, of which the engine knows nothing.
        each(0..1, |_| fs::rename(&old, &new).context("rename in the overlay"))?;
        append(&root.join("etc/log"), b"line\n")?;
        ensure!(fs::read_to_string(&new)? == "old new", "{} has other bytes", new.display());
        std::thread::sleep(Duration::from_millis(50));
        Ok(())
    });
    rustix::mount::unmount(&root, UnmountFlags::DETACH).context("unmount the overlay")?;
    edited
}

fn moved_directory(_: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let [one, other] = folder(lab, "moved")?;
    ["p/moved", "p/staying", "q"].into_iter().try_for_each(|dir| fs::create_dir_all(one.join(dir)))?;
    let (_moved, staying) = (File::open(one.join("p/moved"))?, File::open(one.join("p/staying"))?);
    fs::rename(other.join("p/moved"), other.join("q/moved")).context("move it on the other node")?;
    kill_engine(lab, 0)?;
    fs::rename(one.join("q/moved"), one.join("moved")).context("move it on")?;
    fs::rename(one.join("p/staying"), one.join("q/staying")).context("move the other directory")?;
    fs::metadata(one.join("q/staying"))?;
    let path = fs::read_link(format!("/proc/self/fd/{}", staying.as_raw_fd()))?;
    ensure!(path == one.join("q/staying"), "an open directory has the path {}", path.display());
    Ok(())
}

/// Nothing is removed, so a call can only miss a name or find it taken.
fn moving_directories(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let roots = folder(lab, "moving")?;
    for dir in ["p/x", "q/y"].map(|dir| roots[0].join(dir)) {
        fs::create_dir_all(dir.join("below"))?;
        fs::write(dir.join("below/file"), "text")?;
    }
    let (end, moves) = (Instant::now() + Duration::from_secs(run.count(8, 120)), AtomicU64::new(0));
    each(0..10, |worker| {
        let (root, mut random) = (&roots[worker % 2], Random::new(run.seed + worker as u64));
        while Instant::now() < end {
            let [one, other] = [(); 2].map(|()| root.join(random.pick(&["p/x", "p/y", "q/x", "q/y"])));
            let flags = random.pick(&[RenameFlags::NOREPLACE, RenameFlags::EXCHANGE]);
            let called = match worker / 2 {
                0 => fs::read(one.join("below/file")).map(drop),
                1 => fs::read_dir(&one)
                    .and_then(|mut all| all.try_for_each(|entry| entry?.metadata().map(drop))),
                _ => renameat_with(CWD, &one, CWD, &other, flags)
                    .map(|()| _ = moves.fetch_add(1, Ordering::Relaxed))
                    .map_err(Into::into),
            };
            match called {
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::AlreadyExists) => {}
                called => called.with_context(|| format!("worker {worker} at {}", one.display()))?,
            }
        }
        Ok(())
    })?;
    ensure!(moves.into_inner() > 20, "void: hardly any directory was moved");
    Ok(())
}

fn rewritten(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let [one, other] = folder(lab, "rewritten")?;
    read_beside_truncations([&one, &other], run.seed, Duration::from_secs(run.count(8, 120)))
}

/// Truncates files in one directory and appends to them, and reads them through the other. They never have a zero.
pub fn read_beside_truncations([written, read]: [&Path; 2], seed: u64, time: Duration) -> anyhow::Result<()> {
    const FILES: usize = 4;
    const USERS: usize = 5;
    (0..FILES).try_for_each(|file| append(&written.join(file.to_string()), &[1; 30_000]))?;
    let (end, has_failed, shrinks) = (Instant::now() + time, AtomicBool::new(false), AtomicU64::new(0));
    let goes_on = || Instant::now() < end && !has_failed.load(Ordering::Relaxed);
    each(0..FILES * USERS, |worker| {
        let (name, mut random) = ((worker / USERS).to_string(), Random::new(seed + worker as u64));
        if worker % USERS == 0 {
            let mut file = File::options().append(true).open(written.join(name))?;
            while goes_on() {
                file.set_len(random.below(file.metadata()?.len() + 1))?;
                file.write_all(&vec![1; random.below(30_000) as usize])?;
                std::thread::sleep(Duration::from_millis(random.pick(&[0, 0, 5, 50])));
            }
            return Ok(());
        }
        let flags = if worker % USERS == 1 { OFlags::DIRECT } else { OFlags::empty() };
        let file = File::options().read(true).custom_flags(flags.bits() as i32).open(read.join(name))?;
        let (mut bytes, mut last) = (vec![0; 1 << 17], 0);
        while goes_on() {
            let len = file.read_at(&mut bytes, 0)?;
            let zero = bytes[..len].iter().position(|byte| *byte == 0);
            has_failed.fetch_or(zero.is_some(), Ordering::Relaxed);
            ensure!(zero.is_none(), "a read of {len} bytes has a zero at {zero:?}");
            shrinks.fetch_add((len < std::mem::replace(&mut last, len)).into(), Ordering::Relaxed);
            std::thread::sleep(Duration::from_micros(random.pick(&[0, 200, 2_000])));
        }
        Ok(())
    })?;
    ensure!(shrinks.into_inner() > 20, "void: the readers saw hardly any truncation");
    Ok(())
}
