//! Divides the rows of a cluster with one partition among several. It is the inverse of [`Combined`](super::combined::Combined).

use alloc::format;
use alloc::vec::Vec;
use types::VolumeId;

use super::combined::start_of;
use super::{PARTITIONS_MAX, Partitions};
use crate::backup_plans::PlanId;
use crate::bucket::ObjectRow;
use crate::bucket::rebuild::RowsMut;
use crate::describe::key_text;
use crate::keys::kind::ClusterKind;
use crate::keys::{self, KeyReader, NAMESPACE_TABLE};
use crate::replication::Replication;
use crate::row;
use crate::row::cluster::VolumeName;
use crate::rows::{Batch, Rows, RowsError, Write};

/// The bytes of keys and values that are written at a time.
const BATCH_BYTES: usize = 1 << 20;

/// The partitions that get a cluster-wide row.
enum Home {
    /// Partition 0.
    Main,
    /// Each gets a copy.
    All,
    /// The partition of this volume.
    With(VolumeId),
}

fn home(key: &[u8], value: &[u8]) -> Result<Home, RowsError> {
    let unexpected = || RowsError(format!("row {} belongs to no partition", key_text(key)));
    let (_, letter, mut rest) = KeyReader::open(key).ok_or_else(unexpected)?;
    let with = |volume: Option<VolumeId>| volume.map(Home::With).ok_or_else(unexpected);
    match ClusterKind::of(letter).ok_or_else(unexpected)? {
        ClusterKind::Disk
        | ClusterKind::Group
        | ClusterKind::Closed
        | ClusterKind::Record
        | ClusterKind::Covered => Ok(Home::Main),
        ClusterKind::Clock
        | ClusterKind::Counters
        | ClusterKind::Node
        | ClusterKind::Restored
        | ClusterKind::Level
        | ClusterKind::Layout
        | ClusterKind::Bucket
        | ClusterKind::Floor => Ok(Home::All),
        ClusterKind::Name => Ok(Home::With(row::parse::<VolumeName>(key, value)?.volume)),
        // An object with metadata has volume 0, which is in partition 0.
        ClusterKind::Object => Ok(Home::With(row::parse::<ObjectRow>(key, value)?.volume)),
        ClusterKind::Reclaimable => with(rest.u32().map(VolumeId)),
        ClusterKind::Replication => with(row::parse::<Replication>(key, value)?.volumes.first().copied()),
        ClusterKind::BackupPlan => with(PlanId::of_suffix(rest.rest()).map(|plan| plan.home)),
        // A restore has removed these.
        ClusterKind::Backup | ClusterKind::Partitions | ClusterKind::OfPartition => Err(unexpected()),
    }
}

/// Writes the rows of partition `own` into an empty store. `rows` are those of a restored cluster with one partition, which
/// is to have `count`, with [`Partitions::first`] at `first`.
///
/// # Errors
/// The rows cannot be read or written, or one of them belongs to none of these partitions.
pub fn extract_partition(
    rows: &dyn Rows,
    first: VolumeId,
    count: u8,
    own: u8,
    into: &mut dyn RowsMut,
) -> Result<(), RowsError> {
    if !(2..=PARTITIONS_MAX).contains(&count) || own >= count {
        return Err(RowsError(format!("there is no partition {own} of {count}")));
    }
    let division = Partitions { own: 0, count, wanted: count, first };
    let has = |key: &[u8], value: &[u8]| {
        home(key, value).map(|home| match home {
            Home::Main => own == 0,
            Home::All => true,
            Home::With(volume) => division.of(volume) == own,
        })
    };
    copy(rows, keys::CLUSTER, &has, into)?;
    let mut last = keys::CLUSTER;
    while let Some(volume) = volume_after(rows, last)? {
        let home = division.home(volume);
        if home >= count {
            return Err(RowsError(format!(
                "volume {volume} is in partition {home}, but there are only {count}"
            )));
        }
        if home == own {
            copy(rows, volume, &|_, _| Ok(true), into)?;
        }
        last = volume;
    }
    let stored = if own == 0 { division } else { Partitions { own, first, ..Partitions::ONE } };
    into.write(Batch::from([(super::key(), Write::Put(row::value(&stored)))]))
}

/// The next volume that has a row.
fn volume_after(rows: &dyn Rows, volume: VolumeId) -> Result<Option<VolumeId>, RowsError> {
    let (from, to, mut next) = (keys::after(&start_of(volume)), [NAMESPACE_TABLE + 1], None);
    if from.as_slice() < to.as_slice() {
        rows.scan(&from, &to, false, &mut |key, _| {
            next = KeyReader::open(key).map(|(volume, ..)| volume);
            false
        })?;
    }
    Ok(next)
}

type Filter<'a> = &'a dyn Fn(&[u8], &[u8]) -> Result<bool, RowsError>;

/// Copies those rows of a volume that `is_wanted` selects.
fn copy(
    rows: &dyn Rows,
    volume: VolumeId,
    is_wanted: Filter<'_>,
    into: &mut dyn RowsMut,
) -> Result<(), RowsError> {
    let (mut batch, mut bytes, mut outcome) = (Vec::new(), 0, Ok(()));
    let from = start_of(volume);
    rows.scan(&from, &keys::after(&from), false, &mut |key, value| {
        match is_wanted(key, value) {
            Ok(true) => {
                bytes += key.len() + value.len();
                batch.push((key.to_vec(), Write::Put(value.to_vec())));
            }
            Ok(false) => {}
            Err(error) => outcome = Err(error),
        }
        if bytes >= BATCH_BYTES {
            bytes = 0;
            outcome = into.write(core::mem::take(&mut batch));
        }
        outcome.is_ok()
    })?;
    outcome?;
    if batch.is_empty() { Ok(()) } else { into.write(batch) }
}
