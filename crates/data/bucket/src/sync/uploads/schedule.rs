//! Decides which blob is uploaded next, and how many are in flight.
//!
//! A blob holds data of one volume, so a recovery point needs a blob for each volume that was written to, however little. Each
//! upload must first win a turn, which takes five round trips, and only one turn runs at a time. All uploads that are waiting
//! share the next turn. If only a few ran at once, each would pay for a turn of its own, and a few dozen volumes would take longer
//! than the objective.
//!
//! So the limit is in bytes: there is room for a number of full blobs, the *slots*, or for more blobs that are smaller. A blob
//! beyond the number of slots must be of a volume that has no upload yet. Otherwise a single busy volume would send its data in
//! many tiny blobs.

use std::collections::BTreeSet;
use std::time::Duration;

use types::VolumeId;

use crate::blob;
use crate::feed::{Feed, NextBlob};
use crate::sync::Settings;

/// The most uploads at a time, however small they are.
const RUNNING_MAX: usize = 64;

pub(super) struct Schedule {
    settings: Settings,
    /// The volume and the [weight](Schedule::weight) of each running upload.
    running: Vec<(VolumeId, u64)>,
    /// Once per objective, a flush also uploads the blobs that are not full. This is when the last one ended.
    flushed_at: Duration,
    /// The volumes that the current flush has served. It serves each once, so that it ends although writes continue.
    flushed: BTreeSet<VolumeId>,
}

impl Schedule {
    pub(super) fn new(settings: Settings, now: Duration) -> Schedule {
        Schedule { settings, running: Vec::new(), flushed_at: now, flushed: BTreeSet::new() }
    }

    /// How much of a slot a blob takes, in bytes. Many tiny extents count as much too, because their rows are in memory.
    fn weight(&self, next: &NextBlob) -> u64 {
        let full = self.settings.blob_bytes;
        next.bytes.max(full * next.ids.len() as u64 / blob::EXTENTS_MAX as u64).min(full)
    }

    /// Takes the next blob from the feed, if there is room for it. `is_pressed`: the disks need space, so nothing waits for a flush.
    pub(super) fn start(
        &mut self,
        feed: &mut Feed,
        slots: usize,
        is_pressed: bool,
        now: Duration,
    ) -> Option<NextBlob> {
        let Settings { blob_bytes, rpo, .. } = self.settings;
        let in_flight: u64 = self.running.iter().map(|(_, weight)| weight).sum();
        if in_flight >= slots as u64 * blob_bytes || self.running.len() >= RUNNING_MAX {
            return None;
        }
        let is_flushing = is_pressed || now >= self.flushed_at + rpo;
        let next = feed.take(
            blob_bytes,
            |volume| self.running.len() < slots || self.running.iter().all(|(other, _)| *other != volume),
            |volume| is_pressed || is_flushing && !self.flushed.contains(&volume),
        );
        match &next {
            Some(next) => {
                self.running.push((next.volume, self.weight(next)));
                self.flushed.extend((is_flushing && !next.is_full).then_some(next.volume));
            }
            None if is_flushing => (self.flushed_at, self.flushed) = (now, BTreeSet::new()),
            None => {}
        }
        next
    }

    /// Frees the room of an upload that has ended.
    pub(super) fn finish(&mut self, ended: &NextBlob, has_failed: bool) {
        let entry = (ended.volume, self.weight(ended));
        if let Some(index) = self.running.iter().position(|running| *running == entry) {
            self.running.swap_remove(index);
        }
        if has_failed {
            self.flushed.remove(&ended.volume);
        }
    }
}

#[cfg(test)]
mod tests {
    use types::{ExtentId, SessionId};

    use super::{Duration, Feed, NextBlob, RUNNING_MAX, Schedule, Settings, VolumeId};

    const RPO: Duration = Duration::from_secs(60);
    const SLOTS: usize = 2;

    fn write(feed: &mut Feed, volume: u32, counter: u64, len: u32) {
        feed.queue(ExtentId { volume: VolumeId(volume), session: SessionId(1), counter }, len);
    }

    fn schedule() -> Schedule {
        Schedule::new(Settings::with_rpo(RPO), Duration::ZERO)
    }

    fn start_all(schedule: &mut Schedule, feed: &mut Feed, is_pressed: bool) -> Vec<NextBlob> {
        std::iter::from_fn(|| schedule.start(feed, SLOTS, is_pressed, RPO)).collect()
    }

    #[test]
    fn small_blobs_of_many_volumes_start_together_and_full_ones_do_not() {
        for (volumes, len, expected) in [(24, 20_000, 24), (100, 20_000, RUNNING_MAX), (24, 32 << 20, SLOTS)]
        {
            let mut feed = Feed::default();
            (1..=volumes).for_each(|volume| write(&mut feed, volume, 1, len));
            assert_eq!(start_all(&mut schedule(), &mut feed, false).len(), expected, "{volumes} of {len}");
        }
    }

    #[test]
    fn one_busy_volume_gets_only_the_slots() {
        let (mut schedule, mut feed, mut started) = (schedule(), Feed::default(), Vec::new());
        for counter in 1..=10 {
            write(&mut feed, 1, counter, 20_000);
            started.extend(start_all(&mut schedule, &mut feed, true));
        }
        assert_eq!(started.len(), SLOTS);
        schedule.finish(&started[0], false);
        assert_eq!(start_all(&mut schedule, &mut feed, true)[0].ids.len(), 10 - SLOTS);
    }

    #[test]
    fn a_flush_reaches_every_volume_and_ends_although_writes_continue() {
        let (mut schedule, mut feed, mut served) = (schedule(), Feed::default(), Vec::new());
        for counter in 1..=4 {
            (1..=100).for_each(|volume| write(&mut feed, volume, counter, 20_000));
            for started in start_all(&mut schedule, &mut feed, false) {
                schedule.finish(&started, false);
                served.push(started.volume.0);
            }
        }
        assert_eq!(served, Vec::from_iter(1..=100));
    }
}
