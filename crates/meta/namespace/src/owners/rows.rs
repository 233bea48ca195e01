//! The keys of accounts, and the queries that read them.
//!
//! An index lists the owners that have a quota, so that a status report does not read the accounts of all others.

use alloc::vec::Vec;
use types::VolumeId;

use super::{Owner, OwnerKind};
use crate::keys::{self, KeyReader, kind};
use crate::query::Query;
use crate::row::{self, account::Account};
use crate::rows::RowsError;

/// The byte that precedes the owner in a key of the index.
const INDEX: u8 = 0;

pub(crate) fn key(volume: VolumeId, owner: Owner) -> Vec<u8> {
    keys::with(volume, kind::ACCOUNT, &[&[owner.kind as u8], &owner.id.to_be_bytes()])
}

/// The prefix of the index.
pub(crate) fn index(volume: VolumeId) -> Vec<u8> {
    keys::with(volume, kind::ACCOUNT, &[&[INDEX]])
}

pub(crate) fn index_key(volume: VolumeId, owner: Owner) -> Vec<u8> {
    keys::with(volume, kind::ACCOUNT, &[&[INDEX, owner.kind as u8], &owner.id.to_be_bytes()])
}

/// The prefix of the accounts of all users, or of all groups.
pub(crate) fn of_kind(volume: VolumeId, of: OwnerKind) -> Vec<u8> {
    keys::with(volume, kind::ACCOUNT, &[&[of as u8]])
}

pub(crate) fn is_index_key(key: &[u8]) -> bool {
    key.get(keys::PREFIX) == Some(&INDEX)
}

/// The owner in the key of an account or of the index; `None` for any other key.
pub fn owner_of_key(key: &[u8]) -> Option<Owner> {
    let (_, kind::ACCOUNT, mut rest) = KeyReader::open(key)? else { return None };
    if is_index_key(key) {
        rest.byte()?;
    }
    let (tag, id) = (rest.byte()?, rest.u32()?);
    Owner::both(id, id).into_iter().find(|owner| owner.kind as u8 == tag && rest.at_end())
}

/// Decodes a row, if it is an account.
///
/// # Errors
/// The row is damaged.
pub fn account(key: &[u8], value: &[u8]) -> Result<Option<(Owner, Account)>, RowsError> {
    let owner = owner_of_key(key).filter(|_| !is_index_key(key));
    owner.map(|owner| Ok((owner, row::parse(key, value)?))).transpose()
}

/// The accounts in the answer to [`rows_of_accounts`] or [`rows_of_accounts_from`].
///
/// # Errors
/// A row is damaged.
pub fn accounts(rows: &[(Vec<u8>, Vec<u8>)]) -> Result<Vec<(Owner, Account)>, RowsError> {
    rows.iter().filter_map(|(key, value)| account(key, value).transpose()).collect()
}

/// The query for the accounts of these owners. An owner without inodes and without a quota has no row.
pub fn rows_of_accounts(volume: VolumeId, owners: &[Owner]) -> Query {
    Query::RowsAt { keys: owners.iter().map(|owner| key(volume, *owner)).collect() }
}

/// The query for up to `max` accounts of one kind, in the order of their IDs.
pub fn rows_of_accounts_from(volume: VolumeId, first: Owner, max: u32) -> Query {
    Query::Rows { from: key(volume, first), to: keys::after(&of_kind(volume, first.kind)), max }
}

/// The query for up to `max` owners that have a quota. [`owner_of_key`] reads the keys of its answer.
pub fn rows_of_quota_owners(volume: VolumeId, max: u32) -> Query {
    let from = index(volume);
    Query::Rows { to: keys::after(&from), from, max }
}

/// Whether the row with this key can affect which users and groups have quotas.
pub fn decides_owner_quotas(key: &[u8]) -> bool {
    matches!(KeyReader::open(key), Some((_, kind::VOLUME | kind::ACCOUNT, _)))
}
