//! What a cache disk must not get or cause: plaintext of an encrypted volume, a wrong byte, a failed or stalled read.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use random::Random;
use tooling::shell;

use super::rig::{CLIENT, DEADLINE, POLL, Rig, dataset, files_below};
use super::{MIB, STAGE};
use crate::harness::cache_disk::CacheDisk;
use crate::harness::disk::Disk;
use crate::harness::served::number;
use crate::system::shared::nodes::target;
use crate::system::{Run, Tally};

const CACHE_BYTES: u64 = 128 * MIB;
const DISK_BYTES: u64 = 256 * MIB;

const MARKER: &str = "This sentence is a secret. ";

const FLIPS: u64 = 100;

/// How long everything may take that happens while the disk hangs.
const HANG_MAX: Duration = Duration::from_secs(120);

type Test = (&'static str, fn(&mut Rig, &Path, u64) -> anyhow::Result<()>);

const TESTS: [Test; 4] = [
    ("an encrypted volume leaves no plaintext on the cache disk", plaintext),
    ("flipped bits cause no wrong byte", flipped_bits),
    ("reads continue on a full cache disk", full),
    ("reads and takeovers continue on a hung cache disk", hung),
];

/// Runs the tests on one cluster. Each has a cache disk of its own.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let dir = run.scratch("read-cache")?;
    let mut rig = Rig::start(&dir, &Rig::shape(1, 1024 * MIB))?;
    let has_passed = TESTS.iter().all(|(title, test)| {
        tally.test(STAGE, title, || test(&mut rig, &dir, run.seed).and_then(|()| rig.unmount()))
    });
    rig.end(has_passed)
}

/// Searches the whole device, so that deleted files and the journal count too.
fn has_marker(disk: &CacheDisk) -> anyhow::Result<bool> {
    rustix::fs::syncfs(File::open(&disk.mount)?)?;
    let mut grep = Command::new("grep");
    grep.env("LC_ALL", "C").args(["--quiet", "--null-data", "--fixed-strings", MARKER]);
    let output = shell::output(grep.arg(&disk.image))?;
    match output.status.code() {
        Some(0) => Ok(true),
        Some(1) => Ok(false),
        _ => bail!("grep failed: {}", shell::printed(&output)),
    }
}

/// The plain volume is the control: the same search must find its text.
fn plaintext(rig: &mut Rig, dir: &Path, _: u64) -> anyhow::Result<()> {
    let (disk, keys) = (CacheDisk::create(dir, "plaintext", DISK_BYTES)?, dir.join("keys"));
    fs::write(&keys, format!("1:{}", "k".repeat(32)))?;
    rig.create("secret", "--redundancy replica:1 --encryption aes-256-gcm")?;
    rig.create("plain", "--redundancy replica:1")?;
    rig.mount(&["secret", "plain"], &disk.mount, CACHE_BYTES, &[format!("--key-file={}", keys.display())])?;
    for (volume, is_plain) in [("secret", false), ("plain", true)] {
        let texts = [("warmed", 200_000), ("read", 200_000), ("small", 4_000), ("inline", 10)]
            .map(|(name, times)| (rig.path(volume).join(name), MARKER.repeat(times)));
        let bytes: u64 = texts[..3].iter().map(|(_, text)| text.len() as u64).sum();
        let read_all = || {
            texts.iter().try_for_each(|(path, text)| {
                ensure!(fs::read(path)? == text.as_bytes(), "{} has wrong bytes", path.display());
                Ok(())
            })
        };
        texts.iter().try_for_each(|(path, text)| fs::write(path, text))?;
        rig.restart()?;
        rig.warm(&format!("{volume}/warmed"))?;
        read_all()?;
        POLL.until(DEADLINE, "the reads cached", || {
            Ok(rig.counter(volume, "/cached_bytes")? >= bytes * 3 / 4)
        })?;
        rig.restart()?;
        rig.await_loaded()?;
        read_all()?;
        let hits = rig.counter(volume, "/cache_hit_bytes")?;
        ensure!(hits >= bytes * 3 / 4, "only {hits} of {bytes} bytes of {volume} came from the cache");
        let is_found = has_marker(&disk)?;
        ensure!(is_found || !is_plain, "the search misses the text of the plain volume");
        ensure!(!is_found || is_plain, "the cache disk has plaintext of the encrypted volume");
    }
    rig.unmount()
}

/// Flips bits at random places of the cache's files with this extension.
fn flip(disk: &CacheDisk, extension: &str, count: u64, random: &mut Random) -> anyhow::Result<()> {
    let mut targets: Vec<(PathBuf, u64)> = files_below(&disk.mount)?;
    targets.retain(|(path, bytes)| *bytes > 0 && path.extension().is_some_and(|found| found == extension));
    ensure!(!targets.is_empty(), "there is nothing to damage among {:?}", files_below(&disk.mount)?);
    for _ in 0..count {
        let (path, bytes) = &targets[random.below(targets.len() as u64) as usize];
        let (file, at, mut byte) =
            (File::options().read(true).write(true).open(path)?, random.below(*bytes), [0]);
        file.read_exact_at(&mut byte, at)?;
        file.write_all_at(&[byte[0] ^ (1 << random.below(8))], at)?;
    }
    Ok(rustix::fs::syncfs(File::open(&disk.mount)?)?)
}

/// Damages segments alone, indexes alone, and both. A warm-up must make the cache whole again each time.
fn flipped_bits(rig: &mut Rig, dir: &Path, seed: u64) -> anyhow::Result<()> {
    let (disk, set) = (CacheDisk::create(dir, "flips", DISK_BYTES)?, dataset("set", 32));
    let mut random = Random::new(seed);
    rig.create("flips", "--redundancy replica:1")?;
    rig.mount(&["flips"], &disk.mount, CACHE_BYTES, &[])?;
    rig.write("flips", &set)?;
    for (in_segments, in_indexes) in [(FLIPS, 0), (0, FLIPS), (FLIPS / 2, FLIPS / 2)] {
        rig.lab.command(CLIENT, &["cache", "drop"])?;
        rig.warm("flips")?;
        rig.lab.shut_down(&target(CLIENT)?)?;
        flip(&disk, "data", in_segments, &mut random)?;
        flip(&disk, "index", in_indexes, &mut random)?;
        rig.resume()?;
        rig.await_loaded()?;
        let read = rig.read("flips", &set).with_context(|| format!("seed {seed}"))?;
        let rejected = number(&rig.cache()?, "/rejected_entries")?;
        println!(
            "{STAGE}: seed {seed}, {in_segments} bits in segments and {in_indexes} in indexes: {rejected} entries were \
             rejected, and agents sent {:.0} %",
            read.percent(read.agents)
        );
        ensure!(read.percent(read.agents) > 1.0, "the damage had no effect: {read:?}");
        ensure!(rejected > 0 || in_indexes > 0, "the client reports no rejected entry");
        rig.warm("flips")?;
        rig.read_anew("flips", &set)?.expect_cache().context("after the repair")?;
    }
    rig.unmount()
}

/// Appends to a file until the filesystem has no block left.
fn fill_up(path: &Path) -> anyhow::Result<()> {
    let mut file = File::options().create(true).append(true).open(path)?;
    for piece in [vec![1; MIB as usize], vec![1; 4_096]] {
        let error = std::iter::repeat_with(|| file.write_all(&piece)).find_map(Result::err);
        ensure!(error.as_ref().is_some_and(|error| error.kind() == ErrorKind::StorageFull), "{error:?}");
    }
    Ok(())
}

/// Another program takes all space, and again whatever the cache gives up.
fn full(rig: &mut Rig, dir: &Path, _: u64) -> anyhow::Result<()> {
    let (disk, old, new) =
        (CacheDisk::create(dir, "full", DISK_BYTES)?, dataset("old", 16), dataset("new", 32));
    let (filler, all) = (disk.mount.join("filler"), [&old[..], &new[..]].concat());
    rig.create("full", "--redundancy replica:1")?;
    rig.mount(&["full"], &disk.mount, CACHE_BYTES, &[])?;
    rig.write("full", &all)?;
    rig.warm("full/old")?;
    rig.restart()?;
    fill_up(&filler)?;
    rig.read("full", &new)?.expect_agents()?;
    rig.read("full", &old)?;
    POLL.until(DEADLINE, "the cache gave up its space", || {
        let cache = rig.cache()?;
        Ok(cache["state"] == "disk-full" && number(&cache, "/used_bytes")? < MIB)
    })?;
    let printed = rig.refused_warm("full/new")?;
    ensure!(printed.contains("does not fit"), "{printed}");

    rig.lab.shut_down(&target(CLIENT)?)?;
    fill_up(&filler)?;
    rig.resume().context("start on a full disk")?;
    rig.read("full", &all)?.expect_agents()?;

    fs::remove_file(&filler)?;
    POLL.until_ok(DEADLINE, || rig.warm("full")).context("warm once there is space again")?;
    rig.read_anew("full", &all)?.expect_cache()?;
    rig.unmount()
}

/// The block device below the cache's filesystem completes no request, so its callers cannot even be killed.
fn hung(rig: &mut Rig, dir: &Path, _: u64) -> anyhow::Result<()> {
    let (disk, old, new) = (Disk::new(dir, DISK_BYTES)?, dataset("old", 16), dataset("new", 16));
    let all = [&old[..], &new[..]].concat();
    rig.create("hung", "--redundancy replica:1")?;
    rig.mount(&["hung"], disk.folder(), CACHE_BYTES, &[])?;
    rig.write("hung", &all)?;
    rig.warm("hung/old")?;
    rig.read_anew("hung", &old)?.expect_cache()?;
    rig.restart()?;
    rig.await_loaded()?;

    disk.hang()?;
    let while_hung = || {
        rig.read("hung", &all)?.expect_agents()?;
        let cache = rig.cache()?;
        ensure!(number(&cache, "/timeouts")? > 0, "the client reports no timeout: {cache}");
        rig.refused_warm("hung/new")?;
        // The second takeover is that of an engine which has never reached the disk.
        for takeover in 1..=2 {
            rig.kill_engine().with_context(|| format!("takeover {takeover}"))?;
            rig.read("hung", &all)?.expect_agents()?;
        }
        rig.write("hung", &dataset("written", 4))
    };
    std::thread::scope(|scope| {
        let work = scope.spawn(while_hung);
        let has_ended = POLL.until(HANG_MAX, "done while the disk hung", || Ok(work.is_finished()));
        let requests = disk.recover();
        has_ended.and(work.join().expect("the test does not panic"))?;
        ensure!(requests > 0, "no request has reached the hung disk");
        Ok(())
    })?;

    POLL.until_ok(DEADLINE, || rig.warm("hung")).context("warm once the disk answers again")?;
    rig.read_anew("hung", &all)?.expect_cache()?;
    rig.unmount()
}
