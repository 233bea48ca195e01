//! Reads through the kernel and the network fetch little more than they return. The tests of `vfs` count calls and round trips.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use random::Random;
use rustix::fs::{Advice, fadvise};
use tooling::tree;

use super::{Run, Tally};
use crate::harness::cluster::{Lab, Shape};

const MIB: usize = 1 << 20;

type Case = fn(&Lab, u64) -> anyhow::Result<()>;

/// The cases, on a cluster of their own.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let cases: [(&str, Case); 3] = [
        ("32 readers fetch each byte once", many_readers),
        ("a scan after random writes fetches at most twice the file", scan_after_writes),
        ("the reader of a column fetches little of the other columns", column),
    ];
    let dir = run.scratch("reads")?;
    let shape = Shape { agents: 1, clients: 1, redundancy: "replica:1".to_string(), ..Shape::for_tests() };
    let lab = Lab::start(&dir.join("lab"), &tree::holdfast(), &shape)?;
    let mut passed = true;
    for (name, case) in cases {
        passed &= tally.test("nodes", name, || {
            case(&lab, run.seed)
                .with_context(|| format!("with seed {}; logs are in {}", run.seed, dir.display()))
        });
    }
    if passed { lab.down() } else { Ok(()) }
}

fn many_readers(lab: &Lab, seed: u64) -> anyhow::Result<()> {
    let bytes = &random::content(seed, 4 * MIB);
    let paths: Vec<PathBuf> = (0..32).map(|number| lab.mount(1).join(format!("file-{number}"))).collect();
    for path in &paths {
        fs::write(path, bytes).context("write a file")?;
        make_cold(path)?;
    }
    let fetched = received_during(lab, || {
        std::thread::scope(|scope| {
            let readers: Vec<_> = paths.iter().map(|path| scope.spawn(move || scan(path, bytes))).collect();
            readers
                .into_iter()
                .try_for_each(|reader| reader.join().map_err(|_| anyhow!("a reader panicked"))?)
        })
    })?;
    check(fetched, 32 * bytes.len(), 1.15)?;
    let ahead = counter(lab, "read_ahead_bytes")?;
    ensure!(ahead >= 16 * bytes.len(), "only {ahead} bytes were read ahead");
    Ok(())
}

fn scan_after_writes(lab: &Lab, seed: u64) -> anyhow::Result<()> {
    let (path, mut bytes) = (lab.mount(1).join("table"), random::content(seed, 64 * MIB));
    fs::write(&path, &bytes).context("write a file")?;
    make_cold(&path)?;
    let (file, mut random) = (File::options().write(true).open(&path).context("open")?, Random::new(seed));
    for _ in 0..7_500 {
        let at = random.below(bytes.len() as u64 / 4096) as usize * 4096;
        bytes[at..at + 8].copy_from_slice(&random.draw().to_le_bytes());
        file.write_all_at(&bytes[at..at + 4096], at as u64).context("overwrite a block")?;
    }
    make_cold(&path)?;
    let compacted = counter(lab, "compacted_bytes")?;
    let fetched = received_during(lab, || scan(&path, &bytes))?;
    // Compaction reads the same file meanwhile.
    let compacted = counter(lab, "compacted_bytes")? - compacted;
    check(fetched.saturating_sub(compacted).max(bytes.len()), bytes.len(), 2.0)?;
    fs::remove_file(&path).context("remove the file")
}

fn column(lab: &Lab, seed: u64) -> anyhow::Result<()> {
    let (path, bytes) = (lab.mount(1).join("columns"), random::content(seed, 96 * MIB));
    fs::write(&path, &bytes).context("write a file")?;
    make_cold(&path)?;
    let fetched = received_during(lab, || {
        let (file, mut chunk) = (File::open(&path).context("open")?, vec![0; MIB]);
        for at in (MIB..bytes.len()).step_by(4 * MIB) {
            file.read_exact_at(&mut chunk, at as u64).context("read")?;
            ensure!(chunk == bytes[at..at + MIB], "wrong bytes at {at}");
        }
        Ok(())
    })?;
    // The kernel reads up to 256 KiB beyond each chunk.
    check(fetched, 24 * MIB, 1.5)
}

/// Stores a file and drops its pages.
fn make_cold(path: &Path) -> anyhow::Result<()> {
    let file = File::open(path).context("open")?;
    file.sync_all().context("sync")?;
    fadvise(&file, 0, None, Advice::DontNeed).context("drop the file's pages")
}

fn scan(path: &Path, expected: &[u8]) -> anyhow::Result<()> {
    let (mut file, mut buffer) = (File::open(path).context("open")?, vec![0; 128 << 10]);
    for (number, expected) in expected.chunks(buffer.len()).enumerate() {
        file.read_exact(&mut buffer).context("read")?;
        ensure!(buffer == expected, "read {number} of {} returned wrong bytes", path.display());
    }
    Ok(())
}

fn check(fetched: usize, read: usize, most: f64) -> anyhow::Result<()> {
    let ratio = fetched as f64 / read as f64;
    println!("nodes: {ratio:.2} bytes were fetched for each byte read");
    ensure!(
        (1.0..=most).contains(&ratio),
        "{fetched} bytes were fetched for {read}; expected 1 to {most} times"
    );
    Ok(())
}

fn counter(lab: &Lab, name: &str) -> anyhow::Result<usize> {
    let value = lab.status("client-1")?["mounts"][0][name].as_u64();
    Ok(value.with_context(|| format!("the status has no {name}"))? as usize)
}

/// The bytes that the client's network receives during `work`.
fn received_during(lab: &Lab, work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<usize> {
    let received = || -> anyhow::Result<usize> {
        let table = fs::read_to_string(format!("/proc/{}/net/dev", lab.pid("client-1")?))?;
        let devices = table.lines().filter_map(|line| line.split_once(':'));
        Ok(devices.filter_map(|(_, counts)| counts.split_whitespace().next()?.parse::<usize>().ok()).sum())
    };
    let before = received()?;
    work()?;
    Ok(received()? - before)
}
