//! Applies a [`TwoWayChange`]. The steps reuse the commands of mounts, so the tree is valid whatever they say.

use alloc::vec::Vec;
use types::{Errno, Feature, Ino, Nanos, SessionId, VolumeId};

use super::{
    Attributes, Name, STAGING, Step, TwoWayChange, answer, fill, is_own_snapshot, is_two_way, ledger_key,
};
use crate::apply::with;
use crate::command::{Cred, RenameMode, Reply, SetAttr, SetTime, SlotRef, XattrMode};
use crate::keys::{self, kind};
use crate::level::has_feature;
use crate::names::NewMode;
use crate::overlay::Overlay;
use crate::row::session::{Pinned, Session};
use crate::row::snapshot::Snapshot;
use crate::snapshots::{self, SnapshotId, catalog};
use crate::targets::{TargetName, Targets};
use crate::tx::{Outcome, Tx};
use crate::{attrs, deletion, intent, names, remove, rename, row, sessions, truncate, xattrs};

const ROOT: Cred = Cred { uid: 0, gid: 0 };
const PRIVATE: NewMode = NewMode { asked: 0o700, umask: 0 };

pub(crate) fn apply(
    over: &mut Overlay<'_>,
    now: Nanos,
    volume: VolumeId,
    slot: Option<SlotRef>,
    change: &TwoWayChange,
) -> Outcome<Reply> {
    if !has_feature(over, Feature::Replication)? {
        return Err(Errno::EOPNOTSUPP.into());
    }
    if let Some(slot) = slot
        && (slot.volume != volume || !is_two_way(over, volume)?)
    {
        return Err(Errno::EPERM.into());
    }
    match change {
        TwoWayChange::Transaction(steps) => {
            with(over, now, volume, |tx| transact(tx, slot.map(|slot| slot.session), steps))
        }
        TwoWayChange::Snapshot(name, is_flushed) => {
            expect(is_own_snapshot(name))?;
            if !snapshots::change::has_snapshot(over, volume, name)? {
                snapshots::change::take(over, now, volume, name, *is_flushed)?;
            }
            Ok(Reply::Done)
        }
        TwoWayChange::DeleteSnapshot(number) => {
            let id = SnapshotId { volume, number: *number };
            if let Some(snapshot) = row::get::<Snapshot>(over, &snapshots::keys::snapshot(id))? {
                expect(is_own_snapshot(&snapshot.name) && is_two_way(over, volume)?)?;
                catalog::store(over, id, &Snapshot { is_deleted: true, ..snapshot })?;
            }
            Ok(Reply::Done)
        }
        TwoWayChange::ReserveInodes(count) => with(over, now, volume, |tx| {
            let (first, count) = (tx.volume.next_ino, u64::from(*count));
            tx.volume.next_ino = Ino(first.0 + count);
            Ok(Reply::Reserved { first, count })
        }),
    }
}

fn transact(tx: &mut Tx<'_, '_>, session: Option<SessionId>, steps: &[Step]) -> Outcome<Reply> {
    let keeper = check_shared(tx)?;
    (tx.answered, tx.may_be_shared) = (true, true);
    for step in steps {
        let mut directories = Vec::new();
        for name in step.names() {
            directories.push((name.parent, tx.dir(name.parent)?.mtime));
        }
        run(tx, session, keeper, step)?;
        for (dir, mtime) in directories {
            tx.edit(dir)?.mtime = mtime;
        }
    }
    Ok(Reply::Done)
}

/// Refuses a volume that a shared mount could not change right now. Returns one of its open sessions, if any.
fn check_shared(tx: &Tx<'_, '_>) -> Outcome<Option<SessionId>> {
    if crate::replication::stored::is_replicated(tx.over, tx.id)? {
        return Err(Errno::EEXIST.into());
    }
    if deletion::volume_in_use(tx.over, tx.id)?.is_read_only() {
        return Err(Errno::EROFS.into());
    }
    if tx.volume.is_block() {
        return Err(Errno::EPERM.into());
    }
    let sessions = keys::prefix(tx.id, kind::SESSION);
    let first = tx.first::<Session>(&sessions, &keys::after(&sessions))?;
    let is_rolling_back = catalog::lineage(tx.over, tx.id)?.is_some_and(|lineage| lineage.rollback.is_some());
    if is_rolling_back || first.as_ref().is_some_and(|(_, session)| !session.is_shared) {
        return Err(Errno::EBUSY.into());
    }
    if first.is_none() && intent::volume_has_intents(tx)? {
        return Err(Errno::EUCLEAN.into());
    }
    Ok(first.map(|(key, _)| SessionId(keys::last_u64(&key))))
}

/// Runs one step. `keeper` is any open session of the volume; with one, a removed file is pinned for all sessions that
/// may have it open.
fn run(
    tx: &mut Tx<'_, '_>,
    session: Option<SessionId>,
    keeper: Option<SessionId>,
    step: &Step,
) -> Outcome<()> {
    match step {
        Step::Expect(key, value) => expect(tx.get::<Vec<u8>>(&ledger_key(tx.id, key))? == *value)?,
        Step::Put(key, Some(value)) => tx.put(ledger_key(tx.id, key), value),
        Step::Put(key, None) => tx.over.delete(ledger_key(tx.id, key)),
        Step::ExpectUnchanged(ino, change) => expect(tx.inode(*ino)?.change == *change)?,
        Step::ExpectMetadata(ino, digest) => {
            let inode = tx.inode(*ino)?.clone();
            expect(inode.nlink > 0 && answer::node(tx.over, tx.id, *ino, &inode)?.digest == *digest)?;
        }
        Step::Create(ino, Name { parent, name }, kind) => {
            use_number(tx, *ino)?;
            names::create(tx, *parent, name, kind, PRIVATE, ROOT)?;
        }
        Step::Stage(ino) => {
            use_number(tx, *ino)?;
            names::create_nameless(tx, Ino::ROOT, PRIVATE, ROOT, STAGING)?;
        }
        Step::Unstage(ino) => _ = sessions::unpin(tx, *ino, STAGING)?,
        Step::Link(ino, Name { parent, name }) => {
            let pinned = tx.get::<Pinned>(&keys::of_inode(tx.id, kind::PINNED, *ino))?;
            expect(tx.inode(*ino)?.nlink > 0 || pinned.is_some_and(|pinned| pinned.sessions == [STAGING]))?;
            names::link(tx, *ino, *parent, name)?;
        }
        Step::Remove(ino, Name { parent, name }) => {
            expect(names::existing(tx, *parent, name)?.1.ino == *ino)?;
            let remove = if tx.inode(*ino)?.is_dir() { remove::rmdir } else { remove::unlink };
            remove(tx, *parent, name, keeper, ROOT)?;
        }
        Step::Move(ino, Name { parent, name }, new) => {
            expect(names::existing(tx, *parent, name)?.1.ino == *ino)?;
            let names = rename::Names { parent: *parent, name, new_parent: new.parent, new_name: &new.name };
            rename::rename(tx, names, RenameMode::NoReplace, None, ROOT)?;
        }
        Step::SetAttributes(ino, attributes) => set_attributes(tx, *ino, attributes)?,
        Step::SetMtime(ino, time) => {
            let set = SetAttr { mtime: Some(SetTime::To(*time)), ..SetAttr::default() };
            attrs::set_attr(tx, *ino, &set, false, None)?;
        }
        Step::SetSize(ino, size) => truncate::truncate(tx, *ino, *size)?,
        Step::Fill(ino, pieces) => fill::fill(tx, session, *ino, pieces)?,
    }
    Ok(())
}

fn expect(holds: bool) -> Result<(), Errno> {
    if holds { Ok(()) } else { Err(Errno::EAGAIN) }
}

/// Sets the number of the next new inode. It also checks the transaction's cache, because an earlier step may have used
/// the number without storing a row yet.
fn use_number(tx: &mut Tx<'_, '_>, ino: Ino) -> Outcome<()> {
    expect(tx.stored_inode(ino)?.is_none())?;
    tx.reserved_ino = Some(ino);
    Ok(())
}

fn set_attributes(tx: &mut Tx<'_, '_>, ino: Ino, attributes: &Attributes) -> Outcome<()> {
    let Attributes { mode, uid, gid, xattrs } = attributes;
    let inode = tx.inode(ino)?.clone();
    for (name, _) in answer::xattrs(tx.over, tx.id, ino, &inode)? {
        xattrs::take(tx, ino, &name)?;
    }
    for (name, value) in xattrs {
        xattrs::set(tx, ino, name, value, XattrMode::Set, ROOT)?;
    }
    let set = SetAttr { mode: Some(*mode), uid: Some(*uid), gid: Some(*gid), ..SetAttr::default() };
    attrs::set_attr(tx, ino, &set, false, None).map(drop)
}

impl Step {
    fn names(&self) -> impl Iterator<Item = TargetName<'_>> {
        let names = match self {
            Step::Create(_, new, _) | Step::Link(_, new) => [None, Some(new)],
            Step::Remove(_, old) => [Some(old), None],
            Step::Move(_, old, new) => [Some(old), Some(new)],
            _ => [None, None],
        };
        names.into_iter().zip([true, false]).filter_map(|(name, is_unlinked)| {
            name.map(|Name { parent, name }| TargetName { parent: *parent, name, is_unlinked })
        })
    }

    /// The inode that the step changes. A precondition counts too, because it must see the writes that a mount has
    /// buffered.
    fn inode(&self) -> Option<Ino> {
        match self {
            Step::ExpectUnchanged(ino, _)
            | Step::ExpectMetadata(ino, _)
            | Step::Link(ino, _)
            | Step::SetAttributes(ino, _)
            | Step::SetMtime(ino, _)
            | Step::SetSize(ino, _)
            | Step::Fill(ino, _) => Some(*ino),
            _ => None,
        }
    }
}

/// The inodes and names that the steps affect, whose leases must be recalled first.
pub(crate) fn targets(steps: &[Step]) -> Targets<'_> {
    let names: Vec<_> = steps.iter().flat_map(Step::names).collect();
    let mut changed: Vec<_> =
        steps.iter().filter_map(Step::inode).chain(names.iter().map(|name| name.parent)).collect();
    changed.sort_unstable();
    changed.dedup();
    Targets { changed, read: None, names }
}
