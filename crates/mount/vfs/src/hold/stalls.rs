//! Notices that a mount cannot store its changes. It samples the progress of the journal and of the flushes, so that requests only
//! read the result.
//!
//! A store that fails is no stall: the error is reported, and the removal that would end it must not wait.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use meta_client::LogPosition;
use parking_lot::Mutex;
use rustc_hash::{FxHashMap, FxHashSet};
use tokio::time::Instant;
use types::{Dseq, Ino, Labels, PathPolicy};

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

/// How many files a sample examines besides the held and the logged ones, while flushes make progress. Those that make none are the oldest.
const OLDEST: usize = 256;

/// What the flushes of a mount have done.
#[derive(Default)]
pub(crate) struct Progress {
    /// For the volume's own disks, and for those of each path policy.
    seals: Mutex<Vec<Seals>>,
    /// The newest write that was committed.
    committed: AtomicU64,
}

/// The extents for the disks of one policy.
#[derive(Clone, Copy)]
struct Seals {
    labels: Labels,
    /// How many are on their way there, or wait for memory.
    running: u64,
    /// How many the disks have stored or refused.
    ended: u64,
}

/// A seal in progress, until this is dropped.
pub(crate) struct Sealing<'a> {
    progress: &'a Progress,
    labels: Labels,
    asks_disks: bool,
}

impl Progress {
    pub(crate) fn begin_seal(&self, policy: PathPolicy) -> Sealing<'_> {
        self.begin(policy.labels(), true)
    }

    /// Awaits the memory for a seal. If stuck files have all of it, the other disks get nothing either.
    pub(crate) async fn wait_for_memory<T>(&self, policy: PathPolicy, memory: impl Future<Output = T>) -> T {
        let _waiting = self.begin(policy.labels(), false);
        memory.await
    }

    fn begin(&self, labels: Labels, asks_disks: bool) -> Sealing<'_> {
        let mut all = self.seals.lock();
        match all.iter_mut().find(|seals| seals.labels == labels) {
            Some(seals) => seals.running += 1,
            None => all.push(Seals { labels, running: 1, ended: 0 }),
        }
        Sealing { progress: self, labels, asks_disks }
    }

    pub(crate) fn note_commit(&self, last: Dseq) {
        self.committed.fetch_max(last.0, Ordering::Relaxed);
    }
}

impl Drop for Sealing<'_> {
    fn drop(&mut self) {
        if let Some(seals) = self.progress.seals.lock().iter_mut().find(|seals| seals.labels == self.labels) {
            seals.running -= 1;
            seals.ended += u64::from(self.asks_disks);
        }
    }
}

/// The changes that wait.
#[derive(Clone, PartialEq, Eq, Default)]
pub(super) struct Stalled {
    pub(super) reason: Option<HoldReason>,
    /// For [`HoldReason::Files`].
    files: FxHashSet<Ino>,
    /// For the same reason: the path policies whose disks store nothing.
    pub(super) policies: Vec<Labels>,
}

/// The file that a change writes to.
pub(super) fn written(change: &Op) -> Option<Ino> {
    match change {
        Op::Write { ino, .. } | Op::CopyRange { to: ino, .. } => Some(*ino),
        _ => None,
    }
}

impl Stalled {
    /// `policy` is that of the written file. Without it, a write counts as held if it may be.
    pub(super) fn holds(&self, change: &Op, policy: Option<Labels>) -> bool {
        let has_stalled_disks = self.policies.iter().any(|labels| policy.is_none_or(|own| own == *labels));
        match self.reason {
            Some(HoldReason::Metadata) => true,
            Some(HoldReason::Disks) => written(change).is_some(),
            _ => written(change).is_some_and(|ino| has_stalled_disks || self.files.contains(&ino)),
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
    /// For each of [`Progress::seals`]: the number of ended seals, while one is under way.
    seals: Vec<Unchanged<u64>>,
    /// The number of all ended seals, and the newest committed write.
    flushes: Unchanged<(u64, Dseq)>,
    files: FxHashMap<Ino, Unstored>,
    /// How many of the examined files had only logged writes.
    logged: usize,
}

impl Watch<'_> {
    fn sample(&mut self, now: Instant) -> Stalled {
        let (session, progress) = (&self.vfs.volume.session, &self.vfs.hold.progress);
        let is_failing = session.is_over() || session.is_refused();
        let pending = (!is_failing && session.has_pending_changes()).then(|| session.durable());
        let journal_stall = self.journal.sample(pending, now);
        let seals = progress.seals.lock().clone();
        let sealed = seals.iter().map(|seals| seals.ended).sum();
        let committed = Dseq(progress.committed.load(Ordering::Relaxed));
        let mut policies = self.sample_seals(&seals, sealed, now);
        let flush_stall = self.flushes.sample(Some((sealed, committed)), now);
        let examined = match flush_stall.is_zero() {
            true => OLDEST + self.logged + self.vfs.hold.stalled.lock().files.len(),
            false => usize::MAX,
        };
        match is_failing {
            true => self.files.clear(),
            false => self.sample_files(now, examined),
        }
        let all = |reason| Stalled { reason: Some(reason), ..Stalled::default() };
        if journal_stall >= STALL {
            return all(HoldReason::Metadata);
        }
        if !self.files.values().any(|unstored| now - unstored.since >= STALL) {
            policies.clear();
        }
        if policies.contains(&PathPolicy::INHERIT.labels()) {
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
        let holds_any = !files.is_empty() || !policies.is_empty();
        Stalled { reason: holds_any.then_some(HoldReason::Files), files, policies }
    }

    /// Returns the policies whose disks make no progress. The volume's own disks also count the progress of all others, `sealed`.
    fn sample_seals(&mut self, all: &[Seals], sealed: u64, now: Instant) -> Vec<Labels> {
        self.seals.resize_with(all.len(), Unchanged::default);
        let stalled = all.iter().zip(&mut self.seals).filter_map(|(seals, seen)| {
            let ended = if seals.labels == PathPolicy::INHERIT.labels() { sealed } else { seals.ended };
            (seen.sample((seals.running > 0).then_some(ended), now) >= STALL).then_some(seals.labels)
        });
        stalled.collect()
    }

    /// Writes that are in the intent log count as stored.
    fn sample_files(&mut self, now: Instant, max: usize) {
        let (vfs, before) = (self.vfs, std::mem::take(&mut self.files));
        let examined = vfs.arena.dirty(max);
        for dirty in examined.iter().filter(|dirty| !vfs.is_logged(dirty.ino, dirty.last)) {
            let is_same =
                |seen: &&Unstored| seen.first == dirty.first && !vfs.is_logged(dirty.ino, seen.last);
            let fresh = Unstored { first: dirty.first, last: dirty.last, since: now };
            self.files.insert(dirty.ino, *before.get(&dirty.ino).filter(is_same).unwrap_or(&fresh));
        }
        self.logged = examined.len() - self.files.len();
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
        let mut watch = Watch { vfs: self, journal, seals, flushes, files: FxHashMap::default(), logged: 0 };
        loop {
            let stalled = watch.sample(Instant::now());
            let pause = match stalled.reason {
                Some(_) => HOLDING,
                None if watch.journal.0.is_some() || self.arena.record_count() > 0 => BUSY,
                None => IDLE,
            };
            if self.hold.is_stalled.load(Ordering::Relaxed) {
                self.notice_end_of_session().await;
            }
            watch.publish(stalled);
            clock::sleep_aligned(pause).await;
        }
    }
}
