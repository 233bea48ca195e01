//! Stores the rows of all partitions in one recovery point.
//!
//! A recovery point is a backup plus the row changes since, and each change must be applicable on its own. Most keys
//! exist in only one partition, and are stored unchanged. Keys that several partitions can have, such as the clock or a
//! volume's name, are kept apart: the row of a partition other than 0 gets a key of kind `y` with that partition's
//! number. [`merge_partitions`] combines them on restore.

use alloc::format;
use alloc::vec::Vec;
use types::{ObjectId, VolumeId};

use super::combined::{combine_row, start_of};
use super::objects::floor_key;
use crate::backups::rows::class;
use crate::bucket::rebuild::RowsMut;
use crate::bucket::{BucketCounters, counters_key};
use crate::cluster::VOLUME_NAME_MAX;
use crate::keys::{self, KeyReader, NAMESPACE_TABLE, kind};
use crate::overlay::Overlay;
use crate::row;
use crate::row::cluster::VolumeName;
use crate::row::volume::Volume;
use crate::rows::{Batch, Rows, RowsError, Write};

/// The number of rows to read at a time.
const PAGE: usize = 4_096;

/// The partition that stores a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyHome {
    /// The partition of this volume.
    Volume(VolumeId),
    /// Partition 0. The others may have a row of their own under the same key.
    Main,
    /// Any partition, but at most one.
    Any,
}

impl KeyHome {
    /// Classifies a key. For the first key of a range, the result applies to all keys of the same kind.
    pub fn of(key: &[u8]) -> KeyHome {
        match KeyReader::open(key) {
            Some((volume, ..)) if volume != keys::CLUSTER => KeyHome::Volume(volume),
            _ if is_unique(key) => KeyHome::Any,
            _ => KeyHome::Main,
        }
    }
}

/// Whether at most one partition can have this key.
fn is_unique(key: &[u8]) -> bool {
    match KeyReader::open(key) {
        Some((keys::CLUSTER, kind::BACKUP, mut rest)) => {
            matches!(rest.byte(), Some(class::MARK | class::HOLD))
        }
        Some((keys::CLUSTER, kind, _)) => matches!(kind, kind::OBJECT | kind::RECLAIMABLE),
        Some(_) | None => true,
    }
}

/// The key under which a recovery point stores a partition's row, or `None` if it keeps its own key.
pub fn key_in_point(partition: u8, key: &[u8]) -> Option<Vec<u8>> {
    (partition > 0 && !is_unique(key))
        .then(|| keys::with(keys::CLUSTER, kind::OF_PARTITION, &[&[partition], &key[keys::PREFIX - 1..]]))
}

/// The inverse of [`key_in_point`].
pub(crate) fn original(key: &[u8]) -> Option<(u8, Vec<u8>)> {
    let (keys::CLUSTER, kind::OF_PARTITION, mut rest) = KeyReader::open(key)? else { return None };
    Some((rest.byte()?, [&start_of(keys::CLUSTER)[..], rest.rest()].concat()))
}

/// Turns the rows of a recovery point or a backup into those of a cluster with one partition. It can be repeated.
///
/// The row of the [partitions](super::partitions) stays only if those other than 0 are missing, as in the recovery points that are
/// made below feature level 2.
///
/// # Errors
/// The rows cannot be read or written.
pub fn merge_partitions(rows: &mut dyn RowsMut) -> Result<(), RowsError> {
    let prefix = keys::prefix(keys::CLUSTER, kind::OF_PARTITION);
    let (mut from, end) = (prefix.clone(), keys::after(&prefix));
    loop {
        let mut found = Vec::new();
        rows.scan(&from, &end, false, &mut |key, value| {
            found.push((key.to_vec(), value.to_vec()));
            found.len() < PAGE
        })?;
        let Some((last, _)) = found.last() else { break };
        from.clone_from(last);
        let mut over = Overlay::once(rows);
        for (kept_apart, value) in found {
            let (partition, key) =
                original(&kept_apart).ok_or_else(|| RowsError("a row names no partition".into()))?;
            match combine_row(&key, over.get(&key)?, partition.into(), value)? {
                Some(value) => over.put(key, value),
                None => over.delete(key),
            }
            over.delete(kept_apart);
        }
        let batch = over.into_batch();
        rows.write(batch)?;
    }
    if let Some(floor) = row::get::<u64>(rows, &floor_key())? {
        let counters = row::get::<BucketCounters>(rows, &counters_key())?.unwrap_or_default();
        let (key, value) = counters.down_to(ObjectId(floor)).row();
        rows.write(Batch::from([(key, Write::Put(value)), (floor_key(), Write::Delete)]))?;
    }
    name_all_volumes(rows)
}

/// Renames each volume whose name row points to another volume to `NAME-ID`, since it would otherwise be invisible.
/// This happens if a name was reused between the reads of two partitions.
fn name_all_volumes(rows: &mut dyn RowsMut) -> Result<(), RowsError> {
    let mut from = start_of(VolumeId(1));
    loop {
        let mut next = None;
        rows.scan(&from, &[NAMESPACE_TABLE + 1], false, &mut |key, _| {
            next = KeyReader::open(key).map(|(volume, ..)| volume);
            false
        })?;
        let Some(id) = next else { return Ok(()) };
        from = keys::after(&start_of(id));
        let Some(volume) = row::get::<Volume>(rows, &keys::volume(id))? else { continue };
        let holder = row::get::<VolumeName>(rows, &keys::volume_name(&volume.name))?;
        if holder.is_some_and(|holder| holder.volume != id) {
            let name = free_name(rows, &volume.name, id)?;
            let named = (keys::volume_name(&name), Write::Put(row::value(&VolumeName { volume: id })));
            let renamed = (keys::volume(id), Write::Put(row::value(&Volume { name, ..volume })));
            rows.write(Batch::from([named, renamed]))?;
        }
    }
}

fn free_name(rows: &dyn Rows, taken: &[u8], id: VolumeId) -> Result<Vec<u8>, RowsError> {
    let mut number = u64::from(id.0);
    loop {
        let suffix = format!("-{number}");
        let name = [&taken[..taken.len().min(VOLUME_NAME_MAX - suffix.len())], suffix.as_bytes()].concat();
        if rows.get(&keys::volume_name(&name))?.is_none() {
            return Ok(name);
        }
        number += 1;
    }
}
