//! Snapshots, clones, rollback and the trash under real mounts, by the commands of the manual.

pub(super) mod cluster;
mod damage;
mod file_cache;

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use random::content;
use serde_json::Value;

pub use self::cluster::run as in_cluster;
use super::volumes::refused;
use super::{Run, Tally};
use crate::harness::probe::{Access, Call, Probe};
use crate::harness::served::{Served, Up};
use crate::harness::wait::until;

const MIB: usize = 1 << 20;

/// Background work on a few files takes no longer.
const BACKGROUND_MAX: Duration = Duration::from_secs(60);

type Test = (&'static str, fn(&Path) -> anyhow::Result<()>);

const TESTS: &[Test] = &[
    ("a snapshot has every call that returned, and its clones live on without it", clones),
    ("a rollback restores a snapshot although the engine dies, and can be undone", rollback),
    ("a deleted volume is recovered, and gives way when its space is needed", trash),
    ("an exclusive mount of a read-only clone uses the file cache across a failover", file_cache::exclusive),
    ("a shared mount of a read-only clone uses the file cache across a failover", file_cache::shared),
    ("every tool names a snapshot that has lost data", damage::after_a_restore),
];

/// Runs the tests on one machine.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    for (number, (name, test)) in TESTS.iter().enumerate() {
        tally.test("snapshots", name, || test(&run.scratch(&format!("snapshots-{number}"))?));
    }
    Ok(())
}

pub(super) fn has(path: &Path, expected: &[u8]) -> anyhow::Result<()> {
    let found = fs::read(path).with_context(|| format!("read {}", path.display()))?;
    ensure!(
        found == expected,
        "{} has other bytes: {} instead of {}",
        path.display(),
        found.len(),
        expected.len()
    );
    Ok(())
}

fn fragments(served: &Served) -> anyhow::Result<u64> {
    served.status()?["disks"][0]["fragments"].as_u64().context("the status has no number of fragments")
}

fn clones(dir: &Path) -> anyhow::Result<()> {
    let mut up = Up::in_folder(dir, "512MiB");
    let source = up.also_mount("source")?;
    let served = up.start()?;
    let (mut large, mut mapped) = (content(1, 5 * MIB), vec![0; 4096]);
    fs::write(source.join("large"), &large)?;
    fs::write(source.join("mapped"), &mapped)?;
    fs::create_dir(source.join("dir"))?;
    // Nothing of this is synced or closed, except one write that is only in the intent log.
    // Another process has the files, because starting a command would close copies of their descriptors.
    let mut probe = Probe::start()?;
    let file = probe.open(&source.join("large"), Access::ReadWrite)?;
    for call in
        [Call::Write(file, 100, b"synced"), Call::Fsync(file), Call::Write(file, 2 * MIB, b"buffered")]
    {
        probe.call(call)?;
    }
    let mapping = probe.open(&source.join("mapped"), Access::ReadWrite)?;
    probe.call(Call::Map(mapping, mapped.len()))?;
    probe.call(Call::Store(mapping, 7, b"stored"))?;
    up.ask("snapshot create first source")?;
    large[100..106].copy_from_slice(b"synced");
    large[2 * MIB..][..8].copy_from_slice(b"buffered");
    mapped[7..13].copy_from_slice(b"stored");
    drop(probe);

    fs::write(source.join("large"), "replaced")?;
    fs::rename(source.join("mapped"), source.join("dir/moved"))?;
    fs::write(source.join("new\nline"), "")?;
    let diff = up.ask("snapshot diff source@first")?;
    ensure!(
        diff == "M /\nM /dir/\nR /mapped -> /dir/moved\nM /large\n+ /new\\nline\n",
        "wrong diff:\n{diff}"
    );
    let dry_run = up.ask("snapshot delete source@first --dry-run")?;
    ensure!(dry_run.contains("would free 5"), "{dry_run}");
    refused(up.ask("volume clone source@second copy"), "has no snapshot")?;
    refused(up.ask("volume clone source@first copy --size 1MiB"), "cannot be smaller")?;
    up.ask("volume clone source@first copy")?;
    refused(up.ask("volume clone source@first copy"), "already exists")?;
    refused(up.ask("snapshot create first source"), "already exists")?;
    up.ask("volume clone source@first view --read-only")?;
    up.ask("snapshot delete source@first")?;
    served.stop()?;
    up.fsck()?;

    up.args.pop();
    let (copy, view) = (up.also_mount("copy")?, up.also_mount("view")?);
    let served = up.start()?;
    up.ask("volume delete source --yes")?;
    up.ask("volume purge source --yes")?;
    File::options().write(true).open(copy.join("large"))?.write_all_at(b"clone", 0)?;
    fs::remove_file(copy.join("mapped"))?;
    has(&view.join("large"), &large)?;
    has(&view.join("mapped"), &mapped)?;
    for change in [
        fs::write(view.join("large"), "x"),
        fs::remove_file(view.join("mapped")),
        fs::create_dir(view.join("new")),
    ] {
        ensure!(
            change.as_ref().is_err_and(|error| error.kind() == ErrorKind::ReadOnlyFilesystem),
            "a read-only clone gives {change:?}"
        );
    }
    up.ask("volume flatten copy")?;
    until(BACKGROUND_MAX, "the clone flattened", || Ok(!up.ask("volume list")?.contains("flattening")))?;
    served.stop()?;
    up.fsck()?;

    up.args.pop();
    let served = up.start()?;
    up.ask("volume delete view --yes")?;
    until(BACKGROUND_MAX, "the snapshot gone", || Ok(up.ask("snapshot list --json")?.trim() == "[]"))?;
    large[..5].copy_from_slice(b"clone");
    has(&copy.join("large"), &large)?;
    fs::remove_file(copy.join("large"))?;
    until(BACKGROUND_MAX, "all fragments and the source gone", || {
        Ok(fragments(&served)? == 0 && up.ask("volume list --deleted --json")?.trim() == "[]")
    })?;
    served.stop()?;
    up.fsck()
}

fn rollback(dir: &Path) -> anyhow::Result<()> {
    const FILES: usize = 2_000;
    let mut up = Up::in_folder(dir, "512MiB");
    let (unmounted, mount) = (up.clone(), up.also_mount("data-1")?);
    let fill = |seed| {
        (0..FILES).try_for_each(|file| fs::write(mount.join(format!("{seed}-{file}")), content(seed, 100)))
    };
    let served = up.start()?;
    fill(1)?;
    fs::write(mount.join("large"), content(1, 2 * MIB))?;
    up.ask("snapshot create good data-1")?;
    fill(2)?;
    fs::remove_file(mount.join("1-0"))?;
    fs::write(mount.join("large"), content(2, MIB))?;
    refused(up.ask("snapshot rollback data-1@good"), "while it is mounted")?;
    served.stop()?;

    let served = unmounted.start()?;
    std::thread::scope(|scope| {
        // The command may lose its connection. The rollback goes on without it.
        scope.spawn(|| drop(up.ask("snapshot rollback data-1@good")));
        until(BACKGROUND_MAX, "the rollback begun", || {
            Ok(up.ask("snapshot list")?.contains("before-rollback"))
        })?;
        served.engine()?.kill(BACKGROUND_MAX)
    })?;
    until(BACKGROUND_MAX, "the rollback finished", || {
        Ok(up.ask("volume list").is_ok_and(|list| !list.contains("rolling back")))
    })?;
    let listed: Value = serde_json::from_str(&up.ask("snapshot list data-1 --json")?)?;
    let saved = listed[1]["name"].as_str().context("the previous state was not saved")?;
    served.stop()?;
    up.fsck()?;

    let served = up.start()?;
    ensure!(fs::read_dir(&mount)?.count() == FILES + 1, "the later files are still there");
    has(&mount.join("1-0"), &content(1, 100))?;
    has(&mount.join("large"), &content(1, 2 * MIB))?;
    served.stop()?;
    let served = unmounted.start()?;
    up.ask(&format!("snapshot rollback data-1@{saved}"))?;
    served.stop()?;
    let served = up.start()?;
    has(&mount.join("large"), &content(2, MIB))?;
    served.stop()?;
    up.fsck()
}

fn trash(dir: &Path) -> anyhow::Result<()> {
    let mut up = Up::in_folder(dir, "400MiB");
    let (unmounted, mount, bytes) = (up.clone(), up.also_mount("photos")?, content(3, 100 * MIB));
    let served = up.start()?;
    fs::write(mount.join("file"), &bytes)?;
    served.stop()?;
    let served = unmounted.start()?;
    up.ask("volume delete photos --yes")?;
    ensure!(up.ask("volume list --deleted")?.contains("in the trash for 24 h"), "it is not in the trash");
    served.stop()?;
    up.fsck()?;
    let served = unmounted.start()?;
    up.ask("volume undelete photos")?;
    served.stop()?;
    let served = up.start()?;
    has(&mount.join("file"), &bytes)?;
    served.stop()?;

    let served = unmounted.start()?;
    up.ask("volume delete photos --yes")?;
    let mut file = File::create(served.mount().join("file"))?;
    // The disk has about 280 MiB for data.
    for _ in 0..230 {
        file.write_all(&bytes[..MIB]).context("write more than fits beside the trash")?;
    }
    file.sync_all()?;
    drop(file);
    refused(up.ask("volume undelete photos"), "not in the trash")?;
    served.stop()?;
    up.fsck()
}
