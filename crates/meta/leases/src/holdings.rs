//! The leases that one mount holds.
//!
//! Returning a lease takes time: [`Holdings::begin_return`] stops new uses, the mount then flushes and invalidates, and
//! [`Holdings::lower`] gives the lease up. Only after that, and once its journal is durable, may the mount tell the service.

use alloc::collections::{BTreeMap, BTreeSet};
use core::time::Duration;

use namespace::{Lease, WHOLE_VOLUME, is_lock_lease};
use planted_bugs::Bug;
use types::Ino;

use crate::MOUNT_TERM;

/// Identifies a lease request in flight.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Acquisition {
    stamp: u64,
    is_unbuffered: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
struct Holding {
    lease: Lease,
    /// The stamps since which the lease has been held at least for reading, and for writing.
    read_since: u64,
    write_since: u64,
    /// Whether the service relies on the mount to buffer no data under its write lease.
    is_unbuffered: bool,
    /// When it was granted, lowered or last used for a change.
    used: Duration,
}

/// The leases of one mount. Times are those of one monotonic clock.
///
/// A *stamp* orders grants among other events of the mount. What was read after a stamp is still current if the lease has been
/// held since that stamp.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Holdings {
    generation: u64,
    is_joined: bool,
    valid_until: Duration,
    stamp: u64,
    /// The highest serial number of any grant that has arrived.
    serial: u64,
    held: BTreeMap<Ino, Holding>,
    /// The stalled files that the service knows of. Their marks outlast generations.
    marked: BTreeSet<Ino>,
    /// How many returns of each lease are under way.
    returning: BTreeMap<Ino, u32>,
    /// For each request in flight, the leases returned since it was sent. Its response may predate those returns.
    acquiring: BTreeMap<Acquisition, BTreeSet<Ino>>,
}

impl Holdings {
    /// Creates empty holdings. This engine's generations are above `generation`, which must be at least that of every
    /// earlier engine.
    pub fn new(generation: u64) -> Holdings {
        Holdings { generation, ..Holdings::default() }
    }

    /// The generation that requests carry.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Whether the service is believed to know this generation.
    pub fn is_joined(&self) -> bool {
        self.is_joined
    }

    /// How long the leases are still valid; zero if they are not.
    pub fn remaining(&self, now: Duration) -> Duration {
        if self.is_joined { self.valid_until.saturating_sub(now) } else { Duration::ZERO }
    }

    /// The service no longer knows this generation, so nothing cached may be used.
    pub fn invalidate(&mut self) {
        self.is_joined = false;
    }

    /// Begins the next generation, and returns it. All leases must have been lowered to none.
    pub fn next_generation(&mut self) -> u64 {
        debug_assert!(self.held.is_empty());
        (self.generation, self.is_joined, self.serial) = (self.generation + 1, false, 0);
        self.acquiring.clear();
        self.generation
    }

    /// The service has accepted the join of `generation`. The leases are valid only after the next [`Holdings::renewed`].
    pub fn joined(&mut self, generation: u64) {
        if generation == self.generation {
            (self.is_joined, self.valid_until) = (true, Duration::ZERO);
        }
    }

    /// The service has answered a poll or a join of `generation` that was `sent` at that time.
    pub fn renewed(&mut self, generation: u64, sent: Duration, now: Duration) {
        if generation == self.generation {
            let from = if planted_bugs::is(Bug::LeaseFromResponse) { now } else { sent };
            self.valid_until = self.valid_until.max(from + MOUNT_TERM);
        }
    }

    /// The current stamp.
    pub fn stamp(&self) -> u64 {
        self.stamp
    }

    /// Returns a stamp that is later than all that were taken so far.
    pub fn next_stamp(&mut self) -> u64 {
        self.stamp += 1;
        self.stamp
    }

    /// The serial number with which the mount returns leases of its own accord.
    pub fn serial(&self) -> u64 {
        self.serial
    }

    /// The lease on an inode, whether or not it is still valid. A write lease allows journaling even then, because the service
    /// ends one only by fencing the session.
    pub fn lease(&self, ino: Ino) -> Lease {
        self.covering(ino).map(|holding| holding.lease).max().unwrap_or_default()
    }

    /// The stamp since which the mount has had a valid read lease on an inode.
    pub fn read_since(&self, ino: Ino, now: Duration) -> Option<u64> {
        let reads = self.covering(ino).filter(|holding| holding.lease >= Lease::Read);
        reads.map(|holding| holding.read_since).min().filter(|_| !self.remaining(now).is_zero())
    }

    /// The stamp since which the mount has had a valid write lease on an inode, unless that is marked.
    pub fn write_since(&self, ino: Ino, now: Duration) -> Option<u64> {
        let writes =
            self.covering(ino).filter(|holding| holding.lease == Lease::Write && !self.marked.contains(&ino));
        writes.map(|holding| holding.write_since).min().filter(|_| !self.remaining(now).is_zero())
    }

    /// The files that are marked as stalled. Their commits may be journaled without a lease, but not predicted.
    pub fn marked(&self) -> &BTreeSet<Ino> {
        &self.marked
    }

    /// Notes that the service has accepted a mark, or that the mount is about to end it.
    pub fn set_marked(&mut self, ino: Ino, is_marked: bool) {
        match is_marked {
            true => self.marked.insert(ino),
            false => self.marked.remove(&ino),
        };
    }

    /// Whether a lease on the inode is being returned.
    pub fn is_returning(&self, ino: Ino) -> bool {
        self.returning.contains_key(&ino) || self.returning.contains_key(&WHOLE_VOLUME)
    }

    /// Whether the mount has promised to buffer no data under its write lease on an inode.
    pub fn is_unbuffered(&self, ino: Ino) -> bool {
        self.held.get(&ino).is_some_and(|holding| holding.lease == Lease::Write && holding.is_unbuffered)
    }

    /// Notes that a request for leases is about to be sent, with or without the promise to buffer no data.
    pub fn begin_acquire(&mut self, is_unbuffered: bool) -> Acquisition {
        self.stamp += 1;
        let acquisition = Acquisition { stamp: self.stamp, is_unbuffered };
        self.acquiring.insert(acquisition, self.returning.keys().copied().collect());
        acquisition
    }

    /// Installs the leases that a request was granted, except those that were returned while it was in flight.
    pub fn end_acquire(
        &mut self,
        acquisition: Acquisition,
        granted: &[Ino],
        lease: Lease,
        serial: u64,
        now: Duration,
    ) {
        let Some(returned) = self.acquiring.remove(&acquisition) else { return };
        // A later return with this serial number covers the leases that are not taken here, which is harmless.
        self.serial = self.serial.max(serial);
        for ino in granted {
            let is_overtaken = returned.contains(ino)
                || returned.contains(&WHOLE_VOLUME)
                || *ino == WHOLE_VOLUME && !returned.is_empty();
            if self.is_joined && (!is_overtaken || planted_bugs::is(Bug::GrantAfterRecall)) {
                let may_buffer = self.lease(*ino) == Lease::Write && !self.is_unbuffered(*ino);
                let holding = self.raise(*ino, lease, now);
                if lease == Lease::Write {
                    holding.is_unbuffered = acquisition.is_unbuffered && !may_buffer;
                }
            }
        }
    }

    /// Takes the write lease on an inode that the journal has just created.
    pub fn created(&mut self, ino: Ino, now: Duration) {
        if self.lease(ino) < Lease::Write {
            // The inode is new, so no cached data can predate the lease.
            self.raise(ino, Lease::Write, now).read_since = 0;
        }
    }

    /// Records a lease that an earlier engine held. It permits no caching, and is recorded only so that it can be
    /// returned.
    pub fn inherit(&mut self, ino: Ino, lease: Lease) {
        self.raise(ino, lease, Duration::ZERO);
    }

    /// Notes that a write lease is in use, so that it is not returned as idle.
    pub fn touch(&mut self, ino: Ino, now: Duration) {
        for key in keys_covering(ino) {
            self.held.entry(key).and_modify(|holding| holding.used = now);
        }
    }

    /// Begins to return a lease, or all of them. [`Holdings::end_return`] must follow.
    pub fn begin_return(&mut self, ino: Ino) {
        *self.returning.entry(ino).or_default() += 1;
        self.acquiring.values_mut().for_each(|returned| _ = returned.insert(ino));
    }

    /// Lowers a lease that is being returned, or all of them.
    pub fn lower(&mut self, ino: Ino, keeps: Lease, now: Duration) {
        let lower = |holding: &mut Holding| {
            if holding.lease > keeps {
                (holding.lease, holding.used) = (keeps, now);
            }
            keeps > Lease::None
        };
        if ino == WHOLE_VOLUME {
            self.held.retain(|_, holding| lower(holding));
        } else if self.held.get_mut(&ino).is_some_and(|holding| !lower(holding)) {
            self.held.remove(&ino);
        }
    }

    /// Ends the return of a lease, after which it may be acquired again.
    pub fn end_return(&mut self, ino: Ino) {
        match self.returning.get_mut(&ino) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = self.returning.remove(&ino),
        }
    }

    /// All leases, each with the time at which it was granted, lowered or last used for a change.
    pub fn list(&self) -> impl ExactSizeIterator<Item = (Ino, Lease, Duration)> {
        self.held.iter().map(|(ino, holding)| (*ino, holding.lease, holding.used))
    }

    fn raise(&mut self, ino: Ino, lease: Lease, now: Duration) -> &mut Holding {
        self.stamp += 1;
        let holding = self.held.entry(ino).or_default();
        if holding.lease < Lease::Read {
            holding.read_since = self.stamp;
        }
        if holding.lease < Lease::Write {
            holding.write_since = self.stamp;
        }
        (holding.lease, holding.used) = (holding.lease.max(lease), now);
        holding
    }

    fn covering(&self, ino: Ino) -> impl Iterator<Item = &Holding> {
        keys_covering(ino).filter_map(|key| self.held.get(&key))
    }
}

/// The leases that may cover an inode. That on the whole volume includes no lock leases.
fn keys_covering(ino: Ino) -> impl Iterator<Item = Ino> {
    (!is_lock_lease(ino)).then_some(WHOLE_VOLUME).into_iter().chain([ino])
}
