//! Removes from the target what the source no longer has.

use std::ffi::CStr;
use std::fs::File;
use std::os::fd::AsFd;

use rustix::fs::{AtFlags, Dir, FileType, unlinkat};
use rustix::io::Errno;

use crate::error::{CopyError, EntryError};
use crate::node::{self, Node};
use crate::walk::{Directory, Visitor, walk};
use crate::{Options, ledger};

/// Removes a name with everything below it. It does not recurse, because a tree may be deeper than a stack.
pub fn remove(dir: &File, name: &CStr) -> Result<(), Errno> {
    match unlinkat(dir, name, AtFlags::empty()) {
        Err(Errno::ISDIR) => {}
        done => return done,
    }
    let mut open = vec![(Dir::new(node::open_dir(dir, name)?)?, name.to_owned())];
    while let Some((mut listing, name)) = open.pop() {
        let Some(entry) = node::next_name(&mut listing)? else {
            let parent = open.last().map_or(Ok(dir.as_fd()), |(parent, _)| parent.fd())?;
            unlinkat(parent, &name, AtFlags::REMOVEDIR)?;
            continue;
        };
        let below = match unlinkat(listing.fd()?, &entry, AtFlags::empty()) {
            Err(Errno::ISDIR) => Some((Dir::new(node::open_dir(listing.fd()?, &entry)?)?, entry)),
            done => done.map(|()| None)?,
        };
        open.push((listing, name));
        open.extend(below);
    }
    Ok(())
}

/// Removes the names in `target` that do not belong in the copy of `dir`.
pub fn directory<T>(options: &Options<'_>, dir: &Directory<T>, target: &File) -> Result<(), EntryError> {
    let mut listing = Dir::read_from(target).map_err(EntryError::target)?;
    while let Some(name) = node::next_name(&mut listing).map_err(EntryError::target)? {
        if dir.is_root() && name.as_c_str() == ledger::NAME {
            continue;
        }
        if dir.is_root() && options.leaves_out(&dir.source, &name)
            || Node::Named(&dir.source, &name).find().map_err(EntryError::source)?.is_none()
        {
            remove(target, &name).map_err(EntryError::target)?;
        }
    }
    Ok(())
}

/// Frees space without copying: removes what the source lacks, and the copies of files that have shrunk.
pub fn everywhere(options: &Options<'_>, source: &File, target: &File) -> Result<(), CopyError> {
    let target = target.try_clone().map_err(EntryError::Target).map_err(CopyError::at_root)?;
    walk(options, &Prune(options), source, target)
}

struct Prune<'a>(&'a Options<'a>);

impl Visitor for Prune<'_> {
    /// The directory's copy.
    type State = File;
    type Worker = ();

    fn visit(
        &self,
        (): &mut (),
        dir: &Directory<File>,
        name: &CStr,
    ) -> Result<Option<(File, File)>, EntryError> {
        let Some(copy) = Node::Named(&dir.state, name).find().map_err(EntryError::target)? else {
            return Ok(None);
        };
        let original = Node::Named(&dir.source, name).stat().map_err(EntryError::source)?;
        if copy.kind != original.kind || copy.data_bytes > original.size {
            remove(&dir.state, name).map_err(EntryError::target)?;
        } else if copy.kind == FileType::Directory {
            let source = node::open_dir(&dir.source, name).map_err(EntryError::source)?;
            return Ok(Some((source, node::open_dir(&dir.state, name).map_err(EntryError::target)?)));
        }
        Ok(None)
    }

    fn leave(&self, dir: &Directory<File>) -> Result<(), EntryError> {
        directory(self.0, dir, &dir.state)
    }
}
