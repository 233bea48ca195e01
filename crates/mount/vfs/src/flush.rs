//! Write-back of one file: its buffered writes are sealed into extents, and then committed in write order.
//!
//! Each buffered write is a *record* in the arena. A flush holds the inode's `flush` lock, and handles the
//! records that existed when it began, in batches:
//!
//! 1. *Seal*: store the batch's data on the disks as new extents, completing partial blocks with the file's
//!    old data. A small file is stored inline in its metadata row instead.
//! 2. *Commit*: send one command that adds the extents to the file's map, and names the batch's last record.
//! 3. Free the records. Reads now find the data through the map.
//!
//! Batches of whole blocks do not depend on the old data, so several are sealed concurrently. They are still
//! committed in order, so a file always contains a prefix of its writes.
//!
//! Records are freed only after their commit is in the journal, so a crash of the engine loses nothing. The
//! space reserved for them is released only once the commit is durable; see `pending_commits`.
//!
//! If a flush fails, the remaining records and the reservation stay, and the flush is retried with backoff.
//! New extents are given up only if it is certain that no commit refers to them.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arena::Record;
use futures_util::{StreamExt, stream};
use namespace::{Command, Commit, Content, Query, Reply};
use tokio::sync::MutexGuard;
use types::{Dseq, EXTENT_MAX, Errno};

use crate::compact::range_of;
use crate::errno;
use crate::layout::{self, Dirty};
use crate::node::{FailedFlush, Node};
use crate::pending_commits::PendingCommit;
use crate::seal::Before;
use crate::space::Charge;
use crate::vfs::Vfs;

/// How many batches of one file are sealed at once: two extents for each thread, and at least two batches, so that the disks
/// have work while a batch ends.
fn overlap() -> usize {
    (budget::sizing().threads / 4).max(2)
}

/// The most separate file ranges in a commit. Other commands wait while the service changes their map rows.
const RANGES: usize = 256;

/// As [`RANGES`], while no other volume and no small sync is likely to wait. Such a commit takes as long as a full batch of
/// other commands.
const RANGES_IF_ALONE: usize = 1024;

/// The first and the longest pause before a failed flush is retried.
const RETRY_FIRST: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(30);

/// The space reservation of the writes that a flush is storing. It returns to the inode if the flush fails or
/// is canceled.
struct TakenCharge<'a> {
    vfs: &'a Vfs,
    node: &'a Node,
    charge: Charge,
}

impl<'a> TakenCharge<'a> {
    /// Takes the reservation, and returns it with the writes that it is for.
    ///
    /// A write adds its record and its charge under the same lock. If the two were read apart, the flush could
    /// store a write whose charge stays with the inode, and no later flush would release it.
    fn take(vfs: &'a Vfs, node: &'a Node) -> (TakenCharge<'a>, Option<arena::Summary>) {
        let mut state = node.state();
        // Charge later writes to the same blocks again, because this flush does not include them.
        state.charged_run = (0, 0);
        let charge = std::mem::take(&mut state.charge);
        state.flushing = charge.growth;
        let dirty = vfs.arena.summary(node.ino);
        (TakenCharge { vfs, node, charge }, dirty)
    }

    /// Splits off the reservation for the `stored` bytes that one commit of the flush has added, to be
    /// released with that commit. Otherwise those bytes would count twice until the flush's last commit.
    fn split_off(&mut self, stored: u64) -> Charge {
        let growth = stored.min(self.charge.growth);
        self.charge.growth -= growth;
        Charge { growth, ..self.charge.without_disks() }
    }

    /// Ends a successful flush. The remaining reservation is released when the flush's commits are durable.
    fn release_when_durable(mut self) {
        let charge = std::mem::take(&mut self.charge);
        if !charge.is_nothing() {
            self.vfs.complete_when_durable(PendingCommit { charge, ..PendingCommit::of(self.node.ino) });
        }
    }
}

impl Drop for TakenCharge<'_> {
    fn drop(&mut self) {
        let mut state = self.node.state();
        state.flushing = 0;
        if !self.charge.is_nothing() {
            let newer = std::mem::replace(&mut state.charge, self.charge);
            if !newer.is_nothing() {
                self.vfs.add_charge(&mut state.charge, newer);
            }
        }
    }
}

impl Vfs {
    /// Commits all writes that were buffered for a file before this call. On return the data is on the disks,
    /// and all later changes of the file are ordered after it. The commits are durable after the next
    /// [`Vfs::wait_durable`].
    pub(crate) async fn flush_node(&self, node: &Node) -> Result<(), Errno> {
        if self.arena.summary(node.ino).is_none() {
            return Ok(());
        }
        let no_flush = node.flush.lock().await;
        self.flush_all_of(node, &no_flush).await
    }

    /// As [`Vfs::flush_node`]; the caller holds the node's `flush` lock.
    pub(crate) async fn flush_all_of(&self, node: &Node, _alone: &MutexGuard<'_, ()>) -> Result<(), Errno> {
        let (mut charge, dirty) = TakenCharge::take(self, node);
        let Some(dirty) = dirty else {
            charge.release_when_durable();
            return Ok(());
        };
        self.throttle.end_run(node.ino);
        let result = match self.volume.broken() {
            Some(errno) => Err(errno),
            None => self.flush_through(node, dirty.last, &mut charge).await,
        };
        match result {
            Ok(()) => {
                charge.release_when_durable();
                node.state().flushed(dirty.last);
                self.flusher.flushes.fetch_add(1, Ordering::Relaxed);
                Ok(())
            }
            Err(errno) => {
                let now = self.volume.clock.elapsed();
                let mut state = node.state();
                let delay = state.failing.map_or(RETRY_FIRST, |failing| failing.delay);
                state.failing =
                    Some(FailedFlush { errno, next: now + delay, delay: (delay * 2).min(RETRY_MAX) });
                drop(state);
                self.flusher.failures.fetch_add(1, Ordering::Relaxed);
                tracing::warn!(ino = node.ino.0, %errno, "cannot flush written data; retrying");
                Err(errno)
            }
        }
    }

    async fn flush_through(
        &self,
        node: &Node,
        last: Dseq,
        charge: &mut TakenCharge<'_>,
    ) -> Result<(), Errno> {
        // Nothing else changes the file's size or inline data during a flush, so each commit tells the next one.
        let mut known = None;
        loop {
            let records = self.arena.records(node.ino, last);
            if records.is_empty() {
                return Ok(());
            }
            let places: Vec<Dirty> =
                records.iter().map(|r| Dirty { range: r.range(), grant: r.grant }).collect();
            let is_alone = !self.volume.session.is_contended() && self.intents.is_empty();
            let ranges_max = if is_alone { RANGES_IF_ALONE } else { RANGES };
            let flushed = match &layout::whole_block_batches(&places, ranges_max)[..] {
                [] | [_] => {
                    self.flush_batch(node, &records[..layout::batch(&places, ranges_max)], known, charge)
                        .await
                }
                batches => {
                    let batches: Vec<&[Record]> =
                        batches.iter().map(|batch| &records[batch.clone()]).collect();
                    Box::pin(self.flush_overlapping(node, &batches, known, charge)).await
                }
            };
            match flushed {
                Ok(after) => known = Some(after),
                // The file was deleted, so its writes are not needed.
                Err(Errno::ESTALE) if self.is_deleted(node).await => {
                    self.free_records(node, last);
                    return Ok(());
                }
                // The file exists, but not in the state that this mount expects. Callers must not take it for
                // deleted.
                Err(Errno::ESTALE) => return Err(Errno::EIO),
                Err(errno) => return Err(errno),
            }
        }
    }

    async fn is_deleted(&self, node: &Node) -> bool {
        let query = Query::GetAttr { volume: self.volume.id(), ino: node.ino };
        self.volume.ask(query).await == Err(Errno::ESTALE)
    }

    /// Seals and commits consecutive records of an inode, which all have the same write grant. `known` is the result of
    /// the flush's previous batch.
    async fn flush_batch(
        &self,
        node: &Node,
        records: &[Record],
        known: Option<Before>,
        charge: &mut TakenCharge<'_>,
    ) -> Result<Before, Errno> {
        let (Some(last), Some(end)) = (records.last(), records.iter().map(|r| r.range().end).max()) else {
            return self.rows_before(node, known).await;
        };
        let (before, content) = self.content_after(node, last.dseq, records, end, known).await?;
        self.commit(node, records, before, content, charge).await
    }

    /// Seals each batch while the previous one is committed. The batches consist of whole blocks, so their
    /// extents do not depend on the file's old data.
    async fn flush_overlapping(
        &self,
        node: &Node,
        batches: &[&[Record]],
        known: Option<Before>,
        charge: &mut TakenCharge<'_>,
    ) -> Result<Before, Errno> {
        let has_failed = &AtomicBool::new(false);
        let mut seals = Vec::with_capacity(batches.len());
        for &batch in batches {
            seals.push(async move {
                let last = batch.last().filter(|_| !has_failed.load(Ordering::Relaxed))?;
                Some((batch, self.seal_all(node, last.dseq, batch, 0, u64::MAX).await))
            });
        }
        let mut sealed = pin!(stream::iter(seals).buffered(overlap()));
        let (mut result, mut next) = tokio::join!(self.rows_before(node, known), sealed.next());
        // After a failure, the seals that have begun are awaited, so that their extents can be discarded.
        while let Some(Some((batch, content))) = next {
            has_failed.store(result.is_err(), Ordering::Relaxed);
            let (so_far, charge) = (result, &mut *charge);
            let committed = async move {
                let content = content.map_err(|errno| so_far.err().unwrap_or(errno))?;
                match so_far {
                    Ok(before) => self.commit(node, batch, before, content, charge).await,
                    Err(errno) => {
                        self.discard(&content).await;
                        Err(errno)
                    }
                }
            };
            (result, next) = tokio::join!(committed, sealed.next());
        }
        result
    }

    /// Makes the sealed content of a batch part of the file, and frees its records. Returns the file's new state.
    async fn commit(
        &self,
        node: &Node,
        records: &[Record],
        before: Before,
        content: Content,
        charge: &mut TakenCharge<'_>,
    ) -> Result<Before, Errno> {
        let Some(last) = records.last() else { return Ok(before) };
        debug_assert!(
            records.iter().all(|record| record.grant == last.grant),
            "a commit has one write grant"
        );
        let size = records.iter().map(|record| record.range().end).fold(before.attr.size, u64::max);
        let (ids, pieces): (Vec<_>, Vec<_>) = match &content {
            Content::Segments { extents, segments } => {
                let short = segments.iter().filter(|segment| u64::from(segment.len) < EXTENT_MAX);
                (extents.iter().map(|extent| extent.id).collect(), short.map(range_of).collect())
            }
            Content::Inline(_) => (Vec::new(), Vec::new()),
        };
        let inline = before.inline_after(&content);
        let _turn = if self.volume.is_block { Some(self.pending_commits.turn().await) } else { None };
        let (kill_priv, mtime) = {
            let state = node.state();
            (state.kill_priv.is_some(), (!state.has_times_set_after(last.dseq)).then_some(last.time))
        };
        let _submitted = self.pending_commits.submit();
        let commit =
            Commit { ino: node.ino, grant: last.grant, applied: last.dseq, content, size, mtime, kill_priv };
        let asked = self.table.asked();
        match self.volume.session.call(Command::Commit(commit)).await {
            Ok(Reply::Attr(attr)) => {
                let (ino, moved) = (node.ino, Some((before.attr.allocated, attr)));
                let stored = attr.allocated.saturating_sub(before.attr.allocated);
                self.complete_when_durable(PendingCommit {
                    ino,
                    ids,
                    pieces,
                    moved,
                    charge: charge.split_off(stored),
                    has_unlogged: !self.is_logged(ino, last.dseq),
                });
                let mut state = node.state();
                state.store(asked, attr);
                state.flushing = state.flushing.saturating_sub(stored);
                // Set this before the records are freed: a sync that finds no records must know which command
                // to wait for.
                state.committed = Some(self.volume.session.mark());
                if state.kill_priv.is_some_and(|dseq| kill_priv && dseq <= last.dseq) {
                    state.kill_priv = None;
                }
                drop(state);
                self.hold.progress.note_commit(last.dseq);
                self.free_records(node, last.dseq);
                Ok(Before { attr, inline })
            }
            Ok(refused) => {
                ids.iter().for_each(|id| self.volume.extents.abandoned(*id));
                Err(errno::of_wrong_reply(&refused))
            }
            Err(error) => {
                // Unless the service refused the commit, map rows may refer to the extents, so they stay
                // marked as in flight.
                if errno::session_goes_on(&error) {
                    ids.iter().for_each(|id| self.volume.extents.abandoned(*id));
                }
                Err(self.volume.session_failed(&error))
            }
        }
    }

    /// Discards a file's buffered writes up to `through`, and releases their reservation. The caller ensures
    /// that no new write arrives and that no flush can commit them.
    pub(crate) fn drop_records(&self, node: &Node, through: Dseq) {
        let charge = {
            let mut state = node.state();
            state.charged_run = (0, 0);
            state.kill_priv = None;
            state.flushed(through);
            std::mem::take(&mut state.charge)
        };
        self.give_back(charge);
        self.free_records(node, through);
    }

    fn free_records(&self, node: &Node, through: Dseq) {
        // Count this before freeing, so that a concurrent read that misses the records notices and retries.
        node.state().mapped += 1;
        if let Err(error) = self.arena.mapped(node.ino, through) {
            // The records are gone for this engine; only their memory may still be allocated.
            tracing::warn!(ino = node.ino.0, %error, "cannot release unused arena memory");
        }
        self.intents.release(node.ino, through);
    }
}
