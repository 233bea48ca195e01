//! Applies a [`SnapshotChange`].

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use types::{Errno, Feature, Nanos, SessionId, VolumeId, VolumeOptions};

use super::keys::{self, entry};
use super::{
    CLONE_DEPTH_MAX, FLATTENED_ABOVE, GROUP_VOLUMES_MAX, Retention, SNAPSHOTS_MAX, SnapshotChange,
    SnapshotId, catalog, layered, rollback, trash,
};
use crate::cluster::{self, is_volume_name};
use crate::command::Reply;
use crate::keys::{class, kind, numbers_under};
use crate::level::{feature_level, has_feature};
use crate::overlay::Overlay;
use crate::replication::{restore, roles, stored};
use crate::row::cluster::VolumeName;
use crate::row::reclaim::{DeadSession, SessionPhase};
use crate::row::snapshot::{Inheritance, Lineage, Snapshot};
use crate::row::volume::{AttributeBytes, Volume};
use crate::rows::{Rows, RowsError};
use crate::tx::Outcome;
use crate::wire::Last;
use crate::{backup_plans, deletion, footprint, row};

pub(crate) fn apply(over: &mut Overlay<'_>, now: Nanos, change: &SnapshotChange) -> Outcome<Reply> {
    if !has_feature(over, Feature::Snapshots)? {
        return Err(Errno::EOPNOTSUPP.into());
    }
    match change {
        SnapshotChange::Create { name, volumes } => create(over, now, name, volumes)?,
        SnapshotChange::Delete(id) => delete(over, *id)?,
        SnapshotChange::Clone { source, name, limit, options } => {
            return clone(over, now, *source, name, *limit, options).map(Reply::Volume);
        }
        SnapshotChange::Flatten(volume) => flatten(over, *volume)?,
        SnapshotChange::Rollback { to, saved_as } => rollback::begin(over, now, *to, saved_as)?,
        SnapshotChange::SetRetention { volume, retention } => set_retention(over, *volume, retention)?,
        SnapshotChange::Trash { volume, seconds } => trash::put(over, now, *volume, *seconds)?,
        SnapshotChange::AgeTrash { volume, seconds_left } => trash::age(over, *volume, *seconds_left)?,
        SnapshotChange::Untrash { volume, name } => trash::take_out(over, *volume, name)?,
        SnapshotChange::Purge(volume) => trash::purge(over, *volume)?,
        SnapshotChange::Replication(change) => return roles::apply(over, now, change),
        SnapshotChange::BackupPlan(change) => backup_plans::change::apply(over, now, change)?,
    }
    Ok(Reply::Done)
}

fn create(over: &mut Overlay<'_>, now: Nanos, name: &[u8], volumes: &[(VolumeId, bool)]) -> Outcome<()> {
    let distinct: BTreeSet<VolumeId> = volumes.iter().map(|(volume, _)| *volume).collect();
    if distinct.len() != volumes.len() || !(1..=GROUP_VOLUMES_MAX).contains(&volumes.len()) {
        return Err(Errno::EINVAL.into());
    }
    let mut existing = 0;
    for volume in distinct {
        crate::two_way::refuse_snapshot(over, volume, name)?;
        if restore::is_running(over, volume)? {
            return Err(Errno::EBUSY.into());
        }
        existing += usize::from(has_snapshot(over, volume, name)?);
    }
    match existing {
        0 => volumes
            .iter()
            .try_for_each(|(volume, is_flushed)| take(over, now, *volume, name, *is_flushed).map(drop)),
        all if all == volumes.len() => Ok(()),
        _ => Err(Errno::EEXIST.into()),
    }
}

pub(crate) fn has_snapshot(rows: &dyn Rows, volume: VolumeId, name: &[u8]) -> Result<bool, RowsError> {
    Ok(catalog::snapshots(rows, volume)?
        .iter()
        .any(|(_, snapshot)| !snapshot.is_deleted && snapshot.name == name))
}

/// Takes a snapshot of one volume, and returns its new lineage.
pub(crate) fn take(
    over: &mut Overlay<'_>,
    time: Nanos,
    id: VolumeId,
    name: &[u8],
    is_flushed: bool,
) -> Outcome<Lineage> {
    if !is_volume_name(name) {
        return Err(Errno::EINVAL.into());
    }
    let volume = deletion::volume_in_use(over, id)?;
    let mut lineage = catalog::lineage(over, id)?.unwrap_or_else(Lineage::new);
    if lineage.rollback.is_some() || stored::is_incomplete(over, id)? {
        return Err(Errno::EBUSY.into());
    }
    if catalog::snapshots(over, id)?.iter().filter(|(_, snapshot)| !snapshot.is_deleted).count()
        >= SNAPSHOTS_MAX
    {
        return Err(Errno::EMLINK.into());
    }
    let mut sessions = numbers_under(over, &crate::keys::prefix(id, kind::SESSION), usize::MAX)?;
    sessions.extend(numbers_under(over, &crate::keys::reclaim_class(id, class::SESSION), usize::MAX)?);
    sessions.extend(crate::two_way::is_two_way(over, id)?.then_some(crate::two_way::STAGING.0));
    let snapshot = Snapshot {
        name: name.to_vec(),
        time,
        is_flushed,
        is_deleted: false,
        clones: 0,
        sessions: sessions.into_iter().map(SessionId).collect(),
        attribute_bytes: row::get::<AttributeBytes>(over, &footprint::key(id))?.map_or(0, |row| row.bytes),
        volume,
    };
    // Include the restore generation in the number. A restore forgets later snapshots, whose numbers may still be known
    // outside.
    let number = lineage.next.max(u64::from(crate::generation(over)?.0) << 31);

    (lineage.next, lineage.newest) = (number.checked_add(1).ok_or(Errno::EOVERFLOW)?, number);
    if lineage.oldest == 0 {
        lineage.oldest = number;
    }
    over.put(keys::snapshot(SnapshotId { volume: id, number }), row::value(&snapshot));
    catalog::put_lineage(over, id, &lineage);
    Ok(lineage)
}

fn delete(over: &mut Overlay<'_>, id: SnapshotId) -> Outcome<()> {
    let Some(snapshot) = row::get::<Snapshot>(over, &keys::snapshot(id))? else { return Ok(()) };
    crate::two_way::refuse_snapshot(over, id.volume, &snapshot.name)?;
    if stored::held_snapshots(over, id.volume)?.contains(&id.number) {
        return Err(Errno::EPERM.into());
    }
    if backup_plans::stored::held_snapshots(over, id.volume)?.contains(&id.number) {
        return Err(Errno::ETXTBSY.into());
    }
    let rollback = catalog::known_lineage(over, id.volume)?.rollback;
    if rollback.is_some_and(|rollback| [rollback.to, rollback.from].contains(&id.number)) {
        return Err(Errno::EBUSY.into());
    }
    catalog::store(over, id, &Snapshot { is_deleted: true, ..snapshot })?;
    Ok(())
}

fn clone(
    over: &mut Overlay<'_>,
    now: Nanos,
    source: SnapshotId,
    name: &[u8],
    limit: u64,
    options: &VolumeOptions,
) -> Outcome<VolumeId> {
    cluster::check_new(name, limit, options)?;
    if feature_level(over)? < options.level() {
        return Err(Errno::EOPNOTSUPP.into());
    }
    if let Some(VolumeName { volume }) = row::get(over, &crate::keys::volume_name(name))? {
        let is_same = catalog::lineage(over, volume)?.is_some_and(|lineage| lineage.source == Some(source));
        return if is_same { Ok(volume) } else { Err(Errno::EEXIST.into()) };
    }
    let mut snapshot = catalog::visible(over, source)?;
    if limit < snapshot.volume.limit || options.is_block() != snapshot.volume.is_block() {
        return Err(Errno::EINVAL.into());
    }
    let of_source = catalog::known_lineage(over, source.volume)?;
    let inheritance = match layered::origins(over, &of_source)?.len() + 1 {
        ..=FLATTENED_ABOVE => Inheritance::Reading,
        depth if depth <= CLONE_DEPTH_MAX => Inheritance::Copying(Vec::new()),
        _ => return Err(Errno::EAGAIN.into()),
    };
    let mut ancestors = Vec::new();
    for ancestor in of_source.ancestors.into_iter().chain([source.volume]) {
        // Omit ancestors whose volume row is gone. That row outlives the volume's last extent, so nothing of theirs is
        // shared.
        ancestors.extend(over.get(&crate::keys::volume(ancestor))?.map(|_| ancestor));
    }
    let encryption = snapshot.volume.options.0.as_ref().map(|options| options.encryption).unwrap_or_default();
    let (encrypts_attributes, accounting) =
        (snapshot.volume.encrypts_attributes(), snapshot.volume.accounting());
    let mut options = VolumeOptions {
        encryption,
        encrypts_attributes,
        accounting,
        paths: Default::default(),
        ..options.clone()
    };
    // As the wrapped key, this comes from the source as it is now.
    let present = row::get::<Volume>(over, &crate::keys::volume(source.volume))?;
    options.inherit_kms_key(&present.and_then(|volume| volume.options.0).unwrap_or_default());
    let options = Last(Some(options).filter(|options| !options.is_default()));
    let id = cluster::add_volume(
        over,
        &Volume { name: name.to_vec(), limit, options, ..snapshot.volume.clone() },
    )?;
    catalog::put_lineage(
        over,
        id,
        &Lineage { source: Some(source), inheritance, ancestors, ..Lineage::new() },
    );
    start_from(over, id, &snapshot);
    crate::volume_key::inherit(over, source.volume, id)?;
    crate::path_policies::inherit(over, source.volume, id)?;
    snapshot.clones = snapshot.clones.checked_add(1).ok_or(Errno::ENOSPC)?;
    catalog::store(over, source, &snapshot)?;
    if snapshot.volume.is_block() {
        crate::block::fit_file_of(over, now, id)?;
    }
    Ok(id)
}

/// Writes the unversioned rows of a volume that starts from a snapshot's content, after a clone or a rollback.
pub(super) fn start_from(over: &mut Overlay<'_>, volume: VolumeId, snapshot: &Snapshot) {
    over.put(footprint::key(volume), row::value(&AttributeBytes { bytes: snapshot.attribute_bytes }));
    // Queue the snapshot's sessions as closed, so that reclaim frees the files that were open but unlinked.
    for session in &snapshot.sessions {
        let closed = DeadSession { phase: SessionPhase::Pinned, cursor: 0 };
        over.put(crate::keys::reclaim(volume, class::SESSION, session.0), row::value(&closed));
    }
}

fn flatten(over: &mut Overlay<'_>, volume: VolumeId) -> Outcome<()> {
    over.get(&crate::keys::volume(volume))?.ok_or(Errno::ENOENT)?;
    let lineage =
        catalog::lineage(over, volume)?.filter(|lineage| lineage.inheritance == Inheritance::Reading);
    // Do not start to flatten a deleted volume. The deletion has passed some keys already, so rows copied there would
    // remain.
    if let Some(lineage) = lineage
        && over.get(&crate::keys::deletion(volume))?.is_none()
    {
        catalog::put_lineage(
            over,
            volume,
            &Lineage { inheritance: Inheritance::Copying(Vec::new()), ..lineage },
        );
    }
    Ok(())
}

fn set_retention(over: &mut Overlay<'_>, volume: VolumeId, retention: &Retention) -> Outcome<()> {
    deletion::volume_in_use(over, volume)?;
    let key = keys::catalog(volume, entry::RETENTION);
    match *retention == Retention::default() {
        true => over.delete(key),
        false => over.put(key, row::value(retention)),
    }
    Ok(())
}
