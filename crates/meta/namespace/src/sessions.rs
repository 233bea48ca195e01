//! Sessions of mounts: opened and closed, what they write and what they hold open.

use alloc::vec::Vec;
use types::{Dseq, Epoch, Errno, Grant, Ino, SessionId, VolumeId};

use crate::command::Reply;
use crate::intent;
use crate::keys;
use crate::lease::Lease;
use crate::limits::UNPINNED_MAX;
use crate::locks;
use crate::overlay::Overlay;
use crate::query::FileKind;
use crate::replication::stored;
use crate::row;
use crate::row::cluster::Node;
use crate::row::reclaim::{DeadSession, SessionPhase};
use crate::row::session::{Pinned, Session, Writer};
use crate::rows::{Rows, RowsError};
use crate::snapshots::rollback;
use crate::tx::{Fail, Outcome, Tx};

/// Opens an exclusive session, each time anew.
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

/// Opens an exclusive session, once. Numbers are given out once and in order, so a copy that comes late, when its session
/// is closed, names one that has passed. `adopts`: the mount will replay the volume's intents.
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

/// A mount that does not replay intents would show files without their last synced writes.
fn check_no_intents(tx: &Tx<'_, '_>) -> Outcome<()> {
    if intent::volume_has_intents(tx)? { Err(Errno::EUCLEAN.into()) } else { Ok(()) }
}

/// Whether a shared session may open beside the volume's intents, whose files the lease server then blocks.
///
/// If the volume can be opened exclusively, that is left to do: such a session replays them all, also in release 0.2.
fn check_may_join(tx: &Tx<'_, '_>, joins: bool) -> Outcome<()> {
    if !intent::volume_has_intents(tx)? {
        return Ok(());
    }
    let must_share = is_mounted(tx.over, tx.id)? || crate::two_way::is_two_way(tx.over, tx.id)?;
    if !must_share || crate::feature_level(tx.over)? < 2 {
        return Err(Errno::EUCLEAN.into());
    }
    if joins { Ok(()) } else { Err(Errno::EOPNOTSUPP.into()) }
}

/// Opens a shared session, once, as [`open_numbered`]. An exclusive one is always alone, so the first one tells. `joins`: the
/// mount knows the intents of shared mounts.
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

/// A shared session gets its next fencing number, once for each nonce. `joins` is as for [`open_shared`].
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
    // An engine of release 0.2 would take those intents for its own.
    if !joins && crate::feature_level(tx.over)? >= 2 && intent::abandoned::others_have_intents(tx, session)? {
        return Err(Errno::EOPNOTSUPP.into());
    }
    let row = Session { epoch: next_epoch(tx)?, nonce: Some(nonce), ..row };
    tx.put(key, &row);
    locks::end_waits(tx, session)?;
    Ok(Reply::Session(row.info(tx.id, session)))
}

/// 2^32 fencing numbers are `ENOSPC`.
fn next_epoch(tx: &mut Tx<'_, '_>) -> Outcome<Epoch> {
    let epoch = tx.volume.next_epoch;
    tx.volume.next_epoch = Epoch(epoch.0.checked_add(1).ok_or(Errno::ENOSPC)?);
    Ok(epoch)
}

/// The first session that has the volume. `ENOENT` if it is deleted, `EBUSY` during a rollback, `ESTALE` if this start of the node is not its
/// newest, and `EROFS` if another site is the volume's primary.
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
    // 2^48 mounts.
    if id.0 + 1 >= 1 << 48 {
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

/// The session is no more; its rows are left to reclaim.
pub(crate) fn end(over: &mut Overlay<'_>, volume: VolumeId, session: SessionId) {
    over.delete(keys::session(volume, session));
    over.delete(crate::lease_scope::key(volume, session));
    let rest = DeadSession { phase: SessionPhase::Slots, cursor: 0 };
    over.put(keys::reclaim(volume, keys::class::SESSION, session.0), row::value(&rest));
}

/// A mount ends; ending it twice is no error.
pub(crate) fn close(tx: &mut Tx<'_, '_>, session: SessionId) -> Outcome<Reply> {
    if session.0 < 1 << 48 && tx.get::<Session>(&keys::session(tx.id, session))?.is_some() {
        end(tx.over, tx.id, session);
    }
    Ok(Reply::Done)
}

/// The session's settled mark moves up.
pub(crate) fn settle(tx: &mut Tx<'_, '_>, session: SessionId, settled: u64) -> Outcome<Reply> {
    let key = keys::session(tx.id, session);
    let mut row: Session = tx.get(&key)?.ok_or(Fail::Fenced)?;
    if settled > row.settled {
        row.settled = settled;
        tx.put(key, &row);
    }
    Ok(Reply::Done)
}

/// A new write grant, which fences the holder of an older one: it can commit no more.
pub(crate) fn grant_write(tx: &mut Tx<'_, '_>, ino: Ino, session: SessionId) -> Outcome<Reply> {
    match tx.inode(ino)?.kind {
        FileKind::File => {}
        FileKind::Directory => return Err(Errno::EISDIR.into()),
        _ => return Err(Errno::EINVAL.into()),
    }
    // Its intents could never be committed under another grant.
    if intent::has_intents(tx, ino)? {
        return Err(Errno::EBUSY.into());
    }
    // A shared mount cannot predict the volume's counter. Grants only have to grow for each file.
    let grant = if tx.is_under_lease { Grant(tx.inode(ino)?.grant.0 + 1) } else { tx.volume.next_grant };
    tx.volume.next_grant = tx.volume.next_grant.max(Grant(grant.0 + 1));
    let inode = tx.edit(ino)?;
    inode.grant = grant;
    inode.applied = Dseq(0);
    let key = keys::of_inode(tx.id, keys::kind::WRITER, ino);
    tx.put(key, &Writer { session, grant });
    Ok(Reply::Granted(grant))
}

/// The session closed the nameless inode; doing so twice, or for one with names, is no error.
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

/// As [`unpin`], of many.
pub(crate) fn unpin_all(tx: &mut Tx<'_, '_>, inos: &[Ino], session: SessionId) -> Outcome<Reply> {
    if inos.len() > UNPINNED_MAX {
        return Err(Errno::EINVAL.into());
    }
    for ino in inos {
        unpin(tx, *ino, session)?;
    }
    Ok(Reply::Done)
}

/// The sessions that keep an inode which loses its last name by a command of `session`: itself if it has the volume alone.
/// Of a shared volume all, because each may have the inode open; those that do not give it up.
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
