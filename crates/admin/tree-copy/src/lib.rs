//! Makes one directory tree equal to another: the copy of `kubectl holdfast migrate`.
//!
//! A pass may run while the source changes, and may be killed at any time. Whatever it leaves, the last pass makes the target
//! equal to a source that no longer changes. Every written byte is made durable and then read back. A ledger in the target
//! lists the verified files, so later passes read only those that have changed.
//!
//! The source is only read. Nobody else may write to the target. No symbolic link is followed on either side.
//!
//! | module | has |
//! |---|---|
//! | `pass` | what a pass does with each entry |
//! | `content`, `attributes` | file data and holes; owners, modes, times and extended attributes |
//! | `prune` | the removal of what the source no longer has |
//! | `measure` | the size of the source, and whether it fits |
//! | `ledger` | the files that earlier passes have verified |
//! | `links` | hard links |
//! | `walk` | the parallel walk of a tree |
//! | `table` | a hash table in a file, which keeps memory independent of the number of files |
//! | `node`, `error` | system calls on one inode; errors |

mod attributes;
mod content;
mod error;
mod ledger;
mod links;
mod measure;
mod node;
mod pass;
mod prune;
mod table;
#[cfg(test)]
mod tests;
mod walk;

use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub use crate::error::{CopyError, EntryError};
use crate::ledger::Ledger;
use crate::node::Node;
use crate::pass::Pass;

/// The [`Options::quiet_time`] for real filesystems. It exceeds the coarsest timestamps, and the 35 s for which Linux lets a
/// mapped page stay dirty. Further stores to such a page do not change the ctime.
pub const QUIET_TIME: Duration = Duration::from_secs(60);

/// A tree with more levels of directories than this does not count as empty.
const SEARCH_DEPTH: usize = 32;

/// The directory that the root of a Holdfast volume does not list.
const UPLOADS_DIR: &CStr = c".holdfast-s3";

/// The settings of a pass.
#[derive(Clone, Copy)]
pub struct Options<'a> {
    /// The directory to read.
    pub source: &'a Path,
    /// The directory to change.
    pub target: &'a Path,
    /// A local directory for temporary files, of about 100 bytes per file of the source.
    pub scratch: &'a Path,
    /// Whether this is the last pass. It fails if it notices a change of the source, and it removes the ledger.
    pub is_last: bool,
    /// Whether to compare the content of files that the ledger lists.
    pub compare_all: bool,
    /// The names in the source's root that are not copied.
    pub excluded: &'a [String],
    /// The extended attributes that are not copied.
    pub skipped_xattrs: &'a [String],
    /// How many entries are copied at once.
    pub threads: usize,
    /// How old a file's ctime must be to prove, in a later pass, that the file has not changed.
    pub quiet_time: Duration,
    /// Makes all earlier changes durable on the filesystem of this directory.
    pub sync: &'a (dyn Fn(&File) -> io::Result<()> + Sync),
}

impl Options<'_> {
    /// Whether an entry of the source's root is not copied. That includes an empty `lost+found`, which belongs to the old
    /// filesystem.
    fn leaves_out(&self, root: &File, name: &CStr) -> bool {
        let is_empty = || node::open_dir(root, name).and_then(|dir| node::count_names(&dir)) == Ok(0);
        self.excluded.iter().any(|excluded| excluded.as_bytes() == name.to_bytes())
            || name == c"lost+found" && is_empty()
    }
}

/// A number that another thread can watch.
#[derive(Default, Debug)]
pub struct Counter(AtomicU64);

impl Counter {
    /// The current value.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    fn reset(&self) {
        self.0.store(0, Ordering::Relaxed);
    }
}

/// What a pass has done so far. Directories and links count as files.
#[derive(Default, Debug)]
pub struct Progress {
    /// The files that the source has. The last pass does not count them if it has a ledger.
    pub total_files: Counter,
    /// Their data, without holes.
    pub total_bytes: Counter,
    /// The files that are done.
    pub files: Counter,
    /// The data that is done, whether or not it had to be written.
    pub bytes: Counter,
    /// The data that was read from the source.
    pub read_bytes: Counter,
    /// The data that was written to the target.
    pub written_bytes: Counter,
    /// The files that changed under the pass, and are left to the next one.
    pub postponed: Counter,
}

/// Runs one pass. On success, all its changes are durable.
pub fn copy(options: &Options<'_>, progress: &Progress) -> Result<(), CopyError> {
    let source = File::open(options.source).map_err(EntryError::Source).map_err(CopyError::at_root)?;
    let target = File::open(options.target).map_err(EntryError::Target).map_err(CopyError::at_root)?;
    if Node::Named(&source, ledger::NAME).stat().is_ok() && !options.leaves_out(&source, ledger::NAME) {
        return Err(CopyError::ReservedName);
    }
    // Only the listing counts: a Holdfast source may have uploads of its own, which no pass sees.
    let is_uploads = |root: &File| node::open_dir(root, UPLOADS_DIR).is_ok();
    if is_uploads(&source)
        && !options.leaves_out(&source, UPLOADS_DIR)
        && node::has_name(&source, |name| name == UPLOADS_DIR) == Ok(true)
    {
        return Err(CopyError::HiddenName);
    }
    // Release 0.3 copied it, and pruning would not find it.
    if is_uploads(&target) {
        prune::remove(&target, UPLOADS_DIR).map_err(EntryError::target).map_err(CopyError::at_root)?;
    }
    Node::Open(&source).fresh_stat().map_err(EntryError::source).map_err(CopyError::at_root)?;
    // Directories prove nothing: kubelet creates those of a `subPath` on a mount point whose disk is missing.
    let has_files = node::has_name(&source, |name| {
        !options.leaves_out(&source, name) && node::leads_to_file(&source, name, SEARCH_DEPTH)
    });
    let has_copies = node::has_name(&target, |name| {
        name != ledger::NAME && node::leads_to_file(&target, name, SEARCH_DEPTH)
    });
    if has_files == Ok(false) && has_copies == Ok(true) {
        return Err(CopyError::EmptySource);
    }
    // The application waits during the last pass, so that one does not walk the source twice.
    if !options.is_last || Node::Named(&target, ledger::NAME).stat().is_err() {
        measure::check_fit(options, progress, &source, &target)?;
    }
    let sync = || (options.sync)(&target).map_err(EntryError::Target).map_err(CopyError::at_root);
    let run = || {
        // Data that a killed pass has left is compared below, which proves something only if the data is durable.
        sync()?;
        progress.files.reset();
        progress.bytes.reset();
        progress.postponed.reset();
        Pass::run(options, progress, &source, &target)
    };
    let new_links = match run() {
        // A renamed directory is copied before its old copy is removed, so the space may suffice after all.
        Err(error) if error.is_full() => {
            prune::everywhere(options, &source, &target)?;
            run()?
        }
        done => done?,
    };
    // A new link changes the ctime of a file that is in the ledger already. List it again now, and not in the last pass.
    if new_links > 0 && !options.is_last {
        run()?;
    }
    if options.is_last {
        Ledger::remove(&target).map_err(CopyError::at_root)?;
    }
    let root = Node::Open(&source);
    let wanted = root.stat().map_err(EntryError::source).map_err(CopyError::at_root)?;
    attributes::copy(root, &wanted, Node::Open(&target), options.skipped_xattrs)
        .map_err(CopyError::at_root)?;
    sync()
}
