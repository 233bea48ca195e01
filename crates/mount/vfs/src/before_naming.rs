//! Orders a file's content before its new name.
//!
//! Programs write under a temporary name, and then publish the file with rename(2) or link(2), or rename its
//! directory. Many do not sync in between. Commands become durable in order, so it is enough that the file's
//! intent or commit is journaled first: a small file waits for nothing, and a large one only for the disks.
//!
//! The wait comes before the change begins. It holds no name lock and no lease, and its caller can be killed.
//! `shared::other_writers` has the same rule for the writes of other mounts.

use std::collections::HashMap;

use futures_util::{StreamExt, stream};
use namespace::{Answer, Query};
use types::{Errno, Ino};

use crate::errno;
use crate::flusher::files_at_once;
use crate::names::is_directory;
use crate::vfs::Vfs;

impl Vfs {
    /// Journals the buffered writes of a file.
    pub(crate) async fn journal_content(&self, ino: Ino) -> Result<(), Errno> {
        Box::pin(self.journal_writes(&self.node(ino), true)).await.map(drop)
    }

    /// Journals the buffered writes of the file with this name, or of all files below the directory.
    pub(crate) async fn journal_content_at(&self, parent: Ino, name: &[u8]) -> Result<(), Errno> {
        if self.arena.dirty_bytes() == 0 {
            return Ok(());
        }
        let query = Query::Lookup { volume: self.volume.id(), parent, name: name.to_vec() };
        match self.volume.ask(query).await {
            Ok(Answer::Attr(attr)) if is_directory(&attr) => {
                Box::pin(self.journal_content_below(attr.ino, parent)).await
            }
            Ok(Answer::Attr(attr)) => self.journal_content(attr.ino).await,
            Ok(other) => Err(errno::of_wrong_answer(&other)),
            // The rename decides which error the caller gets.
            Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ESTALE) => Ok(()),
            Err(errno) => Err(errno),
        }
    }

    async fn journal_content_below(&self, dir: Ino, parent: Ino) -> Result<(), Errno> {
        let dirty = self.arena.dirty(usize::MAX).iter().map(|dirty| dirty.ino).collect();
        let files = self.files_below(dir, parent, dirty).await?;
        let journaled = stream::iter(files).map(|ino| self.journal_content(ino));
        let results: Vec<_> = journaled.buffer_unordered(files_at_once()).collect().await;
        results.into_iter().collect()
    }

    /// Those of `files` that may be below `dir`. Walks up from them, so that the cost does not depend on the size of `dir`.
    pub(crate) async fn files_below(
        &self,
        dir: Ino,
        parent: Ino,
        files: Vec<Ino>,
    ) -> Result<Vec<Ino>, Errno> {
        let mut known = HashMap::from([(Ino::ROOT, false), (parent, false), (dir, true)]);
        let mut below = Vec::new();
        for file in files {
            match self.may_be_below(file, &mut known).await {
                Ok(true) => below.push(file),
                Ok(false) | Err(Errno::ENOENT | Errno::ESTALE) => {}
                Err(errno) => return Err(errno),
            }
        }
        Ok(below)
    }

    /// The answer in `known` for the file's nearest ancestor. The directories on the way are added.
    async fn may_be_below(&self, file: Ino, known: &mut HashMap<Ino, bool>) -> Result<bool, Errno> {
        // Only one parent of a file with several names can be looked up.
        if self.known_attr(&self.node(file)).await?.nlink > 1 {
            return Ok(true);
        }
        let (mut at, mut way) = (self.parent_of(file).await?, Vec::new());
        let is_below = loop {
            if let Some(is_below) = known.get(&at) {
                break *is_below;
            }
            // This ends the walk if concurrent renames lead it in a circle.
            known.insert(at, true);
            way.push(at);
            at = self.parent_of(at).await?;
        };
        known.extend(way.into_iter().map(|dir| (dir, is_below)));
        Ok(is_below)
    }
}
