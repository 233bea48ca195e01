//! What a restore from a volume backup needs beyond replication.
//!
//! The new volume is the secondary of a replication that has no peer and a reserved name. It is created under a
//! temporary name, and gets its real one only when it can no longer be mounted. So no mount ever sees it empty, and a
//! canceled restore cannot delete a volume that somebody else has created.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use types::{Errno, Feature, VolumeId};

use super::stored::{self, Membership};
use super::{Replication, transfer};
use crate::level::has_feature;
use crate::overlay::Overlay;
use crate::rows::{Rows, RowsError};
use crate::tx::Outcome;
use crate::{cluster, deletion, is_volume_name, keys, row};

const PREFIX: &str = "restore-";

/// The name of the replication of the restore with this ID.
pub fn restore_name(id: u64) -> String {
    format!("{PREFIX}{id:016x}")
}

pub(super) fn is_restore_name(name: &[u8]) -> bool {
    name.strip_prefix(PREFIX.as_bytes())
        .is_some_and(|id| id.len() == 16 && id.iter().all(u8::is_ascii_hexdigit))
}

/// The name and the state of the restore that fills a volume.
fn of_volume(rows: &dyn Rows, volume: VolumeId) -> Result<Option<(Vec<u8>, Replication)>, RowsError> {
    let membership: Option<Membership> = row::get(rows, &stored::membership_key(volume))?;
    let name = membership.map(|membership| membership.replication);
    let Some(name) = name.filter(|name| is_restore_name(name)) else { return Ok(None) };
    let state: Option<Replication> = row::get(rows, &stored::key(&name))?;
    let has_level = has_feature(rows, Feature::VolumeBackups)?;
    Ok(state.filter(|state| has_level && state.volumes == [volume]).map(|state| (name, state)))
}

pub(crate) fn is_running(rows: &dyn Rows, volume: VolumeId) -> Result<bool, RowsError> {
    Ok(of_volume(rows, volume)?.is_some())
}

/// Gives a restore's volume its real name.
pub(super) fn rename(over: &mut Overlay<'_>, state: &Replication, name: &[u8]) -> Outcome<()> {
    let id = state.volumes[0];
    if !is_running(over, id)? || !is_volume_name(name) {
        return Err(Errno::EINVAL.into());
    }
    let volume = deletion::volume_in_use(over, id)?;
    if volume.name != name {
        if over.get(&keys::volume_name(name))?.is_some() {
            return Err(Errno::EEXIST.into());
        }
        cluster::rename(over, id, volume, name.to_vec());
    }
    Ok(())
}

/// Ends the restore of a volume, if there is one. The volume may be incomplete, so the same command must delete it.
pub(crate) fn cancel(over: &mut Overlay<'_>, volume: VolumeId) -> Outcome<()> {
    let Some((name, state)) = of_volume(over, volume)? else { return Ok(()) };
    transfer::detach(over, volume)?;
    stored::replace(over, &name, &state, None)
}
