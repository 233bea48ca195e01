//! The bounded steps that prepare a secondary's volumes for an incoming transfer, or for mounts after a promotion.

use alloc::vec::Vec;
use types::{Ino, Nanos};

use super::staging::Staging;
use super::stored::{self, Membership};
use super::{Replication, Role, Stage, quotas};
use crate::keys::{self, kind};
use crate::overlay::Overlay;
use crate::reclaim::STEPS_MAX;
use crate::row::names::{Dentry, Xattr};
use crate::snapshots::rollback;
use crate::tx::{Outcome, Tx};
use crate::{Reply, apply, block, reclaim, xattrs};

/// The reply while only `Reclaim` can make progress.
const WAITING: Reply = Reply::Left(0);

/// Advances the first volume that is not ready yet. Replies `Done` when all are ready.
pub(super) fn advance(over: &mut Overlay<'_>, now: Nanos, state: &mut Replication) -> Outcome<Reply> {
    if state.incoming.is_none() && state.role != Role::Promoting {
        return Ok(Reply::Done);
    }
    for &volume in &state.volumes {
        if rollback::is_running(over, volume)? {
            return Ok(WAITING);
        }
        let before = stored::membership(over, volume)?;
        let mut membership = before.clone();
        let reply = apply::with(over, now, volume, |tx| {
            tx.answered = true;
            Ok(if step(tx, state, &mut membership)? { Reply::Done } else { Reply::Left(1) })
        })?;
        if membership != before {
            stored::put_membership(over, volume, &membership);
        }
        if reply != Reply::Done {
            return Ok(reply);
        }
    }
    if state.role == Role::Promoting {
        state.role = Role::Primary;
    }
    Ok(Reply::Done)
}

/// Advances one volume by one step. Returns whether it is ready.
fn step(tx: &mut Tx<'_, '_>, state: &Replication, membership: &mut Membership) -> Outcome<bool> {
    let (staging, incoming) = (Staging(membership.staging), state.incoming.as_ref());
    if membership.stage == Stage::Suspending && quotas::suspend(tx, &mut membership.cursor)? {
        staging.create(tx, incoming.map_or(0, |incoming| incoming.point.id))?;
        let is_full = incoming.is_none_or(|incoming| incoming.is_full);
        membership.enter(if is_full { Stage::Clearing } else { Stage::Importing });
    }
    if membership.stage == Stage::Clearing && clear(tx, staging, &mut membership.cursor)? {
        membership.enter(Stage::Importing);
        if incoming.is_none() {
            staging.delete(tx)?;
            membership.enter(Stage::Idle);
        }
    }
    match membership.stage {
        Stage::Idle => {
            // The volume is being promoted. Its size may differ from the primary's, or an aborted first transfer has emptied it.
            block::fit_file(tx)?;
            quotas::resume(tx, &mut membership.cursor)
        }
        Stage::Suspending | Stage::Clearing => Ok(false),
        Stage::Importing | Stage::Imported => Ok(true),
    }
}

/// Removes a batch of the volume's files, before a full copy. Returns whether the volume is empty.
fn clear(tx: &mut Tx<'_, '_>, staging: Staging, cursor: &mut Vec<u8>) -> Outcome<bool> {
    let names = keys::prefix(tx.id, kind::DENTRY);
    let from = names.clone().max(cursor.clone());
    // Unlinked files are parked in the replication's staging directory. It has the highest inode number, so the scan
    // reaches its entries last, when all other directories are empty.
    let parked = keys::of_inode(tx.id, kind::DENTRY, staging.0);
    let to = if from < parked { parked.clone() } else { keys::after(&names) };
    let found = reclaim::some::<Dentry>(tx, &from, &to, STEPS_MAX)?;
    for (key, dentry) in found.iter().filter(|(_, dentry)| dentry.ino != staging.0) {
        match keys::map_ino(key) {
            dir if dir == staging.0 => staging.remove(tx, dentry.ino)?,
            dir => staging.unlink(tx, dir, &dentry.name)?,
        }
    }
    match found.last() {
        Some((last, _)) if found.len() == STEPS_MAX => cursor.clone_from(last),
        _ if from < parked => *cursor = parked,
        _ => return Ok(clear_root(tx)? && quotas::clear_owners(tx)?),
    }
    Ok(false)
}

/// Removes some extended attributes of the root. Returns whether none is left.
fn clear_root(tx: &mut Tx<'_, '_>) -> Outcome<bool> {
    let prefix = keys::of_inode(tx.id, kind::XATTR, Ino::ROOT);
    let found = reclaim::some::<Xattr>(tx, &prefix, &keys::after(&prefix), STEPS_MAX)?;
    for (key, _) in &found {
        xattrs::take(tx, Ino::ROOT, &key[prefix.len()..])?;
    }
    Ok(found.len() < STEPS_MAX)
}
