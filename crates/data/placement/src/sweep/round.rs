//! The round over all fragments of all disks, which finds the garbage that no known event has left.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use store::DiskId;
use types::{FragmentId, GroupId};

use super::Sweep;
use super::ranges::Ranges;
use crate::cleanup::{Cleanup, Scope, SweepError};
use crate::driver::Driver;
use crate::stats::add;

/// A round is spread over this time, which is the scrub's default period. It goes on while the scrub is paused.
const PERIOD: Duration = Duration::from_secs(7 * 86_400);

/// The fragments that a round examines before it begins to pause. A small cluster is swept at once.
pub(crate) const UNPACED: usize = if cfg!(test) { 1_500 } else { 20_000 };

#[derive(Default)]
pub(super) struct Round {
    /// The groups and disks left in this round; `None` between rounds.
    left: Option<BTreeSet<(GroupId, DiskId)>>,
    /// The cursor within the first entry of `left`.
    after: Option<FragmentId>,
    /// Where the next round begins, because an earlier leader has done the rest.
    resumes_at: Option<Position>,
    /// Whether the cluster has too many fragments to be swept at once.
    pub(super) is_large: bool,
    examined: usize,
    /// The fragments of unavailable metadata partitions that this round has passed.
    skipped: usize,
    /// The disks that this round could not list.
    missed: BTreeSet<DiskId>,
    /// How long to pause after the last step.
    pub(super) pause: Duration,
}

/// How far a round has come.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Position {
    group: u32,
    disk: uuid::Uuid,
    /// The last fragment that was examined, in hexadecimal.
    after: Option<String>,
}

impl Round {
    /// Continues the work of an earlier leader, which has found the cluster large.
    pub(super) fn resumed(resumes_at: Option<Position>) -> Round {
        Round { resumes_at, is_large: true, ..Round::default() }
    }

    pub(super) fn is_running(&self) -> bool {
        self.left.is_some()
    }

    pub(super) fn position(&self) -> Option<Position> {
        let Some((group, disk)) = self.left.as_ref().and_then(BTreeSet::first) else {
            return self.resumes_at.clone();
        };
        let after = self.after.map(|after| hex::encode(after.to_bytes()));
        Some(Position { group: group.0, disk: uuid::Uuid::from_bytes(disk.0), after })
    }

    fn begin(&mut self, driver: &Driver) {
        let view = driver.view();
        let slots =
            view.groups.iter().flat_map(|group| group.disks().map(|disk| (group.id, view.disks[disk].id)));
        // Retired disks too: one that turns up again may hold data that was given up.
        let stored = view
            .disks
            .iter()
            .flat_map(|disk| disk.usage.iter().flat_map(|usage| usage.keys()).map(|group| (*group, disk.id)));
        let mut left: BTreeSet<_> = slots.chain(stored).collect();
        if let Some(Position { group, disk, after }) = &self.resumes_at {
            let slot = (GroupId(*group), DiskId(disk.into_bytes()));
            left = left.split_off(&slot);
            let bytes = after.as_ref().and_then(|after| <[u8; 32]>::try_from(hex::decode(after).ok()?).ok());
            self.after = bytes.filter(|_| left.contains(&slot)).and_then(|id| FragmentId::from_bytes(&id));
        }
        self.left = Some(left);
    }
}

/// The bytes on all disks that can be reached.
fn stored_bytes(driver: &Driver) -> u64 {
    driver
        .stores()
        .values()
        .map(|store| store.space())
        .map(|space| space.total.saturating_sub(space.free))
        .sum()
}

impl Sweep {
    /// Checks the next fragments of the round. `true` at its end; the next step begins a new one.
    ///
    /// If a disk fails, the round goes on without that part of it.
    pub(super) async fn step_round(&mut self) -> Result<bool, SweepError> {
        let round = &mut self.round;
        round.pause = Duration::ZERO;
        if round.left.is_none() {
            round.begin(&self.driver);
        }
        let Some((group, disk)) = round.left.as_ref().and_then(|left| left.first().copied()) else {
            self.end_round();
            return Ok(true);
        };
        let cleanup = Cleanup { driver: &self.driver, stats: &self.stats, disk, group, scope: Scope::All };
        let examined = cleanup.step(round.after).await;
        if let Err(error @ (SweepError::Ask(_) | SweepError::Driver(_))) = examined {
            return Err(error);
        }
        if examined.is_err() || !self.driver.presence().works(disk) {
            round.missed.insert(disk);
        }
        round.after = None;
        if let Ok(examined) = &examined {
            round.after = examined.last;
            round.skipped += examined.skipped;
            round.examined += examined.count;
            if round.examined > UNPACED {
                let share = examined.bytes as f64 / stored_bytes(&self.driver).max(1) as f64;
                (round.is_large, round.pause) = (true, PERIOD.mul_f64(share.min(1.0)));
            }
            self.later.entry(disk).or_default().add_ids(examined.left.iter().copied());
        }
        if let (None, Some(left)) = (round.after, &mut round.left) {
            left.pop_first();
            if examined.is_err() && !round.is_large {
                // Each further attempt would cost a timeout and a pause.
                left.retain(|(_, other)| *other != disk);
            }
        }
        examined.map(|_| false)
    }

    fn end_round(&mut self) {
        let Round { resumes_at, examined, skipped, missed, .. } = std::mem::take(&mut self.round);
        self.round.is_large = resumes_at.is_some() || examined > UNPACED;
        if !self.round.is_large {
            self.later.extend(missed.into_iter().map(|disk| (disk, Ranges::everything())));
        }
        if skipped > 0 {
            tracing::info!(
                fragments = skipped,
                "the sweep has left the fragments of an unavailable metadata partition"
            );
        }
        add(&self.stats.sweeps, 1);
    }

    /// Runs to the end of the current round, without pauses.
    pub async fn round(&mut self) -> Result<(), SweepError> {
        while !self.step_round().await? {}
        Ok(())
    }
}
