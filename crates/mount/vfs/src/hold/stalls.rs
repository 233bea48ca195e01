//! Notices that a mount cannot store its changes. It samples the progress of the journal and of the flushes, so that requests only
//! read the result.
//!
//! A store that fails is no stall: the error is reported, and the removal that would end it must not wait.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use meta_client::LogPosition;
use rustc_hash::{FxHashMap, FxHashSet};
use tokio::time::Instant;
use types::{Dseq, Ino, PathPolicy};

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

/// How many files a sample examines besides the held ones, while flushes make progress. Those that make none are the oldest.
const OLDEST: usize = 256;

/// What the flushes of a mount have done.
#[derive(Default)]
pub(crate) struct Progress {
    /// The number of extents on their way to the volume's own disks, not to those of a path policy, or waiting for memory to go there.
    sealing: AtomicU64,
    /// The number of extents that any disks have stored or refused.
    sealed: AtomicU64,
    /// The newest write that was committed.
    committed: AtomicU64,
}

/// A seal in progress, until this is dropped.
pub(crate) struct Sealing<'a>(Counted<'a>);

/// A share of [`Progress::sealing`], until this is dropped.
struct Counted<'a> {
    progress: &'a Progress,
    amount: u64,
}

impl Progress {
    pub(crate) fn begin_seal(&self, policy: PathPolicy) -> Sealing<'_> {
        Sealing(self.count(policy))
    }

    /// Awaits the memory for a seal. If stuck files have all of it, the volume's own disks get nothing either.
    pub(crate) async fn wait_for_memory<T>(&self, policy: PathPolicy, memory: impl Future<Output = T>) -> T {
        let _waiting = self.count(policy);
        memory.await
    }

    fn count(&self, policy: PathPolicy) -> Counted<'_> {
        let amount = u64::from(policy.labels() == PathPolicy::INHERIT.labels());
        self.sealing.fetch_add(amount, Ordering::Relaxed);
        Counted { progress: self, amount }
    }

    pub(crate) fn note_commit(&self, last: Dseq) {
        self.committed.fetch_max(last.0, Ordering::Relaxed);
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.progress.sealing.fetch_sub(self.amount, Ordering::Relaxed);
    }
}

impl Drop for Sealing<'_> {
    fn drop(&mut self) {
        self.0.progress.sealed.fetch_add(1, Ordering::Relaxed);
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

impl<T> Default for Unchanged<T> {
    fn default() -> Unchanged<T> {
        Unchanged(None)
    }
}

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
    /// The number of ended seals, while one to the volume's own disks is under way.
    seals: Unchanged<u64>,
    /// That number at any time, and the newest committed write.
    flushes: Unchanged<(u64, Dseq)>,
    files: FxHashMap<Ino, Unstored>,
}

impl Watch<'_> {
    fn sample(&mut self, now: Instant) -> Stalled {
        let (session, progress) = (&self.vfs.volume.session, &self.vfs.hold.progress);
        let is_failing = session.is_over() || session.is_refused();
        let pending = (!is_failing && session.has_pending_changes()).then(|| session.durable());
        let journal_stall = self.journal.sample(pending, now);
        let sealed = progress.sealed.load(Ordering::Relaxed);
        let committed = Dseq(progress.committed.load(Ordering::Relaxed));
        let seal_stall =
            self.seals.sample((progress.sealing.load(Ordering::Relaxed) > 0).then_some(sealed), now);
        let flush_stall = self.flushes.sample(Some((sealed, committed)), now);
        let examined = match flush_stall.is_zero() {
            true => OLDEST + self.vfs.hold.stalled.lock().files.len(),
            false => usize::MAX,
        };
        match is_failing {
            true => self.files.clear(),
            false => self.sample_files(now, examined),
        }
        let all = |reason| Stalled { reason: Some(reason), files: FxHashSet::default() };
        if journal_stall >= STALL {
            return all(HoldReason::Metadata);
        }
        if seal_stall >= STALL && self.files.values().any(|unstored| now - unstored.since >= STALL) {
            return all(HoldReason::Disks);
        }
        // A flush may also wait for the disks of a path policy, or for the file's old data or its map. While flushes make progress,
        // a file may just wait for its turn, unless newer writes have passed it.
        let age = AGE_MAX + STALL;
        let is_stuck = |unstored: &Unstored| {
            now - unstored.since >= age && (flush_stall >= age || committed > unstored.last)
        };
        let has_failed = |ino| self.vfs.table.find(ino).is_some_and(|node| node.state().failing.is_some());
        let stuck = self.files.iter().filter(|(ino, unstored)| is_stuck(unstored) && !has_failed(**ino));
        let files: FxHashSet<Ino> = stuck.map(|(ino, _)| *ino).collect();
        Stalled { reason: (!files.is_empty()).then_some(HoldReason::Files), files }
    }

    /// Writes that are in the intent log count as stored.
    fn sample_files(&mut self, now: Instant, max: usize) {
        let (vfs, before) = (self.vfs, std::mem::take(&mut self.files));
        for dirty in vfs.arena.dirty(max).iter().filter(|dirty| !vfs.is_logged(dirty.ino, dirty.last)) {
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
        let (journal, seals, flushes) = Default::default();
        let mut watch = Watch { vfs: self, journal, seals, flushes, files: FxHashMap::default() };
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
