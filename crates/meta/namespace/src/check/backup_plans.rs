//! Checks backup plans: their volumes, and the snapshots that they hold.

use alloc::vec::Vec;

use super::{Check, Fault};
use crate::backup_plans::{Plan, PlanId, stored};
use crate::keys::{self, kind};
use crate::row::snapshot::Snapshot;
use crate::rows::RowsError;
use crate::{deletion, snapshots};

impl Check<'_> {
    /// Checks that the volumes of each plan's row (`i`) refer back to it, and that its snapshots exist.
    pub(super) fn backup_plans(&mut self) -> Result<(), RowsError> {
        let mut all = Vec::new();
        self.each(kind::BACKUP_PLAN, |_, key, plan: Plan| {
            all.extend(PlanId::of_suffix(&key[keys::PREFIX..]).map(|id| (id, plan)));
        })?;
        for (id, plan) in all {
            let key = stored::key(&id);
            for &volume in &plan.volumes {
                let is_member = self.rows.get(&stored::membership_key(volume, &id))?.is_some();
                if !is_member || !deletion::has_files(self.rows, volume)? {
                    self.problem(&key, Fault::BadBackupPlan("lists a volume that does not belong to it"));
                }
            }
            for held in plan.held() {
                if self.one::<Snapshot>(&snapshots::keys::snapshot(held))?.is_none_or(|row| row.is_deleted) {
                    self.problem(&key, Fault::BadBackupPlan("needs a snapshot that is gone"));
                }
            }
        }
        Ok(())
    }

    /// Checks a volume's membership row (`C` class 7) against the plan that it names.
    pub(super) fn plan_membership(&mut self, key: &[u8]) -> Result<(), RowsError> {
        let Some(id) = PlanId::of_suffix(&key[keys::PREFIX + 1..]) else { return Ok(()) };
        if self.one::<Plan>(&stored::key(&id))?.is_none_or(|plan| !plan.volumes.contains(&self.id)) {
            self.problem(key, Fault::BadBackupPlan("does not exist, or does not list the volume"));
        }
        Ok(())
    }
}
