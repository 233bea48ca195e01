//! Measures the disk space that each volume takes after erasure coding, compression and deduplication.
//!
//! No counter follows it, since jobs and snapshots change it without the volume's knowledge. The leader reads the extent rows
//! of the volumes that have changed instead, within the budget of its scans. A volume that has grown or shrunk by much does not
//! wait for the budget, because decisions depend on the figure. That costs no more than the change did.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use meta_client::{MetaService, VolumeWatch};
use namespace::{Answer, ExtentRow, PlacementAnswer, PlacementQuery, Query, VolumeInfo};
use parking_lot::Mutex;
use placement::{Scan, ScanBudget};
use status::volume::DataSize;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use types::{BLOCK, COPIES_MAX, GroupId, Redundancy, VolumeId};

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
    sizes: Mutex<Option<HashMap<VolumeId, DataSize>>>,
    task: OnceLock<JoinHandle<()>>,
}

impl Meter {
    /// Starts to measure, once, until [`Meter::stop`] or until the meter is dropped.
    pub fn start(self: &Arc<Self>, service: Arc<dyn MetaService>, budget: Arc<ScanBudget>) {
        let meter = Arc::downgrade(self);
        let run = async move {
            let mut watch = VolumeWatch::default();
            let last = |id| meter.upgrade()?.of(id);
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
        self.sizes.lock().as_ref()?.get(&volume).copied()
    }

    /// The sums over all volumes, including those in the trash; `None` before the first pass has ended.
    pub fn total(&self) -> Option<DataSize> {
        let sizes = self.sizes.lock();
        let sizes = sizes.as_ref()?;
        Some(DataSize {
            logical_bytes: sizes.values().map(|size| size.logical_bytes).sum(),
            stored_bytes: sizes.values().map(|size| size.stored_bytes).sum(),
        })
    }

    fn record(&self, measured: Measured) {
        let mut sizes = self.sizes.lock();
        let sizes = sizes.get_or_insert_default();
        for (volume, size) in measured {
            match size {
                Some(size) => sizes.insert(volume, size),
                None => sizes.remove(&volume),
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
type Measured = Vec<(VolumeId, Option<DataSize>)>;

/// One pass over the volumes that have changed; `None` if the service does not answer. A volume that fails, or has no
/// budget, is left for a later one.
async fn measure(
    service: &dyn MetaService,
    budget: &ScanBudget,
    watch: &mut VolumeWatch,
    mut changed: Vec<(VolumeId, Option<VolumeInfo>)>,
    last: &(dyn Fn(VolumeId) -> Option<DataSize> + Sync),
) -> Option<Measured> {
    let mut measured = Vec::new();
    changed.retain(|(id, volume)| {
        let Some(volume) = volume.as_ref().filter(|volume| volume.holds_data()) else { return true };
        // Snapshots can make the scan far longer than the files alone would.
        let scanned = |size: DataSize| size.logical_bytes.max(size.stored_bytes / u64::from(COPIES_MAX));
        let is_outdated =
            |size: DataSize| volume.used.abs_diff(size.logical_bytes) > scanned(size) / OUTDATED_BY;
        budget.allows(Scan::StoredBytes, *id) || last(*id).is_some_and(is_outdated)
    });
    if changed.is_empty() {
        return Some(measured);
    }
    let PlacementAnswer::State(state) = ask(service, PlacementQuery::State).await? else { return None };
    let schemes: HashMap<GroupId, Redundancy> =
        state.groups.iter().map(|group| (group.id, group.redundancy())).collect();
    for (id, volume) in changed {
        let mut size = None;
        if let Some(volume) = volume.filter(VolumeInfo::holds_data) {
            let Some(stored_bytes) = stored_bytes(service, budget, id, &schemes).await else { continue };
            size = Some(DataSize { logical_bytes: volume.used, stored_bytes });
        }
        measured.push((id, size));
        watch.done(id);
    }
    Some(measured)
}

async fn stored_bytes(
    service: &dyn MetaService,
    budget: &ScanBudget,
    volume: VolumeId,
    schemes: &HashMap<GroupId, Redundancy>,
) -> Option<u64> {
    let (mut bytes, mut after) = (0, None);
    loop {
        let query = PlacementQuery::Extents { volume, after, look: LOOK };
        let PlacementAnswer::Extents { rows, next } = ask(service, query).await? else { return None };
        budget.charge(Scan::StoredBytes, volume, rows.len() + QUERY_ROWS);
        // An extent in a group that is newer than this pass is counted by the next one.
        bytes += rows.iter().filter_map(|row| Some(footprint(row, *schemes.get(&row.group)?))).sum::<u64>();
        tokio::task::yield_now().await;
        after = next;
        if after.is_none() {
            return Some(bytes);
        }
    }
}

async fn ask(service: &dyn MetaService, query: PlacementQuery) -> Option<PlacementAnswer> {
    match service.read(Query::Placement(query)).await {
        Ok(Answer::Placement(answer)) => Some(answer),
        _ => None,
    }
}

/// The data blocks of all fragments of an extent.
fn footprint(row: &ExtentRow, scheme: Redundancy) -> u64 {
    u64::from(scheme.fragment_len(row.stored_len)).next_multiple_of(BLOCK) * scheme.width() as u64
}
