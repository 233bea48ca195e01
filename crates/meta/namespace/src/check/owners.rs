//! Checks the quota accounts of users and groups.

use alloc::collections::{BTreeMap, BTreeSet};
use types::Accounting;

use super::{Check, Fault};
use crate::keys;
use crate::owners::{Owner, OwnerKind, rows};
use crate::row::Empty;
use crate::row::account::{Account, Usage};
use crate::row::project::Use;
use crate::row::volume::Volume;
use crate::rows::RowsError;
use crate::tx::NOTHING;

impl Check<'_> {
    /// Checks that each account equals the sum of its counted inodes, and that the index lists exactly the owners with
    /// a quota.
    pub(super) fn accounts(
        &mut self,
        volume: &Volume,
        mut sums: BTreeMap<Owner, Use>,
    ) -> Result<(), RowsError> {
        let (accounting, mut indexed) = (volume.accounting(), BTreeSet::new());
        self.each_under(rows::index(self.id), |_, key, _: Empty| indexed.extend(rows::owner_of_key(key)))?;
        if indexed.is_empty() == accounting.has_quotas() {
            self.problem(&keys::volume(self.id), Fault::WrongState);
        }
        let has_wrong_grace = |usage: Usage| usage.over_since.is_some() != (usage.used > usage.soft);
        for kind in [OwnerKind::User, OwnerKind::Group] {
            self.each_under(rows::of_kind(self.id, kind), |check, key, account: Account| {
                let Some(owner) = rows::owner_of_key(key) else { return };
                if indexed.remove(&owner) != account.has_quota
                    || has_wrong_grace(account.bytes)
                    || has_wrong_grace(account.inodes)
                {
                    check.problem(key, Fault::WrongState);
                }
                if accounting != Accounting::Clearing {
                    let sum = sums.remove(&owner).unwrap_or(NOTHING);
                    check.compare(key, "bytes", account.bytes.used, sum.bytes);
                    check.compare(key, "inodes", account.inodes.used, sum.inodes);
                }
            })?;
        }
        for (owner, sum) in sums {
            self.compare(&rows::key(self.id, owner), "inodes", 0, sum.inodes);
        }
        for owner in indexed {
            self.problem(&rows::index_key(self.id, owner), Fault::WrongState);
        }
        Ok(())
    }
}
