//! Directories that are in use on one mount while the other mount moves them.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use super::shared::Two;

/// A directory `p/d` with a file in it, open on the second mount, and `q`.
fn open_dir(two: &Two) -> File {
    let [a, b] = &two.dirs;
    fs::create_dir_all(a.join("p/d")).and_then(|()| fs::create_dir(a.join("q"))).expect("mkdir");
    fs::write(a.join("p/d/file"), "text").expect("write");
    File::open(b.join("p/d")).expect("open")
}

fn by_descriptor(dir: &File) -> PathBuf {
    format!("/proc/self/fd/{}", dir.as_raw_fd()).into()
}

#[test]
fn an_open_directory_has_its_new_path_once_that_was_used() {
    let Some(mut two) = Two::new() else { return };
    let ([a, b], open) = (two.dirs.clone(), open_dir(&two));
    for (from, to) in [("p/d", "q/d"), ("q/d", "q/e"), ("q/e", "d")] {
        fs::rename(a.join(from), a.join(to)).expect("rename");
        assert!(b.join(to).is_dir());
        assert_eq!(fs::read_link(by_descriptor(&open)).expect("readlink"), b.join(to));
    }
    drop(open);
    two.end();
}

#[test]
fn an_open_directory_that_was_moved_can_be_moved_on_at_once() {
    let Some(mut two) = Two::new() else { return };
    let ([a, b], open) = (two.dirs.clone(), open_dir(&two));
    fs::rename(a.join("p/d"), a.join("q/d")).expect("rename");
    fs::rename(b.join("q/d"), b.join("d")).expect("rename what the kernel has elsewhere");
    assert_ne!(fs::read_link(by_descriptor(&open)).expect("readlink"), b.join("d"), "void: it has no alias");
    assert_eq!(fs::metadata(b.join("d")).expect("stat").ino(), open.metadata().expect("fstat").ino());
    fs::write(by_descriptor(&open).join("file"), "more").expect("write");
    assert_eq!(fs::read_to_string(b.join("d/file")).expect("read"), "more");
    fs::rename(a.join("d"), a.join("q/e")).expect("rename");
    fs::rename(b.join("q/e"), b.join("e")).expect("rename it where the kernel has failed to put it");
    drop(open);
    two.end();
}

#[test]
fn mkdir_finds_a_moved_directory_beside_renames() {
    let Some(mut two) = Two::new() else { return };
    let ([a, b], open) = (two.dirs.clone(), open_dir(&two));
    fs::write(b.join("p/busy"), "").expect("write");
    fs::rename(a.join("p/d"), a.join("q/d")).expect("rename");
    let (moves, has_ended) = (AtomicU32::new(0), AtomicBool::new(false));
    let made = std::thread::scope(|scope| {
        // These renames hold, most of the time, the lock that the kernel needs to move a dentry.
        let renaming = scope.spawn(|| {
            while !has_ended.load(Ordering::Relaxed) {
                fs::rename(b.join("p/busy"), b.join("busy")).expect("rename");
                fs::rename(b.join("busy"), b.join("p/busy")).expect("rename");
                moves.fetch_add(1, Ordering::Relaxed);
            }
        });
        while moves.load(Ordering::Relaxed) == 0 && !renaming.is_finished() {
            std::thread::yield_now();
        }
        let made = fs::create_dir(b.join("q/d"));
        has_ended.store(true, Ordering::Relaxed);
        made
    });
    assert_eq!(made.map_err(|error| error.kind()), Err(ErrorKind::AlreadyExists));
    drop(open);
    two.end();
}
