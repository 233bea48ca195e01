//! Reserves space for buffered writes against all limits: the volume's size, the quotas of the file's
//! directories and owners, and the disks.
//!
//! A write returns before it is stored, so it must not be accepted unless it will fit. A [`Charge`] is the
//! reservation. The fast path, [`Vfs::charge`], assumes that every block of the write is new, and checks that
//! against cached usage. It takes all reservations or none.
//!
//! If that fails, [`Vfs::wait_for_space`] finds out whether the write really does not fit. It runs for one
//! write at a time, and gets more exact in steps:
//!
//! 1. It releases deleted files, reads the current usage and limits, and lets growable disks grow.
//! 2. It flushes all buffered writes, which replaces their pessimistic charges with their real usage. It also
//!    subtracts the blocks that the write only overwrites.
//! 3. It repeats step 2 for as long as space may still appear: from reclaim after a deletion, from other
//!    mounts' reservations, from compaction, from offloading to the bucket, or with the disks' next report.
//!
//! Compaction, offloading and other mounts free only disk space, so they are not waited for if the volume's
//! size or a quota is the limit.

use std::ops::Range;

use namespace::{Answer, Attr, Query};
use types::{BLOCK, Errno, Ino};

use crate::errno;
use crate::layout::block_bytes;
use crate::node::Node;
use crate::space::{Charge, RECLAIM_WAIT, RECLAIM_WAITS, WALKS_MAX};
use crate::vfs::Vfs;

/// The most retries of a write that waits for space: one minute, however much is deleted or compacted
/// meanwhile. A volume that offloads to the bucket may wait longer.
pub(crate) const WAITS_MAX: u32 = 600;

/// How many retries a write makes for space that the service has announced it will free, such as that of the
/// trash.
pub(crate) const ANNOUNCED_WAITS: u32 = 50;

impl Vfs {
    /// Reserves `charge` if it certainly fits, even if none of its blocks exists yet.
    pub(crate) fn charge(&self, charge: Charge) -> bool {
        self.charge_new(charge, charge.growth)
    }

    /// Reserves `charge` if the limits have room for `new`, the part of its growth that the file does not
    /// have yet.
    pub(crate) fn charge_new(&self, charge: Charge, new: u64) -> bool {
        self.charge_on(charge, new, || self.volume.extents.space())
    }

    /// As [`Vfs::charge_new`], where `disks` gives the space of the disks that the charge is for.
    pub(crate) fn charge_on(&self, charge: Charge, new: u64, disks: impl Fn() -> store::Space) -> bool {
        if !self.quotas.charge(charge.label, charge.growth, new) {
            return false;
        }
        let charge_space = || self.space.charge(charge, new, &disks);
        let fits = self.volume.allowances.charge(charge.owners.all(), charge.growth, new, charge_space);
        if !fits {
            self.quotas.release(charge.label, charge.growth);
        }
        fits
    }

    /// Releases a reservation.
    pub(crate) fn give_back(&self, charge: Charge) {
        self.quotas.release(charge.label, charge.growth);
        self.volume.allowances.release(charge.owners.all(), charge.growth);
        self.space.release(charge);
    }

    /// Adds `charge` to an earlier charge of the same file. If the file's quota directory or owners have
    /// changed, the earlier charge moves to the new ones.
    pub(crate) fn add_charge(&self, to: &mut Charge, charge: Charge) {
        if to.is_nothing() {
            *to = charge;
            return;
        }
        if to.label != charge.label {
            self.quotas.recharge(to.label, charge.label, to.growth);
            to.label = charge.label;
        }
        if to.owners != charge.owners {
            self.volume.allowances.recharge(to.owners, charge.owners, to.growth);
            to.owners = charge.owners;
        }
        to.add(charge);
    }

    /// Updates the cached usage after a file's allocation has changed from `before` bytes to that in `attr`.
    pub(crate) fn moved(&self, before: u64, attr: &Attr) {
        self.quotas.moved(attr.project, before, attr.allocated);
        self.space.moved(before, attr.allocated);
        // The first data of a file replaces none.
        if before > 0 && attr.allocated > 0 {
            self.compaction.note_changed_file(attr.ino);
        }
    }

    /// Charges for a command that allocates a range of a file, and waits for space if needed. On a shared mount the service checks
    /// the limits, and nothing is charged.
    pub(crate) async fn charge_for_command(
        &self,
        node: &Node,
        range: &Range<u64>,
        charge: Charge,
    ) -> Result<Charge, Errno> {
        if self.is_shared() {
            return Ok(Charge::default());
        }
        let owners = self.volume.allowances.owners_of(&self.known_attr(node).await?);
        let charge = Charge { label: self.label_of(node).await?, owners, ..charge };
        match self.charge(charge) {
            true => Ok(charge),
            false => self.wait_for_space(node.ino, range, charge).await,
        }
    }

    /// Reserves space for a range of a file after the fast path has failed, waiting if space may be freed.
    /// Fails with `EDQUOT` if a quota has no room, and otherwise with `ENOSPC`.
    ///
    /// The caller must not hold any inode lock.
    pub(crate) async fn wait_for_space(
        &self,
        ino: Ino,
        range: &Range<u64>,
        mut charge: Charge,
    ) -> Result<Charge, Errno> {
        let path = self.path_disks(ino).await;
        if let Some(charge) = self.charge_path(path, charge, charge.growth).await {
            return Ok(charge);
        }
        let owners = charge.owners;
        let owners_have_room = |growth| self.volume.allowances.has_room(owners.all(), growth);
        // Try this before taking the lock, which another user who is at a quota limit may hold for seconds.
        if self.space.fits(charge.growth) && !owners_have_room(charge.growth) {
            self.volume.renew_allowances(owners.all()).await?;
            if self.charge(charge) {
                return Ok(charge);
            }
        }
        let _one_at_a_time = self.space.close_look.lock().await;
        self.release_orphans().await;
        self.refresh_limits(ino, &mut charge).await?;
        self.space.let_disks_grow(&self.volume, charge).await;
        if self.charge(charge) {
            return Ok(charge);
        }
        if let Some(charge) = self.charge_path(path, charge, charge.growth).await {
            return Ok(charge);
        }
        let mut hurry = None;
        let (walks, mut waits, mut has_waited) = (self.compaction.walks(), 0, false);
        let (mut round, mut announced_in) = (0_u32, 0);
        while round < WAITS_MAX {
            let flushed = self.flush_everything().await;
            let (shrank, epoch) = (self.space.take_shrank(), self.volume.allowances.epoch());
            self.refresh_limits(ino, &mut charge).await?;
            let growth = charge.growth.saturating_sub(self.allocated_in(ino, range).await?);
            self.space.let_disks_grow(&self.volume, charge).await;
            if self.charge_new(charge, growth) {
                return Ok(charge);
            }
            if let Some(charge) = self.charge_path(path, charge, growth).await {
                return Ok(charge);
            }
            if self.volume.allowances.epoch() != epoch {
                // A quota has changed, which has expired the allowances that were just read.
                (waits, round) = (if shrank { RECLAIM_WAITS } else { waits }, round + 1);
                continue;
            }
            // Other mounts can free only disk space: by deleting files, and within about a second by
            // releasing reservations that they did not need. They may keep reserving more, so their
            // reservations are waited for only once.
            let only_disks_are_full = self.space.fits(growth) && self.quotas_have_room(&charge, growth);
            if only_disks_are_full && flushed.is_ok() && self.volume.extents.is_offloading() {
                // An outage of the bucket must not hold up the volumes that stay on the disks.
                round = if self.volume.extents.offloads() { 0 } else { round + 1 };
                self.volume.clock.sleep(RECLAIM_WAIT).await;
                continue;
            }
            let is_announced = round < ANNOUNCED_WAITS
                && (self.volume.extents.offloads()
                    || self.space.last_known().is_some_and(|volume| volume.dead > 0));
            if is_announced {
                announced_in = round;
            }
            let comes = self.space.others_shrank() || !has_waited && self.space.has_rivals() || is_announced;
            // Reclaim may be slow, but the space of removed files is certain to come.
            let shrank = shrank || self.space.last_known().is_some_and(|volume| volume.leaving > 0);
            // Other users may delete files all the time, which frees nothing of this owner's quota.
            let shrank = shrank && (!has_waited || owners_have_room(growth));
            if shrank || only_disks_are_full && comes {
                (waits, has_waited) = (RECLAIM_WAITS, true);
            }
            // Compaction frees only disk space; it reduces neither the volume's usage nor a quota's.
            let may_come = only_disks_are_full && self.compaction.may_find_room();
            let has_walked_enough = self.compaction.walks() > walks + WALKS_MAX;
            let is_hopeless =
                waits == 0 && !may_come || has_walked_enough && !(only_disks_are_full && is_announced);
            if is_hopeless && !(only_disks_are_full && self.awaits_report(round.saturating_sub(announced_in)))
            {
                // If the flush failed for another reason, report that error instead.
                return Err(flushed.err().map_or(self.no_room_errno(&charge, growth), |failed| failed.errno));
            }
            if may_come {
                hurry.get_or_insert_with(|| self.compaction.wait_for_room());
            }
            (waits, round) = (waits.saturating_sub(1), round + 1);
            self.volume.clock.sleep(RECLAIM_WAIT).await;
        }
        Err(self.no_room_errno(&charge, charge.growth))
    }

    /// Whether a call that has found the disks full `waits` times in a row should wait for their next report.
    pub fn awaits_report(&self, waits: u32) -> bool {
        self.space.awaits_report(waits, self.volume.clock.elapsed())
    }

    fn quotas_have_room(&self, charge: &Charge, growth: u64) -> bool {
        self.quotas.has_room(charge.label, growth)
            && self.volume.allowances.has_room(charge.owners.all(), growth)
    }

    /// The errno for a charge of `growth` new bytes that does not fit.
    fn no_room_errno(&self, charge: &Charge, growth: u64) -> Errno {
        match self.quotas_have_room(charge, growth) {
            true => Errno::ENOSPC,
            false => Errno::EDQUOT,
        }
    }

    /// Reads the current usage and limits that apply to an inode's charge. Also updates the charge's quota
    /// directory, which may have changed.
    async fn refresh_limits(&self, ino: Ino, charge: &mut Charge) -> Result<(), Errno> {
        self.space.refresh(&self.volume).await?;
        if charge.label != Ino(0) || self.quotas.is_counting() {
            let quotas = self.quotas.refresh(&self.volume, ino).await?;
            charge.label = quotas.first().map_or(Ino(0), |quota| quota.dir);
        }
        self.volume.renew_allowances(charge.owners.all()).await
    }

    /// The bytes that the file already has allocated in a range, counted in whole blocks.
    pub(crate) async fn allocated_in(&self, ino: Ino, range: &Range<u64>) -> Result<u64, Errno> {
        const SEGMENTS: u32 = 256;
        let end = range.end.next_multiple_of(BLOCK);
        let (mut at, mut bytes) = (range.start / BLOCK * BLOCK, 0);
        loop {
            let query = Query::Map { volume: self.volume.id(), ino, start: at, end, max: SEGMENTS };
            let segments = match self.volume.ask(query).await? {
                Answer::Inline { bytes: inline, .. } => {
                    return Ok(if range.start < BLOCK && !inline.is_empty() { BLOCK } else { 0 });
                }
                Answer::Map { prefix, segments, .. } => {
                    if at < BLOCK && !prefix.is_empty() {
                        bytes += BLOCK;
                    }
                    segments
                }
                other => return Err(errno::of_wrong_answer(&other)),
            };
            for segment in &segments {
                let inside = segment.start.max(at)..(segment.start + segment.len).min(end);
                bytes += block_bytes(&inside);
                at = inside.end.next_multiple_of(BLOCK);
            }
            if segments.len() < SEGMENTS as usize || at >= end {
                return Ok(bytes);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::BLOCK;
    use crate::tests::bench::Bench;

    #[tokio::test]
    async fn a_first_block_that_lies_in_a_row_counts_where_it_is() {
        let bench = Bench::new().await;
        let (ino, handle) = bench.create("file").await;
        for at in [0, 10 * BLOCK] {
            bench.write(ino, handle, at, &[1; 100]).await.expect("write");
            bench.fsync(ino, handle).await.expect("fsync");
        }
        for (from, blocks) in [(0, 2), (2, 1), (11, 0)] {
            let allocated = bench.vfs.allocated_in(ino, &(from * BLOCK..20 * BLOCK)).await;
            assert_eq!(allocated, Ok(blocks * BLOCK), "from block {from} on");
        }
    }
}
