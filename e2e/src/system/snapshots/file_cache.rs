//! The file cache of read-only clones, under a kernel with FUSE passthrough.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use random::content;
use rustix::fs::OFlags;

use super::{BACKGROUND_MAX, MIB, has};
use crate::harness::probe::{Access, Call, PYTHON, Probe, TO_THE_END};
use crate::harness::served::{Served, Up};
use crate::harness::wait::until;

pub fn exclusive(dir: &Path) -> anyhow::Result<()> {
    run(dir, false)
}

pub fn shared(dir: &Path) -> anyhow::Result<()> {
    run(dir, true)
}

/// A figure of the cache, summed over all mounts.
fn figure(served: &Served, name: &str) -> anyhow::Result<u64> {
    let (status, field) = (served.status()?, format!("file_cache_{name}"));
    let mounts = status["mounts"].as_array().context("the status has no mounts")?;
    Ok(mounts.iter().filter_map(|mount| mount[&field].as_u64()).sum())
}

fn run(dir: &Path, is_shared: bool) -> anyhow::Result<()> {
    let mut up = Up::in_folder(dir, "512MiB");
    up.args.push("--file-cache=20MiB".into());
    let served = up.start()?;
    let (large, huge) = (content(1, 5 * MIB + 17), content(2, 21 * MIB));
    for (name, bytes) in [("large", &large), ("held", &large), ("huge", &huge)] {
        fs::write(up.mount.join(name), bytes)?;
    }
    fs::copy(PYTHON, up.mount.join("program"))?;
    up.ask("volume clone default view --read-only")?;
    served.stop()?;

    let view = up.also_mount("view")?;
    if is_shared {
        fs::create_dir(dir.join("second"))?;
        up.args.push(format!("--mount=view={}", dir.join("second").display()));
    }
    let served = up.start()?;
    let mut probe = Probe::start()?;
    let held = probe.open(&view.join("held"), Access::ReadOnly)?;
    // The first two are not copied: one is on a writable volume, and the other is larger than the cache.
    has(&up.mount.join("large"), &large)?;
    has(&view.join("huge"), &huge)?;
    has(&view.join("held"), &large)?;
    has(&view.join("large"), &large)?;
    let program = fs::read(view.join("program"))?;
    let bytes = (2 * large.len() + program.len()) as u64;
    until(BACKGROUND_MAX, "three files copied", || Ok(figure(&served, "bytes")? == bytes))?;
    let passing = probe.open(&view.join("large"), Access::ReadOnly)?;
    ensure!(figure(&served, "opens")? == 1, "the copy is not used");

    // The next engine must open both files as they are open now.
    served.engine()?.kill(BACKGROUND_MAX)?;
    has(&view.join("held"), &large)?;
    has(&view.join("large"), &large)?;
    until(BACKGROUND_MAX, "the status served", || Ok(served.status().is_ok()))?;
    let figures = (figure(&served, "bytes")?, figure(&served, "opens")?);
    ensure!(figures == (bytes, 1), "the bytes and opens of the cache are {figures:?} after a failover");
    for file in [held, passing] {
        probe.call(Call::Map(file, large.len()))?;
        for call in [
            Call::Read(file, 0, TO_THE_END),
            Call::Sendfile(file, 0, TO_THE_END),
            Call::Load(file, 0, large.len()),
        ] {
            ensure!(probe.call(call)? == large, "a file has other bytes after a failover");
        }
    }
    let direct =
        File::options().read(true).custom_flags(OFlags::DIRECT.bits() as i32).open(view.join("large"))?;
    let mut unaligned = [0; 7];
    direct.read_exact_at(&mut unaligned, 5).context("read with O_DIRECT")?;
    ensure!(unaligned == large[5..12], "O_DIRECT reads other bytes");
    let version = tooling::shell::read(Command::new(view.join("program")).arg("--version"))?;
    ensure!(version.starts_with("Python 3"), "the program printed {version}");
    ensure!(figure(&served, "opens")? >= 3, "the program was not run from its copy");
    drop((direct, probe));
    served.stop()?;
    up.fsck()
}
