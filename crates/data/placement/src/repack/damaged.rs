//! Repacks extents whose lost blocks no file uses any more, however full they are. That ends their findings: otherwise a carrier
//! would count as damaged, and could keep a disk, until the last of its other files is deleted.

use std::ops::Bound;

use namespace::PlacementQuery;
use types::{BlockSet, ExtentId, Feature, SessionId, VolumeId};

use super::effort::Effort;
use super::{Progress, RETRY, Step};
use crate::damage::coverage::Coverage;
use crate::driver::{Driver, DriverError};
use crate::view::View;

/// The damaged extents that one step looks at.
const LOOK: usize = 64;

/// The next extents of a volume that have findings.
fn with_findings(driver: &Driver, volume: VolumeId, after: Option<ExtentId>, most: usize) -> Vec<ExtentId> {
    // No extent has the counter 0.
    let after = after.unwrap_or(ExtentId { volume, session: SessionId(0), counter: 0 });
    let records = driver.records();
    let next = records.findings.extents.range((Bound::Excluded(after), Bound::Unbounded)).map(|(id, _)| *id);
    next.take_while(|id| id.volume == volume).take(most).collect()
}

/// Whether a volume has damaged extents that were not looked at lately.
pub(super) fn is_due(driver: &Driver, volume: VolumeId, progress: &Progress) -> bool {
    !with_findings(driver, volume, None, 1).is_empty()
        && progress.damage.0 <= driver.elapsed()
        && driver.has(Feature::DamageRepacking)
}

/// The blocks of an extent that no working disk has, according to its findings.
fn lost_blocks(driver: &Driver, extent: ExtentId) -> BlockSet {
    let findings = driver.records().findings.extents.get(&extent).cloned().unwrap_or_default();
    let works = |disk| driver.presence().works(disk);
    let locations = driver.damaged_locations(&findings).into_iter();
    locations.fold(BlockSet::EMPTY, |lost, (group, like)| {
        lost | Coverage::of_slots(&group, like, &findings, works).lost()
    })
}

impl Step<'_> {
    /// Returns whether any carrier was committed.
    pub(super) async fn drop_bad_blocks(
        &mut self,
        view: &mut Option<View>,
        has_begun: bool,
    ) -> Result<bool, DriverError> {
        let driver = self.driver;
        if !is_due(driver, self.volume, self.progress) {
            return Ok(false);
        }
        let extents = with_findings(driver, self.volume, self.progress.damage.1, LOOK);
        self.progress.damage = (driver.elapsed() + RETRY, extents.get(LOOK - 1).copied());
        let mut candidates = Vec::new();
        for extent in extents {
            let lost = lost_blocks(driver, extent);
            if !lost.is_empty() {
                let found = driver.ask(PlacementQuery::Candidate { extent }).await?.into_waste()?.candidates;
                candidates.extend(found.into_iter().filter(|candidate| !candidate.needs_any(&lost)));
            }
        }
        if candidates.is_empty() || !(has_begun || driver.all_clients_read_carriers()) {
            return Ok(false);
        }
        self.repack(view.get_or_insert_with(|| driver.view()), candidates, Effort::Normal).await
    }
}
