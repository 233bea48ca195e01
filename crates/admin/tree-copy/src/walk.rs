//! Walks the source with several threads, because each file costs round trips.
//!
//! The threads share one stack of tasks. A listing adds a few names at a time above itself, so the walk is depth first, and
//! its memory and descriptors grow only with the depth of the tree. Tasks and subdirectories hold a reference to their
//! directory. Whoever drops the last one has finished that directory.

use std::ffi::{CStr, CString};
use std::fs::File;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};
use rustix::fs::Dir;

use crate::error::{CopyError, EntryError};
use crate::{Options, node};

/// How many names a listing adds at a time.
const NAMES_AT_ONCE: usize = 64;

/// How many bytes of a path's end a message shows.
const SHOWN_MAX: usize = 512;

/// An open directory of the source, with a visitor's state.
pub struct Directory<T> {
    parent: Option<Arc<Directory<T>>>,
    name: CString,
    pub source: File,
    pub state: T,
}

impl<T> Directory<T> {
    pub fn is_root(&self) -> bool {
        self.parent.is_none()
    }

    /// The path of an entry, from the root and with a leading slash.
    pub fn path(&self, name: &CStr) -> Vec<u8> {
        let upward = std::iter::successors(Some(self), |dir| dir.parent.as_deref());
        let mut names: Vec<&[u8]> = vec![name.to_bytes()];
        names.extend(upward.map(|dir| dir.name.to_bytes()));
        names.reverse();
        names.join(&b'/')
    }

    /// The path of an entry for a message.
    pub fn shown(&self, name: &CStr) -> String {
        let path = self.path(name);
        let cut = path.len().saturating_sub(SHOWN_MAX);
        format!("{}{}", if cut > 0 { "..." } else { "" }, String::from_utf8_lossy(&path[cut..]))
    }
}

/// What a walk does.
pub trait Visitor: Sync {
    /// The state of a directory.
    type State: Send + Sync;
    /// The state of a thread.
    type Worker: Default;

    /// Handles an entry. To walk a directory, returns it with its state.
    fn visit(
        &self,
        worker: &mut Self::Worker,
        dir: &Directory<Self::State>,
        name: &CStr,
    ) -> Result<Option<(File, Self::State)>, EntryError>;

    /// Handles a directory after everything below it.
    fn leave(&self, _dir: &Directory<Self::State>) -> Result<(), EntryError> {
        Ok(())
    }

    /// Runs after each task of a thread, and once more at the end of the walk.
    fn after_task(&self, _worker: &mut Self::Worker, _is_end: bool) -> Result<(), CopyError> {
        Ok(())
    }

    /// Whether the walk continues after this error.
    fn tolerates(&self, error: &EntryError) -> bool {
        matches!(error, EntryError::Changed)
    }
}

enum Work {
    /// Lists more names. A listing that has not begun is `None`.
    List(Option<Dir>),
    Visit(CString),
}

struct Queue<T> {
    tasks: Vec<(Arc<Directory<T>>, Work)>,
    /// The threads that have a task, and may add more.
    busy: usize,
    /// The first error. After it, tasks are only dropped.
    error: Option<CopyError>,
}

struct Walk<'a, V: Visitor> {
    options: &'a Options<'a>,
    visitor: &'a V,
    queue: Mutex<Queue<V::State>>,
    changed: Condvar,
}

/// Visits everything below `root` that the options do not leave out.
pub fn walk<V: Visitor>(
    options: &Options<'_>,
    visitor: &V,
    root: &File,
    state: V::State,
) -> Result<(), CopyError> {
    let source = root.try_clone().map_err(EntryError::Source).map_err(CopyError::at_root)?;
    let root = Arc::new(Directory { parent: None, name: CString::default(), source, state });
    let queue = Mutex::new(Queue { tasks: vec![(root, Work::List(None))], busy: 0, error: None });
    let walk = Walk { options, visitor, queue, changed: Condvar::new() };
    std::thread::scope(|scope| {
        for _ in 0..options.threads.max(1) {
            scope.spawn(|| walk.work());
        }
    });
    walk.queue.into_inner().error.map_or(Ok(()), Err)
}

impl<V: Visitor> Walk<'_, V> {
    fn work(&self) {
        let mut worker = V::Worker::default();
        while let Some((dir, work)) = self.take() {
            match work {
                _ if self.has_failed() => {}
                Work::List(listing) => self.check(&dir, c"", self.list(&dir, listing)),
                Work::Visit(name) => self.check(&dir, &name, self.visit(&mut worker, &dir, &name)),
            }
            self.release(dir);
            self.note(self.visitor.after_task(&mut worker, false));
            let mut queue = self.queue.lock();
            queue.busy -= 1;
            if queue.busy == 0 && queue.tasks.is_empty() {
                self.changed.notify_all();
            }
        }
        self.note(self.visitor.after_task(&mut worker, true));
    }

    fn take(&self) -> Option<(Arc<Directory<V::State>>, Work)> {
        let mut queue = self.queue.lock();
        while queue.tasks.is_empty() && queue.busy > 0 {
            self.changed.wait(&mut queue);
        }
        let task = queue.tasks.pop()?;
        queue.busy += 1;
        Some(task)
    }

    fn add(&self, dir: &Arc<Directory<V::State>>, work: Work) {
        self.queue.lock().tasks.push((Arc::clone(dir), work));
        self.changed.notify_one();
    }

    fn list(&self, dir: &Arc<Directory<V::State>>, listing: Option<Dir>) -> Result<(), EntryError> {
        let mut listing =
            listing.map_or_else(|| Dir::read_from(&dir.source), Ok).map_err(EntryError::source)?;
        let mut names = Vec::new();
        while names.len() < NAMES_AT_ONCE
            && let Some(name) = node::next_name(&mut listing).map_err(EntryError::source)?
        {
            names.push(name);
        }
        let rest = (names.len() == NAMES_AT_ONCE).then_some(Work::List(Some(listing)));
        names.retain(|name| !(dir.is_root() && self.options.leaves_out(&dir.source, name)));
        // In one step, or another thread could continue the listing before these names are above it.
        let tasks = rest.into_iter().chain(names.into_iter().map(Work::Visit));
        self.queue.lock().tasks.extend(tasks.map(|work| (Arc::clone(dir), work)));
        self.changed.notify_all();
        Ok(())
    }

    fn visit(
        &self,
        worker: &mut V::Worker,
        dir: &Arc<Directory<V::State>>,
        name: &CStr,
    ) -> Result<(), EntryError> {
        if let Some((source, state)) = self.visitor.visit(worker, dir, name)? {
            let below =
                Arc::new(Directory { parent: Some(Arc::clone(dir)), name: name.to_owned(), source, state });
            self.add(&below, Work::List(None));
            self.release(below);
        }
        Ok(())
    }

    /// Drops a reference, and finishes each directory that has no other.
    fn release(&self, dir: Arc<Directory<V::State>>) {
        let mut next = Some(dir);
        while let Some(dir) = next.and_then(Arc::into_inner) {
            if !self.has_failed() {
                self.check(&dir, c"", self.visitor.leave(&dir));
            }
            next = dir.parent;
        }
    }

    fn has_failed(&self) -> bool {
        self.queue.lock().error.is_some()
    }

    fn check(&self, dir: &Directory<V::State>, name: &CStr, result: Result<(), EntryError>) {
        if let Some(cause) = result.err().filter(|cause| !self.visitor.tolerates(cause)) {
            self.note(Err(CopyError::Entry { path: dir.shown(name), cause }));
        }
    }

    fn note(&self, result: Result<(), CopyError>) {
        if let Err(error) = result {
            self.queue.lock().error.get_or_insert(error);
        }
    }
}
