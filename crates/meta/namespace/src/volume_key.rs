//! The key of an encrypted volume (row kind `K`), wrapped by a master key. The service cannot unwrap it.
//!
//! The row has no versions, so no snapshot keeps a key under a master key that was rotated out.

use alloc::vec;
use alloc::vec::Vec;
use types::{Errno, VolumeId};

use crate::command::Reply;
use crate::keys::{self, kind};
use crate::overlay::Overlay;
use crate::query::Query;
use crate::row::{self, volume::Volume};
use crate::rows::RowsError;

use crate::tx::Outcome;

/// The longest wrapped key.
const WRAPPED_MAX: usize = 1_024;

fn key(volume: VolumeId) -> Vec<u8> {
    keys::prefix(volume, kind::KEY)
}

/// The query for a volume's wrapped key.
pub fn row_of_key(volume: VolumeId) -> Query {
    Query::RowsAt { keys: vec![key(volume)] }
}

/// The wrapped key, from the answer to [`row_of_key`]. It is empty until the volume's first mount.
///
/// # Errors
/// The row is damaged.
pub fn wrapped_key(rows: &[(Vec<u8>, Vec<u8>)]) -> Result<Vec<u8>, RowsError> {
    rows.first().map_or(Ok(Vec::new()), |(key, value)| row::parse(key, value))
}

/// Replaces the wrapped key `old` by `new`. `EAGAIN` if the stored key is neither of the two.
pub(crate) fn set(over: &mut Overlay<'_>, volume: VolumeId, old: &[u8], new: &[u8]) -> Outcome<Reply> {
    let options = row::get::<Volume>(over, &keys::volume(volume))?.and_then(|volume| volume.options.0);
    if !options.is_some_and(|options| options.is_encrypted()) || !(1..=WRAPPED_MAX).contains(&new.len()) {
        return Err(Errno::EINVAL.into());
    }
    let now: Vec<u8> = row::get(over, &key(volume))?.unwrap_or_default();
    if now != old && now != new {
        return Err(Errno::EAGAIN.into());
    }
    over.put(key(volume), row::value(&new.to_vec()));
    Ok(Reply::Done)
}

/// Copies the source's wrapped key to a clone, which needs it to read the extents that they share.
pub(crate) fn inherit(over: &mut Overlay<'_>, source: VolumeId, clone: VolumeId) -> Result<(), RowsError> {
    if let Some(wrapped) = row::get::<Vec<u8>>(over, &key(source))? {
        over.put(key(clone), row::value(&wrapped));
    }
    Ok(())
}
