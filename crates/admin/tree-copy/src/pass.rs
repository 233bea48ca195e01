//! One pass over the source: makes each entry of the target equal to its original.

use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use rustix::fs::{FileType, Mode, OFlags, mkdirat, mknodat, readlinkat, symlinkat};
use rustix::io::Errno;
use xxhash_rust::xxh3::xxh3_128;

use crate::content::{self, Buffers, Pair, UNVERIFIED_MAX, Written};
use crate::error::{CopyError, EntryError};
use crate::ledger::{self, Ledger};
use crate::links::Links;
use crate::node::{self, Node, Stat};
use crate::table::Table;
use crate::walk::{Directory, Visitor, walk};
use crate::{Counter, Options, Progress, attributes, prune};

pub struct Pass<'a> {
    options: &'a Options<'a>,
    progress: &'a Progress,
    /// The target's root.
    root: &'a File,
    ledger: Ledger,
    links: Links,
    new_links: Counter,
    /// The hashes of the paths that this pass has reached.
    visited: Mutex<Table>,
}

/// The copy of a directory.
pub struct Mirror {
    /// A hash of its path.
    id: u128,
    target: File,
    /// The names that belong in it. If it has no more than these, nothing needs to be removed.
    names: Counter,
}

/// The state of a thread. One sync serves many files.
#[derive(Default)]
pub struct Batch {
    buffers: Buffers,
    files: Vec<Unverified>,
    /// The chunks of these files, and at least one for each.
    chunks: usize,
}

struct Unverified {
    path: String,
    original: Stat,
    /// Whether the original's ctime will reveal any change since it was read.
    was_quiet: bool,
    target: File,
    written: Vec<Written>,
}

impl Pass<'_> {
    /// Copies everything below the root. Returns the number of hard links that it has created.
    pub fn run(
        options: &Options<'_>,
        progress: &Progress,
        source: &File,
        root: &File,
    ) -> Result<u64, CopyError> {
        let ledger = Ledger::open(options, root).map_err(CopyError::at_root)?;
        let links = Links::new(options.scratch).map_err(EntryError::Scratch).map_err(CopyError::at_root)?;
        let visited = Table::new(options.scratch, progress.total_files.get()).map_err(EntryError::Scratch);
        let visited = Mutex::new(visited.map_err(CopyError::at_root)?);
        let pass = Pass { options, progress, root, ledger, links, new_links: Counter::default(), visited };
        let target = root.try_clone().map_err(EntryError::Target).map_err(CopyError::at_root)?;
        let mirror = Mirror { id: 0, target, names: Counter::default() };
        // The ledger.
        mirror.names.add(1);
        walk(options, &pass, source, mirror)?;
        Ok(pass.new_links.get())
    }

    fn directory(
        dir: &Directory<Mirror>,
        name: &CStr,
        copy: Option<Stat>,
        id: u128,
    ) -> Result<(File, Mirror), EntryError> {
        let source = node::open_dir(&dir.source, name).map_err(EntryError::source)?;
        let parent = &dir.state.target;
        if keep_if(parent, name, copy, |copy| Ok(copy.kind == FileType::Directory))?.is_none() {
            mkdirat(parent, name, Mode::RWXU).map_err(EntryError::target)?;
        }
        let target = node::open_dir(parent, name).map_err(EntryError::target)?;
        Ok((source, Mirror { id, target, names: Counter::default() }))
    }

    /// Copies anything but a directory.
    fn leaf(
        &self,
        batch: &mut Batch,
        dir: &Directory<Mirror>,
        name: &CStr,
        original: &Stat,
        copy: Option<Stat>,
    ) -> Result<(), EntryError> {
        let parent = &dir.state.target;
        let turn = (original.links > 1).then(|| self.links.turn(original));
        if turn.is_some()
            && let Some(first) = self.links.find(original).map_err(EntryError::Scratch)?
        {
            if keep_if(parent, name, copy, |copy| Ok(copy.inode == first.inode))?.is_none() {
                first.link(self.root, parent, name).map_err(EntryError::link)?;
                self.new_links.add(1);
            }
            return Ok(());
        }
        let (copy, created) = self.provide(dir, name, original, copy)?;
        if turn.is_some() {
            let inode = Node::Named(parent, name).stat().map_err(EntryError::target)?.inode;
            self.links.remember(original, inode, &dir.path(name)).map_err(EntryError::Scratch)?;
        }
        drop(turn);

        if original.kind != FileType::RegularFile {
            let (source, target) = (Node::Named(&dir.source, name), Node::Named(parent, name));
            return attributes::copy(source, original, target, self.options.skipped_xattrs);
        }
        if let Some(copy) = &copy
            && attributes::check(original, copy).is_ok()
            && self.ledger.lists(original, copy)?
        {
            self.progress.bytes.add(original.data_bytes);
            return Ok(());
        }
        let target =
            created.map_or_else(|| node::open(parent, name, OFlags::RDWR), Ok).map_err(EntryError::target)?;
        self.file(batch, dir, name, target, copy.map_or(0, |copy| copy.size))
    }

    /// Makes sure that the name in the target has an inode of the right kind, which no other original uses. Returns the status
    /// of an inode that was kept, or the file that was created.
    fn provide(
        &self,
        dir: &Directory<Mirror>,
        name: &CStr,
        original: &Stat,
        copy: Option<Stat>,
    ) -> Result<(Option<Stat>, Option<File>), EntryError> {
        let parent = &dir.state.target;
        let link =
            match (original.kind == FileType::Symlink).then(|| readlinkat(&dir.source, name, Vec::new())) {
                Some(Err(Errno::INVAL)) => return Err(EntryError::Changed),
                link => link.transpose().map_err(EntryError::source)?,
            };
        let kept = keep_if(parent, name, copy, |copy| {
            let is_alike = match &link {
                _ if copy.kind != original.kind => false,
                Some(link) => readlinkat(parent, name, Vec::new()).map_err(EntryError::target)? == *link,
                None if matches!(copy.kind, FileType::BlockDevice | FileType::CharacterDevice) => {
                    copy.special == original.special
                }
                None => true,
            };
            Ok(is_alike && self.links.take(copy).map_err(EntryError::Scratch)?)
        })?;
        let created = match &link {
            _ if kept.is_some() => Ok(None),
            Some(link) => symlinkat(link, parent, name).map(|()| None),
            None if original.kind == FileType::RegularFile => {
                node::open(parent, name, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL).map(Some)
            }
            None => mknodat(parent, name, original.kind, Mode::RUSR, original.special).map(|()| None),
        };
        Ok((kept, created.map_err(EntryError::target)?))
    }

    /// Copies the content and attributes of a regular file, and adds it to the batch.
    fn file(
        &self,
        batch: &mut Batch,
        dir: &Directory<Mirror>,
        name: &CStr,
        target: File,
        old_size: u64,
    ) -> Result<(), EntryError> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let limit = now.saturating_sub(self.options.quiet_time);
        // The name may be a FIFO by now, which would block.
        let source =
            node::open(&dir.source, name, OFlags::RDONLY | OFlags::NONBLOCK).map_err(EntryError::source)?;
        let original = Node::Open(&source).stat().map_err(EntryError::source)?;
        if original.kind != FileType::RegularFile {
            return Err(EntryError::Changed);
        }
        let pair = Pair { source: &source, size: original.size, target: &target, old_size };
        let written = pair.copy(&mut batch.buffers, self.progress, || self.sync())?;
        attributes::copy(Node::Open(&source), &original, Node::Open(&target), self.options.skipped_xattrs)?;
        if self.options.is_last
            && Node::Open(&source).stat().map_err(EntryError::source)?.ctime != original.ctime
        {
            return Err(EntryError::Changed);
        }
        let was_quiet = original.ctime < (limit.as_secs() as i64, limit.subsec_nanos());
        batch.chunks += written.len().max(1);
        batch.files.push(Unverified { path: dir.shown(name), original, was_quiet, target, written });
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        (self.options.sync)(self.root)
    }
}

/// Returns the status of a name in the target if it exists and is wanted, and otherwise makes sure that the name is free.
fn keep_if(
    dir: &File,
    name: &CStr,
    copy: Option<Stat>,
    is_wanted: impl FnOnce(&Stat) -> Result<bool, EntryError>,
) -> Result<Option<Stat>, EntryError> {
    match copy {
        Some(copy) if !is_wanted(&copy)? => {
            prune::remove(dir, name).map(|()| None).map_err(EntryError::target)
        }
        copy => Ok(copy),
    }
}

impl Unverified {
    /// Verifies a file that is durable, and returns its entry for the ledger.
    fn verify(&self, buffers: &mut Buffers) -> Result<Option<u128>, EntryError> {
        let copy = Node::Open(&self.target).stat().map_err(EntryError::target)?;
        attributes::check(&self.original, &copy)?;
        content::verify(&self.target, &self.written, buffers)?;
        Ok(self.was_quiet.then(|| ledger::entry(&self.original, &copy)))
    }
}

impl Visitor for Pass<'_> {
    type State = Mirror;
    type Worker = Batch;

    fn visit(
        &self,
        batch: &mut Batch,
        dir: &Directory<Mirror>,
        name: &CStr,
    ) -> Result<Option<(File, Mirror)>, EntryError> {
        // The listing of a changing directory may contain a name twice. Two threads must not work on one copy.
        let place = xxh3_128(&[&dir.state.id.to_le_bytes()[..], name.to_bytes()].concat()).max(1);
        if !self.options.is_last && !self.visited.lock().insert(place, 0).map_err(EntryError::Scratch)? {
            return Err(EntryError::Changed);
        }
        let stat = if self.options.is_last { Node::fresh_stat } else { Node::stat };
        let original = stat(Node::Named(&dir.source, name)).map_err(EntryError::source)?;
        let copy = Node::Named(&dir.state.target, name).find().map_err(EntryError::target)?;
        let below = match original.kind {
            FileType::Directory => Some(Pass::directory(dir, name, copy, place)?),
            _ => self.leaf(batch, dir, name, &original, copy).map(|()| None)?,
        };
        dir.state.names.add(1);
        self.progress.files.add(1);
        Ok(below)
    }

    fn leave(&self, dir: &Directory<Mirror>) -> Result<(), EntryError> {
        let Mirror { target, names, .. } = &dir.state;
        let has_others =
            || node::count_names(target).map(|count| count != names.get()).map_err(EntryError::target);
        if has_others()? {
            prune::directory(self.options, dir, target)?;
            if self.options.is_last && has_others()? {
                return Err(EntryError::Differs("number of entries"));
            }
        }
        // The root gets its attributes after the ledger's removal.
        if dir.is_root() {
            return Ok(());
        }
        let original = Node::Open(&dir.source).stat().map_err(EntryError::source)?;
        attributes::copy(Node::Open(&dir.source), &original, Node::Open(target), self.options.skipped_xattrs)
    }

    fn after_task(&self, batch: &mut Batch, is_end: bool) -> Result<(), CopyError> {
        if batch.files.is_empty() || batch.chunks < UNVERIFIED_MAX && !is_end {
            return Ok(());
        }
        let (files, mut entries) = (std::mem::take(&mut batch.files), Vec::new());
        batch.chunks = 0;
        self.sync().map_err(EntryError::Target).map_err(CopyError::at_root)?;
        for file in files {
            let entry = file.verify(&mut batch.buffers);
            entries.extend(entry.map_err(|cause| CopyError::Entry { path: file.path, cause })?);
        }
        self.ledger.append(&entries).map_err(CopyError::at_root)
    }

    fn tolerates(&self, error: &EntryError) -> bool {
        let is_postponed = !self.options.is_last && matches!(error, EntryError::Changed);
        self.progress.postponed.add(is_postponed.into());
        is_postponed
    }
}
