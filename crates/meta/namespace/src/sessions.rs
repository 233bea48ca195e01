//! The sessions of mounts: opening and closing them, their write grants, and their pins on unlinked inodes.

use alloc::vec::Vec;
use types::{Dseq, Epoch, Errno, Feature, Grant, Ino, SessionId, VolumeId};

use crate::command::Reply;
use crate::intent;
use crate::keys;
use crate::lease::Lease;
use crate::level::has_feature;
use crate::limits::{UNCOMMITTED_INODES_MAX, UNPINNED_MAX};
use crate::locks;
use crate::overlay::Overlay;
use crate::query::FileKind;
use crate::replication::stored;
use crate::row;
use crate::row::cluster::Node;
use crate::row::reclaim::{DeadSession, SessionPhase};
use crate::row::session::{Pinned, Session, Writer};
use crate::row::volume::Volume;
use crate::rows::{Rows, RowsError};
use crate::snapshots::rollback;
use crate::tx::{Fail, Outcome, Tx};

/// Opens an exclusive session. It is not idempotent: a retry fails with `EBUSY`, or opens another session.
pub(crate) fn open(tx: &mut Tx<'_, '_>, node: u64, incarnation: u64) -> Outcome<Reply> {
    crate::two_way::refuse(tx.over, tx.id)?;
    match holder(tx, node, incarnation)? {
        Some(_) => Err(Errno::EBUSY.into()),
        None => {
            check_no_intents(tx)?;
            begin(tx, node, incarnation, None, false)
        }
    }
}

/// Opens an exclusive session idempotently. Session IDs are allocated once and in order, so a duplicate that arrives
/// after its session was closed names a used ID and fails. `adopts` says that the mount will replay the volume's
/// intents.
pub(crate) fn open_numbered(
    tx: &mut Tx<'_, '_>,
    node: u64,
    incarnation: u64,
    session: SessionId,
    nonce: u64,
    adopts: bool,
) -> Outcome<Reply> {
    crate::two_way::refuse(tx.over, tx.id)?;
    if let Some((id, row)) = holder(tx, node, incarnation)? {
        let asked = (session, node, incarnation, Some(nonce), false);
        let info = row.info(tx.id, id);
        let is_it = (id, row.node, row.incarnation, row.nonce, row.is_shared) == asked;
        return Ok(if is_it { Reply::Session(info) } else { Reply::Held(info) });
    }
    if session != tx.volume.next_session {
        return Err(Errno::EAGAIN.into());
    }
    match adopts {
        true => intent::drop_those_of_orphans(tx)?,
        false => check_no_intents(tx)?,
    }
    begin(tx, node, incarnation, Some(nonce), false)
}

/// `EUCLEAN` if the volume has intents. A mount that does not replay them would show files without their last synced
/// writes.
fn check_no_intents(tx: &Tx<'_, '_>) -> Outcome<()> {
    if intent::volume_has_intents(tx)? { Err(Errno::EUCLEAN.into()) } else { Ok(()) }
}

/// Checks that a shared session may open although the volume has intents, whose files the lease server then blocks.
///
/// If the volume can be opened exclusively, this fails with `EUCLEAN` so that the mount does that first. An exclusive
/// session replays all intents, also in release 0.2. It cannot replay a corrupt one, so then the mount may join at once.
fn check_may_join(tx: &Tx<'_, '_>, joins: bool) -> Outcome<()> {
    if !intent::volume_has_intents(tx)? {
        return Ok(());
    }
    let must_share = is_mounted(tx.over, tx.id)? || crate::two_way::is_two_way(tx.over, tx.id)?;
    if !has_feature(tx.over, Feature::ExtendedIntents)?
        || !(must_share || intent::volume_has_corrupt_intent(tx)?)
    {
        return Err(Errno::EUCLEAN.into());
    }
    if joins { Ok(()) } else { Err(Errno::EOPNOTSUPP.into()) }
}

/// Opens a shared session idempotently, as [`open_numbered`] does. An exclusive session is always the only one, so
/// checking the first session is enough. `joins` says that the mount can handle the intents of other shared mounts.
pub(crate) fn open_shared(
    tx: &mut Tx<'_, '_>,
    node: u64,
    incarnation: u64,
    session: SessionId,
    nonce: u64,
    joins: bool,
) -> Outcome<Reply> {
    if let Some((id, row)) = holder(tx, node, incarnation)?.filter(|(_, row)| !row.is_shared) {
        return Ok(Reply::Held(row.info(tx.id, id)));
    }
    let asked = (node, incarnation, Some(nonce));
    let there: Option<Session> = tx.get(&keys::session(tx.id, session))?;
    match there.filter(|row| (row.node, row.incarnation, row.nonce) == asked) {
        Some(row) => Ok(Reply::Session(row.info(tx.id, session))),
        None if session != tx.volume.next_session => Err(Errno::EAGAIN.into()),
        None => {
            check_may_join(tx, joins)?;
            begin(tx, node, incarnation, Some(nonce), true)
        }
    }
}

/// Gives a shared session a new epoch, once for each nonce. `joins` is as for [`open_shared`].
pub(crate) fn reopen(
    tx: &mut Tx<'_, '_>,
    session: SessionId,
    epoch: Epoch,
    nonce: u64,
    joins: bool,
) -> Outcome<Reply> {
    let key = keys::session(tx.id, session);
    let row: Session = tx.get(&key)?.ok_or(Fail::Fenced)?;
    if !row.is_shared {
        return Err(Errno::EINVAL.into());
    }
    if row.nonce == Some(nonce) {
        return Ok(Reply::Session(row.info(tx.id, session)));
    }
    if row.epoch != epoch {
        return Err(Errno::EAGAIN.into());
    }
    // An engine of release 0.2 would mistake the intents of other sessions for its own.
    if !joins
        && has_feature(tx.over, Feature::ExtendedIntents)?
        && intent::abandoned::others_have_intents(tx, session)?
    {
        return Err(Errno::EOPNOTSUPP.into());
    }
    let row = Session { epoch: next_epoch(tx)?, nonce: Some(nonce), ..row };
    tx.put(key, &row);
    locks::end_waits(tx, session)?;
    Ok(Reply::Session(row.info(tx.id, session)))
}

/// Allocates the volume's next session epoch. `ENOSPC` once all 2^32 are used.
fn next_epoch(tx: &mut Tx<'_, '_>) -> Outcome<Epoch> {
    let epoch = tx.volume.next_epoch;
    tx.volume.next_epoch = Epoch(epoch.0.checked_add(1).ok_or(Errno::ENOSPC)?);
    Ok(epoch)
}

/// Checks that a node may open the volume, and returns the volume's first open session, if any. `ENOENT` if it is
/// deleted, `EBUSY` during a rollback, `ESTALE` unless this is the node's latest incarnation, and `EROFS` if another
/// site is the primary.
fn holder(tx: &Tx<'_, '_>, node: u64, incarnation: u64) -> Outcome<Option<(SessionId, Session)>> {
    if tx.volume.is_deleted() {
        return Err(Errno::ENOENT.into());
    }
    if stored::is_standby(tx.over, tx.id)? {
        return Err(Errno::EROFS.into());
    }
    if rollback::is_running(tx.over, tx.id)? {
        return Err(Errno::EBUSY.into());
    }
    let registered: Option<Node> = tx.get(&keys::node(node))?;
    if registered.is_none_or(|registered| registered.incarnation != incarnation) {
        return Err(Errno::ESTALE.into());
    }
    let prefix = keys::prefix(tx.id, keys::kind::SESSION);
    let first = tx.first::<Session>(&prefix, &keys::after(&prefix))?;
    Ok(first.map(|(key, row)| (SessionId(keys::last_u64(&key)), row)))
}

pub(crate) fn begin(
    tx: &mut Tx<'_, '_>,
    node: u64,
    incarnation: u64,
    nonce: Option<u64>,
    is_shared: bool,
) -> Outcome<Reply> {
    let id = tx.volume.next_session;
    // Session IDs have 48 bits.
    if id.0 >= (1 << 48) - 1 {
        return Err(Errno::ENOSPC.into());
    }
    let epoch = next_epoch(tx)?;
    if !is_shared {
        locks::courtesy::revoke_all(tx.over, tx.id)?;
    }
    tx.volume.next_session = SessionId(id.0 + 1);
    let session =
        Session { epoch, node, incarnation, settled: 0, nonce, is_shared, leases: Lease::None, kind: None };
    let key = keys::session(tx.id, id);
    tx.put(key, &session);
    Ok(Reply::Session(session.info(tx.id, id)))
}

pub(crate) fn is_mounted(rows: &dyn Rows, volume: VolumeId) -> Result<bool, RowsError> {
    Ok(!keys::numbers_under(rows, &keys::prefix(volume, keys::kind::SESSION), 1)?.is_empty())
}

/// Deletes a session's row and its lease scope, and queues its other rows for reclaim.
pub(crate) fn end(over: &mut Overlay<'_>, volume: VolumeId, session: SessionId) {
    over.delete(keys::session(volume, session));
    over.delete(crate::lease_scope::key(volume, session));
    queue_for_reclaim(over, volume, session);
}

/// Has reclaim delete the rows that a closed session has left.
pub(crate) fn queue_for_reclaim(over: &mut Overlay<'_>, volume: VolumeId, session: SessionId) {
    let rest = DeadSession { phase: SessionPhase::Slots, cursor: 0 };
    over.put(keys::reclaim(volume, keys::class::SESSION, session.0), row::value(&rest));
}

/// Skips the inode numbers that a lost exclusive mount may have given to files. A shared mount reserves its numbers first.
pub(crate) fn skip_uncommitted_inodes(volume: &mut Volume) {
    volume.next_ino = Ino(volume.next_ino.0.saturating_add(UNCOMMITTED_INODES_MAX));
}

/// Closes a session. Closing it again is not an error.
pub(crate) fn close(tx: &mut Tx<'_, '_>, session: SessionId) -> Outcome<Reply> {
    if session.0 < 1 << 48 && tx.get::<Session>(&keys::session(tx.id, session))?.is_some() {
        end(tx.over, tx.id, session);
    }
    Ok(Reply::Done)
}

/// Raises the session's settled mark, below which it may commit no more extents.
pub(crate) fn settle(tx: &mut Tx<'_, '_>, session: SessionId, settled: u64) -> Outcome<Reply> {
    let key = keys::session(tx.id, session);
    let mut row: Session = tx.get(&key)?.ok_or(Fail::Fenced)?;
    if settled > row.settled {
        row.settled = settled;
        tx.put(key, &row);
    }
    Ok(Reply::Done)
}

/// Issues a new write grant for a file. It fences the holder of any older grant, which can no longer commit.
pub(crate) fn grant_write(tx: &mut Tx<'_, '_>, ino: Ino, session: SessionId) -> Outcome<Reply> {
    match tx.inode(ino)?.kind {
        FileKind::File => {}
        FileKind::Directory => return Err(Errno::EISDIR.into()),
        _ => return Err(Errno::EINVAL.into()),
    }
    // The file's intents could never be committed under a new grant.
    if intent::has_intents(tx, ino)? {
        return Err(Errno::EBUSY.into());
    }
    // A shared mount cannot predict the volume's counter, so increment the file's grant instead. Grants only have to
    // grow per file.
    let after = |grant: Grant| grant.0.checked_add(1).map(Grant).ok_or(Errno::EOVERFLOW);
    let grant = if tx.is_under_lease { after(tx.inode(ino)?.grant)? } else { tx.volume.next_grant };
    tx.volume.next_grant = tx.volume.next_grant.max(after(grant)?);
    let inode = tx.edit(ino)?;
    inode.grant = grant;
    inode.applied = Dseq(0);
    let key = keys::of_inode(tx.id, keys::kind::WRITER, ino);
    tx.put(key, &Writer { session, grant });
    Ok(Reply::Granted(grant))
}

/// Releases a session's pin on an unlinked inode, and queues the inode for reclaim if that was the last pin. It is not
/// an error if the inode is not pinned.
pub(crate) fn unpin(tx: &mut Tx<'_, '_>, ino: Ino, session: SessionId) -> Outcome<Reply> {
    let key = keys::of_inode(tx.id, keys::kind::PINNED, ino);
    let Some(mut pinned) = tx.get::<Pinned>(&key)? else { return Ok(Reply::Done) };
    if tx.may_be_shared {
        locks::forget(tx, session, ino)?;
    }
    pinned.sessions.retain(|holder| *holder != session);
    if pinned.sessions.is_empty() {
        tx.over.delete(key);
        tx.condemn(ino);
    } else {
        tx.put(key, &pinned);
    }
    Ok(Reply::Done)
}

/// As [`unpin`], for several inodes.
pub(crate) fn unpin_all(tx: &mut Tx<'_, '_>, inos: &[Ino], session: SessionId) -> Outcome<Reply> {
    if inos.len() > UNPINNED_MAX {
        return Err(Errno::EINVAL.into());
    }
    for ino in inos {
        unpin(tx, *ino, session)?;
    }
    Ok(Reply::Done)
}

/// The sessions that must pin an inode when `session` removes its last link. For an exclusive session, that is only
/// itself. On a shared volume it is all sessions, because any may have the inode open; those that do not will unpin it.
pub(crate) fn keepers(tx: &Tx<'_, '_>, session: SessionId) -> Outcome<Vec<SessionId>> {
    let own: Option<Session> = tx.get(&keys::session(tx.id, session))?;
    if own.is_none_or(|own| !own.is_shared) {
        return Ok(Vec::from([session]));
    }
    let prefix = keys::prefix(tx.id, keys::kind::SESSION);
    let mut all = Vec::new();
    row::scan(tx.over, &prefix, &keys::after(&prefix), false, &mut |key, _: Session| {
        all.push(SessionId(keys::last_u64(key)));
        true
    })?;
    Ok(all)
}
