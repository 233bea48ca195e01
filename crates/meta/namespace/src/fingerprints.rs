//! The index for deduplication. `F` rows map the fingerprint of a plaintext to its extent, and `A` rows map the extent
//! back to the fingerprint.
//!
//! The rows are only hints. A mount reads the older extent before it lets a file use it, so a stale row costs space but no data.

use alloc::vec::Vec;
use types::{Errno, ExtentId, VolumeId};

use crate::command::Reply;
use crate::keys::{self, kind};
use crate::overlay::Overlay;
use crate::query::Query;
use crate::row::{self, data::Extent, data::Role};
use crate::rows::RowsError;

use crate::tx::Outcome;

/// The hash of an extent's plaintext.
pub type Fingerprint = [u8; 32];

/// The most fingerprints of one command.
pub const FINGERPRINTS_MAX: usize = 256;

fn by_fingerprint(volume: VolumeId, fingerprint: &Fingerprint) -> Vec<u8> {
    keys::with(volume, kind::FINGERPRINT, &[fingerprint])
}

fn by_extent(id: ExtentId) -> Vec<u8> {
    keys::with(id.volume, kind::FINGERPRINTED, &[&id.to_bytes()])
}

/// The query for the extents that have these fingerprints.
pub fn rows_of_fingerprints<'a>(
    volume: VolumeId,
    fingerprints: impl Iterator<Item = &'a Fingerprint>,
) -> Query {
    let mut keys: Vec<Vec<u8>> =
        fingerprints.map(|fingerprint| by_fingerprint(volume, fingerprint)).collect();
    keys.sort_unstable();
    keys.dedup();
    Query::RowsAt { keys }
}

/// The extents that are known, from the answer to [`rows_of_fingerprints`]. A damaged row counts as absent.
pub fn fingerprinted(rows: &[(Vec<u8>, Vec<u8>)]) -> impl Iterator<Item = (Fingerprint, ExtentId)> {
    rows.iter().filter_map(|(key, value)| Some((*key.last_chunk()?, row::body(value).ok()?)))
}

/// Indexes each of these extents that is alive under its fingerprint, replacing any other extent there.
pub(crate) fn index(
    over: &mut Overlay<'_>,
    volume: VolumeId,

    extents: &[(Fingerprint, ExtentId)],
) -> Outcome<Reply> {
    if extents.len() > FINGERPRINTS_MAX || extents.iter().any(|(_, id)| id.volume != volume) {
        return Err(Errno::EINVAL.into());
    }
    for (fingerprint, id) in extents {
        if row::get::<Extent>(over, &keys::extent(*id))?
            .is_some_and(|extent| extent.refs > 0 && extent.role == Role::Plain)
        {
            forget(over, *id)?;
            over.put(by_fingerprint(volume, fingerprint), row::value(id));
            over.put(by_extent(*id), row::value(fingerprint));
        }
    }
    Ok(Reply::Done)
}

/// Removes an extent from the index, if it is there.
pub(crate) fn forget(over: &mut Overlay<'_>, id: ExtentId) -> Result<(), RowsError> {
    let Some(fingerprint) = row::get::<Fingerprint>(over, &by_extent(id))? else { return Ok(()) };
    let key = by_fingerprint(id.volume, &fingerprint);
    if row::get::<ExtentId>(over, &key)? == Some(id) {
        over.delete(key);
    }
    over.delete(by_extent(id));
    Ok(())
}
