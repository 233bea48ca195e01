//! The state that mounts store in the metadata for their volume's storage policy.

use alloc::vec::Vec;
use types::{ExtentId, Feature, Nanos, SessionId, VolumeId};

use crate::command::Reply;
use crate::level::has_feature;
use crate::overlay::Overlay;
use crate::row::session::Session;
use crate::tx::Outcome;
use crate::wire::wire_enum;
use crate::{Fingerprint, fingerprints, keys, path_policies, row, volume_key};

/// A change by a mount: `Done`, or `Fenced` if its session is closed. From feature level 1 on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PolicyChange {
    /// Replaces the wrapped key of an encrypted volume. `EAGAIN` if another mount has changed it first, `EDQUOT`
    /// if the volume has too many [earlier keys](crate::EarlierKey), and `EPERM` if its key belongs in a KMS.
    SetKey {
        /// The expected current key; empty when the first key is set.
        old: Vec<u8>,
        /// The new wrapped key.
        new: Vec<u8>,
    },
    /// Offers extents for deduplication, at most [`FINGERPRINTS_MAX`](crate::FINGERPRINTS_MAX).
    Index(Vec<(Fingerprint, ExtentId)>),
    /// Changes nothing. The leader refuses it with `EOPNOTSUPP` while a process of release 0.1 could not read a new volume option.
    /// A mount sends it before a command that adds one, because the leader cannot keep a command with a slot out of the log.
    CheckOptions,
    /// Makes the leader give all files the redundancy that their path policies require, after replication has moved
    /// some. From feature level 2 on.
    ReviewPaths,
    /// Says that the mount has just unwrapped this stored key, so that the [earlier keys](crate::EarlierKey) expire. `EAGAIN` if
    /// the key has changed meanwhile. From feature level 4 on.
    ConfirmKey(Vec<u8>),
}

wire_enum!(PolicyChange {
    1 => SetKey { old, new },
    2 => Index(extents),
    3 => CheckOptions,
    4 => ReviewPaths,
    5 => ConfirmKey(current),
});

pub(crate) fn apply(
    over: &mut Overlay<'_>,
    now: Nanos,
    volume: VolumeId,
    session: SessionId,
    change: &PolicyChange,
) -> Outcome<Reply> {
    if !has_feature(over, Feature::Policies)? {
        return Err(types::Errno::EOPNOTSUPP.into());
    }
    let Some(Session { node, .. }) = row::get::<Session>(over, &keys::session(volume, session))? else {
        return Ok(Reply::Fenced);
    };
    match change {
        PolicyChange::SetKey { old, new } => volume_key::set(over, now, volume, node, old, new),
        PolicyChange::Index(extents) => fingerprints::index(over, volume, extents),
        PolicyChange::CheckOptions => Ok(Reply::Done),
        PolicyChange::ReviewPaths if !has_feature(over, Feature::ArrivalPolicies)? => {
            Err(types::Errno::EOPNOTSUPP.into())
        }
        PolicyChange::ReviewPaths => path_policies::renew(over, volume).map(|()| Reply::Done),
        PolicyChange::ConfirmKey(_) if !has_feature(over, Feature::KeyExpiry)? => {
            Err(types::Errno::EOPNOTSUPP.into())
        }
        PolicyChange::ConfirmKey(current) => volume_key::confirm(over, now, volume, current),
    }
}
