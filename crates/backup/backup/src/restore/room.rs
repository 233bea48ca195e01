//! The free space that a restore leaves to running applications. Its data is safe in the bucket, and theirs is not.

use backup_format::{ChunkRef, Reader, VolumeManifest};
use extents::Extents;
use namespace::replication::restore_name;
use one_way::{Group, Site};
use types::{ByteSize, Compression, Tier};

use super::RestoreError;

pub(super) const RESERVE_REACHED: &str = "the rest of the disks is reserved for running applications; add disks, free space, or cancel the restore";

/// The free space, and how much of it is reserved: a tenth of the disks, but at most a quarter of what other volumes use. So an
/// empty cluster can be filled.
fn free_and_reserve(extents: &Extents, restored: u64) -> (u64, u64) {
    let space = extents.grown_space();
    let of_others = space.total.saturating_sub(space.free).saturating_sub(restored);
    (space.free, (space.total / 10).min(of_others / 4))
}

/// Whether a restore that has written so many bytes must wait.
pub(super) fn is_reserve_reached(extents: &Extents, restored: u64) -> bool {
    let (free, reserve) = free_and_reserve(extents, restored);
    free < reserve
}

/// Refuses a restore that has not begun and cannot fit, before it takes space or makes the trash give way. `packs` is the pack list
/// of the backup.
///
/// # Errors
/// [`RestoreError::NoRoom`], or the metadata service or the bucket does not answer.
#[border::boxed]
pub async fn check_room(
    site: &Site,
    reader: &Reader,
    packs: &[ChunkRef],
    saved: &VolumeManifest,
    id: u64,
) -> Result<(), RestoreError> {
    let group = Group::read(&*site.service, &restore_name(id)).await?;
    let (member, options) = (&group.members[0], &group.members[0].volume.options);
    let may_shrink = options.dedupe
        || options.compression != Compression::None
        || matches!(options.tier, Tier::Tier | Tier::S3Only);
    if may_shrink || group.state.is_at(id) || !member.cursor.is_empty() {
        return Ok(());
    }
    let extents = site.extents(&member.volume, None).await?;
    let (free, reserve) = free_and_reserve(&extents, 0);
    let available = free.saturating_sub(reserve);
    // Without any space, the disks are away, and the restore waits for them.
    if saved.used <= available || extents.grown_space().total == 0 {
        return Ok(());
    }
    // Preallocated ranges count as used, but are in no pack and take no space.
    let needed = match reader.pack_list(packs).await {
        Err(error) if error.is_damage() => 0,
        list => saved.used.min(list?.data_bytes()),
    };
    if needed <= available {
        return Ok(());
    }
    Err(RestoreError::NoRoom { needed: ByteSize(needed), available: ByteSize(available) })
}
