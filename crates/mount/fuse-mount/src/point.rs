//! The mount point: resolves its path, and finds and detaches dead mounts there.
//!
//! A FUSE mount whose server hangs blocks every access to it. So the mount table is read first, and a path with a mount on it is
//! accessed only from a thread that may stay blocked.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::io::Errno;

use crate::apart::apart;
use crate::place::{MountError, MountMethod, system};
use crate::table::{Row, rows};
use crate::{fusermount, privileged};

/// How long a Holdfast mount may take to answer a probe before it counts as hung.
const PATIENCE: Duration = Duration::from_secs(2);

/// How often to check whether an earlier probe of the same mount has finished.
const LOOK: Duration = Duration::from_millis(5);

/// The maximum number of stacked stale mounts that are detached from one directory.
const STACKED_MAX: usize = 16;

/// The number of symbolic links after which a path counts as a loop, as in path_resolution(7).
const LINKS_MAX: usize = 40;

/// Resolves `dir` to the path that the mount table will show. A path with a mount on it is never accessed, because
/// that could hang.
pub(crate) fn resolve(dir: &Path) -> Result<PathBuf, MountError> {
    let mut dir = dir.to_path_buf();
    for _ in 0..LINKS_MAX {
        let path = absolute(&dir)?;
        if top(&path)?.is_some() {
            return Ok(path);
        }
        let found = std::fs::symlink_metadata(&path).map_err(|error| missing(&dir, error))?;
        if found.is_dir() {
            return Ok(path);
        }
        if !found.is_symlink() {
            return Err(MountError::NotADirectory(dir));
        }
        let target = std::fs::read_link(&path).map_err(|error| missing(&dir, error))?;
        dir = path.parent().unwrap_or(Path::new("/")).join(target);
    }
    Err(MountError::System {
        dir,
        call: "resolving the path",
        source: io::Error::from_raw_os_error(libc::ELOOP),
    })
}

/// Makes `dir` absolute and resolves the symbolic links in its parent, but not in its last component.
fn absolute(dir: &Path) -> Result<PathBuf, MountError> {
    let whole = std::path::absolute(dir).map_err(system(dir, "resolving the path"))?;
    match (whole.parent(), whole.file_name()) {
        (Some(parent), Some(name)) => {
            let parent = parent.canonicalize().map_err(|error| missing(dir, error))?;
            Ok(parent.join(name))
        }
        // The path is `/` or ends in `..`.
        _ => whole.canonicalize().map_err(|error| missing(dir, error)),
    }
}

fn missing(dir: &Path, error: io::Error) -> MountError {
    match error.kind() {
        io::ErrorKind::NotFound => MountError::NoMountPoint(dir.to_path_buf()),
        io::ErrorKind::NotADirectory => MountError::NotADirectory(dir.to_path_buf()),
        _ => system(dir, "resolving the path")(error),
    }
}

/// The uppermost mount on `dir`.
fn top(dir: &Path) -> Result<Option<Row>, MountError> {
    let rows = rows().map_err(system(dir, "reading /proc/self/mountinfo"))?;
    Ok(rows.into_iter().rfind(|row| row.dir == dir))
}

/// Whether the topmost mount on `dir` is a stale Holdfast mount. Any other mount there is an error.
pub(crate) fn has_dead(dir: &Path) -> Result<bool, MountError> {
    let Some(row) = top(dir)? else { return Ok(false) };
    match row.is_ours().then(|| ask(dir)) {
        Some(Some(Err(Errno::NOTCONN))) => Ok(true),
        Some(None) => Err(MountError::Silent(dir.to_path_buf())),
        _ => Err(MountError::Busy { dir: dir.to_path_buf(), what: row.describe() }),
    }
}

/// Detaches stale Holdfast mounts from `dir` until at most `left` mounts remain.
pub(crate) fn clear(dir: &Path, way: MountMethod, left: usize) -> Result<(), MountError> {
    for _ in 0..STACKED_MAX {
        let there = rows().map_err(system(dir, "reading /proc/self/mountinfo"))?;
        if there.iter().filter(|row| row.dir == dir).count() <= left || !has_dead(dir)? {
            return Ok(());
        }
        let detached = match way {
            MountMethod::Privileged => privileged::unmount(dir, true),
            MountMethod::Fusermount => fusermount::unmount(dir, true),
        };
        detached.map_err(system(dir, "detaching a stale mount"))?;
        tell_detached(dir);
    }
    let what = top(dir)?.map_or_else(String::new, |row| row.describe());
    Err(MountError::Busy { dir: dir.to_path_buf(), what })
}

pub(crate) fn tell_detached(dir: &Path) {
    tracing::info!(dir = %dir.display(), "detached a stale mount");
}

/// Whether the mount on `dir` is stale, that is, its server is permanently gone. Blocks for two seconds if the mount
/// hangs.
pub fn is_dead(dir: &Path) -> bool {
    ask(dir) == Some(Err(Errno::NOTCONN))
}

/// Mounts with a probe that has not ended yet.
static ASKED: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

/// An extended attribute that no file can have. The kernel passes the request on without checking permissions, and the engine
/// rejects it without asking the metadata service, for which stat(2) and statfs(2) may wait.
const PROBE: &str = "system.holdfast";

/// Probes a mount. Returns `ENOTCONN` if its server is gone, and `None` on a timeout. After a timeout the probing
/// thread stays blocked, at most until the process exits, and no second probe of that mount is started meanwhile.
fn ask(dir: &Path) -> Option<Result<(), Errno>> {
    let asked = || ASKED.lock();
    let until = Instant::now() + PATIENCE;
    while !asked().insert(dir.to_path_buf()) {
        if Instant::now() >= until {
            return None;
        }
        std::thread::sleep(LOOK);
    }
    let (tell, told) = mpsc::sync_channel(1);
    let path = dir.to_path_buf();
    let looker = std::thread::Builder::new().name("mount-check".to_string());
    let spawned = looker.spawn(move || {
        let probe = || rustix::fs::getxattr(&path, PROBE, &mut [0_u8; 1]).map(drop);
        let answer = apart(None, probe).unwrap_or(Err(Errno::AGAIN));
        asked().remove(&path);
        // A full or closed channel means that the caller has timed out.
        let _ = tell.send(answer);
    });
    if spawned.is_err() {
        asked().remove(dir);
    }
    spawned.ok().and_then(|_| told.recv_timeout(PATIENCE).ok())
}

#[cfg(test)]
mod tests {
    use super::{MountError, resolve};
    use std::os::fd::AsFd;
    use std::os::unix::fs::symlink;
    use std::path::Path;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    #[test]
    fn links_lead_to_the_directory() {
        let dir = tempfile::tempdir().expect("a folder");
        let real = dir.path().canonicalize().expect("the folder").join("real");
        std::fs::create_dir(&real).expect("a directory");
        symlink("real", dir.path().join("b")).expect("a link");
        symlink(dir.path().join("b"), dir.path().join("a")).expect("a link");
        for name in ["real", "real/", "a", "b/.", "real/../real"] {
            assert_eq!(resolve(&dir.path().join(name)).expect(name), real, "{name}");
        }
    }

    #[test]
    fn a_silent_mount_is_left_alone_and_a_dead_one_replaced() {
        if test_support::skip::unless_able_to_mount() {
            return;
        }
        let dir = tempfile::tempdir().expect("a folder");
        let mounted = crate::mount(dir.path(), "holdfast:silent").expect("mounted");
        let refused =
            crate::check_mount_point(dir.path()).expect_err("the mount does not answer").to_string();
        assert!(refused.contains("umount -f"), "{refused}");
        drop(mounted.device);
        let place = crate::check_mount_point(dir.path()).expect("it is dead");
        let there = || crate::rows().expect("the table").into_iter().filter(|row| row.dir == place);
        assert_eq!(there().count(), 1, "a check changes nothing");
        // A thread that polls the mount point never sees the directory below.
        let mount_of = |dir: &Path| {
            let opened = rustix::fs::open(dir, rustix::fs::OFlags::PATH, rustix::fs::Mode::empty());
            crate::mount_of(opened.expect("opened").as_fd()).expect("its mount")
        };
        // Before Linux 6.5, the underlying directory is briefly visible.
        let can_replace = crate::privileged::replace(&place, "holdfast:next").is_ok();
        let (looks, ends) = (place.clone(), Arc::new(AtomicBool::new(false)));
        let (told, below) = (Arc::clone(&ends), mount_of(place.parent().expect("a parent")));
        let looker = std::thread::spawn(move || {
            while !told.load(Ordering::Relaxed) {
                assert!(!can_replace || mount_of(&looks) != below, "the directory below is seen");
            }
        });
        for _ in 0..50 {
            let mounted = crate::mount(dir.path(), "holdfast:next").expect("mounted");
            let rows: Vec<_> = there().collect();
            assert_eq!((rows.len(), rows[0].id), (1, mounted.place.id));
            assert_eq!(rows[0].source, "holdfast:next");
        }
        ends.store(true, Ordering::Relaxed);
        looker.join().expect("it has seen no other");
        crate::point::clear(&place, crate::MountMethod::Privileged, 0).expect("detached");
    }

    #[test]
    fn what_is_no_directory_is_refused_in_words() {
        let dir = tempfile::tempdir().expect("a folder");
        std::fs::write(dir.path().join("file"), b"").expect("a file");
        symlink("loop", dir.path().join("loop")).expect("a link");
        assert!(matches!(resolve(&dir.path().join("none")), Err(MountError::NoMountPoint(_))));
        assert!(matches!(resolve(&dir.path().join("none/below")), Err(MountError::NoMountPoint(_))));
        assert!(matches!(resolve(&dir.path().join("file")), Err(MountError::NotADirectory(_))));
        assert!(matches!(resolve(&dir.path().join("file/below")), Err(MountError::NotADirectory(_))));
        assert!(matches!(resolve(&dir.path().join("loop")), Err(MountError::System { .. })));
    }
}
