//! Measures the disk space that each volume takes after erasure coding, compression and deduplication.
//!
//! No counter follows it, since jobs and snapshots change it without the volume's knowledge. The leader reads the extent rows
//! instead, in a small share of its time.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use meta_client::MetaService;
use namespace::{Answer, ExtentRow, PlacementAnswer, PlacementQuery, Query};
use status::volume::DataSize;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use types::{BLOCK, GroupId, Redundancy, VolumeId};

/// The pause between two passes, and how many times longer than a pass it is at least.
const PAUSE: Duration = Duration::from_secs(5);
const IDLE_FACTOR: u32 = 200;

/// Rows that one query reads. Other tasks run between two queries.
const LOOK: u32 = 1_024;

/// See the module.
#[derive(Default)]
pub struct Meter {
    sizes: Mutex<Option<HashMap<VolumeId, DataSize>>>,
    task: OnceLock<JoinHandle<()>>,
}

impl Meter {
    /// Starts to measure, once, until [`Meter::stop`] or until the meter is dropped.
    pub fn start(self: &Arc<Self>, service: Arc<dyn MetaService>) {
        let meter = Arc::downgrade(self);
        let run = async move {
            loop {
                let began = Instant::now();
                if let (Some(sizes), Some(meter)) = (measure(service.as_ref()).await, meter.upgrade()) {
                    *meter.sizes() = Some(sizes);
                }
                sleep(PAUSE.max(began.elapsed() * IDLE_FACTOR)).await;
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
        self.sizes().as_ref()?.get(&volume).copied()
    }

    /// The sums over all volumes, including those in the trash; `None` before the first pass has ended.
    pub fn total(&self) -> Option<DataSize> {
        let sizes = self.sizes();
        let sizes = sizes.as_ref()?;
        Some(DataSize {
            logical_bytes: sizes.values().map(|size| size.logical_bytes).sum(),
            stored_bytes: sizes.values().map(|size| size.stored_bytes).sum(),
        })
    }

    fn sizes(&self) -> MutexGuard<'_, Option<HashMap<VolumeId, DataSize>>> {
        self.sizes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        self.stop();
    }
}

/// One pass; `None` if the service does not answer.
async fn measure(service: &dyn MetaService) -> Option<HashMap<VolumeId, DataSize>> {
    let Answer::Volumes(volumes) = service.read(Query::Volumes).await.ok()? else { return None };
    let PlacementAnswer::State(state) = ask(service, PlacementQuery::State).await? else { return None };
    let schemes: HashMap<GroupId, Redundancy> =
        state.groups.iter().map(|group| (group.id, group.redundancy())).collect();
    let mut sizes = HashMap::new();
    for volume in volumes.iter().filter(|volume| volume.holds_data()) {
        let (mut stored_bytes, mut after) = (0, None);
        loop {
            let query = PlacementQuery::Extents { volume: volume.id, after, look: LOOK };
            let PlacementAnswer::Extents { rows, next } = ask(service, query).await? else { return None };
            // An extent in a group that is newer than this pass is counted by the next one.
            stored_bytes +=
                rows.iter().filter_map(|row| Some(footprint(row, *schemes.get(&row.group)?))).sum::<u64>();
            tokio::task::yield_now().await;
            after = next;
            if after.is_none() {
                break;
            }
        }
        sizes.insert(volume.id, DataSize { logical_bytes: volume.used, stored_bytes });
    }
    Some(sizes)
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
