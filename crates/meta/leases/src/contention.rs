//! Contention: an inode whose leases are recalled repeatedly gets no leases for a while, except those that the page
//! cache needs.
//!
//! A reader that polls a busy file is not contention: each poll costs the writer one flush, whereas a writer without a
//! lease would commit every write. So recalls by readers count only in rapid succession, and the writer's reacquiring
//! its lease never counts.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use namespace::Lease;
use types::Ino;

use crate::Access;

/// Recalls by readers count if this many in a row came within [`RAPID`] of the one before. A busy writer keeps a new lease
/// for longer than that, so it happens only if it writes little between two reads.
const RAPID_READS: u32 = 2;
const RAPID: Duration = Duration::from_millis(30);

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
    /// Whether a write lease was recalled, in which case the pause applies to write leases too.
    pauses_writers: bool,
}

/// The recalls of an inode's write lease by readers.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Reads {
    last: Duration,
    /// How many in a row were rapid, up to [`RAPID_READS`].
    rapid: u32,
}

impl Streak {
    fn paused_until(&self) -> Duration {
        self.limit.min(self.changed + QUIET)
    }
}

/// The recent recalls of a volume.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Contention {
    streaks: BTreeMap<Ino, Streak>,
    reads: BTreeMap<Ino, Reads>,
}

impl Contention {
    /// Notes that an access has caused recalls of an inode. `held` is the highest of the recalled leases.
    pub(crate) fn note_recall(&mut self, ino: Ino, access: Access, held: Lease, now: Duration) {
        let counts = match access {
            Access::Read | Access::Lease { lease: Lease::Read, .. } => self.note_read(ino, now),
            Access::Lease { .. } => held == Lease::Write,
            _ => true,
        };
        if !counts {
            return;
        }
        let last = self.streaks.get(&ino).filter(|streak| now < streak.paused_until() + STREAK);
        let before = last.map_or(0, |streak| streak.recalls);
        let pause = match before.checked_sub(1) {
            Some(doublings) => PAUSE_MAX.min(PAUSE_MIN * (1 << doublings.min(8))),
            None => Duration::ZERO,
        };
        let pauses_writers =
            held == Lease::Write || last.is_some_and(|streak| streak.pauses_writers && now < streak.limit);
        let recalls = before.saturating_add(1);
        self.streaks.insert(ino, Streak { recalls, limit: now + pause, changed: now, pauses_writers });
    }

    /// Returns whether this recall by a reader counts.
    fn note_read(&mut self, ino: Ino, now: Duration) -> bool {
        let last = self.reads.get(&ino).filter(|reads| now < reads.last + RAPID);
        let rapid = last.map_or(0, |reads| RAPID_READS.min(reads.rapid + 1));
        self.reads.insert(ino, Reads { last: now, rapid });
        rapid == RAPID_READS
    }

    /// Notes a change that needed no recall, which prolongs a pause.
    pub(crate) fn note_change(&mut self, ino: Ino, now: Duration) {
        if let Some(streak) = self.streaks.get_mut(&ino).filter(|streak| now < streak.limit) {
            streak.changed = now;
        }
    }

    /// Whether the inode is in a pause that applies to this lease.
    pub(crate) fn withholds(&self, ino: Ino, lease: Lease, now: Duration) -> bool {
        let applies = |streak: &&Streak| lease < Lease::Write || streak.pauses_writers;
        self.streaks.get(&ino).filter(applies).is_some_and(|streak| now < streak.paused_until())
    }

    pub(crate) fn prune(&mut self, now: Duration) {
        self.reads.retain(|_, reads| now < reads.last + RAPID);
        self.streaks.retain(|_, streak| {
            now < streak.paused_until() + if streak.recalls > 1 { REPORTED } else { STREAK }
        });
    }

    /// The inodes with more than one recall, the most contended first.
    pub(crate) fn list(&self) -> Vec<Contended> {
        let streaks = self
            .streaks
            .iter()
            .filter(|(key, streak)| streak.recalls > 1 && !namespace::is_lock_lease(**key));
        let mut list: Vec<_> =
            streaks.map(|(ino, streak)| Contended { ino: *ino, recalls: streak.recalls }).collect();
        list.sort_by_key(|one| core::cmp::Reverse(one.recalls));
        list
    }
}

#[cfg(test)]
mod tests {
    use super::{Access, Contention, Duration, Ino, Lease};

    const FILE: Ino = Ino(2);

    /// Whether a writer loses its lease to a pause if readers come after these numbers of milliseconds.
    fn pauses_writer(gaps: &[u64]) -> bool {
        let (mut contention, mut now) = (Contention::default(), Duration::ZERO);
        gaps.iter().cycle().take(100).any(|gap| {
            now += Duration::from_millis(*gap);
            contention.note_recall(
                FILE,
                Access::Lease { lease: Lease::Read, generation: 1 },
                Lease::Write,
                now,
            );
            contention.note_recall(
                FILE,
                Access::Lease { lease: Lease::Write, generation: 1 },
                Lease::Read,
                now,
            );
            contention.withholds(FILE, Lease::Write, now)
        })
    }

    #[test]
    fn readers_pause_a_writer_only_in_rapid_succession() {
        for polls in [&[500][..], &[1_000], &[45], &[500, 5], &[45, 5]] {
            assert!(!pauses_writer(polls), "{polls:?}");
        }
        assert!(pauses_writer(&[5]));
    }

    #[test]
    fn changes_that_recall_only_readers_pause_only_readers() {
        for (held, pauses_writers) in [(Lease::Read, false), (Lease::Write, true)] {
            let (mut contention, now) = (Contention::default(), Duration::ZERO);
            (0..2).for_each(|_| contention.note_recall(FILE, Access::Change, held, now));
            assert!(contention.withholds(FILE, Lease::Read, now));
            assert_eq!(contention.withholds(FILE, Lease::Write, now), pauses_writers);
        }
    }
}
