//! Space reservation against the volume's size and the disks. A write is buffered only if it is sure to fit,
//! because `ENOSPC` can no longer be returned once write(2) has succeeded.
//!
//! When a write is buffered, it is *charged* the most that it may take, as if none of its blocks existed yet.
//! The charge is released when its commit is durable. Near the limit this is too pessimistic, so `charge.rs`
//! then flushes everything and asks the file's map how much the write really adds.
//!
//! A [`Charge`] has two parts:
//!
//! - `growth` counts against the volume's size. Cached usage plus all charges must stay within the limit. On
//!   a shared mount the limit is only this mount's credit.
//! - `disk` counts against the free space of the disks. All mounts that use the same disks share one
//!   [`DiskReservations`], so no byte is promised twice. A margin stays free, which new writes may not
//!   reserve but compaction may borrow. It becomes `path_disk` if only the class of the file's directory has room.
//!
//! Data must never be missing from both the charges and the usage. So free disk space is read under the lock
//! that releases charges, and a query of the volume's usage is repeated if a commit completed meanwhile.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use extents::margin_of;
use namespace::{Answer, Query, VolumeInfo};
use parking_lot::{Mutex, MutexGuard};
use types::{BLOCK, DeviceClass, EXTENT_MAX, Errno, Ino, VolumeOptions};

use crate::allowances::Owners;
use crate::errno;
use crate::layout::block_bytes;
use crate::reservations::{DiskReservations, Scope};
use crate::shared::credit_for;
use crate::volume::Volume;

/// A write is charged twice its blocks on the disks, because each data block may need a header block.
const PHYSICAL: u64 = 2;

/// How many times the volume's usage is read if concurrent commits keep changing it.
pub(crate) const LOOKS: u32 = 4;

/// How many times, and at what interval, a write retries while the space of deleted data is reclaimed.
pub(crate) const RECLAIM_WAITS: u32 = 20;
pub(crate) const RECLAIM_WAIT: Duration = Duration::from_millis(100);

/// For this long after a call was refused for full disks, the next ones do not wait for the disks' reports.
const STILL_FULL: Duration = Duration::from_secs(5);

/// The most compaction walks that a write waits for. While others write, compaction might find work forever.
pub(crate) const WALKS_MAX: u64 = 8;

/// The mount's view of its volume's usage and limit, and its reservations.
pub(crate) struct Space {
    known: Mutex<Known>,
    /// The volume as the metadata service last reported it.
    last: Mutex<Option<VolumeInfo>>,
    /// Includes this mount's `known.charged.disk`. Its lock is taken after that of `known`.
    reservations: Arc<DiskReservations>,
    /// Held by the one write that is in the slow path for space; see `Vfs::wait_for_space`.
    pub(crate) close_look: tokio::sync::Mutex<()>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Known {
    /// The volume's size limit in bytes, or 0 until it has been read.
    limit: u64,
    /// The bytes that the volume's files take, as far as this mount knows.
    used: u64,
    /// The space reserved for buffered writes.
    charged: Charge,
    /// The disks on which that space is reserved.
    scope: Scope,
    /// How often `used` changed.
    moves: u64,
    /// Something was deleted since the last [`Space::take_shrank`].
    shrank: bool,
    /// The number of this mount's deletions, and that of other mounts' deletions at the last
    /// [`Space::others_shrank`].
    shrinks: u64,
    others: u64,
    /// When a call was last refused because the disks were full.
    refused_at: Option<Duration>,
}

/// A space reservation for buffered writes, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Charge {
    /// Reserved in the volume. A block that is written several times in a row counts once.
    pub(crate) growth: u64,
    /// Reserved on the disks. Each write counts separately: two writes of one block may be sealed by two
    /// commits, and the first copy is freed only when it is reclaimed.
    pub(crate) disk: u64,
    /// Reserved instead on the disks of a directory's class, in the order of [`DeviceClass::ALL`].
    pub(crate) path_disk: [u64; DeviceClass::ALL.len()],
    /// The file's quota directory, whose quotas are charged `growth` too.
    pub(crate) label: Ino,
    /// The file's user and group, whose quotas are charged `growth` too.
    pub(crate) owners: Owners,
}

impl Charge {
    /// The charge for writing a range, of which `growth` bytes are new to the volume.
    pub(crate) fn of(range: &Range<u64>, growth: u64, label: Ino, owners: Owners) -> Charge {
        Charge { growth, disk: block_bytes(range) * PHYSICAL, label, owners, ..Charge::default() }
    }

    /// Adds a block of disk space for the authentication tags if the volume is encrypted.
    pub(crate) fn with_tags(self, is_encrypted: bool) -> Charge {
        Charge { disk: self.disk + u64::from(is_encrypted) * BLOCK, ..self }
    }

    /// The charge for preallocating a range. Its later data is assumed to be stored in full extents, with one
    /// header block each.
    pub(crate) fn of_reserve(range: &Range<u64>) -> Charge {
        let bytes = block_bytes(range);
        let extents = bytes.div_ceil(EXTENT_MAX) + 1;
        Charge { growth: bytes, disk: bytes.saturating_add(extents * BLOCK), ..Charge::default() }
    }

    /// The same new charge on the disks of a directory's class.
    pub(crate) fn on_path(self, class: DeviceClass) -> Charge {
        let path_disk = DeviceClass::ALL.map(|one| if one == class { self.disk } else { 0 });
        Charge { disk: 0, path_disk, ..self }
    }

    /// The same charge without its disk space.
    pub(crate) fn without_disks(self) -> Charge {
        Charge { disk: 0, path_disk: Default::default(), ..self }
    }

    /// The disk space that it reserves in each scope, for a volume of the scope `own`.
    fn disks(self, own: Scope) -> impl Iterator<Item = (Scope, u64)> {
        let of_paths = DeviceClass::ALL.map(|class| own.of_path(class)).into_iter().zip(self.path_disk);
        of_paths.filter(|(_, bytes)| *bytes > 0).chain([(own, self.disk)])
    }

    pub(crate) fn is_nothing(&self) -> bool {
        self.growth == 0 && self.disks(Scope::default()).all(|(_, bytes)| bytes == 0)
    }

    pub(crate) fn add(&mut self, other: Charge) {
        self.growth += other.growth;
        self.disk += other.disk;
        self.path_disk.iter_mut().zip(other.path_disk).for_each(|(own, more)| *own += more);
    }
}

/// Disk space that is lent to compaction until this is dropped.
pub(crate) struct Lent<'a> {
    space: &'a Space,
    charge: Charge,
}

impl Drop for Lent<'_> {
    fn drop(&mut self) {
        self.space.release(self.charge);
    }
}

impl Space {
    pub(crate) fn new(reservations: Arc<DiskReservations>) -> Space {
        Space {
            known: Mutex::default(),
            last: Mutex::default(),
            reservations,
            close_look: tokio::sync::Mutex::new(()),
        }
    }

    /// Reserves `charge` if the volume and the disks certainly have room. Only `new` bytes of its growth must
    /// fit the volume; the rest exists already.
    pub(crate) fn charge(&self, charge: Charge, new: u64, disks: impl FnOnce() -> store::Space) -> bool {
        let (mut known, mut reservations) = (self.known(), self.reservations.shared());
        debug_assert!(
            reservations.counted(known.scope) >= known.charged.disk,
            "the shared reservations include this mount's"
        );
        // Read the free space under the lock, so that it reflects the data of every charge that was released
        // before.
        let disks = disks();
        let reserve = margin_of(disks.total);
        let fits = known.used.saturating_add(known.charged.growth).saturating_add(new) <= known.limit;
        // A new charge is in one scope, which is that of `disks`.
        let (scope, bytes) = charge.disks(known.scope).next().unwrap_or_default();
        let room = reservations.counted(scope).saturating_add(bytes).saturating_add(reserve) <= disks.free;
        if fits && room {
            known.charged.add(charge);
            reservations.add(scope, bytes);
        }
        fits && room
    }

    /// How much must be free on disks of `total` bytes for a charge of `disk` bytes.
    fn needs(&self, disk: u64, total: u64) -> u64 {
        self.reservations.needs(self.scope(), disk, total)
    }

    /// The disks to which the volume is confined.
    pub(crate) fn scope(&self) -> Scope {
        self.known().scope
    }

    /// Moves this mount's reservations to the disks that these options allow.
    pub(crate) fn follow(&self, options: &VolumeOptions) {
        let (mut known, mut reservations) = (self.known(), self.reservations.shared());
        known.charged.disks(known.scope).for_each(|(scope, bytes)| reservations.remove(scope, bytes));
        known.scope = Scope::of(options);
        known.charged.disks(known.scope).for_each(|(scope, bytes)| reservations.add(scope, bytes));
    }

    /// Lends unreserved disk space, which may include the safety margin.
    pub(crate) fn lend(&self, disk: u64, disks: impl FnOnce() -> store::Space) -> Option<Lent<'_>> {
        let (mut known, mut reservations) = (self.known(), self.reservations.shared());
        let fits = reservations.counted(known.scope).saturating_add(disk) <= disks().free;
        if fits {
            known.charged.disk += disk;
            reservations.add(known.scope, disk);
        }
        drop((known, reservations));
        // Not `then_some`: it would create and drop a `Lent` on failure, releasing bytes that were never
        // reserved.
        fits.then(|| Lent { space: self, charge: Charge { disk, ..Charge::default() } })
    }

    /// Whether the volume's limit leaves room for `growth` more.
    pub(crate) fn fits(&self, growth: u64) -> bool {
        let known = self.known();
        known.used.saturating_add(known.charged.growth).saturating_add(growth) <= known.limit
    }

    /// Releases a reservation.
    pub(crate) fn release(&self, charge: Charge) {
        let mut known = self.known();
        let charged = &mut known.charged;
        assert!(
            charged.growth >= charge.growth && charged.disk >= charge.disk,
            "more space was given back than charged"
        );
        charged.growth -= charge.growth;
        charged.disk -= charge.disk;
        charged.path_disk.iter_mut().zip(charge.path_disk).for_each(|(own, less)| *own -= less);
        let mut reservations = self.reservations.shared();
        charge.disks(known.scope).for_each(|(scope, bytes)| reservations.remove(scope, bytes));
    }

    /// Whether other mounts have disk reservations, which may turn out larger than they need.
    pub(crate) fn has_rivals(&self) -> bool {
        let known = self.known();
        self.reservations.shared().counted(known.scope) > known.charged.disk
    }

    /// Updates the cached usage after a file has changed its allocation from `before` to `after` bytes.
    pub(crate) fn moved(&self, before: u64, after: u64) {
        let mut known = self.known();
        known.used = (known.used + after).saturating_sub(before);
        known.moves += 1;
        drop(known);
        if after < before {
            self.shrank();
        }
    }

    /// Whether the volume is known to be a read-only clone.
    pub(crate) fn is_read_only(&self) -> bool {
        let last = self.last.lock();
        last.as_ref().is_some_and(|volume| volume.options.is_read_only)
    }

    /// Reads the volume's size limit and usage from the metadata, and caches them.
    pub(crate) async fn refresh(&self, volume: &Volume) -> Result<VolumeInfo, Errno> {
        let mut looks = 0;
        loop {
            let (moves, epoch) = (self.moves(), volume.allowances.epoch());
            let info = match volume.ask(Query::Volume { volume: volume.id() }).await? {
                Answer::Volume(info) => info,
                other => return Err(errno::of_wrong_answer(&other)),
            };
            volume.extents.follow(&info.options);
            self.follow(&info.options);
            volume.allowances.follow(info.options.accounting, epoch);
            let mut known = self.known();
            looks += 1;
            if known.moves != moves && looks < LOOKS {
                continue;
            }
            // A flush that ended during the query has released its charge, but its bytes may be missing from
            // the answer.
            known.used = if known.moves == moves { info.used } else { known.used.max(info.used) };
            let limit = info.options.space_limit(info.limit);
            known.limit = if volume.session.leases().is_some() {
                known.used + credit_for(limit.saturating_sub(info.used))
            } else {
                limit
            };
            *self.last.lock() = Some(info.clone());
            return Ok(info);
        }
    }

    /// Ends the credit of a shared mount, so that its next buffered write asks how much is free.
    pub(crate) fn expire(&self) {
        self.known().limit = 0;
    }

    /// The result of the last [`Space::refresh`], with this mount's flushes since then.
    pub(crate) fn last_known(&self) -> Option<VolumeInfo> {
        let last = self.last.lock().clone()?;
        Some(VolumeInfo { used: self.known().used, ..last })
    }

    /// Counts the changes of the cached usage.
    pub(crate) fn moves(&self) -> u64 {
        self.known().moves
    }

    /// Asks growable disks to grow enough for a charge. Only space that they already have can be reserved.
    pub(crate) async fn let_disks_grow(&self, volume: &Volume, charge: Charge) {
        let needs = self.needs(charge.disk, volume.extents.space().total);
        if self.fits(0) && !volume.extents.make_free(needs).await {
            tracing::debug!(needs, "the disks cannot grow by the required amount");
        }
    }

    /// Records a deletion whose space will be reclaimed.
    pub(crate) fn shrank(&self) {
        let mut known = self.known();
        known.shrank = true;
        known.shrinks += 1;
        self.reservations.shared().shrinks += 1;
    }

    /// Whether this mount has deleted anything since the last call.
    pub(crate) fn take_shrank(&self) -> bool {
        std::mem::take(&mut self.known().shrank)
    }

    /// Whether other mounts on the same disks have deleted anything since the last call.
    pub(crate) fn others_shrank(&self) -> bool {
        let mut known = self.known();
        let others = self.reservations.shared().shrinks - known.shrinks;
        std::mem::replace(&mut known.others, others) != others
    }

    /// Whether a call that has found the disks full `waits` times in a row waits again. If not, it must fail.
    ///
    /// Space that is freed on another node shows up to two seconds later. The first refusal waits that long, and those that follow it
    /// are prompt.
    pub(crate) fn awaits_report(&self, waits: u32, now: Duration) -> bool {
        let mut known = self.known();
        let awaits = waits < RECLAIM_WAITS && known.refused_at.is_none_or(|at| now > at + STILL_FULL);
        if !awaits {
            known.refused_at = Some(now);
        }
        awaits
    }

    /// The space reserved for this mount's buffered writes.
    pub(crate) fn charged(&self) -> Charge {
        self.known().charged
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock()
    }
}

impl Drop for Space {
    /// Releases the mount's remaining disk reservations.
    fn drop(&mut self) {
        let charged = self.charged();
        self.release(charged);
    }
}

#[cfg(test)]
mod tests {
    use super::{Charge, DiskReservations, Scope, Space, VolumeOptions};
    use std::sync::Arc;

    #[test]
    fn a_volume_of_one_class_ignores_the_reservations_of_volumes_that_use_other_disks() {
        let reservations: Arc<DiskReservations> = Arc::default();
        let [ssd, other_ssd, hdd, any] = ["ssd", "ssd", "hdd", "any"].map(|class| {
            let (space, mut options) = (Space::new(Arc::clone(&reservations)), VolumeOptions::default());
            options.set(VolumeOptions::DEVICE_CLASS, class).expect("a class");
            space.follow(&options);
            space
        });
        let disks = |free| move || store::Space { total: free, free };
        let charge = Charge { disk: 600, ..Charge::default() };
        assert!(any.charge(charge, 0, disks(2000)) && hdd.charge(charge, 0, disks(1000)));
        assert!(ssd.charge(charge, 0, disks(1000)) && !other_ssd.charge(charge, 0, disks(1000)));
        assert!(!any.charge(charge, 0, disks(2000)));
        ssd.follow(&VolumeOptions::default());
        assert!(other_ssd.charge(charge, 0, disks(1000)));
        ssd.release(charge);
        assert_eq!(reservations.shared().counted(Scope::default()), 1800);
    }

    #[test]
    fn mounts_on_the_same_disks_are_not_promised_the_same_bytes() {
        let reservations: Arc<DiskReservations> = Arc::default();
        let [one, other] = [(); 2].map(|()| Space::new(Arc::clone(&reservations)));
        for space in [&one, &other] {
            space.known().limit = 1000;
        }
        let disks = || store::Space { total: 1000, free: 1000 };
        let charge = Charge { growth: 300, disk: 600, ..Charge::default() };
        assert!(one.charge(charge, 300, disks) && !one.has_rivals() && other.has_rivals());
        assert!(!other.charge(charge, 300, disks) && other.lend(600, disks).is_none());
        one.release(charge);
        assert!(other.charge(charge, 300, disks) && !other.has_rivals());
        drop(one.lend(400, disks).expect("that much is left"));
        assert_eq!(reservations.shared().counted(Scope::default()), 600);
        one.shrank();
        assert!(other.others_shrank() && !other.others_shrank() && !one.others_shrank());
        drop(other);
        assert_eq!(reservations.shared().counted(Scope::default()), 0);
    }
}
