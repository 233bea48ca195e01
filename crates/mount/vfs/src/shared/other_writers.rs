//! Makes renames, links and syncs wait for the stalled files of other mounts, and fail if their writes are lost.
//!
//! The end of a mark does not say whether the writes were stored, and a new leader may never have known the mark. So the waiting
//! mount fetches the marks first, and compares them with the files afterwards.

use std::pin::pin;
use std::time::Duration;

use meta_client::Leases;
use namespace::{Answer, Attr, FileKind, InodeUse, LEASES_PER_MESSAGE, Lease, Mark, Query, WHOLE_VOLUME};
use tokio::time::timeout;
use types::{Errno, Ino};

use crate::errno;
use crate::node::Node;
use crate::op::{Ctx, Op};
use crate::vfs::Vfs;

/// How often a waiting rename or link checks that it still has its caller and its file.
const RECHECK: Duration = Duration::from_secs(1);

/// What gets a new name.
#[derive(Clone, Copy)]
enum Source<'a> {
    /// The inode with this name in this directory.
    Entry(Ino, &'a [u8]),
    Inode(Ino),
}

impl Vfs {
    /// Waits until the files that an [`Op::Rename`] or [`Op::Link`] gives a new name have their content. Other operations pass.
    ///
    /// This can take as long as the disks are away, so call it before [`Vfs::handle`], and hold nothing that other requests need.
    ///
    /// # Errors
    /// `EIO` if writes are lost meanwhile, and `EINTR` after [`Vfs::interrupt`]. The operation must not run then.
    #[border::boxed]
    pub async fn prepare_naming(&self, op: &Op, ctx: Ctx) -> Result<(), Errno> {
        let sources = match op {
            Op::Rename { parent, name, new_parent, new_name, flags } => [
                Some(Source::Entry(*parent, name)),
                flags.exchange.then_some(Source::Entry(*new_parent, new_name)),
            ],
            Op::Link { ino, .. } => [Some(Source::Inode(*ino)), None],
            _ => return Ok(()),
        };
        let has_run = ctx.resent && self.client().reply_to(ctx.unique) != Ok(None);
        if has_run || !self.leases().is_some_and(Leases::is_supported) {
            return Ok(());
        }
        let _running = self.changes.start(ctx.unique);
        for source in sources.into_iter().flatten() {
            while !self.wait_for_source(source, ctx).await? {}
        }
        if self.changes.begin(ctx.unique) { Ok(()) } else { Err(Errno::EINTR) }
    }

    /// Waits until other mounts have stored the writes that the file's attributes have shown here. A sync covers those too.
    pub(crate) async fn wait_for_other_writers(&self, node: &Node) -> Result<(), Errno> {
        let is_stored = {
            let state = node.state();
            state.attr().is_some_and(|attr| Some(attr.version()) == state.leased.written_through)
        };
        if is_stored || self.is_dirty(node.ino) || !self.may_meet_marks(node.ino) {
            return Ok(());
        }
        Box::pin(async {
            let marks = self.marks_of_others(node.ino, node.ino).await?;
            self.make_way(vec![InodeUse::content(node.ino)]).await?;
            self.check_stored(&marks).await
        })
        .await
    }

    /// Returns `false` if the source has lost its name during the wait.
    async fn wait_for_source(&self, source: Source<'_>, ctx: Ctx) -> Result<bool, Errno> {
        // This recalls a write lease on the file, so its writes are stored or marked afterwards.
        let Some(attr) = self.find_source(source).await? else { return Ok(true) };
        let marks = match (attr.kind, source) {
            (FileKind::File, _) if self.is_dirty(attr.ino) => {
                return self.journal_content(attr.ino).await.map(|()| true);
            }
            (FileKind::File, _) if self.may_meet_marks(attr.ino) => {
                self.marks_of_others(attr.ino, attr.ino).await?
            }
            (FileKind::Directory, Source::Entry(parent, _)) if self.may_meet_marks(WHOLE_VOLUME) => {
                self.marks_below(attr.ino, parent).await?
            }
            _ => return Ok(true),
        };
        for some in marks.chunks(LEASES_PER_MESSAGE) {
            let mut ended =
                pin!(self.make_way(some.iter().map(|mark| InodeUse::content(mark.ino)).collect()));
            loop {
                match timeout(RECHECK, &mut ended).await {
                    Ok(ended) => break ended?,
                    Err(_) if self.changes.is_unwanted(ctx.unique) => return Err(Errno::EINTR),
                    // The caller's reference would keep a deleted file stalled.
                    Err(_) if self.find_source(source).await?.is_none_or(|now| now.ino != attr.ino) => {
                        return Ok(false);
                    }
                    Err(_) => {}
                }
            }
        }
        self.check_stored(&marks).await.map(|()| true)
    }

    /// `None` if the source has no name. The operation itself decides which error its caller gets.
    async fn find_source(&self, source: Source<'_>) -> Result<Option<Attr>, Errno> {
        let volume = self.volume.id();
        let query = match source {
            Source::Entry(parent, name) => Query::Lookup { volume, parent, name: name.to_vec() },
            Source::Inode(ino) => Query::GetAttr { volume, ino },
        };
        match self.volume.ask(query).await {
            Ok(Answer::Attr(attr)) => Ok(Some(attr).filter(|attr| attr.nlink > 0)),
            Ok(other) => Err(errno::of_wrong_answer(&other)),
            Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ESTALE | Errno::EINVAL | Errno::ENAMETOOLONG) => {
                Ok(None)
            }
            Err(errno) => Err(errno),
        }
    }

    /// No lease is granted on a file that another mount has marked, or on its whole volume.
    fn may_meet_marks(&self, ino: Ino) -> bool {
        self.leases().is_some_and(|leases| leases.is_supported() && !leases.holds(ino, Lease::Read))
    }

    async fn marks_of_others(&self, first: Ino, last: Ino) -> Result<Vec<Mark>, Errno> {
        let Some(leases) = self.leases() else { return Ok(Vec::new()) };
        leases.marks_of_others(first, last).await.map_err(|error| self.session_failed(&error))
    }

    async fn marks_below(&self, dir: Ino, parent: Ino) -> Result<Vec<Mark>, Errno> {
        let mut marks = self.marks_of_others(Ino::ROOT, Ino(u64::MAX)).await?;
        let below = self.files_below(dir, parent, marks.iter().map(|mark| mark.ino).collect()).await?;
        marks.retain(|mark| below.binary_search(&mark.ino).is_ok());
        Ok(marks)
    }

    async fn make_way(&self, uses: Vec<InodeUse>) -> Result<(), Errno> {
        let waited = self.client().session().make_way(uses, true).await;
        waited.map(drop).map_err(|error| self.session_failed(&error))
    }

    /// Fails if a file lacks the writes of its mark, which has ended.
    async fn check_stored(&self, marks: &[Mark]) -> Result<(), Errno> {
        for mark in marks {
            if self.lacks_writes(mark).await? {
                // They may be in the intent log. A change waits for its replay.
                self.make_way(vec![InodeUse::change(mark.ino)]).await?;
                if self.lacks_writes(mark).await? {
                    tracing::warn!(
                        inode = mark.ino.0,
                        "another mount has lost writes that a call was waiting for"
                    );
                    return Err(Errno::EIO);
                }
            }
        }
        Ok(())
    }

    async fn lacks_writes(&self, mark: &Mark) -> Result<bool, Errno> {
        let Some(writes) = mark.writes else { return Ok(false) };
        Ok(self
            .find_source(Source::Inode(mark.ino))
            .await?
            .is_some_and(|attr| writes.are_missing_from(&attr)))
    }
}
