//! What accepted writes are charged for: the volume, the quotas of their file's directories and owners, and the disks.

use std::ops::Range;

use namespace::{Answer, Attr, Query};
use types::{BLOCK, Errno, Ino};

use crate::errno;
use crate::layout::block_bytes;
use crate::node::Node;
use crate::space::{Charge, RECLAIM_WAIT, RECLAIM_WAITS, WALKS_MAX};
use crate::vfs::Vfs;

/// However much others delete and compaction finds, a write waits no longer than a minute, unless its volume lives in the bucket.
pub(crate) const WAITS_MAX: u32 = 600;

/// How long a write waits for space that the service has announced, such as that of the trash.
pub(crate) const ANNOUNCED_WAITS: u32 = 50;

impl Vfs {
    /// Charges this, if it fits for sure although all of it may be new.
    pub(crate) fn charge(&self, charge: Charge) -> bool {
        self.charge_new(charge, charge.growth)
    }

    /// Charges this if the `new` bytes of its growth that are not there yet fit.
    pub(crate) fn charge_new(&self, charge: Charge, new: u64) -> bool {
        if !self.quotas.charge(charge.label, charge.growth, new) {
            return false;
        }
        let charge_space = || self.space.charge(charge, new, || self.volume.extents.space());
        let fits = self.volume.allowances.charge(charge.owners.all(), charge.growth, new, charge_space);
        if !fits {
            self.quotas.release(charge.label, charge.growth);
        }
        fits
    }

    /// Gives back what was charged.
    pub(crate) fn give_back(&self, charge: Charge) {
        self.quotas.release(charge.label, charge.growth);
        self.volume.allowances.release(charge.owners.all(), charge.growth);
        self.space.release(charge);
    }

    /// Adds a charge to that of the same file, under whose label and owners it counts from now on.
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

    /// A file, which has these attributes now, took `before` bytes of the volume.
    pub(crate) fn moved(&self, before: u64, attr: &Attr) {
        self.quotas.moved(attr.project, before, attr.allocated);
        self.space.moved(before, attr.allocated);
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

    /// Charges for the blocks of a range what did not fit for sure, or finds that it does not fit: `EDQUOT` if a quota
    /// has no room for it, else `ENOSPC`.
    ///
    /// The caller holds no lock of a node.
    pub(crate) async fn wait_for_space(
        &self,
        ino: Ino,
        range: &Range<u64>,
        mut charge: Charge,
    ) -> Result<Charge, Errno> {
        let owners = charge.owners;
        let owners_have_room = |growth| self.volume.allowances.has_room(owners.all(), growth);
        // Before the lock, which a user who is at a limit may hold for seconds.
        if self.space.fits(charge.growth) && !owners_have_room(charge.growth) {
            self.volume.renew_allowances(owners.all()).await?;
            if self.charge(charge) {
                return Ok(charge);
            }
        }
        let _one_at_a_time = self.space.close_look.lock().await;
        self.release_orphans().await;
        self.look_for(ino, &mut charge).await?;
        self.space.let_disks_grow(&self.volume, charge).await;
        if self.charge(charge) {
            return Ok(charge);
        }
        let mut hurry = None;
        let (walks, mut waits, mut has_waited) = (self.compaction.walks(), 0, false);
        let mut round = 0;
        while round < WAITS_MAX {
            let flushed = self.flush_everything().await;
            let (shrank, epoch) = (self.space.take_shrank(), self.volume.allowances.epoch());
            self.look_for(ino, &mut charge).await?;
            let growth = charge.growth.saturating_sub(self.allocated_in(ino, range).await?);
            self.space.let_disks_grow(&self.volume, charge).await;
            if self.charge_new(charge, growth) {
                return Ok(charge);
            }
            if self.volume.allowances.epoch() != epoch {
                // A quota has changed, and what was just read has been forgotten.
                (waits, round) = (if shrank { RECLAIM_WAITS } else { waits }, round + 1);
                continue;
            }
            // Other mounts give back room on the disks only: what they delete, and within a second or so what they were promised
            // and did not need. They may always write more, so that is waited for once.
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
            let comes = self.space.others_shrank() || !has_waited && self.space.has_rivals() || is_announced;
            // Other users may delete files all the time, which frees nothing of this owner's quota.
            let shrank = shrank && (!has_waited || owners_have_room(growth));
            if shrank || only_disks_are_full && comes {
                (waits, has_waited) = (RECLAIM_WAITS, true);
            }
            // Compaction brings back no byte of the volume or of a quota, only of the disks.
            let may_come = only_disks_are_full && self.compaction.may_find_room();
            let has_walked_enough = self.compaction.walks() > walks + WALKS_MAX;
            if waits == 0 && !may_come || has_walked_enough && !(only_disks_are_full && is_announced) {
                // If flushing failed for another reason that is the one to tell.
                return Err(flushed.err().map_or(self.full(&charge, growth), |failed| failed.errno));
            }
            if may_come {
                hurry.get_or_insert_with(|| self.compaction.wait_for_room());
            }
            (waits, round) = (waits.saturating_sub(1), round + 1);
            self.volume.clock.sleep(RECLAIM_WAIT).await;
        }
        Err(self.full(&charge, charge.growth))
    }

    fn quotas_have_room(&self, charge: &Charge, growth: u64) -> bool {
        self.quotas.has_room(charge.label, growth)
            && self.volume.allowances.has_room(charge.owners.all(), growth)
    }

    /// What to answer if there is no room for a charge of `growth` new bytes.
    fn full(&self, charge: &Charge, growth: u64) -> Errno {
        match self.quotas_have_room(charge, growth) {
            true => Errno::ENOSPC,
            false => Errno::EDQUOT,
        }
    }

    /// Asks for everything that limits a charge of this inode, whose label may be another by now.
    async fn look_for(&self, ino: Ino, charge: &mut Charge) -> Result<(), Errno> {
        self.space.refresh(&self.volume).await?;
        if charge.label != Ino(0) || self.quotas.is_counting() {
            let quotas = self.quotas.refresh(&self.volume, ino).await?;
            charge.label = quotas.first().map_or(Ino(0), |quota| quota.dir);
        }
        self.volume.renew_allowances(charge.owners.all()).await
    }

    /// How many bytes of whole blocks in a range the file has already.
    async fn allocated_in(&self, ino: Ino, range: &Range<u64>) -> Result<u64, Errno> {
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
