//! Sweep: periodic garbage collection over all fragments of all disks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use store::DiskId;
use types::{Feature, FragmentId, GroupId};

use crate::cleanup::{Cleanup, Scope, SweepError};
use crate::driver::Driver;
use crate::records::SWEEP;
use crate::stats::{PlacementStats, add};

/// The interval at which a long round saves its position for the next leader.
const SAVE_EVERY: Duration = Duration::from_secs(60);

/// Walks over all fragments, group by group, again and again. `cleanup.rs` says which of them are deleted.
pub struct Sweep {
    driver: Arc<Driver>,
    stats: Arc<PlacementStats>,
    /// The groups and disks left in this round; `None` between rounds.
    left: Option<BTreeSet<(GroupId, DiskId)>>,
    /// The cursor within the first entry of `left`.
    after: Option<FragmentId>,
    saved: Duration,
    /// The fragments of unavailable metadata partitions that this round has passed.
    skipped: usize,
}

impl Sweep {
    /// A sweep that resumes the round of the previous leader.
    pub fn new(driver: Arc<Driver>, stats: Arc<PlacementStats>) -> Sweep {
        Sweep { saved: driver.elapsed(), driver, stats, left: None, after: None, skipped: 0 }
    }

    /// Checks the next fragments. `true` at the end of a round; the next step begins a new one.
    ///
    /// If a disk fails, the round goes on without that part of it.
    pub async fn step(&mut self) -> Result<bool, SweepError> {
        let resumed: Option<u32> = self.driver.record(SWEEP);
        if self.left.is_none() {
            let view = self.driver.view();
            if resumed.is_some() && !view.is_settled {
                return Ok(true);
            }
            let slots = view
                .groups
                .iter()
                .flat_map(|group| group.disks().map(|disk| (group.id, view.disks[disk].id)));
            // Retired disks too: one that turns up again may hold data that was given up.
            let stored = view.disks.iter().flat_map(|disk| {
                disk.usage.iter().flat_map(|usage| usage.keys()).map(|group| (*group, disk.id))
            });
            self.left = Some(slots.chain(stored).filter(|(group, _)| Some(group.0) >= resumed).collect());
            self.saved = self.driver.elapsed();
        }
        let Some((group, disk)) = self.left.as_ref().and_then(|left| left.first().copied()) else {
            if resumed.is_some() {
                self.driver.write_record(SWEEP, None).await?;
            }
            self.left = None;
            if let fragments @ 1.. = std::mem::take(&mut self.skipped) {
                tracing::info!(
                    fragments,
                    "the sweep has left the fragments of an unavailable metadata partition"
                );
            }
            add(&self.stats.sweeps, 1);
            return Ok(true);
        };
        if self.driver.has(Feature::Jobs) && self.driver.elapsed().saturating_sub(self.saved) >= SAVE_EVERY {
            self.saved = self.driver.elapsed();
            self.driver.put_record(SWEEP, &group.0).await?;
        }
        let cleanup = Cleanup { driver: &self.driver, stats: &self.stats, disk, group, scope: Scope::All };
        let examined = cleanup.step(self.after).await;
        if let Err(error @ (SweepError::Ask(_) | SweepError::Driver(_))) = examined {
            return Err(error);
        }
        self.skipped += examined.as_ref().map_or(0, |examined| examined.skipped);
        self.after = examined.as_ref().ok().and_then(|examined| examined.last);
        if let (None, Some(left)) = (self.after, &mut self.left) {
            left.pop_first();
            if examined.is_err() {
                // Each further attempt would cost a timeout and a pause.
                left.retain(|(_, other)| *other != disk);
            }
        }
        examined.map(|_| false)
    }

    /// Runs to the end of the current round.
    pub async fn round(&mut self) -> Result<(), SweepError> {
        while !self.step().await? {}
        Ok(())
    }
}
