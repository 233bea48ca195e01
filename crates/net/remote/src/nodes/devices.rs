//! The device or file of each disk, as its agent last reported it.
//!
//! An administrator needs it most when the disk or its agent is dead, so it is kept in a replicated record. Heartbeats only
//! note a change, and a background task writes it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;

use parking_lot::Mutex;
use placement::Driver;
use serde::{Deserialize, Serialize};
use store::DiskId;
use types::Feature;
use uuid::Uuid;

use super::{BEAT, Nodes};

const DEVICE: &str = "device/";

/// The longest path, as `PATH_MAX`.
const PATH_BYTES_MAX: usize = 4096;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Device {
    node: String,
    path: String,
}

#[derive(Default)]
struct State {
    known: BTreeMap<DiskId, Device>,
    /// The disks whose record must be written or deleted.
    unsaved: BTreeSet<DiskId>,
}

/// The last known devices of all disks.
pub(super) struct Devices(Mutex<State>);

impl Devices {
    pub(super) fn load(driver: &Driver) -> Devices {
        let records = driver.records_under::<Device>(DEVICE).into_iter();
        let known = records
            .filter_map(|(id, device)| Some((DiskId(Uuid::parse_str(&id).ok()?.into_bytes()), device)));
        Devices(Mutex::new(State { known: known.collect(), ..State::default() }))
    }

    /// Notes where a node has a disk. An older agent reports an empty path.
    pub(super) fn note(&self, disk: DiskId, node: &str, path: &str) {
        let mut state = self.0.lock();
        let is_known = state.known.get(&disk).is_some_and(|known| known.node == node && known.path == path);
        if !is_known && (1..=PATH_BYTES_MAX).contains(&path.len()) {
            state.known.insert(disk, Device { node: node.to_owned(), path: path.to_owned() });
            state.unsaved.insert(disk);
        }
    }

    /// Forgets the devices of all other disks.
    fn retain(&self, disks: &BTreeSet<DiskId>) {
        let State { known, unsaved } = &mut *self.0.lock();
        unsaved.extend(known.keys().filter(|disk| !disks.contains(disk)));
        known.retain(|disk, _| disks.contains(disk));
    }

    /// Writes the changes. After an error, the next call continues.
    async fn save(&self, driver: &Driver) {
        while driver.has(Feature::NodeRecords) {
            let (disk, device) = {
                let mut state = self.0.lock();
                let Some(disk) = state.unsaved.pop_first() else { return };
                (disk, state.known.get(&disk).cloned())
            };
            let key = format!("{DEVICE}{}", Uuid::from_bytes(disk.0));
            let written = match &device {
                Some(device) => driver.put_record(&key, device).await,
                None => driver.delete_record(&key).await,
            };
            if let Err(error) = written {
                tracing::debug!(%disk, %error, "cannot record the device of a disk; will retry");
                self.0.lock().unsaved.insert(disk);
                return;
            }
            if let Some(Device { node, path }) = device {
                tracing::info!(%disk, node, path, "recorded the device of a disk");
            }
        }
    }
}

impl Nodes {
    /// The last known device or file of a disk. `None` unless it was reported by `node`: the disk may have moved.
    pub fn device_of(&self, disk: DiskId, node: &str) -> Option<String> {
        let state = self.devices.0.lock();
        state.known.get(&disk).filter(|device| device.node == node).map(|device| device.path.clone())
    }

    /// Forgets the devices of the disks that the cluster no longer uses and that no agent reports.
    pub(crate) async fn forget_devices(&self) {
        // After an error, the next round tries again.
        let Ok(used) = self.driver.disk_nodes().await else { return };
        let mut disks: BTreeSet<DiskId> = used.into_iter().map(|(disk, ..)| disk).collect();
        disks.extend(self.agents.lock().values().flat_map(|agent| agent.disks.keys()));
        self.devices.retain(&disks);
    }
}

/// Writes the records until `nodes` is dropped.
pub(super) async fn keep_records(nodes: Weak<Nodes>) {
    loop {
        clock::sleep_aligned(BEAT).await;
        let Some(nodes) = nodes.upgrade() else { return };
        nodes.devices.save(&nodes.driver).await;
    }
}
