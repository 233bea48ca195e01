//! Takes over what an earlier attempt has left in the workspace.
//!
//! A file is kept if the checkpoint covers it and it still has all of its names. Everything else is removed before anything is
//! created, because it may not have been durable. So names are created exclusively here too, and two names that the destination takes
//! for one remain an error.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use namespace::NewKind;
use types::Ino;

use super::checkpoint::Position;
use super::staging::TOP;
use super::{Extraction, Name, Spelling};
use crate::Error;

impl Extraction<'_> {
    /// Notes which of all `names` of a directory exist in it, and removes its other entries.
    pub(super) fn match_staged(&mut self, dir: usize, names: &mut [Name]) -> Result<(), Error> {
        if !self.staging.workspace.is_resumed || self.checkpoint.publishing.is_some() {
            return Ok(());
        }
        let mut staged = self.staging.list(dir)?;
        for spelling in [Spelling::Own, Spelling::Partial] {
            for name in names.iter_mut().filter(|name| name.staged.is_none()) {
                name.staged = staged.remove(&name.spelled(spelling)).then_some(spelling);
            }
        }
        staged.iter().try_for_each(|name| self.staging.remove(dir, name))
    }

    /// Removes what an earlier attempt has created for this name.
    pub(super) fn unstage(&mut self, name: &Name) -> Result<(), Error> {
        name.staged.map_or(Ok(()), |spelling| self.staging.remove(name.dir, &name.spelled(spelling)))
    }

    /// Counts the files that are finished, and returns the others. Each file is given by its names.
    pub(super) fn skip_finished<'n>(&mut self, files: Vec<&'n [Name]>) -> Result<Vec<&'n [Name]>, Error> {
        let (Position { ino: reached, offset, .. }, mut left) =
            (self.checkpoint.position.clone(), Vec::new());
        for names in files {
            let first = &names[0];
            let finished = first.staged.filter(|spelling| {
                first.ino.0 < reached
                    && (*spelling == Spelling::Own || self.options.is_partial)
                    && names.iter().all(|name| name.staged == first.staged)
            });
            if let Some(spelling) = finished {
                if spelling == Spelling::Partial {
                    self.note_damaged_file(first, String::new())?;
                }
                names.iter().for_each(|name| self.staging.created(name.dir, &name.spelled(spelling)));
                self.result.files += names.len() as u64;
                self.progress.bytes.fetch_add(first.size, Ordering::Relaxed);
                continue;
            }
            let mut is_wanted = first.ino.0 == reached && offset > 0;
            for name in names {
                match name.staged {
                    // It was finished after the last checkpoint, which covers a part of it.
                    Some(spelling) if std::mem::take(&mut is_wanted) => {
                        self.staging.take_back(name.dir, &name.spelled(spelling), name.ino)?;
                    }
                    _ => self.unstage(name)?,
                }
            }
            left.push(names);
        }
        self.reopen_partial()?;
        Ok(left)
    }

    /// Opens the file that the position is in, or moves the position to its start.
    fn reopen_partial(&mut self) -> Result<(), Error> {
        let Position { ino, offset, ref damage, .. } = self.checkpoint.position;
        if offset == 0 {
            return Ok(());
        }
        if damage.is_none() || self.options.is_partial {
            self.partial = self.staging.workspace.reopen_partial(Ino(ino))?.map(Arc::new);
        }
        if self.partial.is_none() {
            // The stored checkpoint must not apply to the file that replaces it.
            self.checkpoint.position = Position::before(ino);
            self.save()?;
        }
        Ok(())
    }

    /// Forgets that publishing had begun, unless each file is still where that attempt has left it.
    pub(super) fn check_publishing(&mut self) {
        let staging = &self.staging;
        self.checkpoint.publishing.take_if(|publishing| {
            !publishing.names.iter().all(|(name, local)| staging.is_staged_or_published(name, *local))
        });
    }

    /// Reads the attributes of the directories among the names at the top, which publishing needs.
    pub(super) async fn recall_outer(&mut self, level: Vec<Name>) -> Result<(), Error> {
        let published = self.checkpoint.publishing.iter().flat_map(|publishing| &publishing.names);
        let published: BTreeSet<Box<[u8]>> = published.map(|(name, _)| name.clone()).collect();
        let inodes: Vec<Ino> = level.iter().map(|name| name.ino).collect();
        let mut found = self.read_metadata(&inodes).await?;
        for name in level.iter().filter(|name| published.contains(&name.name)) {
            if let Some(metadata) = found.remove(&name.ino)
                && metadata.attributes.kind == NewKind::Directory
            {
                let dir = self.staging.add_directory(TOP, &name.name);
                self.directories.insert(name.ino, (dir, metadata));
            }
        }
        Ok(())
    }
}
