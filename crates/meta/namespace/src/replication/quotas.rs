//! Quotas at a secondary.
//!
//! No name may move from one directory quota to another, but an import moves names freely. A secondary therefore *suspends* its
//! directory quotas: it keeps only their limits, in rows of kind `s`, and counts them again when it is promoted.

use alloc::vec::Vec;
use types::{Accounting, Ino, VolumeId};

use crate::keys::{self, kind};
use crate::reclaim::{self, STEPS_MAX};
use crate::row::inode::Inode;
use crate::row::project::{NONE, Project, UNLIMITED};
use crate::rows::{Rows, RowsError};
use crate::tx::{Outcome, Tx};
use crate::wire::Wire;
use crate::{Account, Owner, OwnerLimits, QuotaState, owners, projects, row};

/// The most quotas that one command suspends, resumes or sets.
pub(crate) const QUOTAS_PER_STEP: usize = 16;

/// The limits on bytes and on inodes.
pub(crate) type Limits = (u64, u64);

fn key(volume: VolumeId, dir: Ino) -> Vec<u8> {
    keys::of_inode(volume, kind::SUSPENDED_QUOTA, dir)
}

pub(crate) fn active_limits(project: Project) -> Option<Limits> {
    matches!(project.state, QuotaState::Set | QuotaState::Counting)
        .then_some((project.limit_bytes, project.limit_inodes))
}

/// The limits of a directory's quota, whether it is active or suspended.
pub(super) fn limits(rows: &dyn Rows, volume: VolumeId, dir: Ino) -> Result<Option<Limits>, RowsError> {
    // Ignore a directory that is gone. A clone of a secondary ignores its suspended quotas, and may remove their
    // directories.
    if row::get::<Inode>(rows, &keys::inode(volume, dir))?.is_none_or(|inode| inode.nlink == 0) {
        return Ok(None);
    }
    let active = row::get(rows, &keys::of_inode(volume, kind::PROJECT, dir))?.and_then(active_limits);
    Ok(active.or(row::get(rows, &key(volume, dir))?))
}

pub(crate) fn has_suspended(rows: &dyn Rows, volume: VolumeId) -> Result<bool, RowsError> {
    Ok(!keys::numbers_under(rows, &keys::prefix(volume, kind::SUSPENDED_QUOTA), 1)?.is_empty())
}

pub(crate) fn set(tx: &mut Tx<'_, '_>, dir: Ino, limits: Option<Limits>) -> Outcome<()> {
    let key = key(tx.id, dir);
    match limits {
        _ if dir == Ino::ROOT => {
            (tx.volume.quota_bytes, tx.volume.quota_inodes) = limits.unwrap_or((UNLIMITED, UNLIMITED));
        }
        Some(limits) => tx.put(key, &limits),
        None if tx.over.get(&key)?.is_some() => tx.over.delete(key),
        None => {}
    }
    Ok(())
}

/// Suspends the next few directory quotas. Returns whether all are suspended.
pub(super) fn suspend(tx: &mut Tx<'_, '_>, cursor: &mut Vec<u8>) -> Outcome<bool> {
    convert(tx, kind::PROJECT, cursor, |tx, dir, project| {
        let Some(limits) = active_limits(project) else { return Ok(()) };
        projects::remove(tx, dir)?;
        set(tx, dir, Some(limits))
    })
}

/// Reactivates the next few suspended quotas. Returns whether all are active.
pub(crate) fn resume(tx: &mut Tx<'_, '_>, cursor: &mut Vec<u8>) -> Outcome<bool> {
    convert(tx, kind::SUSPENDED_QUOTA, cursor, |tx, dir, _: Limits| {
        if let Some((bytes, inodes)) = limits(tx.over, tx.id, dir)? {
            projects::set(tx, dir, Some(bytes), Some(inodes))?;
        }
        set(tx, dir, None)
    })
}

/// Calls `begin` for the next few quota rows of a kind, and advances the quota walk that each starts. Returns whether
/// all are done.
fn convert<T: Wire>(
    tx: &mut Tx<'_, '_>,
    kind: u8,
    cursor: &mut Vec<u8>,
    begin: impl Fn(&mut Tx<'_, '_>, Ino, T) -> Outcome<()>,
) -> Outcome<bool> {
    let prefix = keys::prefix(tx.id, kind);
    for _ in 0..QUOTAS_PER_STEP {
        if tx.volume.counting != NONE {
            return projects::step(tx, STEPS_MAX as u32).map(|_| false);
        }
        let Some((key, row)) = tx.first((&prefix).max(cursor), &keys::after(&prefix))? else {
            cursor.clear();
            return Ok(true);
        };
        *cursor = keys::after(&key);
        begin(tx, Ino(keys::last_u64(&key)), row)?;
    }
    Ok(false)
}

pub(crate) fn owner_limits(account: Account) -> Option<OwnerLimits> {
    account.has_quota.then_some(OwnerLimits {
        bytes: Some(account.bytes.hard),
        soft_bytes: Some(account.bytes.soft),
        inodes: Some(account.inodes.hard),
        soft_inodes: Some(account.inodes.soft),
        grace_seconds: Some(account.grace_seconds),
    })
}

/// Sets or removes the quota of a user or group. That may start a count, which the first mount after a promotion
/// finishes.
pub(super) fn set_owner(tx: &mut Tx<'_, '_>, owner: Owner, limits: Option<&OwnerLimits>) -> Outcome<()> {
    while tx.volume.accounting() == Accounting::Clearing {
        owners::step(tx, STEPS_MAX as u32)?;
    }
    owners::change(tx, owner, limits).map(drop)
}

/// Removes a batch of user and group quotas. Returns whether none is left.
pub(super) fn clear_owners(tx: &mut Tx<'_, '_>) -> Outcome<bool> {
    let index = owners::rows::index(tx.id);
    let found = reclaim::some::<row::Empty>(tx, &index, &keys::after(&index), STEPS_MAX)?;
    for owner in found.iter().filter_map(|(key, _)| owners::rows::owner_of_key(key)) {
        set_owner(tx, owner, None)?;
    }
    Ok(found.len() < STEPS_MAX)
}
