//! Marks the directories that are the source of a bind mount, such as a pod's `subPath`.
//!
//! A bind mount of a removed directory stays empty for good, so S3 gateways must not remove such a directory with its last
//! key. FUSE does not report bind mounts. One thread therefore follows the mount table of this process, and sets an extended
//! attribute on each new source. The attribute stays, because the directory will probably be mounted again.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, XattrFlags};
use rustix::io::Errno;

use crate::apart::apart;
use crate::table::{Row, rows};

/// The attribute of a directory that has been mounted. Its value is empty.
const MOUNTED: &str = "trusted.holdfast.mounted";

/// The maximum number of directories being marked at once. Each has its own thread, so that a hung volume does not
/// delay the others.
const MARKS_MAX: usize = 64;

/// The shortest time between two readings of the mount table.
const PAUSE: Duration = Duration::from_millis(50);

/// The longest wait for a change of the mount table while a source is not marked.
const UNSETTLED_WAIT: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };

/// The delay before a failed mark is retried. The volume may have been full or unreachable.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The filesystems whose bind mounts are marked.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Watched {
    /// Every Holdfast filesystem.
    All,
    /// The Holdfast filesystem with this device number.
    Device((u32, u32)),
}

struct Watcher {
    watched: Mutex<HashSet<Watched>>,
    /// An eventfd that is signalled when `watched` grows.
    wake: OwnedFd,
}

static WATCHER: Mutex<Option<Arc<Watcher>>> = Mutex::new(None);

/// Marks the sources of present and future bind mounts until the process ends. A failure is logged.
pub fn mark_bind_mounts(watched: Watched) {
    if let Err(error) = watch(watched) {
        tracing::warn!(%error, "cannot watch for bind mounts; an S3 gateway may remove a mounted directory");
    }
}

fn watch(watched: Watched) -> io::Result<()> {
    let mut running = WATCHER.lock();
    let watcher = match &mut *running {
        Some(watcher) => watcher,
        none => {
            let wake = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
            let watcher = Arc::new(Watcher { watched: Mutex::default(), wake });
            let (table, shared) = (File::open("/proc/self/mountinfo")?, Arc::clone(&watcher));
            std::thread::Builder::new().name("bind-mounts".into()).spawn(move || shared.run(&table))?;
            none.insert(watcher)
        }
    };
    watcher.watched.lock().insert(watched);
    rustix::io::write(&watcher.wake, &1_u64.to_ne_bytes())?;
    Ok(())
}

impl Watcher {
    fn run(&self, table: &File) {
        let mut marks = Marks::default();
        loop {
            let sources = self.sources(&rows().unwrap_or_default());
            let is_settled = marks.advance(&sources, Instant::now(), Source::mark_in_background);
            std::thread::sleep(PAUSE);
            // The kernel reports a change of the table as urgent data.
            let mut events = [PollFd::new(table, PollFlags::PRI), PollFd::new(&self.wake, PollFlags::IN)];
            let _ = poll(&mut events, (!is_settled).then_some(&UNSETTLED_WAIT));
            let _ = rustix::io::read(&self.wake, &mut [0_u8; 8]);
        }
    }

    fn sources(&self, table: &[Row]) -> HashSet<Source> {
        let watched = self.watched.lock();
        // After an unmount, the kernel gives the device number to the next filesystem of any type.
        let is_watched = |row: &&Row| {
            row.is_ours() && (watched.contains(&Watched::All) || watched.contains(&Watched::Device(row.dev)))
        };
        let (whole, parts): (Vec<_>, Vec<_>) =
            table.iter().filter(is_watched).partition(|row| row.root == Path::new("/"));
        let source = |part: &Row| {
            // The first mount of a volume is the writable one; a bind mount may be read-only.
            let volume = whole.iter().find(|row| row.dev == part.dev)?.dir.clone();
            let path = part.root.strip_prefix("/").ok()?.to_owned();
            Some(Source { mount: part.id, dev: part.dev, volume, path })
        };
        parts.into_iter().filter_map(source).collect()
    }
}

/// A thread that marks one source.
type Attempt = JoinHandle<io::Result<()>>;

/// The state of each source's mark.
#[derive(Default)]
struct Marks {
    done: HashSet<Source>,
    running: HashMap<Source, Attempt>,
    /// When the last attempt was found to have failed.
    failed: HashMap<Source, Instant>,
}

impl Marks {
    /// Collects the finished attempts, and starts those that are due. Returns whether all sources are marked.
    fn advance(
        &mut self,
        sources: &HashSet<Source>,
        now: Instant,
        mut start: impl FnMut(Source) -> io::Result<Attempt>,
    ) -> bool {
        for (source, attempt) in self.running.extract_if(|_, attempt| attempt.is_finished()) {
            if let Ok(Err(error)) = attempt.join() {
                let path = source.volume.join(&source.path);
                if self.failed.insert(source, now).is_none() {
                    tracing::warn!(path = %path.display(), %error, "cannot mark a directory as mounted; retrying");
                }
            } else {
                self.done.insert(source);
            }
        }
        self.done.retain(|source| sources.contains(source));
        self.failed.retain(|source, _| sources.contains(source));
        for source in sources.difference(&self.done) {
            let is_due = self.failed.get(source).is_none_or(|failed| now - *failed >= RETRY_INTERVAL);
            if is_due
                && self.running.len() < MARKS_MAX
                && !self.running.contains_key(source)
                && let Ok(attempt) = start(source.clone())
            {
                self.running.insert(source.clone(), attempt);
            }
        }
        self.done.len() == sources.len()
    }
}

/// The source directory of a bind mount.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Source {
    mount: u64,
    dev: (u32, u32),
    /// Where the whole volume is mounted.
    volume: PathBuf,
    /// The path within the volume.
    path: PathBuf,
}

impl Source {
    fn mark_in_background(self) -> io::Result<Attempt> {
        std::thread::Builder::new().name("bind-mount".into()).spawn(move || {
            // This process may be the one that serves the mount.
            apart(None, || self.mark()).and_then(|marked| match marked {
                // Do not retry if the directory is already marked, is gone or is a file, or if this mount cannot set
                // the attribute.
                Err(Errno::EXIST | Errno::NOENT | Errno::NOTDIR | Errno::ROFS | Errno::PERM) => Ok(()),
                other => Ok(other?),
            })
        })
    }

    fn mark(&self) -> Result<(), Errno> {
        let volume = rustix::fs::openat(CWD, &self.volume, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        // A pod controls the path, so the lookup must not be able to escape from the volume.
        let inside = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let open = |volume: &OwnedFd| rustix::fs::openat2(volume, &self.path, flags, Mode::empty(), inside);
        let dir = match open(&volume) {
            // Something is mounted on the way, as when a container engine binds its directory onto itself.
            Err(Errno::XDEV) => open(&crate::copied::without_submounts(volume.as_fd())?),
            opened => opened,
        }?;
        let dev = rustix::fs::fstat(&dir)?.st_dev;
        if (rustix::fs::major(dev), rustix::fs::minor(dev)) != self.dev {
            return Err(Errno::NOENT);
        }
        rustix::fs::fsetxattr(&dir, MOUNTED, b"", XattrFlags::CREATE)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::path::PathBuf;
    use std::time::Instant;

    use parking_lot::Mutex;
    use rustix::event::{EventfdFlags, eventfd};

    use super::{Errno, MOUNTED, Marks, RETRY_INTERVAL, Row, Source, Watched, Watcher};

    #[test]
    fn a_failed_mark_is_tried_again_after_a_pause() {
        let source = Source { mount: 1, dev: (0, 50), volume: "/volume".into(), path: "a".into() };
        let (sources, began) = (HashSet::from([source]), Instant::now());
        let (mut marks, mut attempts) = (Marks::default(), 0);
        let mut advance = |now: Instant| {
            while marks.running.values().any(|attempt| !attempt.is_finished()) {
                std::thread::yield_now();
            }
            let is_settled = marks.advance(&sources, now, |_| {
                attempts += 1;
                let result = if attempts == 1 { Err(Errno::NOSPC.into()) } else { Ok(()) };
                Ok(std::thread::spawn(|| result))
            });
            (attempts, is_settled)
        };
        assert_eq!(advance(began), (1, false));
        assert_eq!(advance(began), (1, false));
        assert_eq!(advance(began + RETRY_INTERVAL), (2, false));
        assert_eq!(advance(began + RETRY_INTERVAL * 2), (2, true));
    }

    #[test]
    fn a_directory_that_is_bound_onto_itself_is_marked() {
        if test_support::skip::unless_able_to_mount() {
            return;
        }
        let volume = tempfile::tempdir().expect("a directory");
        let dir = volume.path().join("storage");
        std::fs::create_dir(&dir).expect("a directory");
        let dev = rustix::fs::stat(&dir).expect("its attributes").st_dev;
        let dev = (rustix::fs::major(dev), rustix::fs::minor(dev));
        rustix::mount::mount_bind(&dir, &dir).expect("a bind mount");
        let marked = Source { mount: 1, dev, volume: volume.path().into(), path: "storage".into() }.mark();
        rustix::mount::unmount(&dir, rustix::mount::UnmountFlags::DETACH).expect("an unmount");
        assert_eq!((marked, rustix::fs::getxattr(&dir, MOUNTED, &mut [0_u8; 1])), (Ok(()), Ok(0)));
    }

    #[test]
    fn only_bind_mounts_of_holdfast_are_marked() {
        let watched = Mutex::new(HashSet::from([Watched::Device((0, 50))]));
        let watcher = Watcher { watched, wake: eventfd(0, EventfdFlags::CLOEXEC).unwrap() };
        let sources = |minor: u32, fstype: &str| -> Vec<PathBuf> {
            let row = |id: u64, root: &str, dir: &str| Row {
                id,
                parent: 1,
                dev: (0, minor),
                root: root.into(),
                dir: dir.into(),
                fstype: fstype.into(),
                source: String::new(),
            };
            let table = [row(2, "/", "/volume"), row(3, "/a/sub path", "/pod"), row(4, "/", "/other-pod")];
            watcher.sources(&table).into_iter().map(|source| source.volume.join(source.path)).collect()
        };
        assert_eq!(sources(50, "fuse.holdfast"), [PathBuf::from("/volume/a/sub path")]);
        assert!(sources(51, "fuse.holdfast").is_empty());
        assert!(sources(50, "tmpfs").is_empty());
    }
}
