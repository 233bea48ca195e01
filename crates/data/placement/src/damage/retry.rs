//! Tries again to repair the copies that have findings, and drops the findings that no longer matter.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use extents::BadCopy;
use namespace::ExtentRow;
use store::FragmentInfo;
use types::{Epoch, ExtentId};

use super::findings::Spot;
use crate::cleanup::{self, Sorted, SweepError};
use crate::copies;
use crate::driver::Driver;
use crate::repair::Repair;
use crate::stats::PlacementStats;

/// The extents that one step looks up, and the most of them that it reads.
const LOOK: usize = 512;
const READS: usize = 16;

/// The pauses between attempts double from the first to the last, because reading a bad sector can stall its disk for seconds.
const FIRST_PAUSE: Duration = Duration::from_secs(2);
pub(crate) const LAST_PAUSE: Duration = Duration::from_secs(600);

/// The last attempt for an extent.
struct Attempt {
    at: Duration,
    pause: Duration,
    /// The reachable disks of the cluster and the complete slots of the group. If they change, a good copy may have arrived.
    sources: (usize, usize),
}

/// The task of one leader.
pub(crate) struct Retry {
    driver: Arc<Driver>,
    repair: Repair,
    after: Bound<ExtentId>,
    attempts: BTreeMap<ExtentId, Attempt>,
}

impl Retry {
    pub(crate) fn new(driver: Arc<Driver>, stats: Arc<PlacementStats>) -> Retry {
        let repair = Repair::new(Arc::clone(&driver), driver.shared_service(), stats);
        Retry { driver, repair, after: Bound::Unbounded, attempts: BTreeMap::new() }
    }

    /// Deals with the next extents that have findings.
    pub(crate) async fn step(&mut self) -> Result<(), SweepError> {
        let mut page: Vec<(ExtentId, Vec<Spot>)> = {
            let records = self.driver.records();
            self.attempts.retain(|extent, _| records.findings.extents.contains_key(extent));
            let next = records.findings.extents.range((self.after, Bound::Unbounded)).take(LOOK);
            next.map(|(extent, findings)| (*extent, findings.keys().copied().collect())).collect()
        };
        self.after = page.get(LOOK - 1).map_or(Bound::Unbounded, |(last, _)| Bound::Excluded(*last));
        page.retain(|(extent, _)| self.driver.service().is_reachable(extent.volume));
        if page.is_empty() {
            return Ok(());
        }
        let one_of = |(_, spots): &(ExtentId, Vec<Spot>)| FragmentInfo {
            id: spots[0].1,
            stored_len: 0,
            epoch: Epoch(0),
        };
        let listed: Vec<FragmentInfo> = page.iter().map(one_of).collect();
        let Sorted { orphans, live } = cleanup::sort(self.driver.service(), &listed).await?;
        let (rows, mut reads): (BTreeMap<_, _>, _) = (live.iter().map(|(_, row)| (row.id, row)).collect(), 0);
        for (extent, spots) in page {
            let is_garbage = orphans.iter().any(|orphan| orphan.id.extent == extent);
            let row = rows.get(&extent).copied();
            let mut in_slots = Vec::new();
            for spot in spots {
                if is_garbage || !self.matters(spot, row).await {
                    self.driver.clear_finding(spot).await?;
                } else if row.is_some_and(|row| copies::is_at(spot.1, row))
                    && self.driver.has_slot_for(spot.0, spot.1)
                {
                    in_slots.push(spot);
                }
            }
            if let Some(row) = row.filter(|row| !in_slots.is_empty() && reads < READS && self.begin(row)) {
                reads += 1;
                self.mend(row, in_slots).await;
            }
        }
        Ok(())
    }

    /// Whether a fragment belongs on its disk, or may still be there. Without a row, its extent may yet be committed.
    async fn matters(&self, (disk, id): Spot, row: Option<&ExtentRow>) -> bool {
        let driver = &self.driver;
        let is_own =
            driver.has_slot_for(disk, id) || driver.successor(id.group) == Some((id.index.into(), disk));
        if !driver.is_in_use(disk) {
            return false;
        }
        if is_own && row.is_none_or(|row| copies::is_at(id, row)) {
            return true;
        }
        let store = driver.presence().store(disk).filter(|store| !store.has_failed());
        match store {
            Some(store) => store.have(vec![id]).await != Ok(vec![false]),
            None => true,
        }
    }

    /// Whether an attempt is due. If so, it counts as made.
    fn begin(&mut self, row: &ExtentRow) -> bool {
        let (now, held) =
            (self.driver.elapsed(), self.driver.group(row.group).map_or(0, |group| group.held()));
        let sources = (self.driver.stores().values().filter(|store| !store.has_failed()).count(), held);
        let pause = match self.attempts.get(&row.id).filter(|last| last.sources == sources) {
            Some(last) if now < last.at + last.pause => return false,
            Some(last) => LAST_PAUSE.min(2 * last.pause),
            None => FIRST_PAUSE,
        };
        self.attempts.insert(row.id, Attempt { at: now, pause, sources });
        true
    }

    async fn mend(&self, row: &ExtentRow, spots: Vec<Spot>) {
        for (disk, id) in spots {
            if let Err(error) = self.repair.mend(BadCopy { row: *row, index: id.index.into(), disk }).await {
                tracing::debug!(%id, %disk, %error, "cannot repair a copy; retrying");
            }
        }
    }
}
