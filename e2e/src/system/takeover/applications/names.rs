//! Calls that are not idempotent: each has to succeed, and to fail if it is made again. A server that ran one twice
//! would refuse the first.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use rustix::fs::{
    AtFlags, CWD, FallocateFlags, Mode, OFlags, RenameFlags, Timespec, Timestamps, XattrFlags, chmod,
    copy_file_range, fallocate, getxattr, link, mkdir, open, removexattr, rename, renameat_with, rmdir,
    setxattr, symlink, unlink, utimensat,
};
use rustix::io::{Errno, Result as Answer};

use super::{Application, End, Made, World};

/// Bytes of a file that are copied.
const LEN: usize = 10_000;

struct Names {
    folder: PathBuf,
    round: u64,
}

/// Makes the folder for them.
pub fn make(world: &World) -> anyhow::Result<Made> {
    Ok(vec![("names", Box::new(Names { folder: world.folder("names")?, round: 0 }))])
}

/// Makes a call that succeeds, and makes it again, which has to be refused with `refusal`.
fn once<T>(world: &World, what: &str, refusal: Errno, call: impl Fn() -> Answer<T>) -> anyhow::Result<T> {
    let done = world.timed(&call).with_context(|| format!("{what}, the first time"))?;
    let again = world.timed(&call).err();
    ensure!(again == Some(refusal), "{what}, the second time: {again:?}, not {refusal:?}");
    Ok(done)
}

fn inode(path: &Path) -> anyhow::Result<u64> {
    Ok(fs::symlink_metadata(path).with_context(|| format!("stat {}", path.display()))?.ino())
}

fn names(world: &World, dir: &Path) -> anyhow::Result<()> {
    let (a, b, c) = (dir.join("a"), dir.join("b"), dir.join("c"));
    let new = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY;
    once(world, "create with O_EXCL", Errno::EXIST, || open(&a, new, Mode::RUSR | Mode::WUSR))?;
    let file = inode(&a)?;
    once(world, "link", Errno::EXIST, || link(&a, &b))?;
    let links = fs::metadata(&a).context("stat")?.nlink();
    ensure!(links == 2, "after link there are {links} links");
    once(world, "unlink", Errno::NOENT, || unlink(&a))?;
    once(world, "rename", Errno::NOENT, || rename(&b, &c))?;
    once(world, "symlink", Errno::EXIST, || symlink("c", &a))?;
    let refused = world.timed(|| renameat_with(CWD, &c, CWD, &a, RenameFlags::NOREPLACE));
    ensure!(refused == Err(Errno::EXIST), "rename without replacing over a name: {refused:?}");
    let free = || renameat_with(CWD, &c, CWD, &b, RenameFlags::NOREPLACE);
    once(world, "rename without replacing", Errno::NOENT, free)?;
    let link = inode(&a)?;
    // Done twice, it would be as before.
    world.timed(|| renameat_with(CWD, &a, CWD, &b, RenameFlags::EXCHANGE)).context("exchange names")?;
    ensure!((inode(&a)?, inode(&b)?) == (file, link), "the names are not exchanged");
    once(world, "rename over a name", Errno::NOENT, || rename(&a, &b))?;
    ensure!(inode(&b)? == file, "the name is not replaced");
    once(world, "unlink the last name", Errno::NOENT, || unlink(&b))
}

fn attributes(world: &World, dir: &Path) -> anyhow::Result<()> {
    let path = dir.join("file");
    fs::write(&path, "").context("make a file")?;
    let name = "user.holdfast";
    once(world, "setxattr", Errno::EXIST, || setxattr(&path, name, b"value", XattrFlags::CREATE))?;
    let mut value = [0; 16];
    let len = world.timed(|| getxattr(&path, name, &mut value)).context("getxattr")?;
    ensure!(&value[..len] == b"value", "the attribute is {:?}", &value[..len]);
    once(world, "removexattr", Errno::NODATA, || removexattr(&path, name))?;
    world.timed(|| chmod(&path, Mode::RUSR)).context("chmod")?;
    let time = Timespec { tv_sec: 1_234_567, tv_nsec: 89 };
    let times = Timestamps { last_access: time, last_modification: time };
    world.timed(|| utimensat(CWD, &path, &times, AtFlags::empty())).context("utimensat")?;
    let meta = fs::metadata(&path).context("stat")?;
    ensure!(meta.mode() & 0o777 == 0o400, "the mode is {:o}", meta.mode());
    ensure!((meta.mtime(), meta.mtime_nsec()) == (time.tv_sec, 89), "the time is {}", meta.mtime());
    once(world, "unlink", Errno::NOENT, || unlink(&path))
}

fn space(world: &World, dir: &Path) -> anyhow::Result<()> {
    let (from, to) = (dir.join("from"), dir.join("to"));
    let create = |path: &Path| File::options().read(true).write(true).create_new(true).open(path);
    let source = create(&from).context("make a file")?;
    let copy = create(&to).context("make a copy")?;
    world.timed(|| source.write_all_at(&[7; LEN], 0)).context("write")?;
    // Each part goes behind the one before it: one that is copied twice makes the copy longer.
    let mut copied = 0;
    while copied < LEN {
        let len = world.timed(|| copy_file_range(&source, None, &copy, None, LEN - copied));
        let len = len.context("copy_file_range")?;
        ensure!(len > 0, "copy_file_range ends after {copied} bytes");
        copied += len;
    }
    ensure!(fs::read(&to).context("read the copy")? == [7; LEN], "the copy is wrong");
    let grow = || fallocate(&copy, FallocateFlags::empty(), 0, 2 * LEN as u64);
    world.timed(grow).context("fallocate")?;
    let len = copy.metadata().context("stat")?.len();
    ensure!(len == 2 * LEN as u64, "after fallocate the file has {len} bytes");
    once(world, "unlink the file", Errno::NOENT, || unlink(&from))?;
    once(world, "unlink the copy", Errno::NOENT, || unlink(&to))
}

impl Application for Names {
    fn round(&mut self, world: &World) -> anyhow::Result<()> {
        let dir = self.folder.join(self.round.to_string());
        self.round += 1;
        once(world, "mkdir", Errno::EXIST, || mkdir(&dir, Mode::RWXU))?;
        names(world, &dir)?;
        attributes(world, &dir)?;
        space(world, &dir)?;
        once(world, "rmdir", Errno::NOENT, || rmdir(&dir))?;
        world.rest();
        Ok(())
    }

    fn end(self: Box<Self>, _: &World) -> anyhow::Result<End> {
        let again = move || {
            let names = fs::read_dir(&self.folder).context("list the folder")?.count();
            ensure!(names == 0, "{names} names are there again");
            Ok(())
        };
        again()?;
        Ok(End { did: "each call done once".into(), again: Box::new(again) })
    }
}

#[cfg(test)]
mod tests {
    use crate::system::takeover::applications::tests::passes;

    #[test]
    fn each_call_is_done_once() {
        passes("names", 5);
    }
}
