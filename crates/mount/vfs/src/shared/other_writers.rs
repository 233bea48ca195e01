//! Makes renames, links and syncs wait for the stalled files of other mounts, and fail if their writes are lost.
//!
//! The end of a mark does not say whether the writes were stored, and a new leader may never have known the mark. So the waiting
//! mount fetches the marks first, and compares them with the files afterwards. For a call that reaches the mount
//! only after the loss, the leader keeps the lost marks for a while.

use std::pin::pin;
use std::time::Duration;

use meta_client::Leases;
use namespace::{
    Answer, Attr, FileKind, FoundMark, InodeUse, LEASES_PER_MESSAGE, Lease, Query, WHOLE_VOLUME,
};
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
            Op::Rename { parent, name, new_parent, new_name, flags } => {
                let (from, to) = (Source::Entry(*parent, name), Source::Entry(*new_parent, new_name));
                [Some((from, Some(to))), flags.exchange.then_some((to, Some(from)))]
            }
            Op::Link { ino, .. } => [Some((Source::Inode(*ino), None)), None],
            _ => return Ok(()),
        };
        let has_run = ctx.resent && self.client().reply_to(ctx.unique) != Ok(None);
        if has_run || !self.leases().is_some_and(Leases::is_supported) {
            return Ok(());
        }
        let _running = self.changes.start(ctx.unique);
        for (source, replaced) in sources.into_iter().flatten() {
            while !self.wait_for_source(source, replaced, ctx).await? {}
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
            let mut marks = self.marks_of_others(node.ino, node.ino).await?;
            // A program that recovers from the writer's crash must be able to sync what is left.
            marks.retain(|found| found.lost_at.is_none());
            self.make_way(vec![InodeUse::content(node.ino)]).await?;
            self.check_stored(&marks).await
        })
        .await
    }

    /// Returns `false` if the source has lost its name during the wait.
    async fn wait_for_source(
        &self,
        source: Source<'_>,
        replaced: Option<Source<'_>>,
        ctx: Ctx,
    ) -> Result<bool, Errno> {
        // This recalls a write lease on the file, so its writes are stored or marked afterwards.
        let Some(attr) = self.find_source(source).await? else { return Ok(true) };
        let marks = match (attr.kind, source) {
            (FileKind::File, _) if self.is_dirty(attr.ino) => {
                return self.journal_content(attr.ino).await.map(|()| true);
            }
            (FileKind::File, _) if self.may_meet_marks(attr.ino) || self.may_be_unwritten(&attr) => {
                let marks = self.marks_of_others(attr.ino, attr.ino).await?;
                self.check_replacement(&attr, &marks, replaced).await?;
                marks
            }
            (FileKind::Directory, Source::Entry(parent, _)) if self.may_meet_marks(WHOLE_VOLUME) => {
                self.marks_below(attr.ino, parent).await?
            }
            _ => return Ok(true),
        };
        let live = marks.iter().filter(|found| found.lost_at.is_none());
        let contents: Vec<InodeUse> = live.map(|found| InodeUse::content(found.mark.ino)).collect();
        for some in contents.chunks(LEASES_PER_MESSAGE) {
            let mut ended = pin!(self.make_way(some.to_vec()));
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

    /// Whether a file is empty, and another mount may have been about to store its content.
    fn may_be_unwritten(&self, attr: &Attr) -> bool {
        attr.size == 0 && self.leases().is_some_and(|leases| !leases.holds(attr.ino, Lease::Write))
    }

    /// Fails if an empty file would replace one with data, and its writer was lost before it could say whether it had writes.
    /// Nothing else is refused on such a suspicion, because the file may be meant to be empty.
    async fn check_replacement(
        &self,
        attr: &Attr,
        marks: &[FoundMark],
        replaced: Option<Source<'_>>,
    ) -> Result<(), Errno> {
        let is_suspect = |found: &FoundMark| {
            found.mark.writes.is_none() && found.lost_at.is_some_and(|lost_at| attr.ctime <= lost_at)
        };
        if let Some(replaced) = replaced.filter(|_| attr.size == 0 && marks.iter().any(is_suspect))
            && self.find_source(replaced).await?.is_some_and(|old| old.kind == FileKind::File && old.size > 0)
        {
            return Err(writes_are_lost(attr.ino));
        }
        Ok(())
    }

    async fn marks_of_others(&self, first: Ino, last: Ino) -> Result<Vec<FoundMark>, Errno> {
        let Some(leases) = self.leases() else { return Ok(Vec::new()) };
        leases.marks_of_others(first, last).await.map_err(|error| self.session_failed(&error))
    }

    async fn marks_below(&self, dir: Ino, parent: Ino) -> Result<Vec<FoundMark>, Errno> {
        let mut marks = self.marks_of_others(Ino::ROOT, Ino(u64::MAX)).await?;
        let below = self.files_below(dir, parent, marks.iter().map(|found| found.mark.ino).collect()).await?;
        marks.retain(|found| below.binary_search(&found.mark.ino).is_ok());
        Ok(marks)
    }

    async fn make_way(&self, uses: Vec<InodeUse>) -> Result<(), Errno> {
        let waited = self.client().session().make_way(uses, true).await;
        waited.map(drop).map_err(|error| self.session_failed(&error))
    }

    /// Fails if a file lacks the writes of its mark, which has ended.
    async fn check_stored(&self, marks: &[FoundMark]) -> Result<(), Errno> {
        for found in marks {
            if self.lacks_writes(found).await? {
                // They may be in the intent log. A change waits for its replay.
                self.make_way(vec![InodeUse::change(found.mark.ino)]).await?;
                if self.lacks_writes(found).await? {
                    return Err(writes_are_lost(found.mark.ino));
                }
            }
        }
        Ok(())
    }

    /// Whoever has changed the file after the loss has taken it as it is.
    async fn lacks_writes(&self, FoundMark { mark, lost_at }: &FoundMark) -> Result<bool, Errno> {
        let Some(writes) = mark.writes else { return Ok(false) };
        let lacks = |attr: Attr| writes.are_missing_from(&attr) && lost_at.is_none_or(|at| attr.ctime <= at);
        Ok(self.find_source(Source::Inode(mark.ino)).await?.is_some_and(lacks))
    }
}

fn writes_are_lost(ino: Ino) -> Errno {
    tracing::warn!(
        inode = ino.0,
        "refused to rename, link or sync a file whose writer was lost before it stored its writes"
    );
    Errno::EIO
}
