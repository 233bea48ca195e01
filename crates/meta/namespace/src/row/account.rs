//! Account rows (`q`): the usage and the quota of a user or group.

use types::Nanos;

use super::project::UNLIMITED;
use crate::wire::wire_struct;

/// The grace period of a quota that sets none: a week, as on ext4 and XFS.
const GRACE_SECONDS: u64 = 7 * 24 * 60 * 60;

/// The usage and the quota of a user or group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Account {
    /// Whether a quota was set, even one without limits.
    pub has_quota: bool,
    /// How long usage may grow above a soft limit.
    pub grace_seconds: u64,
    /// The allocated bytes of the owner's inodes.
    pub bytes: Usage,
    /// The number of inodes that the owner has, including unlinked ones.
    pub inodes: Usage,
}
wire_struct!(Account { has_quota, grace_seconds, bytes, inodes });

/// The usage of bytes or inodes, and its limits. `u64::MAX` is no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Usage {
    /// The amount in use.
    pub used: u64,
    /// The limit that may be exceeded during the grace period.
    pub soft: u64,
    /// The limit that always applies.
    pub hard: u64,
    /// The time at which `used` rose above `soft`, or `None` if it is not above.
    pub over_since: Option<Nanos>,
}
wire_struct!(Usage { used, soft, hard, over_since });

/// How many more bytes or inodes an owner may use, before and after the grace period ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Headroom {
    /// The growth that is allowed before `deadline`, up to the hard limit.
    pub before: u64,
    /// The earliest time at which the grace period can end.
    pub deadline: Nanos,
    /// The growth that is allowed from `deadline` on, when the soft limit applies too.
    pub after: u64,
}

impl Headroom {
    /// The growth that is allowed at a time.
    pub fn at(&self, now: Nanos) -> u64 {
        if now < self.deadline { self.before } else { self.after }
    }
}

impl Usage {
    pub(crate) fn is_limited(&self) -> bool {
        self.soft.min(self.hard) < UNLIMITED
    }

    /// Starts or stops the grace period after a change of `used` or `soft`.
    pub(crate) fn update_grace(&mut self, now: Nanos) {
        self.over_since = (self.used > self.soft).then_some(self.over_since.unwrap_or(now));
    }
}

impl Default for Account {
    /// The account of an owner that has no row: no usage and no quota.
    fn default() -> Account {
        Account::without_quota(0, 0)
    }
}

impl Account {
    pub(crate) fn without_quota(bytes: u64, inodes: u64) -> Account {
        let usage = |used| Usage { used, soft: UNLIMITED, hard: UNLIMITED, over_since: None };
        Account { has_quota: false, grace_seconds: GRACE_SECONDS, bytes: usage(bytes), inodes: usage(inodes) }
    }

    /// When the grace period ends for `usage`, which is this account's bytes or inodes. `None` unless it is above its
    /// soft limit.
    pub fn grace_ends(&self, usage: &Usage) -> Option<Nanos> {
        usage.over_since.map(|since| self.after_grace(since))
    }

    /// How much `usage`, which is this account's bytes or inodes, may grow from `now` on.
    pub fn headroom(&self, usage: &Usage, now: Nanos) -> Headroom {
        Headroom {
            before: usage.hard.saturating_sub(usage.used),
            deadline: self.after_grace(usage.over_since.unwrap_or(now)),
            after: usage.soft.min(usage.hard).saturating_sub(usage.used),
        }
    }

    fn after_grace(&self, since: Nanos) -> Nanos {
        Nanos(since.0.saturating_add_unsigned(self.grace_seconds.saturating_mul(1_000_000_000)))
    }
}
