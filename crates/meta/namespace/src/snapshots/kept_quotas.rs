//! Keeps the limits of quotas through a rollback.
//!
//! A quota's row has both its limits and its usage, and the usage belongs to the files. So a rollback restores these rows
//! like all others. It then sets or removes each quota that differs in the snapshot that saved the previous state, as the
//! commands of an administrator would, and finishes the counts that this starts.

use alloc::vec::Vec;
use types::{Errno, Ino, Nanos, VolumeId};

use super::index;
use super::keys::in_volume;
use super::layered::Layered;
use crate::command::{Cred, XattrMode};
use crate::keys::{self, kind};
use crate::overlay::Overlay;
use crate::projects::CAP_XATTR;
use crate::reclaim::STEPS_MAX;
use crate::replication::quotas::{self, Limits, QUOTAS_PER_STEP};
use crate::row::inode::Inode;
use crate::row::names::Xattr;
use crate::row::project::NONE;
use crate::row::snapshot::{Lineage, Rollback};
use crate::rows::{Rows, RowsError};
use crate::tx::{Fail, Outcome, Tx};
use crate::{Owner, OwnerLimits, Reply, apply, owners, projects, row, xattrs};

/// The kinds of rows that have limits, in key order.
const KINDS: [u8; 3] = [kind::PROJECT, kind::ACCOUNT, kind::SUSPENDED_QUOTA];

/// The limits of a quota, or `None` if there is no quota.
enum Quota {
    Directory(Ino, Option<Limits>),
    Owner(Owner, Option<OwnerLimits>),
}

/// Gives the root the [`CAP_XATTR`] that it has in the snapshot `saved`, because that describes the inode quota.
pub(super) fn keep_cap(
    over: &mut Overlay<'_>,
    now: Nanos,
    volume: VolumeId,
    lineage: &Lineage,
    saved: u64,
) -> Outcome<()> {
    let key = keys::xattr(volume, Ino::ROOT, CAP_XATTR);
    let mark: Option<Xattr> = row::get(&Layered::at(over, volume, lineage, saved)?, &key)?;
    apply::with(over, now, volume, |tx| {
        if tx.get::<Xattr>(&key)? == mark {
            return Ok(Reply::Done);
        }
        // No limit may refuse a step of a rollback, which would never end.
        tx.answered = true;
        let Some(Xattr { value }) = mark else { return xattrs::remove(tx, Ino::ROOT, CAP_XATTR) };
        match xattrs::set(tx, Ino::ROOT, CAP_XATTR, &value, XattrMode::Set, Cred { uid: 0, gid: 0 }) {
            Err(Fail::Errno(Errno::ENOSPC)) => Ok(Reply::Done),
            outcome => outcome,
        }
    })
    .map(drop)
}

/// Sets the next few quotas that have changed since the rollback's target, or advances a count. Returns the cursor of the
/// next step, if there is one.
pub(super) fn step(
    over: &mut Overlay<'_>,
    now: Nanos,
    volume: VolumeId,
    lineage: &Lineage,
    rollback: &Rollback,
    cursor: &[u8],
) -> Outcome<Option<Vec<u8>>> {
    let page = index::page(over, volume, &KINDS, (rollback.to, rollback.from), cursor, QUOTAS_PER_STEP)?;
    let saved = Layered::at(over, volume, lineage, rollback.from)?;
    let mut kept = Vec::new();
    for (local, _) in &page.entries {
        kept.extend(quota_of_key(&saved, volume, &in_volume(volume, local))?);
    }
    let reply = apply::with(over, now, volume, |tx| {
        for quota in &kept {
            if !is_counting(tx) {
                set(tx, quota)?;
            }
        }
        if !is_counting(tx) {
            return Ok(Reply::Done);
        }
        projects::step(tx, STEPS_MAX as u32)?;
        owners::step(tx, STEPS_MAX as u32)?;
        Ok(Reply::Left(1))
    })?;
    // After a count, the same page is read again. The quotas that are already set then change nothing.
    Ok(if reply == Reply::Done { page.next } else { Some(cursor.to_vec()) })
}

fn is_counting(tx: &Tx<'_, '_>) -> bool {
    tx.volume.counting != NONE || tx.volume.accounting().is_changing()
}

/// The quota that a row belongs to. `None` for a deleted directory, which returns with the quota of the target snapshot.
fn quota_of_key(rows: &dyn Rows, volume: VolumeId, key: &[u8]) -> Result<Option<Quota>, RowsError> {
    if let Some(owner) = owners::rows::owner_of_key(key) {
        return Ok(Some(Quota::Owner(owner, owner_limits(rows, volume, owner)?)));
    }
    let dir = Ino(keys::last_u64(key));
    let limits = directory_limits(rows, volume, dir)?;
    Ok(has_directory(rows, volume, dir)?.then_some(Quota::Directory(dir, limits)))
}

fn has_directory(rows: &dyn Rows, volume: VolumeId, dir: Ino) -> Result<bool, RowsError> {
    let inode: Option<Inode> = row::get(rows, &keys::inode(volume, dir))?;
    Ok(inode.is_some_and(|inode| inode.is_dir() && inode.nlink > 0))
}

fn directory_limits(rows: &dyn Rows, volume: VolumeId, dir: Ino) -> Result<Option<Limits>, RowsError> {
    Ok(row::get(rows, &keys::of_inode(volume, kind::PROJECT, dir))?.and_then(quotas::active_limits))
}

fn owner_limits(rows: &dyn Rows, volume: VolumeId, owner: Owner) -> Result<Option<OwnerLimits>, RowsError> {
    Ok(row::get(rows, &owners::rows::key(volume, owner))?.and_then(quotas::owner_limits))
}

/// Sets or removes a quota if it differs. No count may be running.
fn set(tx: &mut Tx<'_, '_>, quota: &Quota) -> Outcome<()> {
    match *quota {
        Quota::Owner(owner, limits) => {
            if owner_limits(tx.over, tx.id, owner)? != limits {
                owners::change(tx, owner, limits.as_ref())?;
            }
        }
        Quota::Directory(dir, limits) => {
            // A snapshot of a secondary has suspended limits, which must not be resumed over these.
            quotas::set(tx, dir, None)?;
            if has_directory(tx.over, tx.id, dir)? && directory_limits(tx.over, tx.id, dir)? != limits {
                match limits {
                    Some((bytes, inodes)) => projects::set(tx, dir, Some(bytes), Some(inodes))?,
                    None => projects::remove(tx, dir)?,
                };
            }
        }
    }
    Ok(())
}
