//! Checks the old versions of rows against the snapshots and the change index.
//!
//! The index has another order than the versions, and either may have hundreds of millions of rows. So the two are compared
//! by a checksum that does not depend on the order. Only if it differs is each row looked up, to name the faulty ones.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::hash::Hasher;
use siphasher::sip128::{Hasher128, SipHasher13};

use super::scan::Keys;
use super::table::keep_lowest;
use super::{Check, Fault};
use crate::keys::{self, kind};
use crate::row::snapshot::Lineage;
use crate::row::{self, Empty};
use crate::rows::RowsError;
use crate::snapshots::catalog;
use crate::snapshots::keys::{
    VERSIONED, in_volume, indexed, is_versioned, local, of_indexed, of_version, version,
};
use crate::snapshots::layered::TOMBSTONE;

fn hash(key: &[u8]) -> u128 {
    let mut hasher = SipHasher13::new();
    hasher.write(key);
    hasher.finish128().as_u128()
}

/// Whether a birth or a death with this snapshot number has an index entry.
fn is_indexed(lineage: &Lineage, number: u64) -> bool {
    lineage.oldest > 0 && number > lineage.oldest
}

/// The local key, the birth and the death of a history row, if it is a version.
fn life_of<'a>(key: &'a [u8], value: &[u8]) -> Option<(&'a [u8], u64, u64)> {
    let (local, died) = of_version(key).filter(|(local, _)| is_versioned(local) && value != TOMBSTONE)?;
    Some((local, row::born(value), died))
}

/// Called with the key of an index entry.
type EachEntry<'a, C> = &'a mut dyn FnMut(&mut C, Vec<u8>) -> Result<(), RowsError>;

impl Check<'_> {
    /// Checks that each old row version belongs to a snapshot and is in the change index, and that the index has no
    /// other entries. `numbers` are those of the snapshots, in ascending order.
    pub(super) fn history(&mut self, lineage: &Lineage, numbers: &[u64]) -> Result<(), RowsError> {
        let is_pruning = catalog::pruning(self.rows, self.id)?.is_some();
        self.scan(&Keys::under(keys::prefix(self.id, kind::HISTORY)), &mut |check, key, value| {
            let Some((_, born, died)) = life_of(key, value) else {
                return check.problem(key, Fault::UnknownKind);
            };
            let first = numbers.get(numbers.partition_point(|number| *number < born));
            if !is_pruning && first.is_none_or(|first| *first >= died) {
                check.problem(key, Fault::UnseenVersion);
            }
        })?;
        let (mut expected, mut found) = (0_u128, 0_u128);
        self.each_expected_entry(lineage, &mut |_, key| {
            expected = expected.wrapping_add(hash(&key));
            Ok(())
        })?;
        self.each(kind::INDEX, |_, key, _: Empty| found = found.wrapping_add(hash(key)))?;
        if expected == found {
            return Ok(());
        }
        if !is_pruning {
            self.stray_entries(lineage)?;
        }
        self.missing_entries(lineage)
    }

    /// Visits the index entries that the versions need. Unless the versions are inconsistent, it visits each once.
    fn each_expected_entry(&mut self, lineage: &Lineage, each: EachEntry<'_, Self>) -> Result<(), RowsError> {
        let (id, mut lost) = (self.id, None);
        // A version's death is usually the birth of the next one, and both have the same entry.
        let (mut row, mut last, mut current) = (Vec::new(), None, None);
        let mut visit = |check: &mut Self, (local, born, died): (&[u8], u64, u64)| {
            if row != local {
                (row, last, current) = (local.to_vec(), None, check.current_birth(local)?);
            }
            for number in [born, died] {
                let is_new = last.replace(number) != Some(number) && current != Some(number);
                if is_new && is_indexed(lineage, number) {
                    each(check, indexed(id, local, number))?;
                }
            }
            Ok(())
        };
        self.scan(&Keys::under(keys::prefix(id, kind::HISTORY)), &mut |check, key, value| {
            lost = lost.take().or_else(|| visit(check, life_of(key, value)?).err());
        })?;
        for kind in VERSIONED {
            self.scan(&Keys::under(keys::prefix(id, kind)), &mut |check, key, value| {
                if value != TOMBSTONE && is_indexed(lineage, row::born(value)) {
                    lost =
                        lost.take().or_else(|| each(check, indexed(id, local(key), row::born(value))).err());
                }
            })?;
        }
        lost.map_or(Ok(()), Err)
    }

    /// The birth number of the current version of a row.
    fn current_birth(&self, local: &[u8]) -> Result<Option<u64>, RowsError> {
        let value = self.rows.get(&in_volume(self.id, local))?;
        Ok(value.filter(|value| value != TOMBSTONE).map(|value| row::born(&value)))
    }

    fn stray_entries(&mut self, lineage: &Lineage) -> Result<(), RowsError> {
        let mut lost = None;
        self.reread(&Keys::under(keys::prefix(self.id, kind::INDEX)), |check, key, _: Empty| {
            let entry = of_indexed(key).filter(|(_, number)| is_indexed(lineage, *number));
            match entry.map_or(Ok(false), |(local, number)| check.has_changed_at(&local, number)) {
                Ok(true) => {}
                Ok(false) => check.problem(key, Fault::StrayIndexEntry),
                Err(error) => lost = Some(error),
            }
        })?;
        lost.map_or(Ok(()), Err)
    }

    /// Whether a version of a row was born or has died with this snapshot number.
    fn has_changed_at(&self, local: &[u8], number: u64) -> Result<bool, RowsError> {
        let mut has_changed = self.current_birth(local)? == Some(number);
        let Keys { from, to } = Keys::under(keys::with(self.id, kind::HISTORY, &[local, &[0]]));
        if !has_changed {
            self.rows.scan(&from, &to, false, &mut |key, value| {
                has_changed = life_of(key, value)
                    .is_some_and(|(of, born, died)| of == local && (born == number || died == number));
                !has_changed
            })?;
        }
        Ok(has_changed)
    }

    fn missing_entries(&mut self, lineage: &Lineage) -> Result<(), RowsError> {
        let mut missing = BTreeSet::new();
        self.each_expected_entry(lineage, &mut |check, key| {
            if check.peek::<Empty>(&key)?.is_none() {
                keep_lowest(&mut missing, key);
            }
            Ok(())
        })?;
        for key in &missing {
            let row = of_indexed(key).map(|(local, number)| version(self.id, &local, number));
            self.problem(row.as_deref().unwrap_or(key), Fault::MissingIndexEntry);
        }
        Ok(())
    }
}
