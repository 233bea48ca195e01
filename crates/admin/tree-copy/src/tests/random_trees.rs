//! Whatever changes between and during passes, and wherever they fail, the last pass makes the trees equal.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use parking_lot::Mutex;
use random::Random;
use rustix::fs::{CWD, FileType, Mode, XattrFlags, lremovexattr, lsetxattr, mknodat};
use test_support::settings::{by_tier, histories};

use super::{TICK, Trees, paths, run};
use crate::{CopyError, EntryError, Options};

/// A file that stays, because an empty source is refused.
const ANCHOR: &str = "anchor";

/// Makes one random change. Few names and sizes, and one mtime, make different files look alike. Many changes are impossible
/// and fail.
fn change(root: &Path, random: &mut Random) -> io::Result<()> {
    let mut all = paths(root);
    all.retain(|path| !path.ends_with(ANCHOR));
    let mut pick = |is_wanted: fn(&fs::Metadata) -> bool| -> PathBuf {
        let wanted: Vec<_> =
            all.iter().filter(|path| path.symlink_metadata().is_ok_and(|stat| is_wanted(&stat))).collect();
        let index = random.below(wanted.len().max(1) as u64) as usize;
        wanted.get(index).map_or_else(|| root.join("none"), |path| (*path).clone())
    };
    let (dir, file, any) = (pick(fs::Metadata::is_dir), pick(fs::Metadata::is_file), pick(|_| true));
    let new = dir.join(random.pick(&["a", "b", "c", "d"]));
    let write = |file: File, random: &mut Random| {
        let bytes = random::content(random.draw(), random.pick(&[0, 10, 5000]));
        file.write_all_at(&bytes, random.pick(&[0, 0, 20_000]))?;
        file.set_modified(UNIX_EPOCH)
    };
    match random.below(14) {
        0 | 1 => write(File::create_new(new)?, random),
        2 => write(File::options().write(true).open(file)?, random),
        3 => File::options().write(true).open(file)?.set_len(random.pick(&[0, 10, 30_000])),
        4 => fs::create_dir(new),
        5 => symlink(random.pick(&["a", ".."]), new),
        6 => fs::hard_link(any, new),
        7 => fs::rename(any, new),
        8 if any != root => fs::remove_file(&any).or_else(|_| fs::remove_dir_all(&any)),
        9 => Ok(mknodat(CWD, new, FileType::Fifo, Mode::RWXU, 0)?),
        10 => fs::set_permissions(file, Permissions::from_mode(random.pick(&[0o600, 0o755]))),
        11 => Ok(lsetxattr(any, "user.key", &random.draw().to_le_bytes(), XattrFlags::empty())?),
        12 => Ok(lremovexattr(any, "user.key")?),
        // Separates a name from its other links.
        _ => fs::remove_file(&file).and_then(|()| write(File::create_new(&file)?, random)),
    }
}

#[test]
fn the_last_pass_makes_the_trees_equal() {
    let mut failed_passes = 0;
    for seed in histories(0..by_tier(6, 30)) {
        let (trees, random) = (Trees::new(), Mutex::new(Random::new(seed)));
        let change_some = |count: u32| {
            let mut random = random.lock();
            (0..count).for_each(|_| drop(change(&trees.source, &mut random)));
        };
        trees.write(ANCHOR, "");
        change_some(40);
        for _ in 0..3 {
            std::thread::sleep(TICK);
            let sync = |_: &File| match random.lock().percent(15) {
                true => Err(io::Error::other("interrupted")),
                false => Ok(()),
            };
            let result = std::thread::scope(|scope| {
                scope.spawn(|| change_some(10));
                run(&Options { sync: &sync, ..trees.options(false) })
            });
            match result {
                Err(CopyError::Entry { cause: EntryError::Target(cause), .. })
                    if cause.raw_os_error().is_none() =>
                {
                    failed_passes += 1;
                }
                result => drop(result.expect("a pass")),
            }
            change_some(10);
        }
        trees.finish();
    }
    println!("{failed_passes} passes were interrupted");
}
