//! Counts the source, to show progress and to refuse a target that is too small.
//!
//! The count is an estimate. A source that compresses its data reports less than a copy needs, and preallocated space counts
//! although it is not copied.

use std::ffi::CStr;
use std::fs::File;

use rustix::fs::{FileType, fstatvfs};

use crate::error::{CopyError, EntryError};
use crate::node::{self, Node};
use crate::walk::{Directory, Visitor, walk};
use crate::{Counter, Options, Progress};

struct Measure<'a> {
    progress: &'a Progress,
    /// The files that certainly need an inode of their own.
    inodes: Counter,
}

pub fn check_fit(
    options: &Options<'_>,
    progress: &Progress,
    source: &File,
    target: &File,
) -> Result<(), CopyError> {
    let measure = Measure { progress, inodes: Counter::default() };
    walk(options, &measure, source, ())?;
    let space = fstatvfs(target).map_err(EntryError::target).map_err(CopyError::at_root)?;
    let (needed, size) = (progress.total_bytes.get(), space.f_blocks.saturating_mul(space.f_frsize));
    if needed > size {
        return Err(CopyError::TooSmall { needed, size });
    }
    // A filesystem without a limit reports 0.
    let (needed, limit) = (measure.inodes.get(), space.f_files);
    if limit > 0 && needed > limit {
        return Err(CopyError::TooManyFiles { needed, limit });
    }
    Ok(())
}

impl Visitor for Measure<'_> {
    type State = ();
    type Worker = ();

    fn visit(&self, (): &mut (), dir: &Directory<()>, name: &CStr) -> Result<Option<(File, ())>, EntryError> {
        let found = Node::Named(&dir.source, name).stat().map_err(EntryError::source)?;
        let is_dir = found.kind == FileType::Directory;
        self.progress.total_files.add(1);
        // Each name of a file counts its share.
        self.progress.total_bytes.add(found.data_bytes / u64::from(found.links.max(1)));
        self.inodes.add(u64::from(is_dir || found.links <= 1));
        if !is_dir {
            return Ok(None);
        }
        Ok(Some((node::open_dir(&dir.source, name).map_err(EntryError::source)?, ())))
    }
}
