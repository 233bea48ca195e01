//! Policies of directories and files.

use std::fs;
use std::io::ErrorKind;
use std::os::fd::AsRawFd;
use std::path::Path;

use anyhow::{Context, ensure};
use random::content;
use rustix::fs::{AtFlags, CWD, Mode, OFlags};

use super::{
    BACKGROUND_MAX, MIB, grows_by, has, log, on_three_disks, refused, used, with_volume, write_synced,
};
use crate::harness::served::Served;
use crate::harness::wait::until;

const SIZE: usize = 4 * MIB;

/// Waits until the disks hold so many percent of `SIZE` more than when they were `empty`, within a tenth of it.
fn takes(served: &Served, empty: usize, percent: usize) -> anyhow::Result<()> {
    let mut found = 0;
    let waited = until(BACKGROUND_MAX, "the space of the policies", || {
        found = used(&served.status()?)?.saturating_sub(empty) * 100 / SIZE;
        Ok(found.abs_diff(percent) <= 10)
    });
    waited.with_context(|| format!("{found} % are used instead of {percent} %"))
}

pub(super) fn override_the_volume(dir: &Path) -> anyhow::Result<()> {
    let mut up = on_three_disks(dir);
    let mount = with_volume(&mut up, "mixed", "--redundancy replica:1")?;
    let served = up.start()?;
    let empty = used(&served.status()?)?;
    let file = |name: &str| mount.join(name);
    ["safe/coded", "logs"].iter().try_for_each(|name| fs::create_dir_all(file(name)))?;
    for (seed, name) in (1..).zip(["plain", "safe/old", "safe/coded/old"]) {
        write_synced(&file(name), &content(seed, SIZE))?;
    }
    refused(up.ask("policy set mixed --path /safe --redundancy ec:4+2"), "6 shards need 6 disks")?;
    refused(up.ask("policy set mixed --path / --dedupe true"), "leave out --path")?;
    up.ask("policy set mixed --path /logs --compression zstd")?;
    up.ask("policy set mixed --path /safe --redundancy replica:3")?;
    up.ask("policy set mixed --path safe/coded/ --redundancy ec:2+1 --wait")?;
    takes(&served, empty, 100 + 300 + 150)?;

    // cp(1) would share the single copy.
    fs::copy(file("plain"), file("safe/new"))?;
    fs::File::open(file("safe/new"))?.sync_all()?;
    takes(&served, empty, 550 + 300)?;
    for moved in
        [fs::rename(file("plain"), file("safe/moved")), fs::hard_link(file("plain"), file("safe/linked"))]
    {
        ensure!(moved.as_ref().is_err_and(|error| error.kind() == ErrorKind::CrossesDevices), "{moved:?}");
    }
    // The rename clears the mount's cache of policies.
    let unnamed =
        rustix::fs::open(file("safe"), OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC, Mode::RUSR)?;
    fs::rename(file("safe/coded"), file("coded"))?;
    let path = format!("/proc/self/fd/{}", unnamed.as_raw_fd());
    rustix::fs::linkat(CWD, path, CWD, file("safe/named"), AtFlags::SYMLINK_FOLLOW)
        .context("link an O_TMPFILE file")?;
    drop(unnamed);
    fs::rename(file("plain"), file("logs/plain"))?;
    let stored = grows_by(&served, || write_synced(&file("logs/text"), &log(SIZE)))?;
    ensure!(stored < SIZE / 4, "4 MiB of text take {stored} bytes");
    fs::remove_file(file("logs/text"))?;

    up.ask("policy unset mixed --path /safe")?;
    served.stop()?;
    let served = up.start()?;
    takes(&served, empty, 300 + 150)?;
    let (shown, history) = (up.ask("policy get mixed")?, up.ask("policy history mixed")?);
    ensure!(shown.contains("\n/coded ") && !shown.contains("/safe"), "{shown}");
    ensure!(history.contains("/safe: replica:3 to inherited"), "{history}");
    for (seed, name) in [(1, "logs/plain"), (1, "safe/new"), (2, "safe/old"), (3, "coded/old")] {
        has(&file(name), &content(seed, SIZE))?;
    }
    up.ask("volume clone mixed twin")?;
    ensure!(up.ask("policy get twin")?.contains("\n/coded "), "the clone lacks the path policy");
    served.stop()?;
    up.fsck()
}
