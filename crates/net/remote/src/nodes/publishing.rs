//! Publishes the cluster map from the placement driver's groups and the heartbeats.

use std::sync::{Arc, Weak};
use std::time::Duration;

use extents::{Group, MetadataFeatures, Placement};
use namespace::SlotState;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{FIRST_MAP_WITHIN, Nodes, WRITES};
use crate::map_delta::{MapVersion, NodeDisks};
use crate::map_log::MapLog;
use crate::messages::{DiskHead, GroupHead, MapDone};
use crate::remote_store::Said;

/// Each version costs the leader one answer per client. So changes of groups are gathered for this long per client.
const GATHER_PER_CLIENT: Duration = Duration::from_micros(200);

/// The published map.
pub(super) struct Published {
    /// The map log, and the driver's groups that it last published. Lock it before the agents and the clients.
    log: Mutex<(MapLog, Weak<Vec<Group>>)>,
    version: watch::Sender<MapVersion>,
}

impl Published {
    pub(super) fn new(life: u64) -> Published {
        let log = MapLog::new(life);
        Published { version: watch::Sender::new(log.version()), log: Mutex::new((log, Weak::new())) }
    }

    pub(super) fn has_first(&self) -> bool {
        self.version.borrow().number > 0
    }
}

impl Nodes {
    /// Waits until there is a map other than `seen`. Cancel safe.
    pub(crate) async fn map_other_than(&self, seen: MapVersion) {
        // The sender lives as long as this does.
        let _ = self.map.version.subscribe().wait_for(|now| now.number > 0 && *now != seen).await;
    }

    /// The encoded map for a client that knows this version. After a start it waits for the first one.
    pub(crate) async fn map_for(&self, known: Option<MapVersion>) -> Vec<u8> {
        self.map_other_than(MapVersion::default()).await;
        self.map.log.lock().0.answer(known)
    }

    /// Publishes the driver's groups if they are not in the map yet.
    pub(crate) fn publish_groups(&self) {
        if !self.map.log.lock().1.ptr_eq(&Arc::downgrade(&self.driver.for_writers())) {
            self.publish();
        }
    }

    /// How long a change of the groups waits for further ones.
    pub(super) fn gathering_time(&self) -> Duration {
        GATHER_PER_CLIENT * self.clients.lock().len() as u32
    }

    /// Publishes a new version of the map if anything has changed.
    pub(crate) fn publish(&self) {
        let (log, published) = &mut *self.map.log.lock();
        let groups = self.driver.for_writers();
        if !self.map.has_first() && self.began.elapsed() < FIRST_MAP_WITHIN {
            let mut slots = groups.iter().flat_map(|group| &group.slots);
            if slots.any(|slot| slot.state == SlotState::In && slot.store.is_none()) {
                return;
            }
        }
        // A process with disks of its own has mounts too.
        let (mut clients, mut idle_clients) = (u32::from(self.own_disks.get().is_some()), 0);
        for client in self.clients.lock().values().filter(|client| client.heard.elapsed() < WRITES) {
            clients += 1;
            idle_clients += u32::from(client.is_idle);
        }
        let MetadataFeatures { level, intents, extended_intents } = self.driver.metadata_features();
        let is_offloading = self.driver.is_offloading();
        let head = MapDone {
            clients,
            idle_clients,
            level,
            intents,
            extended_intents,
            is_offloading,
            ..MapDone::default()
        };
        let is_same = std::mem::replace(published, Arc::downgrade(&groups)).ptr_eq(published);
        log.update(head, (!is_same).then(|| groups.iter().map(GroupHead::of).collect()), self.live_nodes());
        self.map.version.send_if_modified(|now| std::mem::replace(now, log.version()) != *now);
    }

    fn live_nodes(&self) -> Vec<NodeDisks> {
        let mut nodes: Vec<NodeDisks> = self.own_disks.get().map(|own| own.node()).into_iter().collect();
        for (name, agent) in self.agents.lock().iter().filter(|(_, agent)| agent.is_here) {
            let disks = agent.disks.iter().map(|(disk, store)| {
                let Said { space, grown, failed, level, .. } = store.said();
                let (total, free, grown_free) = (space.total, space.free, grown.free);
                DiskHead {
                    disk: disk.0.to_vec(),
                    total,
                    free,
                    failed,
                    grown_free,
                    level,
                    ..DiskHead::default()
                }
            });
            nodes.push(NodeDisks {
                name: name.clone(),
                at: agent.process.at.to_string(),
                storage: crate::storage_link::to_wire(agent.link.storage()),
                disks: disks.collect(),
                zone: String::new(),
            });
        }
        // Outside the loop, so that the driver's records are not locked under the agents.
        nodes.iter_mut().for_each(|node| node.zone = self.driver.zone_of(&node.name));
        nodes
    }
}
