//! Merges stores to shared pages into their file.
//!
//! Several mounts may have stored to the same page, so it cannot be written whole. Nor can its write-back wait for a write lease:
//! the other mounts' recalls would wait for their own write-backs. So there are two steps.
//!
//! 1. The write-back compares the page with the file, which the read lease has kept as it was when the page was filled. The changed
//!    bytes go to [`Stores`](super::stores::Stores). This waits for no other mount, and ends the sharing.
//! 2. When all shared pages are dropped, the mount takes a write lease, and lays those bytes over the file as it is by then.
//!
//! Requests that use the file's content wait for the second step, except fills of shared pages, which it waits for.

use std::sync::Arc;

use namespace::{Answer, Cred, Lease};
use tokio::time::Instant;
use types::{Errno, Ino};
use vfs::{Ctx, Handle, Op, OpenFlags, Outcome, ReadFlags, WriteFlags};

use super::stores::{Run, Stores};
use super::{Acquiring, Pages, State};
use crate::mount::SharedMount;
use crate::nodeid::NodeId;

/// The context of reads and writes that belong to no request.
const OWN: Ctx = Ctx { cred: Cred { uid: 0, gid: 0 }, pid: 0, unique: 0, resent: false };

fn own_handle() -> Handle {
    Handle::new(OpenFlags { read: true, write: true, ..OpenFlags::default() }, 0, 0)
}

impl State {
    pub(super) fn has_stores(&self, id: NodeId) -> bool {
        id.is_primary() && self.stores.as_ref().is_some_and(|stores| stores.has(id.ino()))
    }
}

impl Pages {
    fn with_stores(&self, action: impl FnOnce(&mut Stores) -> std::io::Result<()>) -> Result<(), Errno> {
        self.state().stores.as_mut().map_or(Ok(()), action).map_err(|error| {
            tracing::error!(%error, "cannot record the stores to a shared mapping");
            Errno::ENOMEM
        })
    }
}

impl SharedMount {
    /// Orders a request after the stores to shared pages that it must see, and ends the sharing if it changes or locks the file.
    pub(crate) async fn follow_stores(&self, id: NodeId, op: &Op) -> Result<(), Errno> {
        let Some(pages) = &self.pages else { return Ok(()) };
        let (changes, source) = match op {
            Op::Read { flags, .. } if flags.fills_pages => return Ok(()),
            Op::Write { flags, .. } if flags.write_back => return Ok(()),
            Op::Open { flags, .. } if flags.truncate => return Ok(()),
            Op::SetAttr { set, .. } if set.size.is_some() => return Ok(()),
            Op::Write { .. } | Op::Fallocate { .. } | Op::SetAttr { .. } | Op::SetLock { .. } => (true, None),
            Op::CopyRange { ino, .. } => (true, Some(NodeId(*ino))),
            Op::Read { .. } | Op::Open { .. } | Op::Fsync { .. } | Op::Flush { .. } | Op::Release { .. } => {
                (false, None)
            }
            _ => return Ok(()),
        };
        let id = NodeId(id.ino());
        let (must_settle, source) = {
            let state = &mut *pages.state();
            if let Some(file) = state.files.get_mut(&id).filter(|_| changes) {
                file.sharing.was_locked |= matches!(op, Op::SetLock { .. });
                file.sharing.end();
            }
            let must_settle = state.has_stores(id) || changes && Pages::has_shared_pages(state, id);
            (must_settle, source.filter(|source| state.has_stores(*source)))
        };
        for id in source.into_iter().chain(must_settle.then_some(id)) {
            let settled = Box::pin(self.settle(id)).await;
            // A descriptor is closed in any case.
            if !matches!(op, Op::Flush { .. } | Op::Release { .. }) {
                settled?;
            }
        }
        Ok(())
    }

    /// The error with which stores to a file were lost, once.
    pub(crate) fn take_lost_stores(&self, id: NodeId) -> Result<(), Errno> {
        let lost = self.pages.as_ref().and_then(|pages| pages.with_file(id, |file| file.sharing.lost.take()));
        lost.flatten().map_or(Ok(()), Err)
    }

    /// Runs an operation that may truncate a file to `size`. The kernel holds write-back up meanwhile, so it cannot wait for shared
    /// pages to be dropped. It overtakes their stores instead, and removes those behind the new end.
    pub(crate) async fn truncating(
        &self,
        ino: Ino,
        size: Option<u64>,
        operation: impl Future<Output = Result<Outcome, Errno>>,
    ) -> Result<Outcome, Errno> {
        let (Some(pages), Some(size)) = (&self.pages, size) else { return operation.await };
        let merging = pages.with_file(NodeId(ino), |file| {
            file.sharing.end();
            file.sharing.version.map(|_| Arc::clone(&file.sharing.merging))
        });
        let Some(merging) = merging.flatten() else { return operation.await };
        let _no_merge = merging.lock().await;
        let outcome = operation.await;
        pages.state().tend(NodeId(ino));
        if outcome.is_ok() {
            pages.with_stores(|stores| stores.truncate(ino, size))?;
        }
        outcome
    }

    /// Serves a fill that has its lease. A shared page may have been dropped with stores that are not merged yet.
    pub(crate) async fn fill(&self, id: NodeId, op: Op, ctx: Ctx) -> Result<Outcome, Errno> {
        match (&self.pages, &op) {
            (Some(pages), Op::Read { offset, len, .. }) if pages.state().has_stores(id) => {
                self.read_with_stores(pages, id.ino(), *offset, *len).await.map(Outcome::Bytes)
            }
            _ => self.run(op, ctx).await,
        }
    }

    /// Whether a write-back is that of shared pages. Any other shows that the file is not only read.
    pub(crate) fn is_shared_write_back(&self, id: NodeId) -> bool {
        let Some(pages) = &self.pages else { return false };
        let state = &mut *pages.state();
        state.files.entry(id).and_modify(|file| file.sharing.end());
        state.stores.is_some() && Pages::has_shared_pages(state, id)
    }

    /// The first step of the module, for pages from `offset` on.
    pub(crate) async fn write_back_shared(
        &self,
        id: NodeId,
        offset: u64,
        data: &[u8],
    ) -> Result<Outcome, Errno> {
        let (Some(pages), ino) = (&self.pages, id.ino()) else { return Err(Errno::EIO) };
        let kept = async {
            let old = self.read_with_stores(pages, ino, offset, data.len() as u32).await?;
            if !self.is_as_when_filled(pages, id).await? {
                tracing::error!(
                    ino = ino.0,
                    "stores to a shared mapping were lost: the file has changed while this mount had no lease on it"
                );
                return Err(Errno::EIO);
            }
            pages.with_stores(|stores| stores.add(ino, offset, &old, &data[..old.len()]))
        };
        let kept = kept.await;
        pages.state().tend(id);
        kept.map(|()| Outcome::Written(data.len() as u32))
    }

    /// Whether no other mount has changed a file since its shared pages were filled. Waits for no recall.
    async fn is_as_when_filled(&self, pages: &Pages, id: NodeId) -> Result<bool, Errno> {
        let known = pages.with_file(id, |file| (file.leased_since, file.sharing.version));
        let Some((stamp, Some((version, _)))) = known else { return Ok(false) };
        if stamp.is_some_and(|stamp| self.leases().is_current(id.ino(), stamp)) {
            return Ok(true);
        }
        // The lease has run out, or was that of an earlier engine or leader.
        match self
            .vfs
            .client()
            .read_file_head(id.ino())
            .await
            .map_err(|error| self.vfs.session_failed(&error))?
        {
            Answer::Map { attr, .. } | Answer::Inline { attr, .. } => Ok(attr.change == version),
            _ => Ok(false),
        }
    }

    async fn read_with_stores(
        &self,
        pages: &Pages,
        ino: Ino,
        offset: u64,
        len: u32,
    ) -> Result<Vec<u8>, Errno> {
        let flags = ReadFlags { fills_pages: true, ..ReadFlags::default() };
        let Outcome::Bytes(mut bytes) =
            self.run(Op::Read { ino, handle: own_handle(), offset, len, flags }, OWN).await?
        else {
            return Err(Errno::EIO);
        };
        pages.with_stores(|stores| stores.overlay(ino, offset, &mut bytes))?;
        Ok(bytes)
    }

    /// The second step: drops a file's shared pages, and merges all their stores. Fails only if the session is over.
    pub(super) async fn settle(&self, id: NodeId) -> Result<(), Errno> {
        let Some(pages) = &self.pages else { return Ok(()) };
        loop {
            let must_drop = {
                let state = &*pages.state();
                Pages::has_shared_pages(state, id) || state.has_stores(id)
            };
            if must_drop {
                self.recall_pages(id).await;
            }
            if !self.merge_next(id).await? {
                return Ok(());
            }
        }
    }

    /// Merges the next stores of a file, or waits for the merge under way. Returns whether any were left.
    pub(super) async fn merge_next(&self, id: NodeId) -> Result<bool, Errno> {
        let Some(pages) = &self.pages else { return Ok(false) };
        let Some(merging) = pages.with_file(id, |file| Arc::clone(&file.sharing.merging)) else {
            return Ok(false);
        };
        let _one = merging.lock().await;
        let Some(run) = pages.state().stores.as_ref().and_then(|stores| stores.first_run(id.ino())) else {
            return Ok(false);
        };
        match self.merge(pages, id, &run).await {
            Ok(()) => {}
            Err(_) if self.is_over() => return Err(Errno::EIO),
            Err(errno) => {
                tracing::error!(ino = id.ino().0, %errno, "cannot write the stores to a shared mapping; they are lost");
                pages.with_file(id, |file| file.sharing.lost = Some(errno));
                pages.with_stores(|stores| stores.truncate(id.ino(), 0))?;
            }
        }
        Ok(true)
    }

    /// Merges one run, unless the file has pages again. A recall waits for no more than that.
    async fn merge(&self, pages: &Pages, id: NodeId, run: &Run) -> Result<(), Errno> {
        let dropping = pages.with_file(id, |file| Arc::clone(&file.dropping)).ok_or(Errno::ESTALE)?;
        let (acquiring, began) = (Acquiring::new(pages, &mut pages.state(), id), Instant::now());
        let _no_recall = loop {
            let no_recall = dropping.lock().await;
            {
                let state = &mut *pages.state();
                if state.files.get(&id).is_some_and(|file| file.leased.is_some()) {
                    return Ok(());
                }
                if self.leases().holds(id.ino(), Lease::Write) || !self.leases().is_supported() {
                    state.set_lease(id, Some(Lease::Write))?;
                    state.files.entry(id).and_modify(|file| file.sharing.is_merging = true);
                    break no_recall;
                }
            }
            drop(no_recall);
            self.acquire_for_pages(id.ino(), Lease::Write, began).await?;
        };
        drop(acquiring);
        let written = self.write_run(pages, id.ino(), run).await;
        let state = &mut *pages.state();
        state.files.entry(id).and_modify(|file| file.sharing.is_merging = false);
        state.set_lease(id, None).and(written)
    }

    async fn write_run(&self, pages: &Pages, ino: Ino, run: &Run) -> Result<(), Errno> {
        let (range, flags) = (run.range(), WriteFlags { write_back: true, ..WriteFlags::default() });
        let bytes = self.read_with_stores(pages, ino, range.start, (range.end - range.start) as u32).await?;
        let mut done = 0;
        while done < bytes.len() {
            let (offset, data) = (range.start + done as u64, bytes[done..].to_vec());
            match self
                .write_direct(&Op::Write { ino, handle: own_handle(), offset, data, flags }, OWN)
                .await?
            {
                Outcome::Written(len @ 1..) => done += len as usize,
                _ => return Err(Errno::EIO),
            }
        }
        pages.with_stores(|stores| stores.remove(run))
    }
}
