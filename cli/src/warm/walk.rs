//! A parallel walk over files and directories, which hands out the data of each file in pieces.
//!
//! Threads share a stack of tasks. A thread takes only the next few entries of a directory or the next piece of a file, and puts
//! the rest back. One large directory or file thus keeps all threads busy, and the stack grows only with the depth of the tree.

use std::fs::{File, OpenOptions, ReadDir};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};
use rustix::fs::{OFlags, SeekFrom};
use rustix::io::Errno;

/// The most bytes in a piece.
const PIECE: u64 = 16 << 20;

/// How many entries of a directory are taken at once.
const ENTRIES: usize = 128;

/// What is done with the files of a walk.
pub(super) trait Visitor: Sync {
    /// Whether the walk enters the filesystem with this device number.
    fn enters(&self, device: u64) -> bool;

    /// A file of this size was opened. Its pieces follow.
    fn file(&self, size: u64);

    /// Handles a piece of a file, after which a hole reaches up to `hole_end`.
    fn piece(&self, path: &Path, file: &File, range: Range<u64>, hole_end: u64);

    /// A file or directory cannot be read.
    fn failed(&self, path: &Path, error: &io::Error);
}

enum Task {
    Open(PathBuf),
    Link(PathBuf),
    List(PathBuf, ReadDir),
    Read { file: Arc<(PathBuf, File)>, rest: Range<u64> },
}

#[derive(Default)]
struct State {
    tasks: Vec<Task>,
    /// The threads that run a task, and so may add more.
    busy: usize,
    is_stopped: bool,
}

/// A walk in progress.
pub(super) struct Walk {
    roots: Vec<PathBuf>,
    state: Mutex<State>,
    changed: Condvar,
}

impl Walk {
    /// A walk over `roots`, which must be canonical paths. A root that lies within another is visited only once.
    pub(super) fn new(mut roots: Vec<PathBuf>) -> Walk {
        roots.sort_unstable();
        roots.dedup_by(|root, earlier| root.starts_with(earlier));
        let tasks = roots.iter().rev().cloned().map(Task::Open).collect();
        Walk { roots, state: Mutex::new(State { tasks, ..State::default() }), changed: Condvar::new() }
    }

    /// Runs tasks until the walk has ended or is stopped. Any number of threads may call this.
    pub(super) fn work(&self, visitor: &impl Visitor) {
        while let Some(task) = self.take() {
            self.run(task, visitor);
            let mut state = self.state.lock();
            state.busy -= 1;
            if state.busy == 0 {
                self.changed.notify_all();
            }
        }
    }

    /// Begins no further task.
    pub(super) fn stop(&self) {
        self.state.lock().is_stopped = true;
        self.changed.notify_all();
    }

    fn take(&self) -> Option<Task> {
        let mut state = self.state.lock();
        while !state.is_stopped {
            if let Some(task) = state.tasks.pop() {
                state.busy += 1;
                return Some(task);
            }
            if state.busy == 0 {
                break;
            }
            self.changed.wait(&mut state);
        }
        None
    }

    fn add(&self, task: Task) {
        self.state.lock().tasks.push(task);
        self.changed.notify_one();
    }

    fn run(&self, task: Task, visitor: &impl Visitor) {
        match task {
            Task::Open(path) => report(visitor, &path, self.open(&path, visitor)),
            Task::Link(path) => report(visitor, &path, self.follow(&path, visitor)),
            Task::List(path, entries) => report(visitor, &path, self.list(&path, entries)),
            Task::Read { file, rest } => self.read(&file, rest, visitor),
        }
    }

    fn open(&self, path: &Path, visitor: &impl Visitor) -> io::Result<()> {
        // The flag matters only if the name has become a FIFO.
        let file = OpenOptions::new().read(true).custom_flags(OFlags::NONBLOCK.bits() as i32).open(path)?;
        let about = file.metadata()?;
        if !visitor.enters(about.dev()) {
            return Ok(());
        }
        if about.is_dir() {
            self.add(Task::List(path.to_owned(), std::fs::read_dir(path)?));
        } else if about.is_file() {
            visitor.file(about.len());
            self.read(&Arc::new((path.to_owned(), file)), 0..about.len(), visitor);
        }
        Ok(())
    }

    /// Follows a symbolic link to a file that the walk would not reach otherwise. Model caches consist of such links.
    fn follow(&self, link: &Path, visitor: &impl Visitor) -> io::Result<()> {
        let leads_nowhere = |error: &io::Error| {
            matches!(Errno::from_io_error(error), Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP))
        };
        let target = match link.canonicalize() {
            Err(error) if leads_nowhere(&error) => return Ok(()),
            target => target?,
        };
        let about = target.metadata()?;
        let is_root = |path: &Path| self.roots.binary_search_by(|root| root.as_path().cmp(path)).is_ok();
        if about.is_file() && visitor.enters(about.dev()) && !target.ancestors().any(is_root) {
            self.open(&target, visitor)?;
        }
        Ok(())
    }

    fn list(&self, path: &Path, mut entries: ReadDir) -> io::Result<()> {
        let next = entries.by_ref().take(ENTRIES).collect::<io::Result<Vec<_>>>()?;
        if next.len() == ENTRIES {
            self.add(Task::List(path.to_owned(), entries));
        }
        for entry in next.iter().rev() {
            match entry.file_type() {
                Ok(kind) if kind.is_symlink() => self.add(Task::Link(entry.path())),
                Ok(kind) if !kind.is_file() && !kind.is_dir() => {}
                _ => self.add(Task::Open(entry.path())),
            }
        }
        Ok(())
    }

    fn read(&self, file: &Arc<(PathBuf, File)>, rest: Range<u64>, visitor: &impl Visitor) {
        if rest.is_empty() {
            return;
        }
        let end = rest.end.min(rest.start + PIECE);
        let next = if end < rest.end { next_data(&file.1, end).min(rest.end) } else { end };
        if next < rest.end {
            self.add(Task::Read { file: Arc::clone(file), rest: next..rest.end });
        }
        visitor.piece(&file.0, &file.1, rest.start..end, next);
    }
}

/// Where the next data at or after `offset` begins.
fn next_data(file: &File, offset: u64) -> u64 {
    match rustix::fs::seek(file, SeekFrom::Data(offset)) {
        Ok(found) => found,
        Err(Errno::NXIO) => u64::MAX,
        Err(_) => offset,
    }
}

fn report(visitor: &impl Visitor, path: &Path, outcome: io::Result<()>) {
    if let Err(error) = outcome {
        visitor.failed(path, &error);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{FileExt, symlink};

    use super::{ENTRIES, File, Mutex, PIECE, Path, Range, Visitor, Walk, io};

    /// The name, the start and the end of the hole of each piece.
    #[derive(Default)]
    struct Pieces(Mutex<Vec<(String, u64, u64)>>);

    impl Visitor for Pieces {
        fn enters(&self, _device: u64) -> bool {
            true
        }

        fn file(&self, _size: u64) {}

        fn piece(&self, path: &Path, _file: &File, range: Range<u64>, hole_end: u64) {
            let name = path.file_name().expect("a name").to_string_lossy().into_owned();
            self.0.lock().push((name, range.start, hole_end));
        }

        fn failed(&self, path: &Path, error: &io::Error) {
            self.0.lock().push((format!("{}: {error}", path.display()), 0, 0));
        }
    }

    #[test]
    fn a_link_that_cannot_be_followed_is_reported_unless_it_leads_nowhere() {
        let scratch = tempfile::tempdir().expect("a directory");
        let root = scratch.path().canonicalize().expect("a path");
        // Permissions do not stop root, but a name that is too long does.
        let too_long = "x".repeat(300);
        for (name, target) in [("dangling", "none"), ("itself", "itself"), ("refused", too_long.as_str())] {
            symlink(target, root.join(name)).expect("a link");
        }
        let pieces = Pieces::default();
        Walk::new(vec![root]).work(&pieces);
        let found = pieces.0.into_inner();
        assert!(matches!(&found[..], [(error, ..)] if error.contains("/refused: ")), "{found:?}");
    }

    #[test]
    fn every_piece_is_visited_once_and_holes_are_skipped() {
        let scratch = tempfile::tempdir().expect("a directory");
        let top = scratch.path().canonicalize().expect("a path");
        let (root, mut expected) = (top.join("root"), Vec::new());
        std::fs::create_dir_all(root.join("many")).expect("directories");
        for number in 0..=2 * ENTRIES {
            std::fs::write(root.join(format!("many/{number}")), "x").expect("a file");
            expected.push((number.to_string(), 0, 1));
        }
        let sparse = File::create(root.join("sparse")).expect("a file");
        sparse.write_all_at(b"x", 5 * PIECE).expect("written");
        sparse.set_len(100 * PIECE).expect("extended");
        expected.extend([("sparse".into(), 0, 5 * PIECE), ("sparse".into(), 5 * PIECE, 100 * PIECE)]);
        std::fs::write(top.join("blob"), "xy").expect("a file");
        expected.push(("blob".into(), 0, 2));
        for (name, target) in
            [("outside", "../blob"), ("inside", "sparse"), ("loop", ".."), ("dangling", "none")]
        {
            symlink(target, root.join(name)).expect("a link");
        }

        let (walk, pieces) = (Walk::new(vec![root.join("many"), root.clone(), root]), Pieces::default());
        std::thread::scope(|scope| (0..4).for_each(|_| drop(scope.spawn(|| walk.work(&pieces)))));
        let mut found = pieces.0.into_inner();
        found.sort_unstable();
        expected.sort_unstable();
        assert_eq!(found, expected);
    }
}
