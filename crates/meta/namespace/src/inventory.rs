//! Whole volumes for the metadata export: all names and inodes in key order, including those that a clone inherits.

use alloc::format;
use alloc::vec::Vec;
use types::{Ino, VolumeId};

use crate::keys::{self, KeyReader, kind};
use crate::owners::{self, Owner, OwnerKind};
use crate::query::{Attr, QuotaInfo, QuotaState, VolumeInfo};
use crate::row::account::Account;
use crate::row::inode::Inode;
use crate::row::names::Dentry;
use crate::row::project::Project;
use crate::row::snapshot::{Lineage, Snapshot};
use crate::row::volume::Volume;
use crate::rows::{Rows, RowsError};
use crate::snapshots::layered::Layered;
use crate::snapshots::{self, SnapshotId, Trashed, catalog, trash};
use crate::wire::Wire;
use crate::{cluster, deletion, row};

/// A volume as its next mount would find it. During a rollback, it has the files and the quotas of the target snapshot.
///
/// Each method that takes `each` stops at the first error, whether of `each` or of the rows.
pub struct Inventory<'a> {
    rows: Layered<'a>,
    /// The volume. In the trash, it has the name under which it was deleted.
    pub volume: VolumeInfo,
    /// When it was deleted and how long it remains, if it is in the trash.
    pub trashed: Option<Trashed>,
    /// The snapshot that it was cloned from.
    pub source: Option<SnapshotId>,
}

impl<'a> Inventory<'a> {
    /// Whether an inventory may read the row with this key. No such row contains file data.
    pub fn needs(key: &[u8]) -> bool {
        let is_listed = |kind| matches!(kind, kind::DENTRY | kind::INODE | kind::PROJECT | kind::ACCOUNT);
        match KeyReader::open(key) {
            Some((keys::CLUSTER, kind, _)) => kind == kind::NAME,
            Some((_, kind::VOLUME | kind::CATALOG, _)) => true,
            Some((volume, kind::RECLAIM, _)) => key == keys::deletion(volume),
            Some((_, kind::HISTORY, mut rest)) => rest.byte().is_some_and(is_listed),
            Some((_, kind, _)) => is_listed(kind),
            None => false,
        }
    }

    /// The volumes that are in use or in the trash, in the order of their IDs.
    pub fn all(rows: &'a dyn Rows) -> Result<Vec<Inventory<'a>>, RowsError> {
        let (mut ids, mut all) = (cluster::volumes(rows)?, Vec::new());
        ids.sort_unstable();
        for id in ids {
            if deletion::has_files(rows, id)? {
                all.push(Inventory::of(rows, id)?);
            }
        }
        Ok(all)
    }

    fn of(rows: &'a dyn Rows, id: VolumeId) -> Result<Inventory<'a>, RowsError> {
        let lacks = |what| RowsError(format!("volume {id} lacks {what}"));
        let mut volume: Volume = row::get(rows, &keys::volume(id))?.ok_or_else(|| lacks("its row"))?;
        volume.name = volume.name.into_iter().take_while(|byte| *byte != deletion::KEPT).collect();
        let lineage = catalog::lineage(rows, id)?.unwrap_or_else(Lineage::new);
        let restored = lineage.rollback.as_ref().map(|rollback| rollback.to);
        if let Some(number) = restored {
            let key = snapshots::keys::snapshot(SnapshotId { volume: id, number });
            let snapshot: Snapshot =
                row::get(rows, &key)?.ok_or_else(|| lacks("the snapshot of its rollback"))?;
            let Volume { used, inodes, quota_bytes, quota_inodes, .. } = snapshot.volume;
            volume = Volume { used, inodes, quota_bytes, quota_inodes, ..volume };
            volume.set_accounting(snapshot.volume.accounting());
        }
        Ok(Inventory {
            rows: Layered::after_rollback(rows, id)?,
            volume: volume.info(id),
            trashed: trash::get(rows, id)?,
            source: lineage.source,
        })
    }

    /// Calls `each` with the directory, the name and the inode of every directory entry.
    pub fn names<E: From<RowsError>>(
        &self,
        mut each: impl FnMut(Ino, &[u8], Ino) -> Result<(), E>,
    ) -> Result<(), E> {
        self.scan(&keys::prefix(self.volume.id, kind::DENTRY), |key, name: Dentry| {
            each(keys::map_ino(key), &name.name, name.ino)
        })
    }

    /// Calls `each` with the root and every inode that has a name.
    pub fn inodes<E: From<RowsError>>(&self, mut each: impl FnMut(Attr) -> Result<(), E>) -> Result<(), E> {
        self.scan(&keys::prefix(self.volume.id, kind::INODE), |key, inode: Inode| match inode.nlink {
            0 => Ok(()),
            _ => each(inode.attr(Ino(keys::last_u64(key)))),
        })
    }

    /// Calls `each` with the quota of every directory that has one.
    pub fn directory_quotas<E: From<RowsError>>(
        &self,
        mut each: impl FnMut(QuotaInfo) -> Result<(), E>,
    ) -> Result<(), E> {
        self.scan(&keys::prefix(self.volume.id, kind::PROJECT), |key, project: Project| match project.state {
            QuotaState::Counting | QuotaState::Set => each(project.info(Ino(keys::last_u64(key)))),
            QuotaState::Removing | QuotaState::Removed => Ok(()),
        })
    }

    /// Calls `each` with every user and group that has a quota.
    pub fn owner_quotas<E: From<RowsError>>(
        &self,
        mut each: impl FnMut(Owner, Account) -> Result<(), E>,
    ) -> Result<(), E> {
        [OwnerKind::User, OwnerKind::Group].into_iter().try_for_each(|kind| {
            self.scan(&owners::rows::of_kind(self.volume.id, kind), |key, account: Account| {
                match owners::rows::owner_of_key(key) {
                    Some(owner) if account.has_quota => each(owner, account),
                    _ => Ok(()),
                }
            })
        })
    }

    fn scan<T: Wire, E: From<RowsError>>(
        &self,
        prefix: &[u8],
        mut each: impl FnMut(&[u8], T) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut outcome = Ok(());
        row::scan(&self.rows, prefix, &keys::after(prefix), false, &mut |key, row| {
            outcome = each(key, row);
            outcome.is_ok()
        })?;
        outcome
    }
}
