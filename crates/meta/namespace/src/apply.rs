//! Applies a log entry, one command after another.

use alloc::vec::Vec;
use types::{Errno, Nanos, SessionId, VolumeId, VolumeOptions};

use crate::cluster::NewVolume;
use crate::command::{Command, Entry, Envelope, Reply, SlotRef};
use crate::overlay::Overlay;
use crate::row::cluster::Clock;
use crate::row::snapshot::Lineage;
use crate::rows::{Batch, Rows, RowsError};
use crate::snapshots::layered::{Layered, PRESENT};
use crate::snapshots::versions::Versions;
use crate::snapshots::{self, catalog};
use crate::tx::{Fail, Outcome, Tx};
use crate::{
    attrs, block, cluster, commit, copy, deletion, fallocate, footprint, gateway, groups, intent, journal,
    keys, lease, locks, names, owners, packing, placement, projects, reclaim, remove, rename, restored,
    rewrite, row, sessions, slots, time, write, xattrs,
};

/// Computes the row changes of a log entry, and the reply to each of its commands.
///
/// Each command sees the changes of the earlier ones. A refused command changes nothing except its command slot. The
/// batch contains each key once, in key order, and no key of [`RAFT_TABLE`](crate::RAFT_TABLE).
///
/// # Errors
/// A row cannot be read or decoded, and the replica must stop. An invalid command is never the cause.
pub fn apply(rows: &dyn Rows, entry: &Entry) -> Result<(Batch, Vec<Reply>), RowsError> {
    let remembered = packing::remembered::Remembered::new(rows);
    let mut over = Overlay::new(&remembered);
    let now = time::of_entry(rows, entry.time)?;
    over.put(keys::clock(), row::value(&Clock { last: now }));
    over.set_savepoint();
    let mut replies = Vec::with_capacity(entry.commands.len());
    let mut run_all = |over: &mut Overlay<'_>, commands: &[Envelope]| {
        for envelope in commands {
            replies.push(slots::once(over, now, envelope)?);
        }
        packing::account::settle(over)
    };
    // The counts of repacking follow a whole run of commands. A command of repacking is a run of its own: it reads them, and a
    // new carrier must have counted its members before a later command frees them.
    let mut runs = entry
        .commands
        .chunk_by(|one, next| !packing::runs_alone(&one.command) && !packing::runs_alone(&next.command));
    run_all(&mut over, runs.next().unwrap_or_default())?;
    for commands in runs {
        let mut later = Overlay::new(&over);
        run_all(&mut later, commands)?;
        let batch = later.into_batch();
        over.extend(batch);
    }
    Ok((over.into_batch(), replies))
}

/// Runs a command, and rolls back its changes if it fails.
pub(crate) fn run(over: &mut Overlay<'_>, now: Nanos, envelope: &Envelope) -> Result<Reply, RowsError> {
    if let (Command::Journal { commands }, Some(slot)) = (&envelope.command, envelope.slot) {
        return journal::run(over, slot, commands);
    }
    let outcome = dispatch(over, now, envelope);
    if outcome.is_err() {
        over.roll_back();
    }
    over.set_savepoint();
    match outcome {
        Ok(reply) => Ok(reply),
        Err(Fail::Errno(errno)) => Ok(Reply::Failed(errno)),
        Err(Fail::Fenced) => Ok(Reply::Fenced),
        Err(Fail::Rows(error)) => Err(error),
    }
}

fn dispatch(over: &mut Overlay<'_>, now: Nanos, envelope: &Envelope) -> Outcome<Reply> {
    match &envelope.command {
        Command::RegisterNode { node, incarnation } => cluster::register_node(over, *node, *incarnation),
        Command::AddDisk { disk, bytes } => groups::add_disk(over, disk, *bytes),
        Command::AddGroup { disks } => groups::add_group(over, disks, 1),
        Command::DiskAbsent { disk } => groups::disk_absent(over, disk),
        Command::DiskBack { disk } => groups::disk_back(over, disk),
        Command::SlotFilled { group, disk, epoch } => groups::slot_filled(over, *group, disk, *epoch),
        Command::ReplaceSlot { group, old, new } => groups::replace_slot(over, *group, old, new),
        Command::SlotAbsent { group, disk } => groups::slot_absent(over, *group, disk),
        Command::TakeSlot { group, old, new } => groups::take_slot(over, *group, old, new),
        Command::RetireDisk { disk } => groups::retire_disk(over, disk),
        Command::Placement(change) => placement::change::apply(over, now, change),
        Command::Snapshot(change) => snapshots::change::apply(over, now, change),
        Command::CreateVolume { name, limit, hash_key, mode, cred } => {
            let (limit, hash_key, mode, cred) = (*limit, *hash_key, *mode, *cred);
            let new = NewVolume { name, limit, hash_key, mode, cred, options: VolumeOptions::default() };
            cluster::create_volume(over, now, new)
        }
        Command::CreateWithOptions { options, name, limit, hash_key, mode, cred } => {
            let (limit, hash_key, mode, cred) = (*limit, *hash_key, *mode, *cred);
            let new = NewVolume { name, limit, hash_key, mode, cred, options: options.clone() };
            cluster::create_volume(over, now, new)
        }
        Command::TwoWay(volume, change) => {
            crate::two_way::change::apply(over, now, *volume, envelope.slot, change)
        }
        Command::DropExtents { ids } => reclaim::drop_extents(over, ids),
        Command::Restored { epoch, sessions, keep_until } => {
            restored::restored(over, now, *epoch, sessions, *keep_until)
        }
        Command::SetLimit { volume, limit } => with(over, now, *volume, |tx| {
            if tx.volume.is_deleted() {
                return Err(Errno::ENOENT.into());
            }
            block::check_resize(&tx.volume, *limit)?;
            tx.volume.limit = *limit;
            Ok(Reply::Done)
        }),
        Command::OpenSession { volume, node, incarnation } => {
            with(over, now, *volume, |tx| sessions::open(tx, *node, *incarnation))
        }
        Command::OpenNumbered { volume, node, incarnation, session, nonce } => {
            with(over, now, *volume, |tx| {
                sessions::open_numbered(tx, *node, *incarnation, *session, *nonce, false)
            })
        }
        Command::OpenAdopting { volume, node, incarnation, session, nonce } => {
            with(over, now, *volume, |tx| {
                sessions::open_numbered(tx, *node, *incarnation, *session, *nonce, true)
            })
        }
        Command::OpenShared { volume, node, incarnation, session, nonce } => with(over, now, *volume, |tx| {
            sessions::open_shared(tx, *node, *incarnation, *session, *nonce, false)
        }),
        Command::JoinShared { volume, node, incarnation, session, nonce } => with(over, now, *volume, |tx| {
            sessions::open_shared(tx, *node, *incarnation, *session, *nonce, true)
        }),
        Command::Reopen { volume, session, epoch, nonce } => {
            with(over, now, *volume, |tx| sessions::reopen(tx, *session, *epoch, *nonce, false))
        }
        Command::ReopenBeside { volume, session, epoch, nonce } => {
            with(over, now, *volume, |tx| sessions::reopen(tx, *session, *epoch, *nonce, true))
        }
        Command::FenceSession { volume, session } => {
            with(over, now, *volume, |tx| crate::fenced::fence(tx, *session))
        }
        Command::Policy(volume, session, change) => {
            crate::policy::apply(over, now, *volume, *session, change)
        }
        Command::RecordScope { volume, session, highest, scope } => {
            with(over, now, *volume, |tx| crate::lease_scope::record(tx, *session, *highest, scope))
        }
        Command::RecordLeases { volume, session, highest } => {
            with(over, now, *volume, |tx| lease::record(tx, *session, *highest))
        }
        Command::CloseSession { volume, session } => {
            with(over, now, *volume, |tx| crate::fenced::close(tx, *session))
        }
        Command::Settle { volume, session, settled } => {
            with(over, now, *volume, |tx| sessions::settle(tx, *session, *settled))
        }
        Command::DeleteVolume { volume } => deletion::delete(over, *volume),
        Command::Reclaim { volume, steps } => reclaim_step(over, now, *volume, *steps),
        // All other commands come from mounts, which must send them in a command slot.
        command => {
            let slot = envelope.slot.ok_or(Errno::EINVAL)?;
            with(over, now, slot.volume, |tx| {
                tx.may_be_shared = true;
                mounted(tx, slot, command)
            })
        }
    }
}

/// Does one bounded step of each kind of background work that a volume has.
fn reclaim_step(over: &mut Overlay<'_>, now: Nanos, volume: VolumeId, steps: u32) -> Outcome<Reply> {
    let is_sweeping = crate::replication::gaps::sweep(over, volume, steps)?;
    let reply = match catalog::lineage(over, volume)? {
        Some(lineage) => snapshots::background::reclaim(over, now, volume, &lineage, steps)?,
        None => match deletion::reclaim(over, volume, steps)? {
            Some(reply) => reply,
            None => with_lineage(over, now, volume, None, |tx| reclaim::reclaim(tx, steps))?,
        },
    };
    Ok(if is_sweeping && reply == Reply::Left(0) { Reply::Left(1) } else { reply })
}

/// Runs a transaction on a volume.
pub(crate) fn with(
    over: &mut Overlay<'_>,
    now: Nanos,
    volume: VolumeId,
    work: impl FnOnce(&mut Tx<'_, '_>) -> Outcome<Reply>,
) -> Outcome<Reply> {
    let lineage = catalog::lineage(over, volume)?;
    with_lineage(over, now, volume, lineage.as_ref(), work)
}

/// As [`with`], for a caller that has already read the volume's lineage. The transaction sees only current rows. If
/// snapshots or a clone's source share them, its changes are stored afterwards as new versions.
pub(crate) fn with_lineage(
    over: &mut Overlay<'_>,
    now: Nanos,
    volume: VolumeId,
    lineage: Option<&Lineage>,
    work: impl FnOnce(&mut Tx<'_, '_>) -> Outcome<Reply>,
) -> Outcome<Reply> {
    let Some(lineage) = lineage.filter(|lineage| lineage.has_versions()) else {
        return transact(Tx::begin(over, now, volume)?, work);
    };
    let present = Layered::at(over, volume, lineage, PRESENT)?;
    let mut changes = Overlay::once(&present);
    let mut tx = Tx::begin(&mut changes, now, volume)?;
    tx.is_clone = lineage.is_layered();
    tx.newest_snapshot = lineage.newest;
    let reply = transact(tx, work)?;
    let batch = changes.into_batch();
    Versions::begin(over, volume, lineage)?.store(batch)?;
    Ok(reply)
}

fn transact(mut tx: Tx<'_, '_>, work: impl FnOnce(&mut Tx<'_, '_>) -> Outcome<Reply>) -> Outcome<Reply> {
    let reply = work(&mut tx)?;
    footprint::store(&mut tx)?;
    tx.finish();
    Ok(reply)
}

/// Runs a command that a mount has sent, within a transaction on the mount's volume.
pub(crate) fn mounted(tx: &mut Tx<'_, '_>, slot: SlotRef, command: &Command) -> Outcome<Reply> {
    let holder = |pinned: bool| -> Option<SessionId> { pinned.then_some(slot.session) };
    if tx.volume.is_read_only() && !is_allowed_when_read_only(tx, command)? {
        return Err(Errno::EROFS.into());
    }
    block::check_command(tx, command)?;

    match command {
        Command::Create { parent, name, kind, mode, umask, cred } => {
            names::create(tx, *parent, name, kind, names::NewMode { asked: *mode, umask: *umask }, *cred)
        }
        Command::CreateNameless { parent, mode, umask, cred } => {
            let mode = names::NewMode { asked: *mode, umask: *umask };
            names::create_nameless(tx, *parent, mode, *cred, slot.session)
        }
        Command::Link { ino, parent, name } => names::link(tx, *ino, *parent, name),
        Command::Unlink { parent, name, pinned, cred } => {
            remove::unlink(tx, *parent, name, holder(*pinned), *cred)
        }
        Command::Rmdir { parent, name, pinned, cred } => {
            remove::rmdir(tx, *parent, name, holder(*pinned), *cred)
        }
        Command::Rename { parent, name, new_parent, new_name, mode, pinned, cred } => {
            let names = rename::Names { parent: *parent, name, new_parent: *new_parent, new_name };
            rename::rename(tx, names, *mode, holder(*pinned), *cred)
        }
        Command::Unpin { ino } => sessions::unpin(tx, *ino, slot.session),
        Command::SetAttr { ino, set, kill_priv, applied, cred: _ } => {
            attrs::set_attr(tx, *ino, set, *kill_priv, *applied)
        }
        Command::SetXattr { ino, name, value, mode, cred } => {
            xattrs::check_count(tx, *ino, name, *mode)?;
            xattrs::set(tx, *ino, name, value, *mode, *cred)
        }
        Command::RemoveXattr { ino, name, cred: _ } => xattrs::remove(tx, *ino, name),
        Command::GrantWrite { ino } => sessions::grant_write(tx, *ino, slot.session),
        Command::Commit(commit) => commit::commit(tx, slot.session, commit),
        Command::Intent(logged) => intent::apply(tx, slot.session, logged),
        Command::Replay(replay) => intent::abandoned::replay(tx, slot.session, replay),
        Command::Fallocate { ino, mode, offset, len, kill_priv } => {
            fallocate::fallocate(tx, *ino, *mode, *offset, *len, *kill_priv)
        }
        Command::Touch { ino, at } => attrs::touch(tx, *ino, *at),
        Command::TouchAll { reads } => crate::atimes::touch_all(tx, reads),
        Command::CopyRange { from, from_offset, to, to_offset, len, kill_priv } => {
            let from = copy::FilePosition { ino: *from, offset: *from_offset };
            let to = copy::FilePosition { ino: *to, offset: *to_offset };
            copy::copy(tx, from, to, *len, *kill_priv)
        }
        Command::SetQuota { dir, bytes, inodes } => projects::set(tx, *dir, *bytes, *inodes),
        Command::RemoveQuota { dir } => projects::remove(tx, *dir),
        Command::OwnerQuota(owner, limits) => owners::change(tx, *owner, limits.as_ref()),
        Command::CountQuota { steps } => {
            Ok(Reply::Left(projects::step(tx, *steps)? + u32::from(owners::step(tx, *steps)?)))
        }
        Command::Rewrite { ino, from, extents, to } => {
            rewrite::rewrite(tx, slot.session, *ino, from, extents, to)
        }
        Command::Write { ino, at, len, head, extent, kill_priv } => {
            let data = write::Data { len: (*len).into(), head, extent: extent.as_ref() };
            write::write(tx, slot.session, *ino, *at, data, *kill_priv)
        }
        Command::Lock { ino, lock, request, waits } => {
            locks::lock(tx, slot.session, *ino, lock, *request, *waits)
        }
        Command::Unlock { ino, owner, start, last } => {
            locks::unlock(tx, slot.session, *ino, *owner, *start, *last)
        }
        Command::ResumeFrom { fenced, locks } => crate::fenced::resume(tx, slot.session, *fenced, locks),
        Command::RestoreUnsent { fenced, locks } => {
            crate::fenced::restore_unsent(tx, slot.session, *fenced, locks)
        }
        Command::UnpinAll { inos } => sessions::unpin_all(tx, inos, slot.session),
        Command::ReserveInodes => lease::reserve_inodes(tx),
        Command::SetSessionKind(kind) => gateway::set_kind(tx, slot.session, *kind),
        Command::Publish(publish) => gateway::publish(tx, slot.session, publish),
        Command::ForRequest { command, .. } => mounted(tx, slot, &command.0),
        // `dispatch` handles these commands. They are listed so that the compiler reports a new command that is missing
        // here.
        Command::RegisterNode { .. }
        | Command::AddDisk { .. }
        | Command::AddGroup { .. }
        | Command::DiskAbsent { .. }
        | Command::DiskBack { .. }
        | Command::SlotFilled { .. }
        | Command::ReplaceSlot { .. }
        | Command::SlotAbsent { .. }
        | Command::TakeSlot { .. }
        | Command::RetireDisk { .. }
        | Command::Placement(_)
        | Command::Snapshot(_)
        | Command::CreateVolume { .. }
        | Command::CreateWithOptions { .. }
        | Command::SetLimit { .. }
        | Command::OpenSession { .. }
        | Command::OpenNumbered { .. }
        | Command::OpenAdopting { .. }
        | Command::OpenShared { .. }
        | Command::JoinShared { .. }
        | Command::Reopen { .. }
        | Command::ReopenBeside { .. }
        | Command::FenceSession { .. }
        | Command::RecordLeases { .. }
        | Command::RecordScope { .. }
        | Command::Policy(..)
        | Command::TwoWay(..)
        | Command::CloseSession { .. }
        | Command::Settle { .. }
        | Command::Reclaim { .. }
        | Command::DeleteVolume { .. }
        | Command::DropExtents { .. }
        | Command::Restored { .. }
        | Command::Journal { .. } => Err(Errno::EINVAL.into()),
    }
}

/// Whether a read-only volume accepts a command of a mount.
fn is_allowed_when_read_only(tx: &Tx<'_, '_>, command: &Command) -> Result<bool, RowsError> {
    Ok(match command {
        // A read-only clone must still replay intents and finish a quota count that its snapshot caught halfway.
        Command::Commit(commit) => tx.is_prediction || intent::has_intents(tx, commit.ino)?,
        Command::CountQuota { .. }
        | Command::Touch { .. }
        | Command::Unpin { .. }
        | Command::UnpinAll { .. }
        | Command::Lock { .. }
        | Command::Unlock { .. }
        | Command::ResumeFrom { .. }
        | Command::RestoreUnsent { .. }
        | Command::SetSessionKind(_)
        | Command::ForRequest { .. } => true,
        _ => false,
    })
}
