//! The metadata about the bucket: its objects, and which extents they hold.
//!
//! An object has a row before its PUT is sent, and keeps it until its DELETE has succeeded, so the bucket is never listed.

pub(crate) mod change;
pub(crate) mod rebuild;

use alloc::vec;
use alloc::vec::Vec;
use types::{ExtentId, Nanos, ObjectId, VolumeId};

use crate::keys::{self, KeyReader, kind};
use crate::query::{ExtentRow, Query};
use crate::row::{self, data::Extent};
use crate::rows::{Batch, RowsError, Write};
use crate::wire::{wire_enum, wire_struct};

/// The counters that number the bucket's objects and recovery points (row kind `u`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct BucketCounters {
    /// The generation that the counters belong to. They restart at 0 in each generation.
    pub generation: u32,
    /// The next object number. No object of this generation has this number or a higher one.
    pub next: u32,
    /// The number of recovery points that were begun in this generation.
    pub cuts: u32,
}
wire_struct!(BucketCounters { generation, next, cuts });

impl BucketCounters {
    /// The number of the latest recovery point, which rises across generations.
    pub fn cut(&self) -> u64 {
        u64::from(self.generation) << 32 | u64::from(self.cuts)
    }
}

/// The lifecycle state of an object.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ObjectState {
    /// No extent refers to the object, because it is being uploaded or holds metadata. Only the leader knows whether it
    /// is still needed.
    Open,
    /// Extents refer to it.
    Stored,
    /// Nothing current refers to the object, but the recovery points up to this number may.
    Dead(u64),
}
wire_enum!(ObjectState {
    0 => Open,
    1 => Stored,
    2 => Dead(cut),
});

/// The row of an object in the bucket (row kind `o`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ObjectRow {
    /// The volume whose extents it holds; 0 for metadata, or if that is unknown.
    pub volume: VolumeId,
    /// Its state.
    pub state: ObjectState,
    /// When it entered that state.
    pub since: Nanos,
    /// Its size, once it is stored.
    pub bytes: u32,
    /// The stored bytes of the extents that refer to it.
    pub live: u32,
}
wire_struct!(ObjectRow { volume, state, since, bytes, live });

pub(crate) fn counters_key() -> Vec<u8> {
    keys::prefix(keys::CLUSTER, kind::BUCKET)
}

pub(crate) fn object_key(id: ObjectId) -> Vec<u8> {
    keys::with(keys::CLUSTER, kind::OBJECT, &[&id.0.to_be_bytes()])
}

fn covered_key(volume: VolumeId) -> Vec<u8> {
    keys::with(keys::CLUSTER, kind::COVERED, &[&volume.0.to_be_bytes()])
}

type Found = [(Vec<u8>, Vec<u8>)];

/// A query, paired with the function that decodes the rows of its answer.
pub type Lookup<T> = (Query, fn(&Found) -> Result<T, RowsError>);

/// Looks up the counters.
pub fn bucket_counters() -> Lookup<BucketCounters> {
    let parse = |rows: &Found| {
        rows.first().map_or(Ok(BucketCounters::default()), |(key, value)| row::parse(key, value))
    };
    (Query::RowsAt { keys: vec![counters_key()] }, parse)
}

/// Looks up at most `max` objects from `first` on.
pub fn objects_from(first: ObjectId, max: u32) -> Lookup<Vec<(ObjectId, ObjectRow)>> {
    let to = keys::after(&keys::prefix(keys::CLUSTER, kind::OBJECT));
    let parse = |rows: &Found| {
        rows.iter().map(|(key, value)| Ok((ObjectId(keys::last_u64(key)), row::parse(key, value)?))).collect()
    };
    (Query::Rows { from: object_key(first), to, max }, parse)
}

/// Looks up the volumes whose data must be uploaded before a recovery point is complete.
pub fn covered_volumes() -> Lookup<Vec<VolumeId>> {
    let from = keys::prefix(keys::CLUSTER, kind::COVERED);
    let parse = |rows: &Found| {
        Ok(rows
            .iter()
            .filter_map(|(key, _)| Some(VolumeId(u32::from_be_bytes(*key.last_chunk()?))))
            .collect())
    };
    (Query::Rows { to: keys::after(&from), from, max: u32::MAX }, parse)
}

/// Looks up those of these extents that have a row, each with whether it is alive.
pub fn stored_extents(ids: impl Iterator<Item = ExtentId>) -> Lookup<Vec<(ExtentRow, bool)>> {
    let parse = |rows: &Found| {
        let extents = rows
            .iter()
            .filter_map(|(key, value)| Some((keys::extent_of(key)?, row::parse::<Extent>(key, value))));
        extents.map(|(id, extent)| extent.map(|extent| (extent.row(id), extent.is_stored()))).collect()
    };
    (Query::RowsAt { keys: ids.map(keys::extent).collect() }, parse)
}

/// The number of the latest recovery point, if `batch` writes the bucket's counters.
pub fn cut_of(batch: &Batch) -> Option<u64> {
    let is_counters = |key: &[u8]| matches!(KeyReader::open(key), Some((keys::CLUSTER, kind::BUCKET, _)));
    match batch.iter().find(|(key, _)| is_counters(key))? {
        (_, Write::Put(value)) => row::body::<BucketCounters>(value).ok().map(|counters| counters.cut()),
        (_, Write::Delete) => None,
    }
}

/// The prefixes of records that need no recovery point: a rebuild drops them, they hold only progress, or a running
/// process reports them again.
const TRANSIENT_RECORDS: [&[u8]; 7] =
    [b"backup/", b"bucket/", b"client/", b"device/", b"job/", b"scrub/progress", b"sweep"];

/// What a row write means for the copy of the metadata in the bucket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RowChange {
    /// An extent row was written. The flag says whether the extent is alive.
    Extent(ExtentRow, bool),
    /// An extent's row is gone.
    ExtentDropped(ExtentId),
    /// Recovery points start or stop waiting for this volume's data.
    Coverage(VolumeId),
    /// The row of an object, or the bucket's counters.
    Objects,
    /// Any other row that a rebuild from the bucket must restore, such as a file, a setting or a revocation.
    Content,
    /// A row that a rebuild discards or does not need, such as a session. Its change does not start a recovery point.
    Transient,
}

impl RowChange {
    /// Classifies one write of a batch. Kinds that are not listed count as `Content`, so that a new kind is never left
    /// out of the bucket.
    pub fn of(key: &[u8], write: &Write) -> RowChange {
        match KeyReader::open(key).map(|(volume, kind, _)| (volume == keys::CLUSTER, kind)) {
            Some((true, kind::OBJECT | kind::BUCKET | kind::FLOOR)) => RowChange::Objects,
            Some((true, kind::OF_PARTITION)) => crate::partitions::points::original(key)
                .map_or(RowChange::Content, |(_, key)| RowChange::of(&key, write)),
            Some((true, kind::COVERED)) => key
                .last_chunk()
                .map_or(RowChange::Content, |id| RowChange::Coverage(VolumeId(u32::from_be_bytes(*id)))),
            Some((true, kind::RECORD))
                if TRANSIENT_RECORDS.iter().any(|name| key[keys::PREFIX..].starts_with(name)) =>
            {
                RowChange::Transient
            }
            // These rows need no recovery point: nodes register again, the sweep raises the layout number even in an
            // idle cluster, and a restore ends the protection of backups.
            None
            | Some(
                (true, kind::CLOCK | kind::NODE | kind::LAYOUT | kind::BACKUP)
                | (false, kind::SESSION | kind::SLOT | kind::LOCK | kind::FENCED | kind::LEASE_SCOPE),
            ) => RowChange::Transient,
            Some((false, kind::EXTENT)) => match (keys::extent_of(key), write) {
                (Some(id), Write::Delete) => RowChange::ExtentDropped(id),
                (Some(id), Write::Put(value)) => row::body::<Extent>(value)
                    .map_or(RowChange::Content, |extent| {
                        RowChange::Extent(extent.row(id), extent.is_stored())
                    }),
                (None, _) => RowChange::Content,
            },
            Some(_) => RowChange::Content,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whatever_a_rebuild_must_not_forget_is_content() {
        let of = |key: Vec<u8>| RowChange::of(&key, &Write::Delete);
        let kept =
            "member/n enrolled/n/agent token/1 ca client-zone/n node/n disk/1 rate-limit scrub/settings new";
        for name in kept.split(' ') {
            assert_eq!(of(keys::record(name.as_bytes())), RowChange::Content, "{name}");
        }
        for kind in *b"bcdfghprvx" {
            assert_eq!(of(keys::prefix(keys::CLUSTER, kind)), RowChange::Content, "{}", kind as char);
        }
        for key in [keys::clock(), keys::layout(), keys::record(b"client/n"), keys::record(b"scrub/progress")]
        {
            assert_eq!(of(key), RowChange::Transient);
        }
    }
}
