//! Reads that wait for the bucket delay neither other reads nor jobs, and end with their programs.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use anyhow::{Context, ensure};
use random::content;
use serde_json::Value;

use super::{BACKGROUND_MAX, MIB, await_heat, with_bucket, with_volume, write_synced};
use crate::harness::s3::{Fault, S3};
use crate::harness::served::Served;
use crate::harness::wait::until;

/// Far more than the kernel's initial limit of 64 background requests.
const READERS: usize = 500;

const BLOCK: usize = 4096;

/// `path` is a file with the contents `expected`, which only the bucket has.
pub(super) fn other_reads_proceed(path: &Path, expected: &[u8], s3: &S3) -> anyhow::Result<()> {
    let (gets, local, bytes) = (s3.gets(), path.with_extension("local"), content(100, MIB));
    s3.set_fault(Some(Fault::Hang));
    write_synced(&local, &bytes)?;
    let (stuck, local, begun) = (open_direct(path)?, open_direct(&local)?, AtomicUsize::new(0));
    std::thread::scope(|scope| {
        let wait = || read_block(&stuck, expected, begun.fetch_add(1, Ordering::SeqCst) * 37);
        let readers: Vec<_> = (0..READERS).map(|_| scope.spawn(wait)).collect();
        let during_outage = || {
            until(BACKGROUND_MAX, "all readers", || {
                Ok(begun.load(Ordering::SeqCst) == READERS && s3.gets() > gets)
            })?;
            let other = scope.spawn(|| {
                let slowest = (0..32).try_fold(Default::default(), |slowest, block| {
                    let start = Instant::now();
                    read_block(&local, &bytes, block * 37).map(|()| start.elapsed().max(slowest))
                })?;
                println!("bucket: the slowest read beside {READERS} waiting readers took {slowest:?}");
                anyhow::Ok(())
            });
            until(BACKGROUND_MAX, "the reads of another file", || Ok(other.is_finished()))?;
            other.join().ok().context("the reader panicked")??;
            ensure!(!readers.iter().any(|reader| reader.is_finished()), "a read has ended during the outage");
            anyhow::Ok(())
        };
        let result = during_outage();
        s3.set_fault(None);
        result?;
        readers.into_iter().try_for_each(|reader| reader.join().ok().context("a reader panicked")?)
    })
}

/// The read of a killed program ends during an outage. Only the bucket has the file at `path`. The outage lasts beyond this
/// call, so that the file is not cached.
pub(super) fn killed_reader_leaves_nothing(path: &Path, served: &Served, s3: &S3) -> anyhow::Result<()> {
    let await_waiting = |is_waiting: bool| {
        served.status_until(BACKGROUND_MAX, &format!("a waiting request: {is_waiting}"), |status| {
            let mut mounts = status["mounts"].as_array().into_iter().flatten();
            Ok(mounts.any(|mount| mount["oldest_request_seconds"].as_u64() > Some(0)) == is_waiting)
        })
    };
    s3.set_fault(Some(Fault::Outage));
    let mut reader = Command::new("cat").arg(path).stdout(Stdio::null()).spawn()?;
    let waited = await_waiting(true);
    reader.kill().and_then(|()| reader.wait())?;
    waited.and_then(|_| await_waiting(false)).map(drop)
}

fn open_direct(path: &Path) -> anyhow::Result<File> {
    let file = OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(path);
    file.with_context(|| format!("open {}", path.display()))
}

/// Reads and verifies one block. The number wraps at the end of the file.
fn read_block(file: &File, expected: &[u8], number: usize) -> anyhow::Result<()> {
    let (at, mut block) = (number * BLOCK % expected.len(), vec![0; BLOCK]);
    file.read_exact_at(&mut block, at as u64).with_context(|| format!("read at {at}"))?;
    ensure!(block == expected[at..at + BLOCK], "wrong bytes at {at}");
    Ok(())
}

/// Tiering shares its task with the jobs, which also yield to applications in proportion to the time that a step took.
pub(super) fn jobs_proceed(dir: &Path, s3: &S3) -> anyhow::Result<()> {
    let mut up = with_bucket(dir, s3)?;
    up.args.extend((1..=2).map(|disk| format!("--disk={}", dir.join(format!("disk-{disk}")).display())));
    up.args.push("--redundancy=replica:1".into());
    let (served, offloaded) = with_volume(&mut up, "--tier s3-only")?;
    write_synced(&offloaded.join("file"), &content(1, 96 * MIB))?;
    await_heat(|line| up.ask(line), "offloaded_bytes", 96 * MIB)?;
    write_synced(&up.mount.join("file"), &content(2, 64 * MIB))?;

    s3.set_fault(Some(Fault::Outage));
    up.ask("policy set data --tier local")?;
    up.ask("policy set default --redundancy replica:2")?;
    until(BACKGROUND_MAX, "the end of the conversion", || {
        write_synced(&up.mount.join("busy"), &content(3, MIB))?;
        let jobs: Vec<Value> = serde_json::from_str(&up.ask("job list --json")?)?;
        Ok(jobs.iter().any(|job| job["kind"] == "redundancy" && job["state"] == "done"))
    })?;
    ensure!(s3.faulted() > 0, "no request met the outage");

    s3.set_fault(None);
    until(3 * BACKGROUND_MAX, "the return of the data", || {
        let heat: Value = serde_json::from_str(&up.ask("heat data --json")?)?;
        Ok(heat[0]["offloaded_bytes"] == 0)
    })?;
    served.stop().map(drop)
}
