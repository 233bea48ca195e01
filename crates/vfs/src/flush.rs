//! Write-back of one file: accepted writes are sealed into extents, then committed in their order.

use std::ops::Range;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arena::Record;
use futures_util::{StreamExt, stream};
use namespace::limits::INLINE_MAX;
use namespace::{Answer, Attr, Command, Commit, Content, ExtentRow, Query, Reply, Segment};
use tokio::sync::MutexGuard;
use types::{Dseq, EXTENT_MAX, Errno};

use crate::errno;
use crate::layout::{self, Dirty};
use crate::node::{FailedFlush, Node};
use crate::pack;
use crate::pending_commits::PendingCommit;
use crate::space::Charge;
use crate::vfs::Vfs;

/// How many extents of one batch are sealed at once.
const SEALS: usize = 8;

/// Between two tries of a flush that failed.
const RETRY_FIRST: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(30);

/// What a file's rows hold before a commit.
struct Before {
    attr: Attr,
    /// The bytes that are in a row and not in extents: the whole file, or its first bytes.
    inline: Vec<u8>,
}

/// What was charged for the writes that a flush stores. Given back to the node if the flush fails or is dropped.
struct TakenCharge<'a> {
    vfs: &'a Vfs,
    node: &'a Node,
    charge: Charge,
}

impl<'a> TakenCharge<'a> {
    fn take(vfs: &'a Vfs, node: &'a Node) -> TakenCharge<'a> {
        let mut state = node.state();
        // Blocks that are written from here on are charged anew: this flush may not hold them.
        state.charged_run = (0, 0);
        let charge = std::mem::take(&mut state.charge);
        state.flushing = charge.growth;
        TakenCharge { vfs, node, charge }
    }

    /// Splits off the growth that one commit of the flush has stored, to be given back with that commit: else it would count twice
    /// until the last one.
    fn split_off(&mut self, stored: u64) -> Charge {
        let growth = stored.min(self.charge.growth);
        self.charge.growth -= growth;
        Charge { growth, disk: 0, label: self.charge.label }
    }

    /// The flush has succeeded: the rest is given back when its commits are durable.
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
    /// Commits everything that was accepted for a file before this was called. Its data is on the disks then; it is
    /// durable as part of the file with the next [`Vfs::wait_durable`], and whatever is done to the file comes after it.
    pub(crate) async fn flush_node(&self, node: &Node) -> Result<(), Errno> {
        if self.arena.summary(node.ino).is_none() {
            return Ok(());
        }
        let no_flush = node.flush.lock().await;
        self.flush_all_of(node, &no_flush).await
    }

    /// As [`Vfs::flush_node`]; the caller holds the node's `flush` lock.
    pub(crate) async fn flush_all_of(&self, node: &Node, _alone: &MutexGuard<'_, ()>) -> Result<(), Errno> {
        // Before the look at the records: a write adds both at once, so whatever was charged up to here is theirs. A
        // charge of a later record that this flush gave back would let more be accepted than there is room for.
        let mut charge = TakenCharge::take(self, node);
        let Some(dirty) = self.arena.summary(node.ino) else {
            charge.release_when_durable();
            return Ok(());
        };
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
        loop {
            let records = self.arena.records(node.ino, last);
            if records.is_empty() {
                return Ok(());
            }
            let places: Vec<Dirty> =
                records.iter().map(|r| Dirty { range: r.range(), grant: r.grant }).collect();
            let batch = &records[..layout::batch(&places)];
            match self.flush_batch(node, batch, charge).await {
                Ok(()) => {}
                // It was deleted: what was written to it is not needed.
                Err(Errno::ESTALE) if self.is_deleted(node).await => {
                    self.free_records(node, last);
                    return Ok(());
                }
                // There, but not as this mount left it: it must not be taken for a deleted file.
                Err(Errno::ESTALE) => return Err(Errno::EIO),
                Err(errno) => return Err(errno),
            }
        }
    }

    async fn is_deleted(&self, node: &Node) -> bool {
        let query = Query::GetAttr { volume: self.volume.id(), ino: node.ino };
        self.volume.ask(query).await == Err(Errno::ESTALE)
    }

    /// Commits records that follow one another in the inode's order, all of one grant.
    async fn flush_batch(
        &self,
        node: &Node,
        records: &[Record],
        charge: &mut TakenCharge<'_>,
    ) -> Result<(), Errno> {
        let (Some(last), Some(end)) = (records.last(), records.iter().map(|r| r.range().end).max()) else {
            return Ok(());
        };
        let (before, content) = self.content_after(node, last.dseq, records, end).await?;
        let size = before.attr.size.max(end);
        let (ids, pieces): (Vec<_>, Vec<_>) = match &content {
            Content::Segments { extents, segments } => {
                let short = segments.iter().filter(|segment| u64::from(segment.len) < EXTENT_MAX);
                (
                    extents.iter().map(|extent| extent.id).collect(),
                    short.map(|segment| segment.start).collect(),
                )
            }
            Content::Inline(_) => (Vec::new(), Vec::new()),
        };
        let (kill_priv, mtime) = {
            let state = node.state();
            (state.kill_priv.is_some(), (!state.has_times_set_after(last.dseq)).then_some(last.time))
        };
        let commit =
            Commit { ino: node.ino, grant: last.grant, applied: last.dseq, content, size, mtime, kill_priv };
        let asked = self.table.asked();
        let _submitted = self.pending_commits.submit();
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
                });
                let mut state = node.state();
                state.store(asked, attr);
                state.flushing = state.flushing.saturating_sub(stored);
                // Before the records go: a reader that finds none has to know for what to wait.
                state.committed = Some(self.volume.session.mark());
                if state.kill_priv.is_some_and(|dseq| kill_priv && dseq <= last.dseq) {
                    state.kill_priv = None;
                }
                drop(state);
                self.free_records(node, last.dseq);
                Ok(())
            }
            Ok(refused) => {
                ids.iter().for_each(|id| self.volume.extents.abandoned(*id));
                Err(errno::of_wrong_reply(&refused))
            }
            Err(error) => {
                // After anything but a refusal it is unknown whether rows name them: they stay in flight.
                if errno::session_goes_on(&error) {
                    ids.iter().for_each(|id| self.volume.extents.abandoned(*id));
                }
                Err(self.volume.session_failed(&error))
            }
        }
    }

    /// What the rows hold before a commit of these records, and what the file holds after it. `end`: that of the last byte written.
    ///
    /// A file that had all of its bytes in extents most likely still has, and its size is known here. So it is sealed while
    /// the service is asked, and a sync waits for the service once, not twice.
    async fn content_after(
        &self,
        node: &Node,
        through: Dseq,
        records: &[Record],
        end: u64,
    ) -> Result<(Before, Content), Errno> {
        let mut expected = {
            let state = node.state();
            state.attr().map(|attr| attr.size).filter(|size| state.is_in_extents && *size > INLINE_MAX)
        };
        loop {
            let asked = match expected {
                Some(_) => None,
                None => Some(self.rows_before(node).await?),
            };
            let (old, inline) = match &asked {
                Some(before) => (before.attr.size, before.inline.len()),
                None => (expected.unwrap_or(0), 0),
            };
            let size = old.max(end);
            let asks = async {
                match asked {
                    Some(before) => Ok(before),
                    None => self.rows_before(node).await,
                }
            };
            let (before, content) = if size <= INLINE_MAX {
                let before = asks.await;
                match self.small_content(node, through, size).await {
                    // The old bytes are in an extent that is lost, so they cannot move into the row.
                    Err(Errno::EIO) => {
                        (before, Box::pin(self.seal_all(node, through, records, inline as u64, size)).await)
                    }
                    content => (before, content),
                }
            } else {
                tokio::join!(asks, self.seal_all(node, through, records, inline as u64, size))
            };
            let is_expected = |before: &Before| before.attr.size == old && before.inline.len() == inline;
            match (before, content) {
                (Ok(before), Ok(content)) if is_expected(&before) => {
                    node.state().is_in_extents = inline == 0 && size > INLINE_MAX;
                    return Ok((before, content));
                }
                (before, content) => {
                    if let Ok(Content::Segments { extents, .. }) = &content {
                        extents.iter().for_each(|extent| self.volume.extents.abandoned(extent.id));
                    }
                    before.and(content)?;
                    expected = None;
                }
            }
        }
    }

    /// All of a file that is kept in a row.
    async fn small_content(&self, node: &Node, through: Dseq, size: u64) -> Result<Content, Errno> {
        let mut bytes = vec![0; size as usize];
        self.read_rows(node.ino, 0, &mut bytes).await?;
        self.lay_over(node, through, 0, &mut bytes)?;
        Ok(Content::Inline(bytes))
    }

    async fn rows_before(&self, node: &Node) -> Result<Before, Errno> {
        let query = Query::Map { volume: self.volume.id(), ino: node.ino, start: 0, end: 1, max: 1 };
        match self.volume.ask(query).await? {
            Answer::Inline { bytes, attr } => Ok(Before { attr, inline: bytes }),
            Answer::Map { prefix, attr, .. } => Ok(Before { attr, inline: prefix }),
            other => Err(errno::of_wrong_answer(&other)),
        }
    }

    /// Seals what records up to `through` wrote, with what the rows have around it in the same blocks.
    async fn seal_all(
        &self,
        node: &Node,
        through: Dseq,
        records: &[Record],
        inline: u64,
        size: u64,
    ) -> Result<Content, Errno> {
        let dirty = layout::union(records.iter().map(Record::range));
        let ranges = layout::extents(&dirty, size, inline);
        let packs = pack::packs(&ranges);
        let mut content = (Vec::new(), Vec::with_capacity(ranges.len()));
        let (mut failed, gave_up) = (None, AtomicBool::new(false));
        let seals: Vec<_> = packs
            .iter()
            .map(|pack| {
                let (dirty, gave_up) = (&dirty, &gave_up);
                async move {
                    match gave_up.load(Ordering::Relaxed) {
                        true => Ok((Vec::new(), Vec::new())),
                        false => self.seal(node, through, dirty, pack).await,
                    }
                }
            })
            .collect();
        // After a failure those that were begun are waited for: what they stored is to be given back.
        let mut sealed = pin!(stream::iter(seals).buffered(SEALS));
        while let Some(sealed) = sealed.next().await {
            match sealed {
                Ok((extents, segments)) => {
                    content.1.extend(segments);
                    content.0.extend(extents);
                }
                Err(errno) => {
                    failed = Some(errno);
                    gave_up.store(true, Ordering::Relaxed);
                }
            }
        }
        let (extents, segments): (Vec<ExtentRow>, Vec<Segment>) = content;
        match failed {
            None => Ok(Content::Segments { extents, segments }),
            Some(errno) => {
                for extent in &extents {
                    self.volume.extents.discard(extent).await;
                }
                Err(errno)
            }
        }
    }

    /// Seals ranges, one behind the other, into one extent, or into several where the disks have no run that long.
    async fn seal(
        &self,
        node: &Node,
        through: Dseq,
        dirty: &[Range<u64>],
        pack: &[Range<u64>],
    ) -> Result<(Vec<ExtentRow>, Vec<Segment>), Errno> {
        let len: u64 = pack.iter().map(|range| range.end - range.start).sum();
        let _memory = self.seals.begin(len).await;
        let (mut bytes, mut ranges) = (Vec::with_capacity(len as usize), Vec::with_capacity(pack.len()));
        for range in pack {
            let first = bytes.len();
            let place = |part: &Range<u64>| {
                first + (part.start - range.start) as usize..first + (part.end - range.start) as usize
            };
            bytes.resize(place(range).end, 0);
            let mut lost = Vec::new();
            for gap in layout::gaps(range, dirty) {
                // The first block is read by itself: it may be inline, and then none of it may be left out.
                let middle = INLINE_MAX.clamp(gap.start, gap.end);
                for gap in [gap.start..middle, middle..gap.end].into_iter().filter(|gap| !gap.is_empty()) {
                    match self.read_rows(node.ino, gap.start, &mut bytes[place(&gap)]).await {
                        Ok(_) => {}
                        // Lost bytes next to a write must not make it fail. They keep their map rows.
                        Err(Errno::EIO) if self.volume.broken().is_none() => lost.push(gap),
                        Err(errno) => return Err(errno),
                    }
                }
            }
            self.lay_over(node, through, range.start, &mut bytes[first..])?;
            for gap in lost.iter().rev() {
                bytes.drain(place(gap));
            }
            ranges.extend(layout::gaps(range, &lost));
        }
        let extents = self.compaction.seal_when_there_is_room(&bytes).await.map_err(|error| {
            tracing::warn!(ino = node.ino.0, %error, "cannot store an extent");
            errno::of_seal(&error)
        })?;
        let segments = pack::segments(&ranges, &extents);
        Ok((extents, segments))
    }

    fn lay_over(&self, node: &Node, through: Dseq, offset: u64, bytes: &mut [u8]) -> Result<(), Errno> {
        let laid = self.arena.overlay_through(node.ino, through, offset, bytes);
        laid.map_err(|failed| errno::of_memory(&failed))
    }

    /// Drops accepted writes that are not needed any more, and what was charged for them. The caller holds the node's
    /// `flush` lock, and no write comes in.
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
        // Before they go, so that a read that misses them sees it.
        node.state().mapped += 1;
        if let Err(error) = self.arena.mapped(node.ino, through) {
            // They are gone for this engine; only their memory may not be.
            tracing::warn!(ino = node.ino.0, %error, "cannot release unused arena memory");
        }
    }
}
