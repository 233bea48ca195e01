//! The bucket's counters in a cluster with several partitions.
//!
//! Partition 0 numbers all objects and recovery points. A blob's row is in its volume's partition, because it changes
//! together with the rows of its extents. The other partitions therefore need the counters too, and get them with
//! [`BucketChange::Follow`](crate::BucketChange::Follow).
//!
//! A backup does not capture all partitions at one instant, so partition 0 may have counted an object whose row the
//! backup lacks. Each partition therefore has a *floor*: it has already recorded all of its objects with a lower
//! number. A restored cluster examines the objects from the lowest floor on.

use alloc::vec;
use alloc::vec::Vec;
use types::{Errno, Feature, ObjectId};

use crate::bucket::{BucketCounters, Lookup, ObjectRow, ObjectState, counters_key, object_key};
use crate::keys::{self, KeyReader, kind};
use crate::level::has_feature;
use crate::overlay::Overlay;
use crate::query::Query;
use crate::row::{self, placement::Record};
use crate::rows::RowsError;
use crate::tx::Outcome;

impl BucketCounters {
    /// The later of two states of the counters.
    pub(super) fn at_least(self, other: BucketCounters) -> BucketCounters {
        match self.generation.cmp(&other.generation) {
            core::cmp::Ordering::Less => other,
            core::cmp::Ordering::Greater => self,
            core::cmp::Ordering::Equal => {
                BucketCounters { next: self.next.max(other.next), cuts: self.cuts.max(other.cuts), ..self }
            }
        }
    }

    /// Lowers the next object number to a partition's floor, because the partition's rows may lack the objects from
    /// there on.
    pub fn down_to(self, floor: ObjectId) -> BucketCounters {
        let known = floor.max(ObjectId::new(self.generation, 0));
        BucketCounters { next: known.min(ObjectId::new(self.generation, self.next)).number(), ..self }
    }

    /// The key and the value of the row that stores these counters.
    pub fn row(&self) -> (Vec<u8>, Vec<u8>) {
        (counters_key(), row::value(self))
    }
}

/// The key of the partition's floor row (`z`).
pub(super) fn floor_key() -> Vec<u8> {
    keys::prefix(keys::CLUSTER, kind::FLOOR)
}

/// Looks up the floor of a partition. It has none before its first `Follow` command.
pub fn lookup_floor() -> Lookup<Option<ObjectId>> {
    (Query::RowsAt { keys: vec![floor_key()] }, |rows| {
        rows.first().map(|(key, value)| row::parse::<u64>(key, value).map(ObjectId)).transpose()
    })
}

/// Looks up those of these objects that have a row.
pub fn lookup_objects(ids: &[ObjectId]) -> Lookup<Vec<(ObjectId, ObjectRow)>> {
    (Query::RowsAt { keys: ids.iter().copied().map(object_key).collect() }, |rows| {
        rows.iter().map(|(key, value)| Ok((ObjectId(keys::last_u64(key)), row::parse(key, value)?))).collect()
    })
}

/// Looks up the value of one of the placement driver's records.
pub fn lookup_record(key: &str) -> Lookup<Option<Vec<u8>>> {
    (Query::RowsAt { keys: vec![keys::record(key.as_bytes())] }, |rows| {
        rows.first().map(|(key, value)| Ok(row::parse::<Record>(key, value)?.value)).transpose()
    })
}

/// If the row belongs to a dead object, updates it so that the object is kept for the recovery points up to `cut`.
///
/// # Errors
/// The row is damaged.
pub fn postpone_death(key: &[u8], value: &mut Vec<u8>, cut: u64) -> Result<(), RowsError> {
    if matches!(KeyReader::open(key), Some((keys::CLUSTER, kind::OBJECT, _)))
        && let object @ ObjectRow { state: ObjectState::Dead(died), .. } =
            row::parse::<ObjectRow>(key, value)?
    {
        *value = row::value(&ObjectRow { state: ObjectState::Dead(died.max(cut)), ..object });
    }
    Ok(())
}

pub(crate) fn follow(over: &mut Overlay<'_>, known: BucketCounters, main: BucketCounters) -> Outcome<()> {
    if !has_feature(over, Feature::BucketEverywhere)? {
        return Err(Errno::EOPNOTSUPP.into());
    }
    let floor = row::get::<u64>(over, &floor_key())?.unwrap_or(0);
    over.put(floor_key(), row::value(&floor.max(ObjectId::new(main.generation, main.next).0)));
    over.put(counters_key(), row::value(&known.at_least(main)));
    Ok(())
}
