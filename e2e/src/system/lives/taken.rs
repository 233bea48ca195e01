//! Volumes that are taken from their node: the mount stays, so that nothing is written to the directory below.

use std::fs;
use std::io::Write;
use std::path::Path;

use anyhow::{Context, ensure};
use rustix::io::Errno;
use rustix::process::Signal;
use serde_json::Value;

use super::{WITHIN, stop};
use crate::harness::launch::Launcher;
use crate::harness::served::{Served, Up, detach, is_mounted};

/// The only volume, and then one of two: the next engine finds that the session is over.
pub fn taken(scratch: &Path) -> anyhow::Result<()> {
    let up = Up::in_folder(scratch, "1GiB");
    let mut served = up.start()?;
    let mut file = fs::File::create(up.mount.join("kept")).context("make a file")?;
    file.write_all(b"kept").and_then(|()| file.sync_all()).context("write")?;
    drop(file);
    evict(&served, 1)?;
    served.engine()?.kill(WITHIN)?;
    let ended = served.wait_end(WITHIN).context("it goes on without a volume")?;
    ensure!(!ended.success(), "it says nothing of a volume that was taken from it");
    ensure!(served.last_words().contains("this node has lost its session"), "{}", served.last_words());
    answers_errors(&up.mount)?;
    drop(served);
    ensure!(fs::read_dir(&up.mount).context("list")?.next().is_none(), "files lie below the mount");

    let second = scratch.join("mnt2");
    fs::create_dir(&second).context("make a mount point")?;
    let mut both = up.clone();
    both.args.extend(["--mount".to_string(), format!("default={}", second.display())]);
    let mut served = both.start()?;
    ensure!(fs::read(up.mount.join("kept")).context("read")? == b"kept", "what was synced is not there");
    evict(&served, 2)?;
    served.engine()?.kill(WITHIN)?;
    let [here, there] = [&up.mount, &second].map(|mount| fs::write(mount.join("new"), "new").is_ok());
    ensure!(here != there, "one of two mounts was to go on: {here}, {there}");
    let gone = if here { &second } else { &up.mount };
    answers_errors(gone)?;
    served.signal(Signal::INT)?;
    served.wait_end(WITHIN).context("it does not stop")?;
    detach(gone);
    ensure!(fs::read_dir(gone).context("list")?.next().is_none(), "files lie below the mount");
    stop(&up, up.start()?)
}

/// Ends the first session of so many.
fn evict(served: &Served, count: usize) -> anyhow::Result<()> {
    let session = |words: &[&str]| Launcher::built().ask(served.data(), [&["session"], words].concat());
    let open: Vec<Value> =
        serde_json::from_str(&session(&["list", "--json"])?).context("read the sessions")?;
    ensure!(open.len() == count, "{} sessions are open", open.len());
    session(&["evict", open[0]["id"].as_str().context("it has an id")?, "--yes"]).map(drop)
}

fn answers_errors(mount: &Path) -> anyhow::Result<()> {
    ensure!(is_mounted(mount), "the mount was taken away");
    let written = fs::write(mount.join("late"), "late");
    let error = written.err().context("an application may write to it")?;
    ensure!(Errno::from_io_error(&error) == Some(Errno::NOTCONN), "writing to it is {error}");
    Ok(())
}
