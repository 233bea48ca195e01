//! The mount's own direct commands, which suspend the caching of their inodes.

use std::time::Duration;

use namespace::{Lease, WHOLE_VOLUME};
use types::Ino;

use super::{Leases, State};

/// Direct commands that change an inode within this time of each other form a series.
///
/// A change drops the inode's cached rows unless they can follow it, and a directory's are expensive to fetch again. So within a
/// series a few reads after each change go to the service instead. Their number starts at zero, and doubles whenever a change drops
/// rows that were fetched since the last one.
const SERIES_GAP: Duration = Duration::from_millis(500);
const DIRECT_READS_MIN: u32 = 4;
const DIRECT_READS_MAX: u32 = 64;

/// After this many changes of a series, a directory that is still leased is fetched again, because its rows may follow the next ones.
const REFETCH_AFTER: u32 = 16;

/// The recent direct changes and lease refusals of one inode.
#[derive(Default)]
pub(super) struct Recent {
    /// The number of this mount's direct commands that are changing the inode.
    pub(super) changing: u32,
    /// When the last direct command ended.
    pub(super) changed: Option<Duration>,
    /// The lease stamp taken when the last direct command ended.
    pub(super) stamp: u64,
    /// The cache misses since the last direct command, and how many of them go to the service without filling
    /// the cache; see [`SERIES_GAP`].
    pub(super) reads: u32,
    direct_reads: u32,
    /// The changes that a directory's rows have not followed.
    unfollowed: u32,
    /// The lease that the service last refused, and when.
    pub(super) refused: Option<(Lease, Duration)>,
}

/// Marks inodes as being changed by a direct command, until it is dropped.
pub(crate) struct Changing<'a> {
    leases: &'a Leases,
    inos: Vec<Ino>,
    /// The directories among them, and those whose cached rows have followed the command.
    dirs: Vec<Ino>,
    followed: Vec<Ino>,
}

impl Changing<'_> {
    pub(crate) fn note_followed(&mut self, dir: Ino) {
        self.followed.push(dir);
    }
}

impl Drop for Changing<'_> {
    fn drop(&mut self) {
        let (mut state, now) = (self.leases.state(), self.leases.now());
        let stamp = state.holdings.next_stamp();
        for ino in &self.inos {
            let may_follow = self.dirs.contains(ino) && state.holdings.lease(*ino) >= Lease::Read;
            let recent = state.recent.entry(*ino).or_default();
            recent.unfollowed += u32::from(may_follow);
            if self.followed.contains(ino)
                || recent.unfollowed >= REFETCH_AFTER
                || recent.changed.is_none_or(|last| now >= last + SERIES_GAP)
            {
                (recent.direct_reads, recent.unfollowed) = (0, 0);
            } else if recent.reads >= recent.direct_reads {
                recent.direct_reads = (2 * recent.direct_reads).clamp(DIRECT_READS_MIN, DIRECT_READS_MAX);
            }
            (recent.changing, recent.changed) = (recent.changing - 1, Some(now));
            (recent.stamp, recent.reads) = (stamp, 0);
        }
    }
}

impl State {
    /// Whether this mount's own direct commands keep it from caching an inode.
    pub(super) fn is_changing(&self, ino: Ino, now: Duration) -> bool {
        let is_paused = |recent: &Recent| {
            recent.reads < recent.direct_reads
                && recent.changed.is_some_and(|changed| now < changed + SERIES_GAP)
                && self.holdings.lease(ino) < Lease::Write
        };
        self.recent_of(ino).any(|recent| recent.changing > 0 || is_paused(recent))
    }

    pub(super) fn recent_of(&self, ino: Ino) -> impl Iterator<Item = &Recent> {
        [ino, WHOLE_VOLUME].into_iter().filter_map(|key| self.recent.get(&key))
    }
}

impl Leases {
    pub(crate) fn begin_change(&self, inos: &[Ino], dirs: Vec<Ino>) -> Changing<'_> {
        let mut state = self.state();
        inos.iter().for_each(|ino| state.recent.entry(*ino).or_default().changing += 1);
        Changing { leases: self, inos: inos.to_vec(), dirs, followed: Vec::new() }
    }
}
