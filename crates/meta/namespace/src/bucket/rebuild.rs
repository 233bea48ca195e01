//! Turns the rows of a recovery point into those of a cluster, with or without its former disks.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use types::{BlobRef, ExtentId, ObjectId};

use super::change::now;
use super::{ObjectRow, ObjectState};
use crate::keys::{self, kind};
use crate::query::ExtentRow;
use crate::row::{self, data::Extent};
use crate::rows::{Batch, Rows, RowsError, Write};
use crate::{MemoryRows, cluster};

/// The number of rows that are changed in one batch.
const BATCH: usize = 4_096;

/// The prefixes of the placement driver's records that describe the lost disks.
const RECORDS_OF_DISKS: [&[u8]; 4] = [b"disk/", b"job/", b"node/", b"sweep"];

/// A row store that is written directly, because it does not belong to a Raft group yet.
pub trait RowsMut: Rows {
    /// Applies the changes of a batch.
    fn write(&mut self, batch: Batch) -> Result<(), RowsError>;
}

impl RowsMut for MemoryRows {
    fn write(&mut self, batch: Batch) -> Result<(), RowsError> {
        self.commit(&batch);
        Ok(())
    }
}

/// Removes all disks and placement groups from the rows, so that data is read from the bucket. `located` gives the
/// blobs of the extents that were uploaded after the rows were captured.
///
/// An extent that is not in the bucket keeps the ID of its group, so it counts as lost.
///
/// # Errors
/// The rows cannot be read or written, or an extent refers to an unknown object.
pub fn leave_disks(rows: &mut dyn RowsMut, located: &BTreeMap<ExtentId, BlobRef>) -> Result<(), RowsError> {
    attach_blobs(rows, located, |extent| Extent { group: ExtentRow::NO_GROUP, ..extent })?;
    let kinds = [kind::DISK, kind::GROUP, kind::CLOSED].map(|kind| keys::prefix(keys::CLUSTER, kind));
    for prefix in kinds.into_iter().chain(RECORDS_OF_DISKS.map(keys::record)) {
        rewrite(rows, &prefix, |_, _| Ok(Some(Write::Delete)))?;
    }
    Ok(())
}

/// Like [`leave_disks`], but the disks are intact: the result is a metadata backup of the recovery point.
///
/// # Errors
/// The rows cannot be read or written, or an extent refers to an unknown object.
pub fn keep_disks(rows: &mut dyn RowsMut, located: &BTreeMap<ExtentId, BlobRef>) -> Result<(), RowsError> {
    attach_blobs(rows, located, |extent| extent)
}

/// Points the `located` extents at their blobs, and applies `uploaded` to every extent that has a blob. The object rows
/// are newer than the extent rows, so their live bytes are counted again.
///
/// A stored blob that no extent refers to was uploaded after the extent rows were captured, and its data may have left
/// the disks since. It becomes open again, so that the leader reads its list of extents and attaches it before it can
/// become garbage.
fn attach_blobs(
    rows: &mut dyn RowsMut,
    located: &BTreeMap<ExtentId, BlobRef>,
    uploaded: fn(Extent) -> Extent,
) -> Result<(), RowsError> {
    crate::merge_partitions(rows)?;
    let mut live = BTreeMap::<ObjectId, u32>::new();
    for volume in cluster::volumes(rows)? {
        rewrite(rows, &keys::prefix(volume, kind::EXTENT), |key, value| {
            let extent: Extent = row::parse(key, value)?;
            let found = || located.get(&keys::extent_of(key)?).copied().filter(|_| !extent.is_vacated());
            let blob = extent.blob.or_else(found);
            Ok(blob.map(|blob| {
                let bytes = live.entry(blob.object).or_default();
                *bytes = bytes.saturating_add(extent.stored_len);
                Write::Put(row::value(&uploaded(Extent { blob: Some(blob), ..extent })))
            }))
        })?;
    }
    let since = now(rows)?;
    rewrite(rows, &keys::prefix(keys::CLUSTER, kind::OBJECT), |key, value| {
        let object: ObjectRow = row::parse(key, value)?;
        let object = match live.remove(&ObjectId(keys::last_u64(key))) {
            Some(live) => ObjectRow { state: ObjectState::Stored, live, ..object },
            None if object.state == ObjectState::Stored => {
                ObjectRow { state: ObjectState::Open, since, bytes: 0, live: 0, ..object }
            }
            None => return Ok(None),
        };
        Ok(Some(Write::Put(row::value(&object))))
    })?;
    if let Some(id) = live.keys().next() {
        return Err(RowsError(format!("extents refer to object {id}, which has no row")));
    }
    Ok(())
}

/// Calls `change` for each row with this prefix, and applies the writes that it returns, in batches.
fn rewrite(
    rows: &mut dyn RowsMut,
    prefix: &[u8],
    mut change: impl FnMut(&[u8], &[u8]) -> Result<Option<Write>, RowsError>,
) -> Result<(), RowsError> {
    let mut from = prefix.to_vec();
    loop {
        let mut found = Vec::new();
        rows.scan(&from, &keys::after(prefix), false, &mut |key, value| {
            found.push((key.to_vec(), value.to_vec()));
            found.len() < BATCH
        })?;
        let Some((last, _)) = found.last() else { return Ok(()) };
        from = [last, &[0][..]].concat();
        let mut batch = Batch::new();
        for (key, value) in found {
            batch.extend(change(&key, &value)?.map(|write| (key, write)));
        }
        let batch = crate::packing::account::settled(rows, batch)?;
        rows.write(batch)?;
    }
}

#[cfg(test)]
mod tests {
    use types::{Nanos, VolumeId};

    use super::*;
    use crate::bucket::object_key;

    #[test]
    fn a_blob_that_was_uploaded_after_the_cut_is_left_for_the_leader_to_attach() {
        let key = object_key(ObjectId::new(0, 11));
        let stored = ObjectRow {
            volume: VolumeId(2),
            state: ObjectState::Stored,
            since: Nanos(0),
            bytes: 90,
            live: 50,
        };
        for has_disks in [true, false] {
            let mut rows = MemoryRows::default();
            rows.commit(&Batch::from([(key.clone(), Write::Put(row::value(&stored)))]));
            let finish = if has_disks { keep_disks } else { leave_disks };
            finish(&mut rows, &BTreeMap::new()).unwrap();
            let open = ObjectRow { state: ObjectState::Open, bytes: 0, live: 0, ..stored };
            assert_eq!(row::get::<ObjectRow>(&rows, &key).unwrap(), Some(open));
        }
    }
}
