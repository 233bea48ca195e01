//! User and group quotas: each inode counts toward the accounts of its user and its group.
//!
//! A volume keeps accounts only while one of them has a quota. The first quota starts a walk over the inode numbers, and
//! commands update the accounts only for inodes that the walk has passed. The volume's row has that state, so a volume
//! without these quotas reads and writes no other row for them.
//!
//! | module | has |
//! |---|---|
//! | `rows` | the keys of accounts, and the queries that read them |

pub(crate) mod rows;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::fmt;
use types::{Accounting, Errno, Feature, Ino};

use crate::command::Reply;
use crate::keys::{self, kind};
use crate::row::account::{Account, Usage};
use crate::row::inode::Inode;
use crate::row::project::{UNLIMITED, Use};
use crate::row::{self, Empty};
use crate::rows::{Rows, RowsError};
use crate::tx::{NOTHING, Outcome, Tx};
use crate::wire::{wire_enum, wire_struct};

/// The most rows that one command counts or deletes.
const STEPS_MAX: u32 = 1_000;

/// Whether an ID is a user's or a group's.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum OwnerKind {
    /// A user.
    User = 1,
    /// A group.
    Group = 2,
}
wire_enum!(OwnerKind { 1 => User, 2 => Group });

impl fmt::Display for OwnerKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            OwnerKind::User => "user",
            OwnerKind::Group => "group",
        })
    }
}

/// A user or a group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Owner {
    /// Which of the two.
    pub kind: OwnerKind,
    /// The UID or GID.
    pub id: u32,
}
wire_struct!(Owner { kind, id });

impl Owner {
    /// The two owners of an inode.
    pub const fn both(uid: u32, gid: u32) -> [Owner; 2] {
        [Owner { kind: OwnerKind::User, id: uid }, Owner { kind: OwnerKind::Group, id: gid }]
    }
}

/// A change of a quota. `None` leaves a value as it is, and `u64::MAX` is no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct OwnerLimits {
    /// The hard limit on bytes.
    pub bytes: Option<u64>,
    /// The soft limit on bytes.
    pub soft_bytes: Option<u64>,
    /// The hard limit on inodes.
    pub inodes: Option<u64>,
    /// The soft limit on inodes.
    pub soft_inodes: Option<u64>,
    /// The grace period.
    pub grace_seconds: Option<u64>,
}
wire_struct!(OwnerLimits { bytes, soft_bytes, inodes, soft_inodes, grace_seconds });

/// Adds an inode to the sums of its owners.
pub(crate) fn tally(sums: &mut BTreeMap<Owner, Use>, inode: &Inode) {
    for owner in inode.owners() {
        let sum = sums.entry(owner).or_insert(NOTHING);
        (sum.bytes, sum.inodes) = (sum.bytes.saturating_add(inode.allocated), sum.inodes + 1);
    }
}

/// Adds and subtracts an inode's usage in the accounts of its user and group. With `refuse`, growth beyond a limit is
/// `EDQUOT`.
pub(crate) fn count(
    tx: &mut Tx<'_, '_>,
    ino: Ino,
    owners: [Owner; 2],
    added: Use,
    removed: Use,
    refuse: bool,
) -> Outcome<()> {
    if added == removed || !tx.volume.accounting().covers(ino) {
        return Ok(());
    }
    owners.into_iter().try_for_each(|owner| update(tx, owner, added, removed, refuse))
}

/// Moves an inode's usage from its `former` owners to its present ones. `EDQUOT` if one of those has no room for it.
pub(crate) fn transfer(tx: &mut Tx<'_, '_>, ino: Ino, former: [Owner; 2]) -> Outcome<()> {
    if !tx.volume.accounting().covers(ino) {
        return Ok(());
    }
    let inode = tx.inode(ino)?;
    let (present, used) = (inode.owners(), Use { bytes: inode.allocated, inodes: 1 });
    for (from, to) in former.into_iter().zip(present).filter(|(from, to)| from != to) {
        update(tx, from, NOTHING, used, false)?;
        update(tx, to, used, NOTHING, !tx.answered)?;
    }
    Ok(())
}

fn update(tx: &mut Tx<'_, '_>, owner: Owner, added: Use, removed: Use, refuse: bool) -> Outcome<()> {
    let before = load(tx, owner)?;
    let changed = |usage: Usage, added: u64, removed: u64| {
        if refuse && added > removed && usage.is_limited() {
            // No lease covers an account, so a shared mount leaves the decision to the service.
            if tx.is_prediction && tx.is_under_lease {
                return Err(Errno::EAGAIN);
            }
            if added - removed > before.headroom(&usage, tx.now).at(tx.now) {
                return Err(Errno::EDQUOT);
            }
        }
        Ok(Usage { used: usage.used.saturating_add(added).saturating_sub(removed), ..usage })
    };
    let bytes = changed(before.bytes, added.bytes, removed.bytes)?;
    let inodes = changed(before.inodes, added.inodes, removed.inodes)?;
    store(tx, owner, Account { bytes, inodes, ..before });
    Ok(())
}

fn load(tx: &Tx<'_, '_>, owner: Owner) -> Result<Account, RowsError> {
    Ok(tx.get(&rows::key(tx.id, owner))?.unwrap_or_default())
}

fn store(tx: &mut Tx<'_, '_>, owner: Owner, mut account: Account) {
    account.bytes.update_grace(tx.now);
    account.inodes.update_grace(tx.now);
    let key = rows::key(tx.id, owner);
    // Delete an empty account, but not in a prediction: a mount does not cache that this row is absent, and would fetch
    // it again.
    if account == Account::default() && !tx.is_prediction {
        tx.over.delete(key);
    } else {
        tx.put(key, &account);
    }
}

/// Applies [`Command::OwnerQuota`](crate::Command::OwnerQuota).
pub(crate) fn change(tx: &mut Tx<'_, '_>, owner: Owner, limits: Option<&OwnerLimits>) -> Outcome<Reply> {
    if !tx.has(Feature::OwnerQuotas)? {
        return Err(Errno::EOPNOTSUPP.into());
    }
    match limits {
        Some(limits) => set(tx, owner, limits)?,
        None => remove(tx, owner)?,
    }
    Ok(Reply::Left(tx.volume.accounting().is_changing().into()))
}

fn set(tx: &mut Tx<'_, '_>, owner: Owner, limits: &OwnerLimits) -> Outcome<()> {
    match tx.volume.accounting() {
        Accounting::Clearing => return Err(Errno::EBUSY.into()),
        Accounting::Off => tx.volume.set_accounting(Accounting::Counting(Ino::ROOT)),
        Accounting::Counting(_) | Accounting::On => {}
    }
    let before = load(tx, owner)?;
    let account = Account {
        has_quota: true,
        grace_seconds: limits.grace_seconds.unwrap_or(before.grace_seconds),
        bytes: limited(before.bytes, limits.soft_bytes, limits.bytes)?,
        inodes: limited(before.inodes, limits.soft_inodes, limits.inodes)?,
    };
    store(tx, owner, account);
    tx.put(rows::index_key(tx.id, owner), &Empty);
    Ok(())
}

/// Applies new limits to a usage. Changing the soft limit restarts the grace period.
fn limited(usage: Usage, soft: Option<u64>, hard: Option<u64>) -> Result<Usage, Errno> {
    let (soft, hard) = (soft.unwrap_or(usage.soft), hard.unwrap_or(usage.hard));
    if soft != UNLIMITED && soft > hard {
        return Err(Errno::EINVAL);
    }
    Ok(Usage { used: usage.used, soft, hard, over_since: usage.over_since.filter(|_| soft == usage.soft) })
}

fn remove(tx: &mut Tx<'_, '_>, owner: Owner) -> Outcome<()> {
    let account = load(tx, owner)?;
    if !account.has_quota {
        return Err(Errno::ENODATA.into());
    }
    store(tx, owner, Account::without_quota(account.bytes.used, account.inodes.used));
    tx.over.delete(rows::index_key(tx.id, owner));
    let index = rows::index(tx.id);
    if tx.first::<Empty>(&index, &keys::after(&index))?.is_none() {
        tx.volume.set_accounting(Accounting::Clearing);
    }
    Ok(())
}

/// Counts up to `steps` inodes, or deletes that many accounts. Returns whether more is left.
pub(crate) fn step(tx: &mut Tx<'_, '_>, steps: u32) -> Outcome<bool> {
    let max = steps.clamp(1, STEPS_MAX) as usize;
    let next = match tx.volume.accounting() {
        Accounting::Off | Accounting::On => return Ok(false),
        Accounting::Counting(from) => count_from(tx, from, max)?,
        Accounting::Clearing => clear(tx, max)?,
    };
    tx.volume.set_accounting(next);
    Ok(next.is_changing())
}

fn count_from(tx: &mut Tx<'_, '_>, from: Ino, max: usize) -> Outcome<Accounting> {
    let (mut sums, mut seen, mut next) = (BTreeMap::new(), 0, Accounting::On);
    let end = keys::after(&keys::prefix(tx.id, kind::INODE));
    row::scan(tx.over, &keys::inode(tx.id, from), &end, false, &mut |key, inode: Inode| {
        if seen == max {
            next = Accounting::Counting(Ino(keys::last_u64(key)));
            return false;
        }
        tally(&mut sums, &inode);
        seen += 1;
        true
    })?;
    sums.into_iter().try_for_each(|(owner, sum)| update(tx, owner, sum, NOTHING, false))?;
    Ok(next)
}

fn clear(tx: &mut Tx<'_, '_>, max: usize) -> Outcome<Accounting> {
    let (prefix, mut found) = (keys::prefix(tx.id, kind::ACCOUNT), Vec::new());
    tx.over.scan(&prefix, &keys::after(&prefix), false, &mut |key, _| {
        found.push(key.to_vec());
        found.len() < max
    })?;
    let next = if found.len() < max { Accounting::Off } else { Accounting::Clearing };
    found.into_iter().for_each(|key| tx.over.delete(key));
    Ok(next)
}
