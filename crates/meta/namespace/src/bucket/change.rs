//! The commands that record changes of the bucket's objects.

use alloc::format;
use alloc::vec::Vec;
use types::{BlobRef, Errno, ExtentId, Nanos, ObjectId, Redundancy, Tier, VolumeId};

use super::{BucketCounters, ObjectRow, ObjectState, counters_key, covered_key, object_key};
use crate::keys;
use crate::overlay::Overlay;
use crate::placement::change::set_options;
use crate::query::ExtentRow;
use crate::row::{self, Empty, cluster::Clock, data::Extent};
use crate::rows::{Rows, RowsError};
use crate::tx::Outcome;
use crate::wire::wire_enum;

/// A change of the metadata about the bucket. Only the leader sends it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BucketChange {
    /// Restarts the object and recovery point counters in a higher generation.
    Adopt {
        /// The generation; no effect unless it is higher.
        generation: u32,
    },
    /// Records each of these objects as dead unless it has a row, because an earlier generation may have written it.
    Bury {
        /// The generation that is about to be adopted.
        generation: u32,
        /// The objects.
        objects: Vec<ObjectId>,
    },
    /// Records an object before its PUT. `EEXIST` if it has a row, and `ESTALE` if it is of another generation.
    Begin {
        /// The object.
        object: ObjectId,
        /// The volume whose extents it will hold; 0 for metadata.
        volume: VolumeId,
    },
    /// Records that a blob is uploaded. Those of its extents that still have a row, even dead ones, refer to it from
    /// now on. `ESTALE` unless the object is open.
    Attach {
        /// The blob.
        object: ObjectId,
        /// Its size.
        bytes: u32,
        /// Its extents with their offsets.
        extents: Vec<(ExtentId, u32)>,
    },
    /// Marks each of these objects as dead if it is still open.
    Abandon {
        /// The objects.
        objects: Vec<ObjectId>,
    },
    /// Deletes the rows of dead objects, after they were deleted from the bucket.
    Forget {
        /// The objects.
        objects: Vec<ObjectId>,
    },
    /// Begins the next recovery point.
    Cut,
    /// Sets whether recovery points wait for a volume's data.
    Cover {
        /// The volume.
        volume: VolumeId,
        /// Whether recovery points wait for it.
        is_covered: bool,
    },
    /// Drops the disk location of live extents that are in the bucket, if their rows are as they were read.
    Evict {
        /// The extent rows, as they were read.
        extents: Vec<ExtentRow>,
    },
    /// Drops the bucket location of live extents that are on the disks, if their rows are as they were read.
    Detach {
        /// The extent rows, as they were read.
        extents: Vec<ExtentRow>,
    },
    /// Sets whether a volume's data is stored on the disks, in the bucket, or both.
    SetTier {
        /// The volume.
        volume: VolumeId,
        /// Its use of the bucket.
        tier: Tier,
        /// The redundancy of its cold data, as [`Redundancy::to_bits`] gives it.
        cold_redundancy: u16,
    },
    /// Attaches a blob that an earlier generation uploaded after these rows were backed up. No effect if it is stored or dead.
    Reattach {
        /// The generation that is about to be adopted.
        generation: u32,
        /// The blob.
        object: ObjectId,
        /// Its size.
        bytes: u32,
        /// Its extents with their offsets; at least one.
        extents: Vec<(ExtentId, u32)>,
    },
    /// Raises a partition's counters and floor to the counters of partition 0. Needs feature level 2.
    Follow {
        /// The counters of partition 0. This partition has already recorded each of its objects that they include.
        counters: BucketCounters,
    },
}

wire_enum!(BucketChange {
    1 => Adopt { generation },
    2 => Bury { generation, objects },
    3 => Begin { object, volume },
    4 => Attach { object, bytes, extents },
    5 => Abandon { objects },
    6 => Forget { objects },
    7 => Cut,
    8 => Cover { volume, is_covered },
    9 => Evict { extents },
    10 => Detach { extents },
    11 => SetTier { volume, tier, cold_redundancy },
    12 => Reattach { generation, object, bytes, extents },
    20 => Follow { counters },
});

pub(super) fn counters(rows: &dyn Rows) -> Result<BucketCounters, RowsError> {
    Ok(row::get(rows, &counters_key())?.unwrap_or_default())
}

pub(super) fn now(rows: &dyn Rows) -> Result<Nanos, RowsError> {
    Ok(row::get::<Clock>(rows, &keys::clock())?.map_or(Nanos(0), |clock| clock.last))
}

fn object(over: &Overlay<'_>, id: ObjectId) -> Result<Option<ObjectRow>, RowsError> {
    row::get(over, &object_key(id))
}

fn enter(
    over: &mut Overlay<'_>,
    id: ObjectId,
    object: ObjectRow,
    state: ObjectState,
) -> Result<(), RowsError> {
    over.put(object_key(id), row::value(&ObjectRow { state, since: now(over)?, ..object }));
    Ok(())
}

/// The state of a dead object that any recovery point before this generation may name.
fn dead_before(generation: u32) -> ObjectState {
    ObjectState::Dead(BucketCounters { generation, next: 0, cuts: 0 }.cut())
}

fn blank(volume: VolumeId) -> ObjectRow {
    ObjectRow { volume, state: ObjectState::Open, since: Nanos(0), bytes: 0, live: 0 }
}

pub(crate) fn apply(over: &mut Overlay<'_>, change: &BucketChange) -> Outcome<()> {
    let known = counters(over)?;
    let dead = ObjectState::Dead(known.cut());
    match change {
        BucketChange::Adopt { generation } if *generation > known.generation => {
            over.put(
                counters_key(),
                row::value(&BucketCounters { generation: *generation, next: 0, cuts: 0 }),
            );
        }
        BucketChange::Adopt { .. } => {}
        BucketChange::Follow { counters } => crate::partitions::objects::follow(over, known, *counters)?,
        BucketChange::Bury { generation, objects } => {
            for id in objects {
                if object(over, *id)?.is_none() {
                    enter(over, *id, blank(keys::CLUSTER), dead_before(*generation))?;
                }
            }
        }
        BucketChange::Begin { object, .. } if object.generation() != known.generation => {
            return Err(Errno::ESTALE.into());
        }
        BucketChange::Begin { object: id, .. } if object(over, *id)?.is_some() => {
            return Err(Errno::EEXIST.into());
        }
        BucketChange::Begin { object: id, volume } => {
            let next = known.next.max(id.number().checked_add(1).ok_or(Errno::ENOSPC)?);
            over.put(counters_key(), row::value(&BucketCounters { next, ..known }));
            enter(over, *id, blank(*volume), ObjectState::Open)?;
        }
        BucketChange::Attach { object: id, bytes, extents } => {
            let open = object(over, *id)?.filter(|object| object.state == ObjectState::Open);
            attach(over, *id, ObjectRow { bytes: *bytes, ..open.ok_or(Errno::ESTALE)? }, extents, dead)?;
        }
        BucketChange::Reattach { generation, object: id, bytes, extents } => {
            let (first, _) = extents.first().ok_or(Errno::EINVAL)?;
            let blob = object(over, *id)?.unwrap_or(blank(first.volume));
            if blob.state == ObjectState::Open {
                attach(over, *id, ObjectRow { bytes: *bytes, ..blob }, extents, dead_before(*generation))?;
            }
        }
        BucketChange::Abandon { objects } => {
            for id in objects {
                if let Some(open) = object(over, *id)?.filter(|object| object.state == ObjectState::Open) {
                    enter(over, *id, open, dead)?;
                }
            }
        }
        BucketChange::Forget { objects } => {
            for id in objects {
                if let Some(ObjectRow { state: ObjectState::Dead(_), .. }) = object(over, *id)? {
                    over.delete(object_key(*id));
                }
            }
        }
        BucketChange::Cut => {
            let cuts = known.cuts.checked_add(1).ok_or(Errno::ENOSPC)?;
            over.put(counters_key(), row::value(&BucketCounters { cuts, ..known }));
        }
        BucketChange::Cover { volume, is_covered: true } => {
            over.put(covered_key(*volume), row::value(&Empty))
        }
        BucketChange::Cover { volume, is_covered: false } => over.delete(covered_key(*volume)),
        BucketChange::Evict { extents } => {
            for old in extents {
                if let Some(extent) = in_both_places(over, old)? {
                    over.put(
                        keys::extent(old.id),
                        row::value(&Extent { group: ExtentRow::NO_GROUP, ..extent }),
                    );
                }
            }
        }
        BucketChange::Detach { extents } => {
            for old in extents {
                if let Some(extent) = in_both_places(over, old)? {
                    release(over, &extent)?;
                    over.put(keys::extent(old.id), row::value(&Extent { blob: None, ..extent }));
                }
            }
        }
        BucketChange::SetTier { volume, tier, cold_redundancy } => set_options(over, *volume, |options| {
            (options.tier, options.cold_redundancy) = (*tier, Redundancy::from_bits(*cold_redundancy));
        })?,
    }
    Ok(())
}

/// Reads an extent if it is alive, is unchanged since `old` was read, and is stored both on the disks and in the
/// bucket.
fn in_both_places(over: &Overlay<'_>, old: &ExtentRow) -> Result<Option<Extent>, RowsError> {
    let extent = row::get::<Extent>(over, &keys::extent(old.id))?;
    Ok(extent.filter(|extent| {
        extent.is_stored() && extent.row(old.id) == *old && old.blob.is_some() && !old.is_offloaded()
    }))
}

/// Points extents at an open blob. Blobs that are left without extents enter the state `dead`.
fn attach(
    over: &mut Overlay<'_>,
    id: ObjectId,
    open: ObjectRow,
    extents: &[(ExtentId, u32)],
    dead: ObjectState,
) -> Outcome<()> {
    let mut live = 0_u32;
    for (extent_id, offset) in extents {
        let key = keys::extent(*extent_id);
        let Some(extent) = row::get::<Extent>(over, &key)?.filter(|extent| !extent.is_vacated()) else {
            continue;
        };
        if extent_id.volume != open.volume || extent.blob.is_some_and(|blob| blob.object == id) {
            return Err(Errno::EINVAL.into());
        }
        release_as(over, &extent, dead)?;
        live = live.checked_add(extent.stored_len).ok_or(Errno::EINVAL)?;
        over.put(key, row::value(&Extent { blob: Some(BlobRef { object: id, offset: *offset }), ..extent }));
    }
    Ok(enter(over, id, ObjectRow { live, ..open }, if live == 0 { dead } else { ObjectState::Stored })?)
}

/// Drops an extent's reference to its blob. The blob dies with its last reference.
pub(crate) fn release(over: &mut Overlay<'_>, extent: &Extent) -> Result<(), RowsError> {
    match extent.blob {
        Some(_) => release_as(over, extent, ObjectState::Dead(counters(over)?.cut())),
        None => Ok(()),
    }
}

fn release_as(over: &mut Overlay<'_>, extent: &Extent, dead: ObjectState) -> Result<(), RowsError> {
    let Some(BlobRef { object: id, .. }) = extent.blob else { return Ok(()) };
    let wrong = || RowsError(format!("wrong number of live bytes in object {id}"));
    let mut blob = object(over, id)?.ok_or_else(wrong)?;
    blob.live = blob.live.checked_sub(extent.stored_len).ok_or_else(wrong)?;
    if blob.live == 0 {
        return enter(over, id, blob, dead);
    }
    over.put(object_key(id), row::value(&blob));
    Ok(())
}
