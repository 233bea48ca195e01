//! Free space: disk reservations for writes that are not buffered, and the figures that statfs(2) reports.

use std::sync::Arc;

use namespace::{QuotaInfo, VolumeInfo};
use store::Space;
use types::{BLOCK, Ino};

use crate::op::StatFs;
use crate::reservations::{DiskReservations, Scope};
use crate::statfs::room_on;

/// Reserves space on disks that other mounts write to as well. It respects what those mounts have reserved
/// for their buffered writes.
#[derive(Clone, Debug, Default)]
pub(crate) struct DiskRoom(Arc<DiskReservations>);

/// Disk space that is reserved until this is dropped.
#[derive(Debug)]
pub(crate) struct TakenRoom {
    of: Arc<DiskReservations>,
    scope: Scope,
    bytes: u64,
}

impl Drop for TakenRoom {
    fn drop(&mut self) {
        self.of.shared().remove(self.scope, self.bytes);
    }
}

/// The most disk space that an extent of this length takes: whole blocks, plus one header block.
fn footprint(len: u64) -> u64 {
    len.next_multiple_of(BLOCK) + BLOCK
}

impl DiskRoom {
    /// Creates a view of the free space that is left by these reservations.
    pub(crate) fn beside(others: &Arc<DiskReservations>) -> DiskRoom {
        DiskRoom(Arc::clone(others))
    }

    /// Reserves space for an extent of `len` bytes. `None` if `disks` has too little.
    pub(crate) fn take(&self, scope: Scope, len: u64, disks: impl FnOnce() -> Space) -> Option<TakenRoom> {
        let bytes = footprint(len);
        self.0.set_aside(scope, bytes, disks).then(|| TakenRoom { of: Arc::clone(&self.0), scope, bytes })
    }

    /// How much must be free on disks of `total` bytes to reserve an extent of `len` bytes.
    pub(crate) fn needs(&self, scope: Scope, len: u64, total: u64) -> u64 {
        self.0.needs(scope, footprint(len), total)
    }

    /// How much file data fits on `disks` once `coming` more bytes are freed.
    pub(crate) fn left(&self, scope: Scope, disks: Space, coming: u64) -> u64 {
        room_on(disks, self.0.needs(scope, 0, 0), coming)
    }
}

impl StatFs {
    /// The result of statfs(2) for an inode of `volume` under these directory quotas, innermost first. `room`
    /// is how much file data fits on the disks. Buffered writes count as used: `growth` bytes in the volume,
    /// and `charged` bytes in a directory's quota.
    pub(crate) fn of(
        volume: &VolumeInfo,
        quotas: &[QuotaInfo],
        room: u64,
        growth: u64,
        charged: impl Fn(Ino) -> u64,
    ) -> StatFs {
        // Removed files do not count as used, because a write that needs their space waits for reclaim.
        let used = volume.used - volume.leaving + growth;
        let mut free = volume.limit.saturating_sub(used).min(room);
        let mut names_free = volume.inode_limit().saturating_sub(volume.inodes);
        let used_of = |quota: &QuotaInfo| quota.used_bytes + charged(quota.dir);
        for quota in quotas {
            free = free.min(quota.limit_bytes.saturating_sub(used_of(quota)));
            names_free = names_free.min(quota.limit_inodes.saturating_sub(quota.inodes));
        }
        let limits_bytes = |quota: &&QuotaInfo| quota.limit_bytes < u64::MAX;
        let limits_names = |quota: &&QuotaInfo| quota.limit_inodes < u64::MAX;
        let used = quotas.iter().find(limits_bytes).map_or(used, used_of);
        let names = quotas.iter().find(limits_names).map_or(volume.inodes, |quota| quota.inodes);
        let (used, free) = (used.div_ceil(BLOCK), free / BLOCK);
        StatFs { blocks: used + free, free, files: names.saturating_add(names_free), files_free: names_free }
    }
}

#[cfg(test)]
mod tests {
    use super::{BLOCK, DiskRoom, Scope, Space};

    #[test]
    fn taken_room_is_reserved_until_it_is_given_back() {
        let (room, scope) = (DiskRoom::default(), Scope::default());
        let disks = || Space { total: 8 * BLOCK, free: 8 * BLOCK };
        let taken = room.take(scope, 3 * BLOCK, disks).expect("there is room");
        assert!(room.clone().take(scope, 3 * BLOCK, disks).is_none(), "a part of the disk is kept free");
        drop(taken);
        assert!(room.take(scope, 3 * BLOCK, disks).is_some());
        assert_eq!(room.left(scope, disks(), 0), 7 * BLOCK - 8 * BLOCK / 64);
    }
}
