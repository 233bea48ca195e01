//! Uploads the stream of changed rows, and fills its gaps.
//!
//! The stream has a gap when a leader starts, and when the feed has overflowed during an outage. The source knows which rows
//! have changed since a cut, so the gap is filled with their present values. A row may change again while it is read. The feed
//! records from before the first read, and its rows follow in the stream, so the last write of each row is the right one.

use std::convert::Infallible;
use std::sync::Arc;

use types::VolumeId;

use super::sealed::AT_ONCE;
use crate::feed::{self, Rows, SPILL};
use crate::sync::{IDLE, MustNotWrite, Shared, Task};

impl Shared {
    pub(super) async fn stream_changes(&self) -> Result<Infallible, MustNotWrite> {
        let has_changes = Arc::clone(&self.feed().has_changes);
        self.fill_gap().await?;
        loop {
            self.send_queued().await?;
            let (is_recording, must_spill) = {
                let feed = self.feed();
                (feed.is_recording(), feed.must_spill())
            };
            if !is_recording {
                self.fill_gap().await?;
            } else if must_spill {
                self.spill().await?;
            } else {
                has_changes.notified().await;
            }
        }
    }

    /// Queues the changed rows without waiting for a recovery point.
    async fn spill(&self) -> Result<(), MustNotWrite> {
        // During the first backup nothing else makes cuts, and the source does not remember old ones.
        let needs_cut = self.chain().base.is_none();
        let cut = if needs_cut { Some(self.persist(Task::Changes, || self.next_cut()).await?) } else { None };
        let Some(rows) = self.feed().take_rows() else { return Ok(()) };
        let mut chain = self.chain();
        chain.queue(rows);
        chain.complete_to = chain.complete_to.max(cut);
        Ok(())
    }

    async fn send_queued(&self) -> Result<(), MustNotWrite> {
        loop {
            let next: Vec<_> = {
                let mut chain = self.chain();
                std::iter::from_fn(|| chain.unsent.pop_front()).take(AT_ONCE).collect()
            };
            if next.is_empty() {
                return Ok(());
            }
            let pieces = self.store_pieces(Task::Changes, next).await?;
            self.chain().note_sent(pieces);
        }
    }

    /// Makes the feed record again, and uploads the rows that it has missed. If those are unknown, a new backup is needed.
    async fn fill_gap(&self) -> Result<(), MustNotWrite> {
        self.chain().is_whole = false;
        self.inherit_coverage().await;
        let cut = self.persist(Task::Changes, || self.next_cut()).await?;
        self.feed().record();
        self.persist(Task::Changes, || self.barrier()).await?;
        let since = self.chain().complete_to;
        let is_filled = match since {
            Some(since) => self.send_changed_since(since).await?,
            None => false,
        };
        if !is_filled {
            tracing::info!("the changes since the last recovery point are unknown; uploading all metadata");
            self.feed().inherited.clear();
            self.chain().restart();
        }
        let mut chain = self.chain();
        (chain.complete_to, chain.is_whole) = (Some(cut), true);
        self.points.wants_backup.notify_one();
        Ok(())
    }

    /// The earlier leader's root had all data of the volumes that it covers. Whatever waits since is among the changed rows, so
    /// recovery points need not wait for a search of all extents.
    async fn inherit_coverage(&self) {
        let covered = std::mem::take(&mut self.chain().covered_before);
        if covered.is_empty() {
            return;
        }
        // The feed notes new extents only once it knows which volumes are mirrored.
        while self.covered.lock().is_none() {
            self.sleep(IDLE / 10).await;
        }
        let mut feed = self.feed();
        // Only a search finds what a clone shares with a volume that is not mirrored.
        let is_alone = |volume: &VolumeId| feed.sources.get(volume).is_some_and(|sources| sources.is_empty());
        let inherited = covered.into_iter().map(VolumeId).filter(is_alone).collect();
        feed.inherited = inherited;
    }

    /// Uploads the rows that have changed since `cut`. Returns false if the journal of changed keys does not reach back that far.
    async fn send_changed_since(&self, cut: u64) -> Result<bool, MustNotWrite> {
        let (mut batches, mut rows, mut bytes) = (self.parts.source.changed_since(cut), Rows::new(), 0);
        while let Some(batch) = batches.recv().await {
            let is_last = batch.is_empty();
            self.feed().observe_late(&batch);
            bytes += batch.iter().map(|(key, write)| feed::size(key, write)).sum::<usize>();
            rows.extend(batch);
            if is_last || bytes >= SPILL {
                bytes = 0;
                self.chain().queue(std::mem::take(&mut rows));
                self.send_queued().await?;
            }
            if is_last {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
