//! Checks the rows of protected backups.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::extents::References;
use super::{Check, Fault};
use crate::backups::rows::{self, BackupState, Totals, class};
use crate::keys::{self, KeyReader};
use crate::rows::RowsError;

impl Check<'_> {
    /// Checks that each mark and hold belongs to a known backup, and that the stored total is the sum of the holds.
    pub(super) fn backups(&mut self) -> Result<(), RowsError> {
        let totals: Totals = self.one(&rows::totals_key())?.unwrap_or_default();
        let (mut backups, mut bytes) = (BTreeSet::new(), 0_u64);
        self.each_under(rows::prefix(class::BACKUP), |_, key, _: BackupState| {
            backups.insert(keys::last_u64(key));
        })?;
        for class in [class::MARK, class::HOLD] {
            self.each_under(rows::prefix(class), |check, key, value: u64| {
                let number = KeyReader::open(key).and_then(|(_, _, mut rest)| rest.byte().and(rest.u64()));
                if number.is_none_or(|number| !backups.contains(&number)) {
                    check.problem(key, Fault::NoBackup);
                }
                bytes = bytes.saturating_add(if class == class::HOLD { value } else { 0 });
            })?;
        }
        self.compare(&rows::totals_key(), "held bytes", totals.bytes, bytes);
        Ok(())
    }

    /// Adds the references from backup holds to the counted references of the volume's extents.
    pub(super) fn count_backup_holds(&self, references: &mut References) -> Result<(), RowsError> {
        let (prefix, mut backups) = (rows::prefix(class::BACKUP), Vec::new());
        self.rows.scan(&prefix, &keys::after(&prefix), false, &mut |key, _| {
            backups.push(keys::last_u64(key));
            true
        })?;
        for number in backups {
            let prefix = rows::holds_in(number, self.id);
            self.rows.scan(&prefix, &keys::after(&prefix), false, &mut |key, _| {
                if let Some(id) = rows::held_extent(key) {
                    references.add(id, 0, 0);
                }
                true
            })?;
        }
        Ok(())
    }
}
