//! Fencing: a client that is cut off loses its volume to another one. When it is back none of its late writes appears,
//! and its applications get an error.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rustix::io::Errno;

use super::target;
use crate::harness::cluster::Lab;
use crate::harness::served;
use crate::system::Run;

/// Another node gets the volume of one that is gone within this after its last sign of life.
const FAILS_OVER_WITHIN: Duration = Duration::from_secs(30);

/// No client is fenced before it has been silent for so long.
const ALIVE: Duration = Duration::from_secs(8);

/// More than an inline file has.
static SYNCED: [u8; 20_000] = [1; 20_000];
static TOO_LATE: [u8; 20_000] = [2; 20_000];

/// The case.
pub fn run(_: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let refused =
        lab.add_client(8, "volume-2").err().context("a second client has the volume of one that lives")?;
    ensure!(
        format!("{refused:#}").contains("ended"),
        "a second client of a volume does not end: {refused:#}"
    );
    lab.remove_client(8)?;
    let old = Old::open(&lab.mount(1))?;
    lab.cut(&target("client-1")?)?;
    let cut = Instant::now();
    old.writes_on()?;
    let new = lab.add_client(9, "volume-1")?;
    let took = cut.elapsed();
    println!("nodes: another client has the volume {:.1} s after the cut", took.as_secs_f64());
    ensure!(took < FAILS_OVER_WITHIN, "that is more than {FAILS_OVER_WITHIN:?}");
    ensure!(took > ALIVE, "a client that was heard {ALIVE:?} ago lost its volume");
    is_synced(&new)?;
    fs::write(new.join("since"), "new").context("write on the other node")?;
    lab.heal(&target("client-1")?)?;
    old.is_told()?;
    is_synced(&new)?;
    lab.remove_client(9)?;
    // A new start has the volume again, with what the other one wrote.
    drop(old);
    lab.kill(&target("client-1")?)?;
    ensure!(
        fs::read(lab.mount(1).join("since")).context("read again")? == b"new",
        "a file of the other node is gone"
    );
    served::detach(&new);
    Ok(())
}

/// On the node that has the volume now there is what was synced, and nothing else.
fn is_synced(new: &Path) -> anyhow::Result<()> {
    for name in ["written", "quiet"] {
        let read = fs::read(new.join(name)).context("read on the other node")?;
        ensure!(read == SYNCED, "{name} is not what was synced");
    }
    Ok(())
}

/// Files that applications of the old client have open.
struct Old {
    /// One file, opened three times: each time something is written that is never synced.
    written: [File; 3],
    /// Has nothing that was not synced.
    quiet: File,
}

impl Old {
    fn open(mount: &Path) -> anyhow::Result<Old> {
        let open = |name| {
            let file = File::options().write(true).create(true).truncate(false).open(mount.join(name));
            let file = file.context("open a file")?;
            file.write_all_at(&SYNCED, 0).and_then(|()| file.sync_all()).context("write and sync")?;
            anyhow::Ok(file)
        };
        Ok(Old { written: [open("written")?, open("written")?, open("written")?], quiet: open("quiet")? })
    }

    /// Late writes: they must never appear on another node.
    fn writes_on(&self) -> anyhow::Result<()> {
        self.written
            .iter()
            .try_for_each(|file| file.write_all_at(&TOO_LATE, 0))
            .context("write while cut off")
    }

    /// Each descriptor with unsynced writes is told once that they are lost, by fsync or by close; and nothing can be
    /// written or synced any more.
    fn is_told(&self) -> anyhow::Result<()> {
        let Old { written: [by_fsync, by_close, by_either], quiet } = self;
        // Until it hears from the metadata service it waits.
        ensure!(is_eio(by_fsync.sync_all()), "fsync does not tell of lost writes");
        ensure!(closes(by_fsync)?, "close tells again what fsync has told");
        ensure!(!closes(by_close)?, "close does not tell of lost writes");
        ensure!(is_eio(by_either.sync_data()), "fdatasync does not tell of lost writes");
        ensure!(closes(quiet)?, "close tells of lost writes where there are none");
        for file in [by_fsync, quiet] {
            ensure!(is_eio(file.write_all_at(b"x", 0)), "a write is accepted that can never be stored");
            ensure!(is_eio(file.sync_all()), "fsync says that something is durable");
        }
        Ok(())
    }
}

fn is_eio(done: std::io::Result<()>) -> bool {
    done.is_err_and(|error| Errno::from_io_error(&error) == Some(Errno::IO))
}

/// Whether close(2) of a copy of this descriptor succeeds: of a program that says so if it does not.
fn closes(file: &File) -> anyhow::Result<bool> {
    let mut echo = Command::new("/bin/echo");
    echo.arg("-n").stdout(file.try_clone().context("copy a descriptor")?).stderr(Stdio::piped());
    let ended = echo.output().context("run echo")?;
    let told = String::from_utf8_lossy(&ended.stderr);
    ensure!(ended.status.success() || told.contains("Input/output error"), "echo fails: {told}");
    Ok(ended.status.success())
}
