//! The state shared between placement and the bucket sync. It is kept only in memory; a new leader reconstructs it.
//!
//! The bucket sync uploads extents. Placement decides which of them stay on the disks, and recalls the others when
//! needed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use extents::{Group, Placement, checksummed, read_from_bucket};
use futures_util::future::join_all;
use meta_client::MetaFuture;
use namespace::{BucketChange, ExtentRow, PlacementChange};
use parking_lot::MutexGuard;
use status::admin::{AdminAnswer, BucketOrder};
use store::{BucketError, BucketMover, Checksummed, DiskId, Origin, PutError, Reader};
use types::{ExtentId, LayoutId, ObjectId, VolumeId};

use crate::copies;
use crate::driver::{Driver, DriverError};

/// Extents that are verified in the bucket at a time.
const VERIFIED_AT_ONCE: usize = 32;

/// The key of the replicated record that marks a drill: an installation that only reads another one's bucket.
pub const DRILL: &str = "read-only-bucket";

/// Says whether a dead extent is still needed for a recovery point.
pub type IsNeeded = Arc<dyn Fn(ExtentId) -> bool + Send + Sync>;

/// Takes dead extents of one volume, and returns those whose death the bucket sync has seen. It fails if it cannot tell.
pub type DeathBarrier = Arc<dyn Fn(Vec<ExtentId>) -> MetaFuture<BTreeSet<ExtentId>> + Send + Sync>;

/// Passes an administrator's order to the bucket sync.
pub type OrderHandler = Arc<dyn Fn(BucketOrder) -> AdminAnswer + Send + Sync>;

/// Looks for the next blobs from this one on, and adds those that it does not find to [`Offload::damaged`].
pub type BlobSearch = Arc<dyn Fn(ObjectId) -> store::StoreFuture<BlobsSearched> + Send + Sync>;

/// The result of one call of a [`BlobSearch`].
#[derive(Default, Debug)]
pub struct BlobsSearched {
    /// The blobs that were looked for.
    pub blobs: u64,
    /// Of these, the ones that are missing or damaged.
    pub damaged: u64,
    /// Why some blobs were left out.
    pub gap: Option<String>,
    /// Where the search continues, unless it has ended.
    pub next: Option<ObjectId>,
}

/// Whether the prefix in the bucket is this cluster's.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Ownership {
    /// This leader has not reached the bucket yet.
    #[default]
    Unknown,
    /// The prefix belongs to this cluster. Only then may data be evicted from the disks.
    Owned,
    /// The prefix belongs to another cluster, or to a restored copy of this one.
    Refused,
    /// This installation is a recovery drill, which reads the prefix but never writes to it.
    ReadOnly,
}

/// The state that both sides share.
#[derive(Default)]
pub struct Offload {
    /// There is a bucket. Only then can volumes choose a tier.
    pub is_configured: bool,
    /// Whether this cluster owns the bucket prefix.
    pub ownership: Ownership,
    /// Extents have lost their disks, and should be brought back before the next regular pass.
    pub is_pass_wanted: bool,
    /// The bucket client of a single-machine installation. In a cluster, each agent has its own.
    pub mover: Option<Arc<dyn BucketMover>>,
    /// Takes the administrator's orders, if this installation may write to a bucket.
    pub orders: Option<OrderHandler>,
    /// Set if the bucket sync may see a death later than reclaim does. A recovery point could still take that extent for alive.
    pub barrier: Option<DeathBarrier>,
    /// Set if the disks may have copies of the metadata, which must learn of a death before reclaim acts on it.
    pub copy_barrier: Option<crate::CopyBarrier>,
    /// Set together with it. Each pass of the scrub calls it, because no group has those copies.
    pub copy_scrub: Option<crate::CopyScrub>,
    /// Selects the dead extents that reclaim must keep for a recovery point.
    pub is_needed: Option<IsNeeded>,
    /// Extents that placement wants uploaded, with their stored bytes.
    pub wanted: BTreeMap<ExtentId, u32>,
    /// Extents that were uploaded a moment ago.
    pub uploaded: Vec<ExtentId>,
    /// Extents that have turned hot in the bucket.
    pub hot: BTreeSet<ExtentId>,
    /// Blobs that are missing or damaged.
    pub damaged: BTreeSet<ObjectId>,
    /// The damaged blobs that the object store has reported as nonexistent. A check need not try to read them.
    pub absent: BTreeSet<ObjectId>,
    /// Looks for blobs on behalf of `fsck`.
    pub blob_search: Option<BlobSearch>,
    /// The volumes with extents that wait for their upload.
    pub backlog: BTreeSet<VolumeId>,
    /// Uploads have been failing for longer than a brief fault lasts.
    pub is_stalled: bool,
    /// The disks are so full that data leaves them whatever its temperature.
    pub is_pressed: bool,
}

/// Where an extent can be read for its upload.
pub enum Readable {
    /// The extent can be read from this source.
    From(Checksummed, Origin),
    /// The extent's disks are temporarily unavailable.
    Later,
    /// The extent is lost.
    Never,
}

/// Why an extent did not come back from the bucket.
pub(crate) enum RecallError {
    Read(BucketError),
    Put(DiskId, PutError),
}

impl Driver {
    /// The state that is shared with the bucket sync. No other method may be called while it is held.
    pub fn offload(&self) -> MutexGuard<'_, Offload> {
        self.offload.lock()
    }

    /// Whether this installation was rebuilt for a drill, and must not change the bucket.
    pub fn is_drill(&self) -> bool {
        self.records().has(DRILL)
    }

    /// The volumes all of whose extents belong in the bucket. So do the extents that they share with their ancestors.
    pub fn mirrored(&self) -> BTreeSet<VolumeId> {
        self.schemes().mirrored.clone()
    }

    /// The names of the volumes in use for which nobody has chosen a tier. Their data is not in the bucket.
    pub fn without_tier(&self) -> Arc<BTreeMap<VolumeId, String>> {
        Arc::clone(&self.schemes().without_tier)
    }

    /// Whether the bucket needs a tier for a volume with these options, and any tier can be stored.
    pub fn needs_tier(&self, options: &types::VolumeOptions) -> bool {
        !options.has_tier() && self.has(types::Feature::ChosenLocalTier) && self.offload().is_configured
    }

    /// For each of these volumes, the volumes whose extents it may share.
    pub fn ancestors_of(&self, volumes: &BTreeSet<VolumeId>) -> BTreeMap<VolumeId, Vec<VolumeId>> {
        let schemes = self.schemes();
        volumes
            .iter()
            .map(|volume| (*volume, schemes.ancestors.get(volume).cloned().unwrap_or_default()))
            .collect()
    }

    /// The volumes with data that stays on the disks because uploads fail.
    pub fn stalled_volumes(&self) -> BTreeSet<VolumeId> {
        let offload = self.offload();
        if offload.is_stalled { offload.backlog.clone() } else { BTreeSet::new() }
    }

    /// Whether uploads will make room on the disks.
    pub(crate) fn frees_space(&self) -> bool {
        let (ownership, volumes): (_, BTreeSet<VolumeId>) = {
            let offload = self.offload();
            let queued =
                offload.wanted.keys().take(1).chain(offload.uploaded.last()).map(|extent| extent.volume);
            (
                offload.is_configured.then_some(offload.ownership),
                offload.backlog.iter().copied().chain(queued).collect(),
            )
        };
        let all = &self.schemes().volumes;
        match ownership {
            Some(Ownership::Owned) => {
                volumes.iter().filter_map(|volume| all.get(volume)).any(|options| options.tier.offloads())
            }
            // A leader that starts during an outage does not know the backlog.
            Some(Ownership::Unknown) => all.values().any(|options| options.tier.offloads()),
            Some(Ownership::Refused | Ownership::ReadOnly) | None => false,
        }
    }

    /// One mover for each agent that is available.
    pub(crate) fn available_movers(&self) -> Option<Vec<(DiskId, Arc<dyn BucketMover>)>> {
        let (is_configured, local) = {
            let offload = self.offload();
            (offload.is_configured, offload.mover.clone())
        };
        let (mut nodes, level) = (BTreeSet::new(), self.level());
        let stores = self
            .stores()
            .into_iter()
            .filter(|(_, store)| store.place().is_some_and(|place| nodes.insert(place.at)));
        let agents = stores.filter_map(|(disk, store)| Some((disk, store.mover(level)?)));
        is_configured.then(|| local.map(|local| (DiskId([0; 16]), local)).into_iter().chain(agents).collect())
    }

    /// Where an extent can be read for its upload.
    pub fn readable(&self, row: &ExtentRow) -> Readable {
        match (self.group(row.group), row.blob) {
            (Some(group), _) if group.copies_held() > 0 => Readable::From(
                checksummed(row),
                Origin::Disks(copies::sources_in(&group, row.id, row.layout)),
            ),
            (_, Some(blob)) => Readable::From(checksummed(row), Origin::Bucket(blob)),
            (Some(_), None) => Readable::Later,
            (None, None) => Readable::Never,
        }
    }

    /// Reads an extent from the bucket, past every cache.
    pub(crate) async fn read_blob(&self, row: &ExtentRow, len: u32) -> Result<device::Bytes, BucketError> {
        read_from_bucket(self as &dyn Placement, row, 0..len, Reader::Cluster).await
    }

    /// Drops the disk location of extents that the disks have lost, as far as the bucket has them intact. Returns whether a retry
    /// may find more.
    pub(crate) async fn fall_back_to_bucket(&self, rows: &[ExtentRow]) -> Result<bool, DriverError> {
        if self.offload().ownership != Ownership::Owned {
            return Ok(false);
        }
        for rows in rows.chunks(VERIFIED_AT_ONCE) {
            let reads = join_all(rows.iter().map(|row| self.read_blob(row, 1))).await;
            let extents: Vec<_> =
                rows.iter().zip(&reads).filter(|(_, read)| read.is_ok()).map(|(row, _)| *row).collect();
            if !extents.is_empty() {
                self.change(PlacementChange::Bucket(BucketChange::Evict { extents })).await?;
                self.offload().is_pass_wanted = true;
            }
            if reads.iter().any(|read| matches!(read, Err(BucketError::Unavailable(_)))) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Writes the fragments of some slots of a group from the bucket, in place of any that are there.
    pub(crate) async fn recall(
        &self,
        row: &ExtentRow,
        to: &Group,
        layout: LayoutId,
        slots: &[usize],
    ) -> Result<(), RecallError> {
        let stored = self.read_blob(row, row.stored_len).await.map_err(RecallError::Read)?;
        copies::put(row.id, layout, &stored, to, slots)
            .await
            .map_err(|(disk, error)| RecallError::Put(disk, error))
    }
}
