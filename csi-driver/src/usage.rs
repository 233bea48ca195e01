//! The usage that kubelet reports for a volume.

use volume_api::Volume;

use crate::controller::signed;
use crate::proto::csi::VolumeUsage;
use crate::proto::csi::volume_usage::Unit;

/// Used and free bytes and inodes, as df(1) shows them in the pod. A block volume has its size and its allocated bytes.
pub fn of(volume: &Volume) -> Vec<VolumeUsage> {
    let row = |unit: Unit, used: u64, available: u64| VolumeUsage {
        unit: unit.into(),
        used: signed(used),
        available: signed(available),
        total: signed(used.saturating_add(available)),
    };
    if volume.is_block {
        let used = volume.used.min(volume.bytes);
        let available = volume.free.min(volume.bytes - used);
        return vec![VolumeUsage { total: signed(volume.bytes), ..row(Unit::Bytes, used, available) }];
    }
    // Without a limit, the number of inodes is bounded by the free space.
    let inodes_free = match volume.inodes_max {
        Some(most) => most.saturating_sub(volume.inodes),
        None => volume.free / types::BLOCK,
    };
    vec![row(Unit::Bytes, volume.used, volume.free), row(Unit::Inodes, volume.inodes, inodes_free)]
}
