//! Makes recovery points.
//!
//! A recovery point consists of a *base*, usually a full backup of the metadata, and a part of the *stream* of rows that have
//! changed since. Three loops run concurrently, so that none waits for a long upload of another:
//!
//! - `stream` uploads changed rows in order, at each cut and whenever enough have accumulated.
//! - `base` uploads a new backup. The stream applies to it from the position that the stream had when the backup began.
//! - This module takes a cut, which fixes a position in the stream and the extents that those rows need but the bucket lacks.
//!   Reclaim spares these extents until they are uploaded. It then writes a root that lists the base, the stream up to that
//!   position, and the *places*: the blobs and offsets that the extents have received since the cut.
//!
//! `chain` holds the state that the loops share, and `sealed` stores and repairs the encrypted objects.

mod base;
mod chain;
mod sealed;
mod stream;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use namespace::BucketChange;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use types::VolumeId;

use self::chain::{Base, Chain, Pieces};
use self::sealed::{Piece, copies};
use super::{IDLE, MustNotWrite, RETRY, Shared, Task, Trouble};
use crate::changes;
use crate::objects::{self, FORMAT, RecoveryPoint, Slot};

/// A cut is abandoned when none of its uploads has succeeded for this long. While uploads fail, the objective is the limit if it
/// is shorter.
const STALLED: Duration = Duration::from_secs(120);

/// The attempts to write a root before its cut is abandoned.
const ROOT_ATTEMPTS: u32 = 3;

/// The state of the recovery points. The chain is locked before the figures, and never together with the feed.
#[derive(Default)]
pub(super) struct Points {
    chain: Mutex<Chain>,
    wants_backup: Notify,
}

/// A recovery point whose rows have been taken. Dropping it frees the extents that reclaim has spared for it.
struct OpenCut<'a> {
    shared: &'a Shared,
    number: u64,
    /// When its rows were taken: by the monotonic clock, and in seconds since 1970.
    began: Duration,
    time: u64,
    covered: BTreeSet<VolumeId>,
    base: Arc<Base>,
    /// The position in the stream after its rows.
    end: u64,
    restarts: u64,
}

impl Drop for OpenCut<'_> {
    fn drop(&mut self) {
        self.shared.feed().cut = None;
    }
}

fn too_fast() -> Trouble {
    Trouble::Passing("the metadata changes faster than it is uploaded".into())
}

impl Shared {
    fn chain(&self) -> MutexGuard<'_, Chain> {
        self.points.chain.lock()
    }

    /// Whether the newest recovery point contains every change.
    pub(super) fn is_current(&self) -> bool {
        let has_last_cut = self.stats().has_last_cut;
        has_last_cut && !self.feed().is_dirty
    }

    pub(super) async fn make_points(&self) -> Result<Infallible, MustNotWrite> {
        self.stats().has_last_cut = false;
        tokio::select! {
            biased;
            refused = self.stream_changes() => refused,
            refused = self.renew_bases() => refused,
            refused = self.cut_when_due() => refused,
        }
    }

    async fn cut_when_due(&self) -> Result<Infallible, MustNotWrite> {
        let (mut slots, mut due) = (Vec::new(), self.elapsed());
        loop {
            let (now, is_current) = (self.elapsed(), self.is_current());
            let (is_wanted, is_hurried) = {
                let mut stats = self.stats();
                stats.current_at = if is_current { Some(now) } else { stats.current_at };
                (!is_current || stats.roots_wanted > 0, stats.is_hurried)
            };
            if !is_wanted || now < due && !is_hurried || self.usable_base().is_none() {
                self.sleep(IDLE).await;
                continue;
            }
            let outcome = self.make_point(&mut slots).await;
            match self.judge(Task::Point, outcome)? {
                Some(()) => due = now + self.parts.settings.rpo / 2,
                None => self.sleep(RETRY).await,
            }
        }
    }

    /// The base for the next recovery point; `None` while there is none, or while the stream has a gap.
    fn usable_base(&self) -> Option<Arc<Base>> {
        let is_recording = self.feed().is_recording();
        let chain = self.chain();
        chain.base.clone().filter(|_| is_recording && chain.is_whole)
    }

    /// Makes one recovery point. `slots` holds the cut number in each root, as far as this leader knows.
    async fn make_point(&self, slots: &mut Vec<u64>) -> Result<(), Trouble> {
        self.renew_if_outgrown();
        // Earlier rows go first, so that cuts do not pile up in memory during an outage.
        let queued = self.chain().end;
        while self.chain().sent_end() < queued {
            self.sleep(IDLE).await;
        }
        let cut = self.open_cut().await?;
        self.await_uploads(&cut).await?;
        let late = self.feed().cut.take().filter(|late| !late.located.is_empty());
        let places = late.map(|late| changes::encode(late.objects, &late.located)).unwrap_or_default();
        let places = self.store_pieces(Task::Point, places).await?;
        let pieces = self.chain().pieces(&cut.base, cut.end);
        let root = self.root_of(&cut, &pieces, &places);

        let are_stale = std::mem::take(&mut self.stats().are_roots_stale);
        if are_stale || slots.is_empty() {
            slots.clear();
            *slots = self.read_slots().await?;
        }
        for _ in 0..copies() {
            let oldest = (0..slots.len()).min_by_key(|slot| slots[*slot]).unwrap_or(0);
            self.write_root(&cut, &root, oldest, &mut slots[oldest]).await?;
        }
        let (mut chain, mut stats) = (self.chain(), self.stats());
        if chain.restarts == cut.restarts {
            chain.rooted = pieces;
            (stats.has_last_cut, stats.current_at) = (true, Some(cut.began));
            stats.roots_wanted = stats.roots_wanted.saturating_sub(copies());
        }
        Ok(())
    }

    /// Requests a new backup if the changes have outgrown the last one. An idle cluster needs none, and while recovery points
    /// fail, the bucket may be full.
    fn renew_if_outgrown(&self) {
        let has_last_cut = self.stats().has_last_cut;
        let may_renew = has_last_cut && self.feed().is_dirty;
        let mut chain = self.chain();
        chain.trim();
        if may_renew && chain.base.as_ref().is_some_and(|base| chain.pieces(base, chain.end).are_outgrown()) {
            chain.wants_backup = true;
            self.points.wants_backup.notify_one();
        }
    }

    /// Returns the number of a cut that has begun during this call.
    async fn next_cut(&self) -> Result<u64, Trouble> {
        self.change(BucketChange::Cut).await?;
        Ok(self.look_up(namespace::bucket_counters()).await?.cut())
    }

    async fn open_cut(&self) -> Result<OpenCut<'_>, Trouble> {
        let mut covered = self.await_searches().await;
        let number = self.next_cut().await?;
        let base = self.usable_base().ok_or_else(too_fast)?;
        let (began, time) = (self.elapsed(), self.parts.clock.now().unix_secs());
        self.stats().has_last_cut = false;
        let rows = {
            // A volume may have stopped being covered meanwhile.
            let known = self.covered.lock();
            covered.retain(|volume| known.iter().any(|known| known.contains(volume)));
            let mut feed = self.feed();
            feed.has_changes.notify_one();
            feed.begin_cut(&covered).ok_or_else(too_fast)?
        };
        let mut chain = self.chain();
        chain.queue(rows);
        chain.complete_to = Some(number);
        Ok(OpenCut {
            shared: self,
            number,
            began,
            time,
            covered,
            base,
            end: chain.end,
            restarts: chain.restarts,
        })
    }

    fn root_of(&self, cut: &OpenCut<'_>, pieces: &Pieces, places: &[Arc<Piece>]) -> RecoveryPoint {
        let ids = |pieces: &[Arc<Piece>]| {
            pieces.iter().filter_map(|piece| piece.objects().next()).collect::<Vec<_>>()
        };
        RecoveryPoint {
            format: FORMAT,
            cluster: self.parts.bucket.cluster,
            cut: cut.number,
            time: cut.time,
            base: ids(&pieces.backup),
            changes: [ids(&pieces.changes), ids(places)].concat(),
            covered: cut.covered.iter().map(|volume| volume.0).collect(),
            copies: pieces.all().chain(places).filter_map(|piece| piece.objects().nth(1)).collect(),
            places: Some(places.len()),
            base_bytes: pieces.backup_bytes,
            changed_bytes: pieces.changed_bytes,
            blob_keys: self.recorded_keys(),
        }
    }

    /// The cut of each root; 0 if it is missing, damaged or another cluster's, so that it is replaced first.
    async fn read_slots(&self) -> Result<Vec<u64>, Trouble> {
        let bucket = &self.parts.bucket;
        let cut = |slot| match slot {
            Slot::Root(root) if root.cluster == bucket.cluster => root.cut,
            _ => 0,
        };
        Ok(objects::roots(bucket.store.as_ref(), &self.parts.key).await?.into_iter().map(cut).collect())
    }

    async fn write_root(
        &self,
        cut: &OpenCut<'_>,
        root: &RecoveryPoint,
        slot: usize,
        known: &mut u64,
    ) -> Result<(), Trouble> {
        let mut attempts = 1;
        loop {
            self.confirm_owner().await?;
            // A deposed leader fails here. Otherwise its root could list objects that its successor has deleted.
            self.barrier().await?;
            self.check_cut(cut)?;
            // Recorded before the PUT: one that fails may still arrive, so the next recovery point must not choose this root.
            *known = cut.number;
            let written = self.parts.bucket.put_root(&self.parts.key, slot, root).await;
            if written.is_ok() || attempts == ROOT_ATTEMPTS {
                return Ok(written?);
            }
            self.stats().failures += 1;
            self.sleep(IDLE * attempts).await;
            attempts += 1;
        }
    }

    /// Waits until the feed knows the extents of all covered volumes, and returns those.
    async fn await_searches(&self) -> BTreeSet<VolumeId> {
        loop {
            let covered = self.covered.lock().clone();
            match covered.filter(|covered| self.feed().has_searched(covered)) {
                Some(covered) => return covered,
                None => self.sleep(IDLE).await,
            }
        }
    }

    /// Waits for the rows and the extents of a cut. It gives up during an outage, because the spared extents fill the disks.
    async fn await_uploads(&self, cut: &OpenCut<'_>) -> Result<(), Trouble> {
        let (patience, mut rows_went) = (STALLED.min(self.parts.settings.rpo), cut.began);
        loop {
            self.check_cut(cut)?;
            let lacks_rows = self.chain().sent_end() < cut.end;
            let lacks_data =
                self.feed().is_waiting() && !planted_bugs::is(planted_bugs::Bug::RootBeforeUploads);
            if !lacks_rows && !lacks_data {
                return Ok(());
            }
            let (now, data_went, [of_rows, of_data]) = {
                let stats = self.stats();
                let errors = [Task::Changes, Task::Upload].map(|task| stats.errors.get(&task).cloned());
                (self.elapsed(), stats.uploaded_at.max(cut.began), errors)
            };
            match of_rows.filter(|_| lacks_rows) {
                Some(why) if now > rows_went + patience => return Err(Trouble::Passing(why)),
                Some(_) => {}
                None => rows_went = now,
            }
            // The trash gives way to writers once uploads are stalled, and they wait only seconds for its space.
            let is_stalled = self.parts.driver.offload().is_stalled;
            let is_in_the_way = is_stalled && self.feed().spares_dead();
            let is_late = now > data_went + if of_data.is_some() { patience } else { STALLED };
            if lacks_data && (is_late || is_in_the_way) {
                let why = "some data cannot be uploaded, because its disks are unavailable";
                return Err(Trouble::Passing(of_data.unwrap_or(why.into())));
            }
            self.sleep(IDLE / 2).await;
        }
    }

    /// Fails if it is too late to write a root for the cut. An object that it needs may be deleted one grace period after its
    /// death, so the root must be written well before that.
    fn check_cut(&self, cut: &OpenCut<'_>) -> Result<(), Trouble> {
        if self.chain().restarts != cut.restarts {
            return Err(Trouble::Passing(
                "the next recovery point waits for a new backup of the metadata".into(),
            ));
        }
        match self.elapsed() < cut.began + self.parts.settings.grace / 4 {
            true => Ok(()),
            false => Err(Trouble::Passing("data is written faster than it is uploaded".into())),
        }
    }
}
