//! Checks snapshots and clones: the catalog, the content of each snapshot, and the extents that they share.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use super::data::AnyBody;
use super::extents::References;
use super::{Check, Fault};
use crate::footprint;
use crate::keys::{self, KeyReader, class, kind};
use crate::row;
use crate::row::data::{Map, MapData};
use crate::row::reclaim::{DeadSession, SessionPhase};
use crate::row::snapshot::{Lineage, Pruning, Snapshot};
use crate::row::volume::AttributeBytes;
use crate::rows::{Rows, RowsError};
use crate::snapshots::answer::descendants;
use crate::snapshots::keys::{entry, is_versioned, local};
use crate::snapshots::layered::Layered;
use crate::snapshots::{self, Retention, SnapshotId, Trashed, catalog};

impl Check<'_> {
    /// Checks the catalog rows. Returns the volume's lineage, and whether the volume is in the trash.
    pub(super) fn catalog(&mut self) -> Result<(Option<Lineage>, bool), RowsError> {
        let (mut lineage, mut is_trashed, mut failure) = (None, false, None);
        self.each(kind::CATALOG, |check, key, _: AnyBody| {
            let read = match key[keys::PREFIX] {
                entry::LINEAGE => check.one(key).map(|row| lineage = row),
                entry::SNAPSHOT => check.one::<Snapshot>(key).map(drop),
                entry::PRUNING => check.one::<Pruning>(key).map(drop),
                entry::RETENTION => check.one::<Retention>(key).map(drop),
                entry::REPLICATED => check.membership(key),
                entry::PLANNED => check.plan_membership(key),
                _ => check.one::<Trashed>(key).map(|row| is_trashed = row.is_some()),
            };
            failure = failure.take().or(read.err());
        })?;
        failure.map_or(Ok((lineage, is_trashed)), Err)
    }

    /// Checks that the snapshots agree with the lineage row and with their clones, and that each is a consistent
    /// volume.
    pub(super) fn snapshots(&mut self, lineage: &Lineage) -> Result<(), RowsError> {
        let (rows, id) = (self.rows, self.id);
        let (key, all) = (snapshots::keys::catalog(id, entry::LINEAGE), catalog::snapshots(rows, id)?);
        self.compare(&key, "the oldest snapshot", lineage.oldest, all.first().map_or(0, |first| first.0));
        self.compare(&key, "the newest snapshot", lineage.newest, all.last().map_or(0, |last| last.0));
        if lineage.newest >= lineage.next {
            self.problem(&key, Fault::NumberAhead);
        }
        if let Some(origin) = lineage.origin()
            && rows.get(&snapshots::keys::snapshot(origin))?.is_none()
        {
            self.problem(&key, Fault::NoSource);
        }
        let mut clones = BTreeMap::<SnapshotId, u64>::new();
        for clone in descendants(rows, id)? {
            let origin = catalog::known_lineage(rows, clone)?.origin();
            origin.into_iter().for_each(|origin| *clones.entry(origin).or_default() += 1);
        }
        self.history(lineage, &all.iter().map(|(number, _)| *number).collect::<Vec<_>>())?;
        for (number, snapshot) in &all {
            let snapshot_id = SnapshotId { volume: id, number: *number };
            let counted = clones.get(&snapshot_id).copied().unwrap_or(0);
            self.compare(&snapshots::keys::snapshot(snapshot_id), "clones", snapshot.clones.into(), counted);
            let frozen = Frozen::new(Layered::at(rows, id, lineage, *number)?, snapshot_id, snapshot);
            let first = self.problems.len();
            self.through(&frozen, |check| check.files(&snapshot.volume, false).map(drop))?;
            for problem in &mut self.problems[first..] {
                problem.row = format!("{} in snapshot {}", problem.row, snapshot.name.escape_ascii());
            }
        }
        Ok(())
    }

    /// Counts the references to this volume's extents from all stored map rows, current and old, of the volume and its
    /// clones.
    pub(super) fn shared_references(&mut self, lineage: Option<&Lineage>) -> Result<References, RowsError> {
        let (rows, id) = (self.rows, self.id);
        let (mut references, mut foreign) = (self.no_references()?, BTreeMap::new());
        for volume in descendants(rows, id)?.into_iter().chain([id]) {
            for prefix in
                [keys::prefix(volume, kind::MAP), keys::with(volume, kind::HISTORY, &[&[kind::MAP]])]
            {
                // Tombstones are skipped here, and other rows that cannot be read are reported elsewhere.
                rows.scan(&prefix, &keys::after(&prefix), false, &mut |key, value| {
                    if let Ok(Map { len, data: MapData::Extent { id: extent, offset }, .. }) =
                        row::body(value)
                    {
                        if extent.volume == id {
                            references.add(extent, offset, len);
                        } else if volume == id {
                            foreign.entry(extent.volume).or_insert_with(|| (key.to_vec(), extent));
                        }
                    }
                    true
                })?;
            }
        }
        // For extents of other volumes, only check that the owner is an ancestor. The ancestor's own check counts the
        // references.
        for (owner, (key, extent)) in foreign {
            if lineage.is_none_or(|lineage| !lineage.ancestors.contains(&owner))
                || rows.get(&keys::volume(owner))?.is_none()
            {
                self.problem(&key, Fault::NoExtent(extent));
            }
        }
        Ok(references)
    }
}

/// Presents a snapshot as a complete volume: its versioned rows, plus the few other rows that a new clone of it would
/// get.
struct Frozen<'a> {
    versioned: Layered<'a>,
    others: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl<'a> Frozen<'a> {
    fn new(versioned: Layered<'a>, id: SnapshotId, snapshot: &Snapshot) -> Frozen<'a> {
        let closed = row::value(&DeadSession { phase: SessionPhase::Pinned, cursor: 0 });
        let sessions = snapshot
            .sessions
            .iter()
            .map(|session| (keys::reclaim(id.volume, class::SESSION, session.0), closed.clone()));
        let attributes =
            (footprint::key(id.volume), row::value(&AttributeBytes { bytes: snapshot.attribute_bytes }));
        Frozen { versioned, others: sessions.chain([attributes]).collect() }
    }
}

impl Rows for Frozen<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        if is_versioned(local(key)) { self.versioned.get(key) } else { Rows::get(&self.others, key) }
    }

    /// Returns the unversioned rows first, out of key order. The checks of those kinds do not depend on the order.
    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        backward: bool,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), RowsError> {
        self.others.scan(from, to, backward, each)?;
        match KeyReader::open(from) {
            Some((_, kind, _)) if snapshots::keys::VERSIONED.contains(&kind) => {
                self.versioned
                    .scan(from, to, backward, &mut |key, value| !is_versioned(local(key)) || each(key, value))
            }
            _ => Ok(()),
        }
    }
}
