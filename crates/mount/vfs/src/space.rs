//! Space reservation: a byte is accepted only where it can be kept.
//!
//! What a write may take is charged when it is accepted, as if nothing of it were there yet, and given back when it
//! is in the rows. Near the limit that is too pessimistic: then everything is flushed, so that nothing is charged, and
//! the map is asked what the write really adds.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use extents::margin_of;
use namespace::{Answer, Query, VolumeInfo};
use parking_lot::{Mutex, MutexGuard};
use types::{BLOCK, EXTENT_MAX, Errno, Ino};

use crate::allowances::Owners;
use crate::errno;
use crate::layout::block_bytes;
use crate::shared::credit_for;
use crate::volume::Volume;

/// A write may take twice its blocks of the disk: a block of data comes with a block of header.
const PHYSICAL: u64 = 2;

/// How often the volume is asked for its size because it changed meanwhile.
pub(crate) const LOOKS: u32 = 4;

/// Space that was freed comes back when it was reclaimed: a write that needs it waits for so long.
pub(crate) const RECLAIM_WAITS: u32 = 20;
pub(crate) const RECLAIM_WAIT: Duration = Duration::from_millis(100);

/// A write waits for so many walks of compaction, which may find ever more while others write.
pub(crate) const WALKS_MAX: u64 = 8;

/// What every mount on the same disks has to do with their space.
#[derive(Debug, Default)]
pub struct DiskReservations(Mutex<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// What accepted writes of all of them may take.
    bytes: u64,
    /// How often something was deleted whose space will come back.
    shrinks: u64,
}

impl DiskReservations {
    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.0.lock()
    }

    /// Sets bytes of the disks aside, unless others have them or they are kept for the unforeseen.
    pub(crate) fn set_aside(&self, bytes: u64, disks: impl FnOnce() -> store::Space) -> bool {
        let mut shared = self.shared();
        // Asked under the lock, as for every other charge.
        let disks = disks();
        let needs = shared.bytes.saturating_add(bytes).saturating_add(margin_of(disks.total));
        let fits = needs <= disks.free;
        if fits {
            shared.bytes += bytes;
        }
        fits
    }

    /// What was set aside is used, or not needed.
    pub(crate) fn give_back(&self, bytes: u64) {
        self.shared().bytes -= bytes;
    }

    /// What has to be free on the disks, which have `total` bytes, for so many more.
    pub(crate) fn needs(&self, bytes: u64, total: u64) -> u64 {
        self.shared().bytes.saturating_add(bytes).saturating_add(margin_of(total))
    }
}

/// What the mount knows of its volume's space.
pub(crate) struct Space {
    known: Mutex<Known>,
    /// The volume as the metadata service last reported it.
    last: Mutex<Option<VolumeInfo>>,
    /// With the bytes of `known.charged`; locked after it.
    reservations: Arc<DiskReservations>,
    /// One write at a time looks closely.
    pub(crate) close_look: tokio::sync::Mutex<()>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Known {
    /// The most bytes of the volume; 0 as long as nothing is known.
    limit: u64,
    /// What its files take, as far as this mount knows.
    used: u64,
    /// What accepted writes may take.
    charged: Charge,
    /// How often `used` changed.
    moves: u64,
    /// Something was deleted since the last look.
    shrank: bool,
    /// How often that was, and how often it was in other mounts up to the last look.
    shrinks: u64,
    others: u64,
}

/// What accepted writes may take, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Charge {
    /// Of the volume: blocks that were accepted several times count once.
    pub(crate) growth: u64,
    /// Of the disks. Each record counts for itself: two of the same block may be sealed by two commits, and what the
    /// later one replaces is freed only when it was reclaimed.
    pub(crate) disk: u64,
    /// The label of the file, whose quotas get the growth too.
    pub(crate) label: Ino,
    /// The user and group of the file, whose quotas do too.
    pub(crate) owners: Owners,
}

impl Charge {
    /// For writing a range, of which `growth` bytes are new to the volume.
    pub(crate) fn of(range: &Range<u64>, growth: u64, label: Ino, owners: Owners) -> Charge {
        Charge { growth, disk: block_bytes(range) * PHYSICAL, label, owners }
    }

    /// The same on a volume that may be encrypted, where the tags of whole blocks take one more.
    pub(crate) fn with_tags(self, is_encrypted: bool) -> Charge {
        Charge { disk: self.disk + u64::from(is_encrypted) * BLOCK, ..self }
    }

    /// For setting a range aside. Nothing is written: what it takes of the disks later has headers of whole extents.
    pub(crate) fn of_reserve(range: &Range<u64>) -> Charge {
        let bytes = block_bytes(range);
        let extents = bytes.div_ceil(EXTENT_MAX) + 1;
        Charge { growth: bytes, disk: bytes.saturating_add(extents * BLOCK), ..Charge::default() }
    }

    pub(crate) fn is_nothing(&self) -> bool {
        self.growth == 0 && self.disk == 0
    }

    pub(crate) fn add(&mut self, other: Charge) {
        self.growth += other.growth;
        self.disk += other.disk;
    }
}

/// Bytes of the disks that are lent until this is dropped.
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

    /// Charges what the volume and the disks have room for, for sure; `new` of the volume's part are not there yet.
    pub(crate) fn charge(&self, charge: Charge, new: u64, disks: impl FnOnce() -> store::Space) -> bool {
        let (mut known, mut reservations) = (self.known(), self.reservations.shared());
        // Asked under the lock: what was given back before it has been taken from the disks, and shows.
        let disks = disks();
        let reserve = margin_of(disks.total);
        let fits = known.used.saturating_add(known.charged.growth).saturating_add(new) <= known.limit;
        let room = reservations.bytes.saturating_add(charge.disk).saturating_add(reserve) <= disks.free;
        if fits && room {
            known.charged.add(charge);
            reservations.bytes += charge.disk;
        }
        fits && room
    }

    /// What has to be free on the disks, which have `total` bytes, for a charge of so many.
    fn needs(&self, disk: u64, total: u64) -> u64 {
        self.reservations.needs(disk, total)
    }

    /// Lends bytes of the disks that are not reserved, what is kept for the unforeseen among them.
    pub(crate) fn lend(&self, disk: u64, disks: impl FnOnce() -> store::Space) -> Option<Lent<'_>> {
        let (mut known, mut reservations) = (self.known(), self.reservations.shared());
        let fits = reservations.bytes.saturating_add(disk) <= disks().free;
        if fits {
            known.charged.disk += disk;
            reservations.bytes += disk;
        }
        drop((known, reservations));
        // Not `then_some`: what was refused must not be given back.
        fits.then(|| Lent { space: self, charge: Charge { disk, ..Charge::default() } })
    }

    /// Whether the volume's limit leaves room for `growth` more.
    pub(crate) fn fits(&self, growth: u64) -> bool {
        let known = self.known();
        known.used.saturating_add(known.charged.growth).saturating_add(growth) <= known.limit
    }

    /// Gives back what was charged.
    pub(crate) fn release(&self, charge: Charge) {
        let mut known = self.known();
        let charged = &mut known.charged;
        assert!(
            charged.growth >= charge.growth && charged.disk >= charge.disk,
            "more space was given back than charged"
        );
        charged.growth -= charge.growth;
        charged.disk -= charge.disk;
        self.reservations.shared().bytes -= charge.disk;
    }

    /// Whether other mounts have accepted what they have not stored yet, which may take less than they were promised.
    pub(crate) fn has_rivals(&self) -> bool {
        let known = self.known();
        self.reservations.shared().bytes > known.charged.disk
    }

    /// A file took `before` bytes of the volume and takes `after` now.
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

    /// Asks the rows for the size of the volume, and how much of it is used.
    pub(crate) async fn refresh(&self, volume: &Volume) -> Result<VolumeInfo, Errno> {
        let mut looks = 0;
        loop {
            let (moves, epoch) = (self.moves(), volume.allowances.epoch());
            let info = match volume.ask(Query::Volume { volume: volume.id() }).await? {
                Answer::Volume(info) => info,
                other => return Err(errno::of_wrong_answer(&other)),
            };
            volume.extents.follow(&info.options);
            volume.allowances.follow(info.options.accounting, epoch);
            let mut known = self.known();
            looks += 1;
            if known.moves != moves && looks < LOOKS {
                continue;
            }
            // A flush that ended since the question was asked has given its charge back, and its bytes may not be in the
            // answer.
            known.used = if known.moves == moves { info.used } else { known.used.max(info.used) };
            known.limit = if volume.session.leases().is_some() {
                known.used + credit_for(info.limit.saturating_sub(info.used))
            } else {
                info.limit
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

    /// How often the bytes changed that files take, as far as this mount knows.
    pub(crate) fn moves(&self) -> u64 {
        self.known().moves
    }

    /// Has disks that grow by themselves take the room for a charge. Only what they have got by then can be reserved.
    pub(crate) async fn let_disks_grow(&self, volume: &Volume, charge: Charge) {
        let needs = self.needs(charge.disk, volume.extents.space().total);
        if self.fits(0) && !volume.extents.make_free(needs).await {
            tracing::debug!(needs, "the disks cannot grow by the required amount");
        }
    }

    /// Something went whose space will come back.
    pub(crate) fn shrank(&self) {
        let mut known = self.known();
        known.shrank = true;
        known.shrinks += 1;
        self.reservations.shared().shrinks += 1;
    }

    /// Whether something was deleted since this was asked last.
    pub(crate) fn take_shrank(&self) -> bool {
        std::mem::take(&mut self.known().shrank)
    }

    /// Whether something was deleted in other mounts since this was asked last.
    pub(crate) fn others_shrank(&self) -> bool {
        let mut known = self.known();
        let others = self.reservations.shared().shrinks - known.shrinks;
        std::mem::replace(&mut known.others, others) != others
    }

    /// What accepted writes may take.
    pub(crate) fn charged(&self) -> Charge {
        self.known().charged
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock()
    }
}

impl Drop for Space {
    /// A mount that ends is promised nothing any more.
    fn drop(&mut self) {
        self.reservations.shared().bytes -= self.known().charged.disk;
    }
}

#[cfg(test)]
mod tests {
    use super::{Charge, DiskReservations, Space};
    use std::sync::Arc;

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
        assert_eq!(reservations.shared().bytes, 600);
        one.shrank();
        assert!(other.others_shrank() && !other.others_shrank() && !one.others_shrank());
        drop(other);
        assert_eq!(reservations.shared().bytes, 0);
    }
}
