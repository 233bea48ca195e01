//! Stage `released`: data that released versions wrote can still be read and changed.
//!
//! `stored`, `features`, `backed_up`, `repacked`, `servers` and `replicated` open the recorded installations of each release.
//! This file tests the older fixtures of [`RELEASED`]: a stopped and a
//! killed data directory with disk files of 256 MiB, opened on one machine and as a cluster. A long run also upgrades a running `up`
//! of that version.

pub mod backed_up;
pub mod features;
mod listing;
mod moved;
pub mod repacked;
pub mod replicated;
mod sample;
pub mod servers;
pub mod stored;

use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use tooling::{setup, shell, tree};

use self::moved::Moved;
use super::fixtures::{self, RELEASES};
use super::lives::{WITHIN, Workload};
use super::{Run, Tally};
use crate::harness::installation::Layout;
use crate::harness::served::{Served, Up, number};
use crate::harness::wait;

/// The commit of the oldest released version.
const RELEASED: &str = "24f5002";

/// The last line of `log` that was acknowledged as durable before the kill.
const ACKNOWLEDGED: usize = 253;

/// Runs the stage.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    for release in RELEASES {
        let fixture = fixtures::dir(release);
        for (name, layout) in [("one machine", Layout::OneMachine), ("cluster", Layout::Cluster)] {
            let scratch = run.scratch(&format!("{release}-{layout:?}"))?;
            tally.test("released", &format!("{name} of {release}"), || {
                stored::opens(&scratch, layout, &fixture)
            });
        }
        let scratch = run.scratch(&format!("{release}-backup"))?;
        tally.test("released", &format!("backup of {release}"), || stored::restores(&scratch, &fixture));
        if fixture.join(features::ARCHIVE).exists() {
            let scratch = run.scratch("features")?;
            tally.test("released", &format!("features of {release}"), || features::opens(&scratch, &fixture));
            let scratch = run.scratch("bucket")?;
            tally
                .test("released", &format!("bucket of {release}"), || features::rebuilds(&scratch, &fixture));
        }
        if fixture.join(backed_up::ARCHIVE).exists() {
            let scratch = run.scratch("plan")?;
            tally.test("released", &format!("block volume and plan of {release}"), || {
                backed_up::opens(&scratch, &fixture)
            });
            let scratch = run.scratch("volume-backups")?;
            tally.test("released", &format!("volume backups of {release}"), || {
                backed_up::restores(&scratch, &fixture)
            });
        }
        if fixture.join(repacked::ARCHIVE).exists() {
            let scratch = run.scratch("repacked")?;
            tally.test("released", &format!("carriers of {release}"), || repacked::opens(&scratch, &fixture));
            let scratch = run.scratch("repacked-bucket")?;
            tally.test("released", &format!("carriers in the bucket of {release}"), || {
                repacked::rebuilds(&scratch, &fixture)
            });
        }
        if run.full && fixture.join(features::ARCHIVE).exists() {
            let scratch = run.scratch("prefix")?;
            tally.test("released", &format!("prefix of {release} is continued"), || {
                features::continues(&scratch, &fixture)
            });
        }
        if run.full && fixture.join(servers::ARCHIVE).exists() {
            let scratch = run.scratch("servers")?;
            tally.test("released", &format!("server sets of {release}"), || {
                servers::opens(&scratch, &fixture)
            });
        }
        if run.full && fixture.join(replicated::ARCHIVE).exists() {
            let scratch = run.scratch("sites")?;
            tally
                .test("released", &format!("sites of {release}"), || replicated::resumes(&scratch, &fixture));
        }
    }
    for state in ["stopped", "killed"] {
        let scratch = run.scratch("released")?;
        tally.test("released", state, || opens_whole(&scratch, state));
        let scratch = run.scratch("released")?;
        tally.test("released", &format!("{state}, as a cluster's"), || opens_in_a_cluster(&scratch, state));
    }
    let scratch = run.scratch("released")?;
    tally.test("released", "an upgraded machine gets the intent log", || gets_the_intent_log(&scratch));
    for copies in run.size(2, 1, 1)..=2 {
        let scratch = run.scratch("released")?;
        let test = format!("this release killed as it wrote, with {copies} copies, as a cluster's");
        tally.test("released", &test, || moved::killed(&scratch, run.seed, copies));
    }
    if run.long {
        let scratch = run.scratch("released")?;
        tally.test("released", "a running up is upgraded", || upgrades(&scratch));
    }
    Ok(())
}

/// The binary of a released commit, in which it belongs to `package`. It takes minutes to build, so it is kept.
pub fn released_program(commit: &str, package: &str) -> anyhow::Result<PathBuf> {
    let folder = tree::target().join("released").join(commit);
    let program = folder.join("target/release/holdfast");
    let _lock = setup::lock(commit)?;
    if !program.exists() {
        fs::create_dir_all(&folder).context("make a folder for the released version")?;
        let mut archive = Command::new("git");
        archive
            .current_dir(tree::root())
            .args(["archive", "--output"])
            .arg(folder.join("source.tar"))
            .arg(commit);
        shell::run(&mut archive)
            .context("the released version is in the whole history only, not in a shallow clone")?;
        shell::run(Command::new("tar").current_dir(&folder).args(["-xf", "source.tar"]))?;
        let mut build = shell::cargo();
        build.current_dir(&folder).args([
            "build",
            "--release",
            "--quiet",
            "--package",
            package,
            "--target-dir",
            "target",
        ]);
        shell::run(&mut build)?;
    }
    Ok(program)
}

/// Its mount goes on with the new program, and with the next engine of that.
fn upgrades(scratch: &Path) -> anyhow::Result<()> {
    let up = Up { program: released_program(RELEASED, "cli")?, ..Up::in_folder(scratch, "1GiB") };
    let served = up.start()?;
    let old = served.engine()?;
    let workload = Workload::start(&up.mount)?;
    workload.makes_progress()?;
    shell::run(&mut served.upgrade(&tree::holdfast()))?;
    let new = served.engine()?;
    ensure!(new.pid != old.pid, "void: the released engine serves on");
    workload.makes_progress()?;
    new.kill(WITHIN)?;
    workload.makes_progress()?;
    workload.end()?;
    served.stop()?;
    up.fsck()
}

fn fixture(name: &str) -> PathBuf {
    fixtures::dir(RELEASED).join(name)
}

fn unpack(scratch: &Path, state: &str) -> anyhow::Result<()> {
    stored::unpack_archive(&fixture(&format!("{state}.tar.xz")), scratch)
}

/// The feature level stays at 0 during the rollback window, and then rises by itself.
fn gets_the_intent_log(scratch: &Path) -> anyhow::Result<()> {
    unpack(scratch, "stopped")?;
    let mut up = Up { data: scratch.join("stopped"), ..Up::in_folder(scratch, "256MiB") };
    let is_logged = |served: &Served| {
        let mut file = fs::File::create(served.mount().join("synced"))?;
        file.write_all(&[1; 8192]).and_then(|()| file.sync_all())?;
        Ok(number(&served.status()?, "/mounts/0/intents")? > 0)
    };
    let served = up.start()?;
    ensure!(!is_logged(&served)?, "a sync was logged while a rollback was possible");
    let left = number(&served.status()?, "/metadata/rollback_seconds")?;
    ensure!((3000..3600).contains(&left), "the status gives {left} s for a rollback");
    served.stop()?;
    up.tuning = "rollback_ms=100".into();
    let served = up.start()?;
    wait::until(WITHIN, "a sync in the intent log", || is_logged(&served))?;
    served.kill()?;
    up.fsck()?;
    let served = up.start()?;
    ensure!(fs::read(served.mount().join("synced"))? == [1; 8192], "the synced file has changed");
    is_whole(served.mount(), "stopped")?;
    served.stop().map(drop)
}

fn opens_in_a_cluster(scratch: &Path, state: &str) -> anyhow::Result<()> {
    unpack(scratch, state)?;
    let data = scratch.join(state);
    let moved = Moved::new(scratch, &data, &[data.join("disks/disk-0")])?;
    let look = |mount: &Path, new: &str| {
        is_whole(mount, state)?;
        fs::write(mount.join(new), new).context("write a new file")
    };
    for start in ["first", "second"] {
        moved.serve(|mount| look(mount, start)).with_context(|| format!("{start} start"))?;
    }
    moved.grow(|mount| look(mount, "grown")).context("grown to three replicas")
}

fn opens_whole(scratch: &Path, state: &str) -> anyhow::Result<()> {
    unpack(scratch, state)?;
    let up = Up { data: scratch.join(state), ..Up::in_folder(scratch, "256MiB") };
    if state == "stopped" {
        up.fsck()?;
    }
    // The second start reads what the first one has made of it.
    for start in ["first", "second"] {
        let served = up.start().with_context(|| format!("{start} start"))?;
        is_whole(served.mount(), state).with_context(|| format!("{start} start"))?;
        fs::write(served.mount().join(start), start).context("write a new file")?;
        served.stop()?;
        up.fsck()?;
    }
    Ok(())
}

fn is_whole(mount: &Path, state: &str) -> anyhow::Result<()> {
    compare(mount)?;
    if state == "killed" { acknowledged(mount) } else { Ok(()) }
}

fn compare(mount: &Path) -> anyhow::Result<()> {
    shell::read(
        Command::new("sha256sum").args(["--check", "--strict"]).arg(fixture("sums")).current_dir(mount),
    )?;
    let (big, hard) = (fs::metadata(mount.join("dir/big"))?, fs::metadata(mount.join("dir/sub/hard"))?);
    ensure!(big.ino() == hard.ino() && big.nlink() == 2, "a hard link has become a file of its own");
    ensure!(
        fs::read_link(mount.join("dir/sub/soft"))? == Path::new("../big"),
        "a symbolic link leads elsewhere"
    );
    let mut note = [0; 16];
    let len =
        rustix::fs::getxattr(mount.join("dir/f1"), "user.note", &mut note).context("read an attribute")?;
    ensure!(&note[..len] == b"kept", "an extended attribute has changed");
    let limited = rustix::fs::statvfs(mount.join("limited")).context("ask for the space of a directory")?;
    ensure!(limited.f_blocks * limited.f_frsize == 1 << 20, "the directory's quota is gone");
    Ok(())
}

fn acknowledged(mount: &Path) -> anyhow::Result<()> {
    let log = fs::read_to_string(mount.join("log")).context("read the log")?;
    let lines: Vec<&str> = log.lines().collect();
    ensure!(
        lines.len() > ACKNOWLEDGED,
        "{} lines are there, {ACKNOWLEDGED} and one were acknowledged",
        lines.len()
    );
    for (number, line) in lines.iter().enumerate() {
        ensure!(*line == format!("{number:08}"), "line {number} is {line:?}");
    }
    Ok(())
}
