//! Advances all counters after a restore from a backup, so that no ID or epoch is used twice.
//!
//! The restored metadata knows nothing of the time between the backup and the restore, but the disks do. They hold
//! fragments from that time, and remember its group epochs. Every counter therefore continues above any value that may
//! have been used.

use alloc::vec::Vec;
use types::{Epoch, Errno, Feature, Grant, Ino, Nanos, SessionId, VolumeId};

use crate::cluster;
use crate::command::Reply;
use crate::keys::{self, kind};
use crate::level::has_feature;
use crate::overlay::Overlay;
use crate::row;
use crate::row::cluster::{Clock, Counters, Group, Restored};
use crate::row::session::Session;
use crate::row::volume::Volume;
use crate::rows::{Rows, RowsError};
use crate::sessions;
use crate::tx::Outcome;

/// How many session IDs and session epochs are skipped, to cover sessions that left no trace on a disk. Each mount uses
/// one.
pub(crate) const SESSIONS: u64 = 1 << 20;

/// How many inode numbers and write grants are skipped, since the disks do not record them. It covers 12 days at a
/// million per second.
pub(crate) const NUMBERS: u64 = 1 << 40;

/// How many group epochs are skipped, because a disk that is away may have seen higher epochs than the others.
pub(crate) const EPOCHS: u32 = 1 << 12;

/// How many volume IDs are skipped.
pub(crate) const VOLUMES: u32 = 1 << 8;

/// Advances all counters beyond the values that the disks showed, plus a margin, and closes all sessions. `ENOSPC`,
/// without any change, if a counter would overflow.
pub(crate) fn restored(
    over: &mut Overlay<'_>,
    now: Nanos,
    epoch: Epoch,
    seen: &[(VolumeId, SessionId)],
    keep_until: Nanos,
) -> Outcome<Reply> {
    let mut counters: Counters = cluster::counters(over)?;
    let known = cluster::volumes(over)?;
    let mut first_sessions = Vec::with_capacity(known.len());
    for id in known {
        let last = seen.iter().filter(|(volume, _)| *volume == id).map(|(_, session)| *session).max();
        first_sessions.push((id, volume(over, id, last)?));
    }
    let newest = seen.iter().map(|(volume, _)| volume.0).max().unwrap_or(0);
    let margin = VOLUMES * crate::partitions(over)?.step();
    let next = counters.volume.0.max(newest.saturating_add(1)).checked_add(margin);
    counters.volume = VolumeId(next.ok_or(Errno::ENOSPC)?);
    over.put(keys::counters(), row::value(&counters));

    let mut floor = epoch.max(row(over)?.map_or(Epoch(0), |before| before.first_epoch));
    let groups = crate::groups::all(over)?;
    floor = groups.iter().map(|(_, group)| group.epoch).fold(floor, Epoch::max);
    // A recovery derives its epoch from the clock. If its margin were added to the margin of a recent restore, the
    // epochs would run ahead of the clock, and the next restore would get a lower generation.
    let is_by_clock = crate::epoch_by_clock(now) == Some(epoch) && floor.0 - epoch.0 < EPOCHS;
    if is_by_clock && has_feature(over, Feature::RestoreEpochs)? {
        floor = epoch;
    }
    let floor = Epoch(floor.0.checked_add(EPOCHS).ok_or(Errno::ENOSPC)?);
    for (id, group) in groups {
        over.put(keys::group(id), row::value(&Group { epoch: floor, ..group }));
    }
    crate::partitions::target::forget(over)?;
    over.put(keys::restored(), row::value(&Restored { keep_until, first_epoch: floor, first_sessions }));
    Ok(Reply::Done)
}

/// Advances a volume's counters and closes its sessions, whose clients have seen rows that no longer exist. Returns the
/// next session ID.
fn volume(over: &mut Overlay<'_>, id: VolumeId, last: Option<SessionId>) -> Outcome<SessionId> {
    let key = keys::volume(id);
    let mut volume: Volume = row::get(over, &key)?.ok_or(Errno::ENOENT)?;
    let after = last.map_or(0, |last| last.0.saturating_add(1));
    let session = volume.next_session.0.max(after).saturating_add(SESSIONS);
    let epoch = volume.next_epoch.0.checked_add(SESSIONS as u32).ok_or(Errno::ENOSPC)?;
    let ino = volume.next_ino.0.checked_add(NUMBERS).ok_or(Errno::ENOSPC)?;
    let grant = volume.next_grant.0.checked_add(NUMBERS).ok_or(Errno::ENOSPC)?;
    if session >= 1 << 48 {
        return Err(Errno::ENOSPC.into());
    }
    volume.next_session = SessionId(session);
    volume.next_epoch = Epoch(epoch);
    volume.next_ino = Ino(ino);
    volume.next_grant = Grant(grant);
    over.put(key, row::value(&volume));
    let prefix = keys::prefix(id, kind::SESSION);
    let mut open = Vec::new();
    row::scan(over, &prefix, &keys::after(&prefix), false, &mut |key, _: Session| {
        open.push(SessionId(keys::last_u64(key)));
        true
    })?;
    for session in open {
        sessions::end(over, id, session);
    }
    crate::packing::commit::fence(over, id, SessionId(session - 1))?;
    crate::fenced::forget_all(over, id)?;
    Ok(SessionId(session))
}

/// Reads the restore row, which exists if the metadata was ever restored.
pub(crate) fn row(rows: &dyn Rows) -> Result<Option<Restored>, RowsError> {
    row::get(rows, &keys::restored())
}

impl Restored {
    /// Whether the fragments of a session must be kept even without a row, because another backup may refer to them.
    /// That holds for sessions from before the restore, until the log's time reaches `keep_until`.
    pub(crate) fn keeps(
        &self,
        rows: &dyn Rows,
        volume: VolumeId,
        session: SessionId,
    ) -> Result<bool, RowsError> {
        let now = row::get::<Clock>(rows, &keys::clock())?.map(|clock| clock.last);
        let first = self.first_sessions.iter().find(|(id, _)| *id == volume).map(|(_, first)| *first);
        Ok(now.is_none_or(|now| now < self.keep_until) && first.is_none_or(|first| session < first))
    }
}
