//! Notices that a mount cannot store its changes. It samples the progress of the journal and of the flushes, so that requests only
//! read the result.
//!
//! A store that fails is no stall: the error is reported, and the removal that would end it must not wait.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use meta_client::LogPosition;
use rustc_hash::{FxHashMap, FxHashSet};
use tokio::time::Instant;
use types::{Dseq, Ino};

use super::HoldReason;
use crate::flusher::AGE_MAX;
use crate::op::Op;
use crate::vfs::Vfs;

/// Changes are held back after this time without progress.
const STALL: Duration = Duration::from_secs(2);

/// The intervals of the samples: while everything is stored, while something is not, and during a hold.
const IDLE: Duration = Duration::from_secs(1);
const BUSY: Duration = Duration::from_millis(250);
const HOLDING: Duration = Duration::from_millis(50);

/// Counts the extents that flushes send to the disks.
#[derive(Default)]
pub(crate) struct Seals {
    begun: AtomicU64,
    ended: AtomicU64,
}

/// A seal in progress, until this is dropped.
pub(crate) struct Sealing<'a>(&'a Seals);

impl Seals {
    pub(crate) fn begin(&self) -> Sealing<'_> {
        self.begun.fetch_add(1, Ordering::Relaxed);
        Sealing(self)
    }
}

impl Drop for Sealing<'_> {
    fn drop(&mut self) {
        self.0.ended.fetch_add(1, Ordering::Relaxed);
    }
}

/// The changes that wait.
#[derive(Clone, PartialEq, Eq, Default)]
pub(super) struct Stalled {
    pub(super) reason: Option<HoldReason>,
    /// For [`HoldReason::Files`].
    files: FxHashSet<Ino>,
}

impl Stalled {
    pub(super) fn holds(&self, change: &Op) -> bool {
        let written = match change {
            Op::Write { ino, .. } | Op::CopyRange { to: ino, .. } => Some(ino),
            _ => None,
        };
        match self.reason {
            Some(HoldReason::Metadata) => true,
            Some(HoldReason::Disks) => written.is_some(),
            _ => written.is_some_and(|ino| self.files.contains(ino)),
        }
    }
}

/// Measures how long a sampled value has been the same.
struct Unchanged<T>(Option<(T, Instant)>);

impl<T: PartialEq> Unchanged<T> {
    /// `None` means that nothing is waited for.
    fn sample(&mut self, value: Option<T>, now: Instant) -> Duration {
        let before = self.0.take().filter(|(before, _)| Some(before) == value.as_ref());
        self.0 = before.or(value.map(|value| (value, now)));
        self.0.as_ref().map_or(Duration::ZERO, |(_, since)| now - *since)
    }
}

/// The buffered writes that a file had at a sample, of which none was committed since.
#[derive(Clone, Copy)]
struct Unstored {
    first: Dseq,
    last: Dseq,
    since: Instant,
}

/// What the earlier samples have seen. Dropping it ends the hold.
struct Watch<'a> {
    vfs: &'a Vfs,
    journal: Unchanged<LogPosition>,
    seals: Unchanged<u64>,
    seals_ended: u64,
    files: FxHashMap<Ino, Unstored>,
}

impl Watch<'_> {
    fn sample(&mut self, now: Instant) -> Stalled {
        let (session, seals) = (&self.vfs.volume.session, &self.vfs.hold.seals);
        let is_failing = session.is_over() || session.is_refused();
        let pending = (!is_failing && session.has_pending_changes()).then(|| session.durable());
        let journal_stall = self.journal.sample(pending, now);
        let ended = seals.ended.load(Ordering::Relaxed);
        let seal_stall =
            self.seals.sample((seals.begun.load(Ordering::Relaxed) > ended).then_some(ended), now);
        match std::mem::replace(&mut self.seals_ended, ended) != ended || is_failing {
            true => self.files.clear(),
            false => self.sample_files(now),
        }
        let older_than = |age| self.files.iter().filter(move |(_, unstored)| now - unstored.since >= age);
        let all = |reason| Stalled { reason: Some(reason), files: FxHashSet::default() };
        if journal_stall >= STALL {
            return all(HoldReason::Metadata);
        }
        if seal_stall >= STALL && older_than(STALL).next().is_some() {
            return all(HoldReason::Disks);
        }
        // A flush may also wait for the file's old data or its map, which does not concern other files.
        let has_failed = |ino| self.vfs.table.find(ino).is_some_and(|node| node.state().failing.is_some());
        let files: FxHashSet<Ino> =
            older_than(AGE_MAX + STALL).map(|(ino, _)| *ino).filter(|ino| !has_failed(*ino)).collect();
        Stalled { reason: (!files.is_empty()).then_some(HoldReason::Files), files }
    }

    /// Writes that are in the intent log count as stored.
    fn sample_files(&mut self, now: Instant) {
        let (vfs, before) = (self.vfs, std::mem::take(&mut self.files));
        for dirty in vfs.arena.dirty(usize::MAX).iter().filter(|dirty| !vfs.is_logged(dirty.ino, dirty.last))
        {
            let is_same =
                |seen: &&Unstored| seen.first == dirty.first && !vfs.is_logged(dirty.ino, seen.last);
            let fresh = Unstored { first: dirty.first, last: dirty.last, since: now };
            self.files.insert(dirty.ino, *before.get(&dirty.ino).filter(is_same).unwrap_or(&fresh));
        }
    }

    fn publish(&self, stalled: Stalled) {
        let Vfs { hold, volume, .. } = self.vfs;
        let before = std::mem::replace(&mut *hold.stalled.lock(), stalled.clone());
        if before == stalled {
            return;
        }
        hold.is_stalled.store(stalled.reason.is_some(), Ordering::Relaxed);
        volume.freed.notify_waiters();
        match stalled.reason {
            reason if reason == before.reason => {}
            Some(reason) => tracing::warn!(volume = %volume.id(), %reason, "a mount is holding changes back"),
            None => tracing::info!(volume = %volume.id(), "a mount no longer holds changes back"),
        }
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        self.publish(Stalled::default());
    }
}

impl Vfs {
    /// Holds changes back whenever earlier ones have not been stored for two seconds, until the future is dropped.
    #[border::boxed]
    pub async fn watch_stalls(&self) {
        let (journal, seals) = (Unchanged(None), Unchanged(None));
        let mut watch = Watch { vfs: self, journal, seals, seals_ended: 0, files: FxHashMap::default() };
        loop {
            let stalled = watch.sample(Instant::now());
            let pause = match stalled.reason {
                Some(_) => HOLDING,
                None if watch.journal.0.is_some() || self.arena.record_count() > 0 => BUSY,
                None => IDLE,
            };
            watch.publish(stalled);
            clock::sleep_aligned(pause).await;
        }
    }
}
