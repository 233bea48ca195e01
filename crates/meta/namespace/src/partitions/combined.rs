//! Presents the rows of all partitions as those of a cluster with a single partition.
//!
//! Each volume's rows are in exactly one partition. The cluster-wide rows are those of partition 0, merged with the
//! volume names and counters of the others.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use types::VolumeId;

use crate::backups::rows::{Totals, totals_key};
use crate::bucket::BucketCounters;
use crate::keys::{self, KeyReader, NAMESPACE_TABLE, kind};
use crate::merged::Merged;
use crate::row;
use crate::row::cluster::{Clock, Counters, Node, VolumeName};
use crate::row::placement::OpenLayout;
use crate::rows::{Batch, Rows, RowsError, Write};
use crate::wire::Wire;

/// Merges the values that partitions have under one key. `known` is the result for the lower partitions, and `value` is
/// the row of `partition`. Returns `None` if the combined rows omit the key.
///
/// # Errors
/// A value cannot be decoded.
pub fn combine_row(
    key: &[u8],
    known: Option<Vec<u8>>,
    partition: usize,
    value: Vec<u8>,
) -> Result<Option<Vec<u8>>, RowsError> {
    fn higher<T: Wire, K: Ord>(
        key: &[u8],
        [one, other]: [Vec<u8>; 2],
        by: fn(T) -> K,
    ) -> Result<Vec<u8>, RowsError> {
        Ok(if by(row::parse(key, &other)?) > by(row::parse(key, &one)?) { other } else { one })
    }

    let Some((keys::CLUSTER, kind, _)) = KeyReader::open(key) else { return Ok(known.or(Some(value))) };
    Ok(match (kind, known) {
        (kind::PARTITIONS, _) => None,
        (kind::RESTORED, known) if partition > 0 => known,
        (_, None) => Some(value),
        (kind::CLOCK, Some(known)) => Some(higher(key, [known, value], |row: Clock| row.last)?),
        (kind::NODE, Some(known)) => Some(higher(key, [known, value], |row: Node| row.incarnation)?),
        (kind::LAYOUT, Some(known)) => Some(higher(key, [known, value], |row: OpenLayout| row.layout)?),
        (kind::BUCKET, Some(known)) => {
            Some(row::value(&row::parse::<BucketCounters>(key, &known)?.at_least(row::parse(key, &value)?)))
        }
        (kind::FLOOR, Some(known)) => Some(higher(key, [known, value], core::cmp::Reverse::<u64>)?),
        // Partitions are not read at the same instant, so two can have a name that was just reused. The higher volume
        // ID wins.
        (kind::NAME, Some(known)) => Some(higher(key, [known, value], |row: VolumeName| row.volume)?),
        (kind::COUNTERS, Some(known)) => {
            let (known, other): (Counters, Counters) = (row::parse(key, &known)?, row::parse(key, &value)?);
            Some(row::value(&Counters { volume: known.volume.max(other.volume), ..known }))
        }
        (kind::BACKUP, Some(known)) if key == totals_key() => {
            let (known, other): (Totals, Totals) = (row::parse(key, &known)?, row::parse(key, &value)?);
            Some(row::value(&Totals { bytes: known.bytes.saturating_add(other.bytes), ..known }))
        }
        (_, known) => known,
    })
}

/// The change that makes the rows of partition 0 those of a cluster without other partitions.
pub fn forget_partitions() -> Batch {
    alloc::vec![(super::key(), Write::Delete)]
}

/// A combined view of the rows of several partitions, which must not change while it exists.
pub struct Combined<R> {
    /// The rows of each partition, by partition number.
    parts: Vec<R>,
    division: super::Partitions,
    /// The changes that merging the other partitions makes to the cluster-wide rows of partition 0.
    cluster: BTreeMap<Vec<u8>, Write>,
}

/// The first key of a volume's rows.
pub(super) fn start_of(volume: VolumeId) -> Vec<u8> {
    [&[NAMESPACE_TABLE][..], &volume.0.to_be_bytes()].concat()
}

impl<R: Rows> Combined<R> {
    /// Combines partition 0 with the other partitions, whose rows `open` returns by number.
    ///
    /// # Errors
    /// Those of `open`; rows that cannot be read, or that belong to another partition than their number says.
    pub fn open<E: From<RowsError>>(
        main: R,
        mut open: impl FnMut(u8) -> Result<R, E>,
    ) -> Result<Combined<R>, E> {
        let division = super::partitions(&main)?;
        let (mut parts, mut cluster) = (alloc::vec![main], BTreeMap::new());
        if division != super::Partitions::ONE {
            cluster.extend(forget_partitions());
        }
        for number in 1..division.count {
            let (part, mut rows) = (open(number)?, Vec::new());
            if super::partitions(&part)?.own != number {
                let why = alloc::format!("this replica does not have the rows of partition {number}");
                return Err(RowsError(why).into());
            }
            part.scan(&start_of(keys::CLUSTER), &start_of(VolumeId(1)), false, &mut |key, value| {
                rows.push((key.to_vec(), value.to_vec()));
                true
            })?;
            for (key, value) in rows {
                let known = Merged { stored: &parts[0], changes: &cluster }.get(&key)?;
                let combined = combine_row(&key, known, number.into(), value)?;
                cluster.insert(key, combined.map_or(Write::Delete, Write::Put));
            }
            parts.push(part);
        }
        Ok(Combined { parts, division, cluster })
    }

    /// The rows of partition 0.
    pub fn main(&self) -> &R {
        &self.parts[0]
    }

    /// Runs `read` on the rows of the partition that stores this volume.
    fn with<T>(&self, volume: VolumeId, read: impl FnOnce(&dyn Rows) -> T) -> T {
        match volume {
            keys::CLUSTER => read(&Merged { stored: self.main(), changes: &self.cluster }),
            volume => read(&self.parts[usize::from(self.division.of(volume))]),
        }
    }

    /// The first volume with a row in `from..to` in any partition, or the last if `backward`.
    fn next_volume(&self, from: &[u8], to: &[u8], backward: bool) -> Result<Option<VolumeId>, RowsError> {
        let mut found = Vec::new();
        for part in &self.parts {
            part.scan(from, to, backward, &mut |key, _| {
                found.extend(KeyReader::open(key).map(|(volume, ..)| volume));
                false
            })?;
        }
        Ok(if backward { found.into_iter().max() } else { found.into_iter().min() })
    }
}

fn volume_of(key: &[u8]) -> VolumeId {
    KeyReader::open(key).map_or(keys::CLUSTER, |(volume, ..)| volume)
}

impl<R: Rows> Rows for Combined<R> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        self.with(volume_of(key), |rows| rows.get(key))
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        backward: bool,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), RowsError> {
        if self.parts.len() == 1 {
            return self.with(keys::CLUSTER, |rows| rows.scan(from, to, backward, each));
        }
        let (mut from, mut to, mut goes_on) = (from.max(&[NAMESPACE_TABLE][..]).to_vec(), to.to_vec(), true);
        while goes_on && from < to {
            let own = start_of(volume_of(&from));
            let is_one_volume = from.starts_with(&own) && to <= keys::after(&own);
            let volume =
                if is_one_volume { Some(volume_of(&from)) } else { self.next_volume(&from, &to, backward)? };
            let Some(volume) = volume else { break };
            let start = start_of(volume);
            let (start, end) = (start.clone().max(from.clone()), keys::after(&start).min(to.clone()));
            self.with(volume, |rows| {
                rows.scan(&start, &end, backward, &mut |key, value| {
                    goes_on = each(key, value);
                    goes_on
                })
            })?;
            if backward {
                to = start;
            } else {
                from = end;
            }
        }
        Ok(())
    }
}
