//! Measures the disk space that each volume takes after erasure coding, compression and deduplication.
//!
//! The service counts the bytes of a volume's extents, but not their redundancy or their padding. For those, the leader reads the
//! extent rows of the volumes that have changed, within the budget of its scans. A volume that has grown or shrunk by much does not
//! wait for the budget, because decisions depend on the figure. That costs no more than the change did.
//!
//! Between two scans, the service's counts are scaled by the last one.

mod figures;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use meta_client::{MetaService, VolumeWatch};
use namespace::{Answer, ExtentSpace, PlacementAnswer, PlacementQuery, Query, VolumeInfo};
use parking_lot::Mutex;
use placement::{Scan, ScanBudget};
use status::volume::DataSize;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use types::{COPIES_MAX, Feature, GroupId, Redundancy, VolumeId};

use self::figures::{Figures, Scanned, State};
use crate::Measurements;
use crate::snapshots::catalog::Entry;
use crate::snapshots::early_purge::is_kept_by_a_snapshot;

/// The pause between two passes.
const PAUSE: Duration = Duration::from_secs(5);

/// Rows that one query reads. Other tasks run between two queries.
const LOOK: u32 = 1_024;

/// A query counts as this many more rows.
const QUERY_ROWS: usize = 20;

/// A volume is measured at once if its files differ from the last measurement by more than this fraction (1/n).
const OUTDATED_BY: u64 = 4;

/// See the module.
#[derive(Default)]
pub struct Meter {
    figures: Mutex<Option<HashMap<VolumeId, Figures>>>,
    held: OnceLock<Arc<Measurements>>,
    task: OnceLock<JoinHandle<()>>,
}

impl Meter {
    /// Starts to measure, once, until [`Meter::stop`] or until the meter is dropped. `held` has the share of the snapshots.
    pub fn start(
        self: &Arc<Self>,
        service: Arc<dyn MetaService>,
        budget: Arc<ScanBudget>,
        held: Arc<Measurements>,
    ) {
        self.held.get_or_init(|| held);
        let meter = Arc::downgrade(self);
        let run = async move {
            let mut watch = VolumeWatch::default();
            let last = |id| meter.upgrade()?.figures(id);
            loop {
                if let Ok(changed) = watch.changed(service.as_ref()).await
                    && let Some(measured) =
                        measure(service.as_ref(), &budget, &mut watch, changed, &last).await
                    && let Some(meter) = meter.upgrade()
                {
                    meter.record(measured);
                }
                sleep(PAUSE).await;
            }
        };
        self.task.get_or_init(|| tokio::spawn(run));
    }

    /// Ends the measuring.
    pub fn stop(&self) {
        self.task.get().into_iter().for_each(JoinHandle::abort);
    }

    /// The figures of a volume at the last pass.
    pub fn of(&self, volume: VolumeId) -> Option<DataSize> {
        Some(self.size(volume, &self.figures(volume)?))
    }

    /// The sums over all volumes, including those in the trash; `None` before the first pass has ended.
    pub fn total(&self) -> Option<DataSize> {
        let sizes = Vec::from_iter(self.figures.lock().as_ref()?.iter().map(|(id, one)| self.size(*id, one)));
        Some(DataSize {
            logical_bytes: sizes.iter().map(|size| size.logical_bytes).sum(),
            stored_bytes: sizes.iter().map(|size| size.stored_bytes).sum(),
            parts: sizes.iter().map(|size| size.parts).sum(),
        })
    }

    fn figures(&self, volume: VolumeId) -> Option<Figures> {
        self.figures.lock().as_ref()?.get(&volume).copied()
    }

    fn size(&self, volume: VolumeId, figures: &Figures) -> DataSize {
        figures.size(self.held.get().map_or(0, |held| held.total_of(volume)))
    }

    fn record(&self, measured: Measured) {
        let mut all = self.figures.lock();
        let all = all.get_or_insert_default();
        for (volume, figures) in measured {
            match figures {
                Some(figures) => all.insert(volume, figures),
                None => all.remove(&volume),
            };
        }
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        self.stop();
    }
}

/// The new figures of some volumes; `None` for one that holds no data any more.
type Measured = Vec<(VolumeId, Option<Figures>)>;

/// One pass over the volumes that have changed; `None` if the service does not answer. A volume that fails, or has no
/// budget for its scan, is looked at again in the next.
async fn measure(
    service: &dyn MetaService,
    budget: &ScanBudget,
    watch: &mut VolumeWatch,
    changed: Vec<(VolumeId, Option<VolumeInfo>)>,
    last: &(dyn Fn(VolumeId) -> Option<Figures> + Sync),
) -> Option<Measured> {
    let (mut measured, mut schemes) = (Vec::new(), None);
    if changed.is_empty() {
        return Some(measured);
    }
    let level = service.read(namespace::row_of_level()).await.ok()?;
    let has_counts = namespace::shows_feature(&level, Feature::Repacking);
    for (id, volume) in changed {
        let Some(volume) = volume.filter(VolumeInfo::holds_data) else {
            measured.push((id, None));
            watch.done(id);
            continue;
        };
        let Some(state) = state_of(service, &volume).await else { continue };
        let is_outdated = |last: &Figures| {
            // Snapshots can make the scan far longer than the files alone would.
            let scanned = last.logical.max(last.scanned.blocks / u64::from(COPIES_MAX));
            volume.used.abs_diff(last.logical) > scanned / OUTDATED_BY
        };
        let (logical, scanned) = match last(id) {
            last if budget.allows(Scan::StoredBytes, id) || last.as_ref().is_some_and(is_outdated) => {
                if schemes.is_none() {
                    schemes = Some(schemes_of_groups(service).await?);
                }
                let Some(scanned) = scan(service, budget, id, schemes.as_ref()?).await else { continue };
                watch.done(id);
                (volume.used, scanned)
            }
            Some(last) => (last.logical, last.scanned),
            None => continue,
        };
        let counts = if has_counts { counts(service, id).await } else { None };
        measured.push((id, Some(Figures { logical, state, scanned, counts })));
    }
    Some(measured)
}

async fn state_of(service: &dyn MetaService, volume: &VolumeInfo) -> Option<State> {
    if !volume.is_deleted() {
        return Some(State::InUse);
    }
    let entry = Entry::get(service, volume.id).await.ok()??;
    let is_freed = entry.catalog.trashed.is_some() && !is_kept_by_a_snapshot(service, &entry).await;
    Some(if is_freed { State::Trashed } else { State::Kept })
}

async fn counts(service: &dyn MetaService, volume: VolumeId) -> Option<ExtentSpace> {
    match ask(service, PlacementQuery::Waste { volume, cursor: Vec::new(), look: 0 }).await? {
        PlacementAnswer::Waste(waste) if waste.is_counted => Some(waste.space),
        _ => None,
    }
}

async fn schemes_of_groups(service: &dyn MetaService) -> Option<HashMap<GroupId, Redundancy>> {
    let PlacementAnswer::State(state) = ask(service, PlacementQuery::State).await? else { return None };
    Some(state.groups.iter().map(|group| (group.id, group.redundancy())).collect())
}

async fn scan(
    service: &dyn MetaService,
    budget: &ScanBudget,
    volume: VolumeId,
    schemes: &HashMap<GroupId, Redundancy>,
) -> Option<Scanned> {
    let (mut scanned, mut after) = (Scanned::default(), None);
    loop {
        let query = PlacementQuery::Extents { volume, after, look: LOOK };
        let PlacementAnswer::Extents { rows, next } = ask(service, query).await? else { return None };
        budget.charge(Scan::StoredBytes, volume, rows.len() + QUERY_ROWS);
        // An extent in a group that is newer than this pass is counted by the next one.
        for row in rows {
            schemes.get(&row.group).into_iter().for_each(|scheme| scanned.add(row.stored_len, *scheme));
        }
        tokio::task::yield_now().await;
        after = next;
        if after.is_none() {
            return Some(scanned);
        }
    }
}

async fn ask(service: &dyn MetaService, query: PlacementQuery) -> Option<PlacementAnswer> {
    match service.read(Query::Placement(query)).await {
        Ok(Answer::Placement(answer)) => Some(answer),
        _ => None,
    }
}
