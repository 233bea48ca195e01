//! The free space that a restore leaves to running applications. Its data is safe in the bucket, and theirs is not.
//!
//! The reserve is a quarter of what the mounted volumes use, within a hundredth and a tenth of the disks. Without such volumes there
//! is none, so a new cluster can be filled.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use backup_format::{ChunkRef, Reader, VolumeManifest};
use extents::Extents;
use meta_client::CallError;
use namespace::replication::restore_name;
use namespace::{Answer, Query};
use one_way::{Group, Site};
use parking_lot::Mutex;
use types::{ByteSize, Compression, Tier, VolumeId};

use super::{Job, RestoreError};

pub(super) const RESERVE_REACHED: &str = "the rest of the disks is reserved for running applications; add disks, free space, or cancel the restore";

/// For how long the list of the mounted volumes is used. It takes a query for each volume.
const FRESH: Duration = Duration::from_secs(10);

/// What the restores of one worker know about the other volumes. Its clones share that.
#[derive(Clone, Default, Debug)]
pub struct Reserve {
    restoring: Arc<Mutex<BTreeSet<VolumeId>>>,
    mounted: Arc<tokio::sync::Mutex<Option<Mounted>>>,
}

/// The volumes that have a session and data.
#[derive(Debug)]
struct Mounted {
    read: Duration,
    used: Vec<(VolumeId, u64)>,
}

impl Reserve {
    /// Names the volumes that are being restored. They have sessions, but no applications.
    pub fn set_restoring(&self, volumes: impl IntoIterator<Item = VolumeId>) {
        *self.restoring.lock() = volumes.into_iter().collect();
    }

    /// The free bytes and the reserve among them, unless the restore of `volume` can take so many `bytes` beyond the reserve.
    pub(super) async fn shortage(
        &self,
        site: &Site,
        volume: VolumeId,
        extents: &Extents,
        bytes: u64,
    ) -> Result<Option<(u64, u64)>, CallError> {
        let space = extents.grown_space();
        if space.free >= bytes.saturating_add(space.total / 10) {
            return Ok(None);
        }
        let reserve = match self.used_by_applications(site, volume).await? {
            0 => 0,
            used => (used / 4).clamp(space.total / 100, space.total / 10),
        };
        Ok((space.free < bytes.saturating_add(reserve)).then_some((space.free, reserve)))
    }

    async fn used_by_applications(&self, site: &Site, restored: VolumeId) -> Result<u64, CallError> {
        let mut known = self.mounted.lock().await;
        if known.as_ref().is_none_or(|known| site.clock.elapsed() >= known.read + FRESH) {
            let used = self.read_mounted(site).await?;
            *known = Some(Mounted { read: site.clock.elapsed(), used });
        }
        let restoring = self.restoring.lock();
        let others = known.iter().flat_map(|known| &known.used);
        Ok(others.filter(|(id, _)| *id != restored && !restoring.contains(id)).map(|(_, used)| used).sum())
    }

    async fn read_mounted(&self, site: &Site) -> Result<Vec<(VolumeId, u64)>, CallError> {
        let (mut mounted, restoring) = (Vec::new(), self.restoring.lock().clone());
        let Answer::Volumes(volumes) = site.service.read(Query::Volumes).await? else { return Ok(mounted) };
        for volume in volumes {
            if volume.used > 0
                && !volume.is_deleted()
                && !restoring.contains(&volume.id)
                && let Answer::Sessions(open) =
                    site.service.read(Query::Sessions { volume: volume.id }).await?
                && !open.is_empty()
            {
                mounted.push((volume.id, volume.used));
            }
        }
        Ok(mounted)
    }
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
    job: &Job,
) -> Result<(), RestoreError> {
    let group = Group::read(&*site.service, &restore_name(job.id)).await?;
    let (member, options) = (&group.members[0], &group.members[0].volume.options);
    let may_shrink = options.dedupe
        || options.compression != Compression::None
        || matches!(options.tier, Tier::Tier | Tier::S3Only);
    if may_shrink || group.state.is_at(job.id) || !member.cursor.is_empty() {
        return Ok(());
    }
    let extents = site.extents(&member.volume, None).await?;
    // Without any space, the disks are away, and the restore waits for them.
    if extents.grown_space().total == 0 {
        return Ok(());
    }
    let Some((free, reserve)) = job.reserve.shortage(site, member.volume.id, &extents, saved.used).await?
    else {
        return Ok(());
    };
    let available = free.saturating_sub(reserve);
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
