//! Contention: an inode whose leases are recalled repeatedly gets none for a while, except those that pages need.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use types::Ino;

/// A recall within this time of the last one, or of the end of a pause, continues a streak.
const STREAK: Duration = Duration::from_secs(1);

/// The pause after the second recall of a streak. It doubles with each further one.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// A pause ends early when the inode has not changed for this long.
const QUIET: Duration = Duration::from_millis(100);

/// How long an inode is still reported after its pause.
const REPORTED: Duration = Duration::from_secs(10);

/// An inode that several sessions have competed for lately.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Contended {
    /// The inode.
    pub ino: Ino,
    /// Its recalls in the current streak.
    pub recalls: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Streak {
    recalls: u32,
    /// The latest end of its pause.
    limit: Duration,
    /// Its last recall, or its last change during the pause.
    changed: Duration,
}

impl Streak {
    fn paused_until(&self) -> Duration {
        self.limit.min(self.changed + QUIET)
    }
}

/// The recent recalls of a volume.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Contention(BTreeMap<Ino, Streak>);

impl Contention {
    /// Notes that a request has caused recalls of an inode.
    pub(crate) fn note(&mut self, ino: Ino, now: Duration) {
        let last = self.0.get(&ino).filter(|streak| now < streak.paused_until() + STREAK);
        let before = last.map_or(0, |streak| streak.recalls);
        let pause = match before.checked_sub(1) {
            Some(doublings) => PAUSE_MAX.min(PAUSE_MIN * (1 << doublings.min(8))),
            None => Duration::ZERO,
        };
        self.0.insert(ino, Streak { recalls: before.saturating_add(1), limit: now + pause, changed: now });
    }

    /// Notes a change that needed no recall, which prolongs a pause.
    pub(crate) fn note_change(&mut self, ino: Ino, now: Duration) {
        if let Some(streak) = self.0.get_mut(&ino).filter(|streak| now < streak.limit) {
            streak.changed = now;
        }
    }

    pub(crate) fn is_paused(&self, ino: Ino, now: Duration) -> bool {
        self.0.get(&ino).is_some_and(|streak| now < streak.paused_until())
    }

    pub(crate) fn prune(&mut self, now: Duration) {
        self.0.retain(|_, streak| {
            now < streak.paused_until() + if streak.recalls > 1 { REPORTED } else { STREAK }
        });
    }

    /// The inodes with more than one recall, the most contended first.
    pub(crate) fn list(&self) -> Vec<Contended> {
        let streaks = self.0.iter().filter(|(_, streak)| streak.recalls > 1);
        let mut list: Vec<_> =
            streaks.map(|(ino, streak)| Contended { ino: *ino, recalls: streak.recalls }).collect();
        list.sort_by_key(|one| core::cmp::Reverse(one.recalls));
        list
    }
}
