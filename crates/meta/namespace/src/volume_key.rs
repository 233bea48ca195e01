//! The key of an encrypted volume (row kind `K`), wrapped by a master key. The service cannot unwrap it.
//!
//! The row has no versions, so no snapshot keeps a key under a master key that was rotated out.
//!
//! The service cannot tell a rotation from a mount that stores garbage. So a second row keeps every key that was replaced,
//! until an administrator deletes it, or mounts have confirmed the current key for a week.
//! When that row is full, the key stays as it is: dropping the oldest would let a node push the good key out at once. Nodes
//! cannot read the row, so a retired master key unlocks nothing for them.
//!
//! The operator hands out the key in a row that a KMS wraps to the nodes of that row's volume. So such a key gets into a row
//! in two ways only: the operator stores one that names this volume, or a clone inherits that of its source.

use alloc::vec;
use alloc::vec::Vec;
use types::{Errno, Feature, KmsWrapped, Nanos, VolumeId, VolumeOptions};

use crate::Lookup;
use crate::command::Reply;
use crate::keys::{self, kind};
use crate::level::{has_feature, level_in};
use crate::overlay::Overlay;
use crate::query::Query;
use crate::row::{self, volume::Volume};
use crate::rows::{Rows, RowsError};
use crate::tx::Outcome;
use crate::wire::{wire_enum, wire_struct};

/// The longest wrapped key.
const WRAPPED_MAX: usize = 1_024;

/// The most bytes of earlier keys that mounts can cause: about 350 rotations.
const EARLIER_BYTES_MAX: usize = 32 << 10;

/// The byte that follows the kind in the key of the row of earlier keys.
pub(crate) const EARLIER: u8 = 1;

/// The same for the row with the time when a mount first confirmed the current key. It exists only beside earlier keys.
pub(crate) const CONFIRMED: u8 = 2;

/// How long earlier keys are kept after that, in seconds.
const KEPT_SECONDS: i64 = 7 * 86_400;

/// A wrapped key that was replaced.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EarlierKey {
    /// Counts from 1 in each volume, and is not reused.
    pub number: u32,
    /// When it was first replaced.
    pub replaced: Nanos,
    /// The node that replaced it, or `None` for an administrator.
    pub node: Option<u64>,
    /// The wrapped key.
    pub wrapped: Vec<u8>,
}
wire_struct!(EarlierKey { number, replaced, node, wrapped });

/// The row of earlier keys, oldest first.
#[derive(Default)]
pub(crate) struct Earlier {
    last_number: u32,
    pub(crate) keys: Vec<EarlierKey>,
}
wire_struct!(Earlier { last_number, keys });

impl Earlier {
    fn keep(&mut self, wrapped: Vec<u8>, replaced: Nanos, node: Option<u64>) -> Outcome<()> {
        if !wrapped.is_empty() && !self.keys.iter().any(|key| key.wrapped == wrapped) {
            self.last_number = self.last_number.checked_add(1).ok_or(Errno::EOVERFLOW)?;
            self.keys.push(EarlierKey { number: self.last_number, replaced, node, wrapped });
        }
        Ok(())
    }
}

/// A change of a volume's keys by an administrator or the operator. The first two are `ENOENT` if the volume has never had an
/// earlier key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum KeyChange {
    /// Makes the earlier key with this number current, and keeps the one that it replaces. `ENOENT` if there is none.
    Restore(u32),
    /// Deletes the earlier keys with these numbers.
    Delete(Vec<u32>),
    /// As [`PolicyChange::SetKey`](crate::PolicyChange::SetKey), without a session, and also for keys that a KMS wraps. `EINVAL` if
    /// the new one names another volume. It keeps only the latest earlier key of a KMS key that is rotated.
    Store {
        /// The expected current key; empty when the first key is set.
        old: Vec<u8>,
        /// The new wrapped key.
        new: Vec<u8>,
    },
}
wire_enum!(KeyChange { 1 => Restore(number), 2 => Delete(numbers), 3 => Store { old, new } });

pub(crate) fn earlier_key(volume: VolumeId) -> Vec<u8> {
    keys::with(volume, kind::KEY, &[&[EARLIER]])
}

pub(crate) fn confirmed_key(volume: VolumeId) -> Vec<u8> {
    keys::with(volume, kind::KEY, &[&[CONFIRMED]])
}

pub(crate) fn key(volume: VolumeId) -> Vec<u8> {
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

/// Looks up a volume's current wrapped key and its earlier ones.
pub fn lookup_keys(volume: VolumeId) -> Lookup<(Vec<u8>, Vec<EarlierKey>)> {
    (Query::RowsAt { keys: vec![key(volume), earlier_key(volume)] }, |rows| {
        let (mut current, mut earlier) = (Vec::new(), Earlier::default());
        for (key, value) in rows {
            match key.len() == keys::PREFIX {
                true => current = row::parse(key, value)?,
                false => earlier = row::parse(key, value)?,
            }
        }
        Ok((current, earlier.keys))
    })
}

/// Looks up whether a volume would keep a key that is replaced now. Otherwise a rotation has to wait, because a mistyped
/// master key would destroy the only good one.
pub fn lookup_keeps_keys(volume: VolumeId) -> Lookup<bool> {
    (rows_with_level(volume), |rows| is_among(Feature::EarlierKeys, rows))
}

/// Looks up whether a volume accepts [`PolicyChange::ConfirmKey`](crate::PolicyChange::ConfirmKey).
pub fn lookup_expires_keys(volume: VolumeId) -> Lookup<bool> {
    (rows_with_level(volume), |rows| is_among(Feature::KeyExpiry, rows))
}

fn rows_with_level(volume: VolumeId) -> Query {
    // The volume's row takes the query to its partition, which may learn a level later than the others.
    Query::RowsAt { keys: vec![key(volume), keys::level()] }
}

fn is_among(feature: Feature, rows: &[(Vec<u8>, Vec<u8>)]) -> Result<bool, RowsError> {
    let level = rows.iter().find(|(key, _)| *key == keys::level());
    Ok(feature.is_in(level_in(level.map(core::slice::from_ref).unwrap_or_default())?))
}

/// Whether the result of [`lookup_keys`] leaves room for another rotation.
pub fn has_room_for_key(current: Vec<u8>, keys: Vec<EarlierKey>) -> bool {
    let mut earlier = Earlier { last_number: 0, keys };
    earlier.keep(current, Nanos(0), Some(0)).is_ok() && row::value(&earlier).len() <= EARLIER_BYTES_MAX
}

/// Whether a query for rows includes the earlier keys of a volume.
pub fn reads_earlier_keys(query: &Query, volume: VolumeId) -> bool {
    match query {
        Query::Rows { from, to, .. } => (from..to).contains(&&earlier_key(volume)),
        Query::RowsAt { keys } => keys.contains(&earlier_key(volume)),
        _ => false,
    }
}

/// Replaces the wrapped key `old` by `new` for a mount. `EPERM` if a KMS wraps either, or is to wrap the volume's key.
pub(crate) fn set(
    over: &mut Overlay<'_>,
    now: Nanos,
    volume: VolumeId,
    node: u64,
    old: &[u8],
    new: &[u8],
) -> Outcome<Reply> {
    let is_for_kms = encrypted_options(over, volume)?.kms_key().is_some()
        || KmsWrapped::is_format_of(old)
        || KmsWrapped::is_format_of(new);
    if is_for_kms && has_feature(over, Feature::KmsKeys)? {
        return Err(Errno::EPERM.into());
    }
    replace(over, now, volume, Some(node), old, new).map(|()| Reply::Done)
}

/// Notes that a mount has unwrapped `current`, and deletes the earlier keys if the first such note is a week old. So none is deleted
/// unless a mount can open the volume without it at that very moment. `EAGAIN` if the stored key is another.
pub(crate) fn confirm(
    over: &mut Overlay<'_>,
    now: Nanos,
    volume: VolumeId,
    current: &[u8],
) -> Outcome<Reply> {
    if row::get::<Vec<u8>>(over, &key(volume))?.as_deref() != Some(current) {
        return Err(Errno::EAGAIN.into());
    }
    let mut earlier: Earlier = row::get(over, &earlier_key(volume))?.unwrap_or_default();
    if earlier.keys.is_empty() {
        return Ok(Reply::Done);
    }
    match row::get::<Nanos>(over, &confirmed_key(volume))? {
        Some(since) if now.secs() - since.secs() >= KEPT_SECONDS => {
            earlier.keys.clear();
            over.put(earlier_key(volume), row::value(&earlier));
            over.delete(confirmed_key(volume));
        }
        Some(since) if since.0 <= now.0 => {}
        // Also if the clock was set back.
        _ => over.put(confirmed_key(volume), row::value(&now)),
    }
    Ok(Reply::Done)
}

/// Makes the week begin again with the next confirmation.
fn forget_confirmation(over: &mut Overlay<'_>, volume: VolumeId) -> Outcome<()> {
    if over.get(&confirmed_key(volume))?.is_some() {
        over.delete(confirmed_key(volume));
    }
    Ok(())
}

/// `EINVAL` unless the volume exists and is encrypted.
fn encrypted_options(over: &Overlay<'_>, volume: VolumeId) -> Outcome<VolumeOptions> {
    let options = row::get::<Volume>(over, &keys::volume(volume))?.and_then(|volume| volume.options.0);
    Ok(options.filter(VolumeOptions::is_encrypted).ok_or(Errno::EINVAL)?)
}

/// `EAGAIN` if the stored key is neither `old` nor `new`, and `EDQUOT` if there is no room to keep it.
fn replace(
    over: &mut Overlay<'_>,
    now: Nanos,
    volume: VolumeId,
    node: Option<u64>,
    old: &[u8],
    new: &[u8],
) -> Outcome<()> {
    if !(1..=WRAPPED_MAX).contains(&new.len()) {
        return Err(Errno::EINVAL.into());
    }
    let current: Vec<u8> = row::get(over, &key(volume))?.unwrap_or_default();
    if current != old && current != new {
        return Err(Errno::EAGAIN.into());
    }
    if !current.is_empty() && current != new && has_feature(over, Feature::EarlierKeys)? {
        let mut earlier: Earlier = row::get(over, &earlier_key(volume))?.unwrap_or_default();
        // A KMS may rotate its keys on a schedule, which must not fill the row.
        let kms_key = |wrapped: &[u8]| KmsWrapped::parse(wrapped).map(|wrapped| wrapped.key);
        let rotated = kms_key(new);
        if rotated.is_some() && rotated == kms_key(&current) {
            earlier.keys.retain(|key| kms_key(&key.wrapped) != rotated);
        }
        earlier.keep(current, now, node)?;
        let value = row::value(&earlier);
        if value.len() > EARLIER_BYTES_MAX {
            return Err(Errno::EDQUOT.into());
        }
        over.put(earlier_key(volume), value);
        forget_confirmation(over, volume)?;
    }
    over.put(key(volume), row::value(&new.to_vec()));
    Ok(())
}

fn store(over: &mut Overlay<'_>, now: Nanos, volume: VolumeId, old: &[u8], new: &[u8]) -> Outcome<()> {
    // Without the row, the volume's deletion may have passed it, and would leave a new one behind.
    if over.get(&key(volume))?.is_none() {
        crate::deletion::volume_in_use(over, volume)?;
    }
    encrypted_options(over, volume)?;
    let names_volume = KmsWrapped::parse(new).is_some_and(|wrapped| wrapped.volume == volume);
    if KmsWrapped::is_format_of(new) && !names_volume {
        return Err(Errno::EINVAL.into());
    }
    replace(over, now, volume, None, old, new)
}

/// Applies a [`KeyChange`]. A restore works also when the row is full.
pub(crate) fn change(
    over: &mut Overlay<'_>,
    now: Nanos,
    volume: VolumeId,
    change: &KeyChange,
) -> Outcome<()> {
    let stored: Option<Earlier> = row::get(over, &earlier_key(volume))?;
    let earlier = match change {
        KeyChange::Store { old, new } => return store(over, now, volume, old, new),
        KeyChange::Restore(number) => {
            let mut earlier = stored.ok_or(Errno::ENOENT)?;
            // Without this row, the volume's deletion has passed it, and would leave a new one behind.
            let current = row::get(over, &key(volume))?.ok_or(Errno::ENOENT)?;
            let found = earlier.keys.iter().find(|key| key.number == *number).ok_or(Errno::ENOENT)?;
            over.put(key(volume), row::value(&found.wrapped));
            earlier.keep(current, now, None)?;
            forget_confirmation(over, volume)?;
            earlier
        }
        KeyChange::Delete(numbers) => {
            let mut earlier = stored.ok_or(Errno::ENOENT)?;
            earlier.keys.retain(|key| !numbers.contains(&key.number));
            if earlier.keys.is_empty() {
                forget_confirmation(over, volume)?;
            }
            earlier
        }
    };
    over.put(earlier_key(volume), row::value(&earlier));
    Ok(())
}

/// Copies the source's wrapped keys to a clone, which needs one of them to read the extents that they share.
pub(crate) fn inherit(over: &mut Overlay<'_>, source: VolumeId, clone: VolumeId) -> Result<(), RowsError> {
    if let Some(wrapped) = row::get::<Vec<u8>>(over, &key(source))? {
        over.put(key(clone), row::value(&wrapped));
    }
    if let Some(earlier) = row::get::<Earlier>(over, &earlier_key(source))? {
        over.put(earlier_key(clone), row::value(&earlier));
    }
    Ok(())
}
