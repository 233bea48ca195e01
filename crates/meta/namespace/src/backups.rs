//! Holds that keep metadata backups restorable, from feature level 2 on.
//!
//! Compaction and deduplication move unchanged bytes to other extents, but a backup still refers to the old extents. A
//! *hold* is one more reference to such an extent, so that all other code treats it as alive. Overwrites and deletions
//! take no holds.
//!
//! Holding every rewritten extent would waste space, so the module tracks which extents a backup can refer to. A backup
//! is *open* from before its rows are read until afterwards, and it refers only to extents that were committed before
//! it was closed. Each session's first commit after that records a *mark*: a counter above all of the session's older
//! extents. Extents from the mark on need no hold. Without a mark, every extent of the session counts as referenced, so
//! a missing mark costs space but never data.
//!
//! New holds and marks belong to the newest backup. When a backup is released, the previous one inherits its marks, and
//! the holds on the extents that it may refer to as well. The other holds end. A release proceeds in bounded steps.
//!
//! Held bytes have a limit, at which rewrites that need a new hold are refused. Each partition keeps these rows for its
//! own volumes.

pub(crate) mod holds;
pub(crate) mod release;
pub(crate) mod rows;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use types::{Errno, Feature};

use self::rows::{BackupState, Totals, class};
use crate::bucket::Lookup;
use crate::command::Reply;
use crate::keys::{KeyReader, kind};
use crate::level::has_feature;
use crate::overlay::Overlay;
use crate::query::Query;
use crate::row::placement::Record;
use crate::tx::Outcome;
use crate::wire::wire_enum;
use crate::{keys, row};

/// The most backups that may be protected at once: 1,000 for each of five replicas, and 1,000 manual ones.
pub const PROTECTED_BACKUPS_MAX: usize = 6_000;

/// The prefix of the leader's records about protected backups. A restore deletes them.
pub const BACKUP_RECORDS: &str = "backup/";

/// The prefixes of the records that change while the cluster is idle, and that a restore can do without: the protection of
/// backups, and the positions of the sweep and the scrub.
const ROUTINE_RECORDS: [&str; 3] = [BACKUP_RECORDS, "sweep", "scrub/progress"];

/// Whether a change of the row with this key makes earlier backups out of date.
pub fn outdates_backups(key: &[u8]) -> bool {
    let Some((keys::CLUSTER, kind, mut rest)) = KeyReader::open(key) else { return true };
    let name = rest.rest();
    match kind {
        kind::CLOCK | kind::BACKUP => false,
        kind::RECORD => !ROUTINE_RECORDS.iter().any(|prefix| name.starts_with(prefix.as_bytes())),
        _ => true,
    }
}

/// A change of the backups that a partition protects. All are idempotent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BackupChange {
    /// Announces a backup before its rows are read. `ESTALE` unless its number is higher than all earlier ones.
    Open(u64),
    /// Records that a backup's rows have been read, so it refers to no extent that is committed from now on.
    Close(u64),
    /// Ends a backup's protection, and processes a batch of its holds. Repeat it while the reply is `Left(1)`.
    Release(u64),
    /// Sets the limit on held bytes. At the limit, rewrites that need a new hold fail with `EAGAIN`.
    SetLimit(u64),
}

wire_enum!(BackupChange {
    1 => Open(number),
    2 => Close(number),
    3 => Release(number),
    4 => SetLimit(bytes),
});

/// The backups of one partition.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BackupHolds {
    /// The state of each backup, by its number.
    pub backups: BTreeMap<u64, BackupState>,
    /// The highest backup number that was ever opened.
    pub last: u64,
    /// The bytes of all holds, before redundancy.
    pub bytes: u64,
    /// The limit on `bytes`; see [`BackupChange::SetLimit`].
    pub limit: u64,
}

/// Looks up the backups of a partition.
pub fn lookup_backup_holds() -> Lookup<BackupHolds> {
    (Query::Rows { from: rows::totals_key(), to: rows::prefix(class::MARK), max: 8_192 }, |found| {
        let mut holds = BackupHolds::default();
        for (key, value) in found {
            if *key == rows::totals_key() {
                let totals: Totals = row::parse(key, value)?;
                (holds.last, holds.bytes, holds.limit) = (totals.last, totals.bytes, totals.limit);
            } else {
                holds.backups.insert(keys::last_u64(key), row::parse(key, value)?);
            }
        }
        Ok(holds)
    })
}

/// Looks up the values of the records under [`BACKUP_RECORDS`].
pub fn lookup_backup_records() -> Lookup<Vec<Vec<u8>>> {
    let from = keys::record(BACKUP_RECORDS.as_bytes());
    (Query::Rows { to: keys::after(&from), from, max: 8_192 }, |found| {
        found.iter().map(|(key, value)| Ok(row::parse::<Record>(key, value)?.value)).collect()
    })
}

pub(crate) fn apply(over: &mut Overlay<'_>, change: BackupChange) -> Outcome<Reply> {
    if !has_feature(over, Feature::BackupHolds)? {
        return Err(Errno::EOPNOTSUPP.into());
    }
    let (mut totals, mut reply) = (rows::totals(over)?, Reply::Done);
    match change {
        BackupChange::Open(number) if rows::state(over, number)? == Some(BackupState::Open) => {}
        BackupChange::Open(number) if number <= totals.last => return Err(Errno::ESTALE.into()),
        BackupChange::Open(number) => {
            over.put(rows::backup_key(number), row::value(&BackupState::Open));
            (totals.last, totals.newest, totals.open) = (number, number, totals.open + 1);
        }
        BackupChange::Close(number) => {
            if rows::state(over, number)? == Some(BackupState::Open) {
                over.put(rows::backup_key(number), row::value(&BackupState::Closed));
                totals.open = totals.open.saturating_sub(1);
            }
        }
        BackupChange::Release(number) => {
            reply = Reply::Left(u32::from(release::step(over, &mut totals, number)?));
        }
        BackupChange::SetLimit(bytes) => totals.limit = bytes,
    }
    over.put(rows::totals_key(), row::value(&totals));
    Ok(reply)
}
