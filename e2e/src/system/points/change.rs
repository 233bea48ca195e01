//! Exactly-once changes: an engine ends at each crash point of a change, which takes effect once.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::Path;

use anyhow::{Context, bail, ensure};
use rustix::fs::{CWD, OFlags, RenameFlags, renameat_with};

use super::tracer::Tracer;
use crate::harness::served::Served;
use crate::system::tmpfile;

/// The system calls whose effects outlive an engine.
const CALLS: &str = "write,writev,pwrite64,pwritev,pwritev2,fallocate";

/// More crash points than any change has.
const POINTS_MAX: u32 = 60;

/// With fewer an engine was hardly ever ended in the midst of it.
const POINTS_MIN: u32 = 2;

/// How often a change is repeated that has reached too few points. The calls are counted for each thread, and the threads may share
/// them so that none makes enough.
const REPEATS_MAX: u32 = 20;

/// A change of a mount.
pub struct Change {
    pub name: &'static str,
    prepare: fn(&Path) -> anyhow::Result<()>,
    /// An error if anything of it failed, or was done twice.
    make: fn(&Path) -> anyhow::Result<()>,
}

pub const CHANGES: &[Change] = &[
    Change { name: "create", prepare: |_| Ok(()), make: create },
    Change { name: "nameless file", prepare: |_| Ok(()), make: nameless_file },
    Change { name: "link", prepare: two_files, make: link },
    Change { name: "exchange", prepare: two_files, make: exchange },
    Change { name: "unlink", prepare: two_files, make: unlink },
    Change { name: "append", prepare: two_files, make: append },
    Change { name: "overlapping writes", prepare: two_files, make: overlap },
    Change { name: "attributes", prepare: two_files, make: attributes },
    Change { name: "lock", prepare: two_files, make: lock },
];

/// Makes the change again and again, while the engine ends at its first system call, its second one, and so on, until it
/// comes to the end of the change.
pub fn ended_at_each(served: &Served, change: &Change) -> anyhow::Result<()> {
    let folder = served.mount().join("change");
    let (mut point, mut repeats) = (1, 0);
    while point <= POINTS_MAX {
        fs::create_dir(&folder).context("make a folder")?;
        (change.prepare)(&folder)?;
        let engine = served.engine()?.pid;
        let tracer = Tracer::attach(served, None, CALLS, &format!("signal=KILL:when={point}"))?;
        let made = (change.make)(&folder).with_context(|| format!("ended at system call {point}"));
        drop(tracer);
        made?;
        fs::remove_dir_all(&folder).context("remove the folder")?;
        if served.engine()?.pid != engine {
            point += 1;
        } else if point <= POINTS_MIN && repeats < REPEATS_MAX {
            repeats += 1;
        } else {
            println!("points: {}: {} points", change.name, point - 1);
            ensure!(point > POINTS_MIN, "void: nothing was ended in the midst of it");
            return Ok(());
        }
    }
    bail!("it has more than {POINTS_MAX} points, or none of its engines lives long enough")
}

fn two_files(folder: &Path) -> anyhow::Result<()> {
    fs::write(folder.join("a"), "a").context("make a file")?;
    fs::write(folder.join("b"), "bb").context("make another file")
}

fn create(folder: &Path) -> anyhow::Result<()> {
    File::create_new(folder.join("new")).context("create")?;
    fs::create_dir(folder.join("folder")).context("make a folder")?;
    ensure!(fs::read_dir(folder).context("list")?.count() == 2, "not two entries");
    Ok(())
}

/// One gets a name, and one goes.
fn nameless_file(folder: &Path) -> anyhow::Result<()> {
    let open = || tmpfile::create(folder, OFlags::empty()).context("open a file without a name");
    let (kept, gone) = (open()?, open()?);
    kept.write_all_at(b"kept", 0).and_then(|()| gone.write_all_at(b"gone", 0)).context("write")?;
    tmpfile::link(&kept, &folder.join("new")).context("give it a name")?;
    drop((kept, gone));
    ensure!(fs::read(folder.join("new")).context("read")? == b"kept", "it has other bytes");
    ensure!(fs::read_dir(folder).context("list")?.count() == 1, "not one entry");
    Ok(())
}

fn link(folder: &Path) -> anyhow::Result<()> {
    fs::hard_link(folder.join("a"), folder.join("c")).context("link")?;
    let links = fs::metadata(folder.join("a")).context("look at it")?.nlink();
    ensure!(links == 2, "{links} links");
    Ok(())
}

fn exchange(folder: &Path) -> anyhow::Result<()> {
    let (a, b) = (folder.join("a"), folder.join("b"));
    renameat_with(CWD, &a, CWD, &b, RenameFlags::EXCHANGE).context("exchange")?;
    ensure!(fs::read(&a).context("read")? == b"bb" && fs::read(&b).context("read")? == b"a", "not once");
    Ok(())
}

fn unlink(folder: &Path) -> anyhow::Result<()> {
    fs::remove_file(folder.join("a")).context("remove")?;
    ensure!(fs::read_dir(folder).context("list")?.count() == 1, "another number of entries");
    Ok(())
}

fn append(folder: &Path) -> anyhow::Result<()> {
    let file = OpenOptions::new().append(true).open(folder.join("a"));
    let mut file = file.context("open")?;
    file.write_all(b"1").and_then(|()| file.write_all(b"2")).context("append")?;
    let text = fs::read(folder.join("a")).context("read")?;
    ensure!(text == b"a12", "{:?}", String::from_utf8_lossy(&text));
    Ok(())
}

/// Each is answered before the next one, so the later one is on top.
fn overlap(folder: &Path) -> anyhow::Result<()> {
    let file = File::options().read(true).write(true).open(folder.join("a")).context("open")?;
    for (byte, offset) in [(b'1', 0), (b'2', 3000), (b'3', 1500)] {
        file.write_all_at(&[byte; 5000], offset).context("write")?;
    }
    let mut all = [b'1'; 8000];
    all[3000..].fill(b'2');
    all[1500..6500].fill(b'3');
    let mut read = vec![0; 8000];
    file.read_exact_at(&mut read, 0).context("read")?;
    ensure!(read == all, "an earlier write is over a later one");
    Ok(())
}

fn attributes(folder: &Path) -> anyhow::Result<()> {
    let file = File::options().write(true).open(folder.join("b")).context("open")?;
    file.set_len(1).context("truncate")?;
    file.write_all_at(b"x", 4).context("write behind its end")?;
    file.set_permissions(PermissionsExt::from_mode(0o640)).context("chmod")?;
    let (text, mode) =
        (fs::read(folder.join("b")), fs::metadata(folder.join("b")).context("look at it")?.mode());
    ensure!(text.context("read")? == b"b\0\0\0x" && mode & 0o777 == 0o640, "not as it was set");
    Ok(())
}

/// The lock is held during a write.
fn lock(folder: &Path) -> anyhow::Result<()> {
    let open = || File::options().write(true).open(folder.join("a")).context("open");
    let (holder, other) = (open()?, open()?);
    holder.lock().context("lock")?;
    other.write_all_at(b"x", 0).context("write")?;
    ensure!(matches!(other.try_lock(), Err(TryLockError::WouldBlock)), "it is granted twice");
    holder.unlock().context("unlock")?;
    other.try_lock().context("lock what is free")
}
