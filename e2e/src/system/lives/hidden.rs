//! `up` keeps files out of the mount directory, and warns when it was told to hide them.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use status::variables::UNPROTECTED_MOUNT_POINT;
use tooling::shell;

use super::{WITHIN, said};
use crate::harness::served::{Up, is_mounted};

const WARNING: &str = "the mount directory is not empty";

/// Only a start on a non-empty directory warns: a failover does not, nor does a restart over a live or dead mount.
pub fn warns_once(scratch: &Path) -> anyhow::Result<()> {
    let up = Up::in_folder(scratch, "1GiB");
    let (stored, hidden) = (up.mount.join("stored"), up.mount.join("hidden"));

    let served = up.start()?;
    fs::write(&stored, "in the volume").context("write to the volume")?;
    served.stop()?;
    expect_warnings(&up, 0, "a start on an empty directory")?;

    fs::write(&hidden, "under the mount").context("write to the mount directory")?;
    let served = up.start()?;
    ensure!(stored.exists() && !hidden.exists(), "the volume is not mounted over the directory");
    expect_warnings(&up, 1, "a start on a non-empty directory")?;

    served.engine()?.kill(WITHIN)?;
    // A sync needs an engine, so this waits for the failover.
    fs::File::create(up.mount.join("later")).and_then(|file| file.sync_all()).context("sync a new file")?;
    expect_warnings(&up, 1, "an engine failover")?;

    served.kill_holder()?;
    let served = up.start()?;
    expect_warnings(&up, 1, "a restart over a live mount")?;

    served.kill()?;
    ensure!(is_mounted(&up.mount), "void: no dead mount is left");
    up.start()?.stop()?;
    expect_warnings(&up, 1, "a restart over a dead mount")?;

    let contents = fs::read(&hidden).context("read the hidden file after the stop")?;
    ensure!(contents == b"under the mount", "the hidden file has changed");
    Ok(())
}

/// With its defaults, `up` refuses a directory with files, tells systemd when it has mounted, and leaves the directory immutable.
pub fn protects(scratch: &Path) -> anyhow::Result<()> {
    let (up, socket) = (Up::in_folder(scratch, "1GiB"), scratch.join("notify"));
    let (file, systemd) = (up.mount.join("log"), UnixDatagram::bind(&socket)?);
    let mut command = up.command();
    command.env(UNPROTECTED_MOUNT_POINT, "").env("NOTIFY_SOCKET", &socket);
    fs::create_dir_all(&up.mount).and_then(|()| fs::write(&file, "early"))?;
    let refused = shell::printed(&shell::output(&mut command)?);
    ensure!(refused.contains("is not empty") && !is_mounted(&up.mount), "it was not refused: {refused}");
    fs::remove_file(&file)?;

    let mut holder = command.stdout(Stdio::null()).stderr(fs::File::create(&up.log)?).spawn()?;
    let mut message = [0; 7];
    systemd.set_read_timeout(Some(WITHIN))?;
    let stored = systemd.recv(&mut message).and_then(|_| fs::write(&file, "mounted"));
    kill_process(Pid::from_child(&holder), Signal::TERM)?;
    let (ended, late) = (holder.wait()?, fs::write(&file, "late"));
    shell::read(Command::new("chattr").arg("-i").arg(&up.mount))?;
    stored.context("write after the notification")?;
    ensure!(ended.success() && &message == b"READY=1", "{}", said(&up)?);
    ensure!(late.is_err(), "root has written under the mount point");
    fs::remove_dir(&up.mount).context("remove the mount point")
}

/// Checks the total number of warnings in the log, to which every start appends.
fn expect_warnings(up: &Up, expected: usize, after: &str) -> anyhow::Result<()> {
    let log = said(up)?;
    let dir = up.mount.canonicalize().context("resolve the mount directory")?.display().to_string();
    let warnings: Vec<&str> = log.lines().filter(|line| line.contains(WARNING)).collect();
    ensure!(warnings.len() == expected, "expected {expected} warnings after {after}: {log}");
    ensure!(
        warnings.iter().all(|line| line.contains("\"WARN\"") && line.contains(&dir)),
        "the warning has the wrong level or does not name {dir}: {log}"
    );
    Ok(())
}
