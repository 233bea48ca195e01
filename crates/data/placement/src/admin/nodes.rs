//! Requests that set the zones of nodes and announce that nodes leave.

use status::admin::{AdminAnswer, NodeIntent, NodeState, NodeUpdate};
use types::Feature;

use super::{Answered, refused};
use crate::driver::{Driver, DriverError};
use crate::records::{NodeRecord, node_key};
use crate::view::View;

/// The longest name of a zone, as of a Kubernetes label's value.
const ZONE_MAX: usize = 63;

/// The prefix of the records with the zones of nodes that have no disks. The node's name follows.
const CLIENT_ZONE: &str = "client-zone/";

/// The most client zone records that one request writes. The operator's next request writes the rest.
const CLIENT_ZONE_WRITES_MAX: usize = 256;

/// The longest name of a node, as in Kubernetes.
const NODE_NAME_MAX: usize = 253;

impl Driver {
    /// The zone of a node, with or without disks; empty for none.
    pub fn zone_of(&self, node: &str) -> String {
        let of_disks = self.records().nodes.get(node).map(|record| record.zone.clone());
        of_disks.filter(|zone| !zone.is_empty()).unwrap_or_else(|| self.client_zone(node))
    }

    /// Deletes the zone that a node was given while it had no disks, if there is one. Durable on return.
    pub async fn forget_client_zone(&self, node: &str) -> Result<(), DriverError> {
        match self.client_zone(node).is_empty() {
            true => Ok(()),
            false => self.delete_record(&format!("{CLIENT_ZONE}{node}")).await,
        }
    }

    /// Records the zone of a node that has no disks. Durable on return.
    pub(crate) async fn set_client_zone(&self, node: &str, zone: &str) -> Result<(), DriverError> {
        self.put_record(&format!("{CLIENT_ZONE}{node}"), &zone).await
    }

    fn client_zone(&self, node: &str) -> String {
        self.record(&format!("{CLIENT_ZONE}{node}")).unwrap_or_default()
    }

    /// Moves the zone that a node was given before its disks arrived to the record that placement reads. The caller holds `changing`.
    pub(crate) async fn adopt_client_zone(&self, node: &str) -> Result<(), DriverError> {
        let zone = self.client_zone(node);
        if zone.is_empty() {
            return Ok(());
        }
        let known = self.records().nodes.get(node).cloned().unwrap_or_default();
        if known.zone.is_empty() {
            self.put_record(&node_key(node), &NodeRecord { zone, ..known }).await?;
        }
        self.forget_client_zone(node).await
    }

    /// Sets the zones of the nodes that have no disks in `view`. Their reads prefer the copies in their zone.
    async fn set_client_zones(&self, view: &View, updates: &[NodeUpdate]) -> Result<(), DriverError> {
        if !self.has(Feature::Locality) || updates.is_empty() {
            return Ok(());
        }
        let changes: Vec<(&str, &str)> = {
            let zones =
                updates.iter().filter_map(|update| Some((update.name.as_str(), update.zone.as_deref()?)));
            // A node that has disks by now keeps its zone in its own record.
            let zones =
                zones.map(|(node, zone)| (node, if view.find_node(node).is_some() { "" } else { zone }));
            let changed =
                zones.filter(|(node, zone)| node.len() <= NODE_NAME_MAX && self.client_zone(node) != *zone);
            changed.take(CLIENT_ZONE_WRITES_MAX).collect()
        };
        for (node, zone) in changes {
            match zone {
                "" => self.forget_client_zone(node).await?,
                zone => self.set_client_zone(node, zone).await?,
            }
        }
        Ok(())
    }

    pub(super) async fn update_nodes(&self, updates: &[NodeUpdate]) -> Answered {
        if !self.presence().is_cluster() {
            let why = "there are no nodes on one machine; use `holdfast disk`";
            return if updates.is_empty() {
                Ok(AdminAnswer::Nodes { nodes: Vec::new() })
            } else {
                Err(refused(why.into()))
            };
        }
        let is_valid = |zone: &String| {
            zone.len() <= ZONE_MAX && zone.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
        };
        if let Some(zone) =
            updates.iter().filter_map(|update| update.zone.as_ref()).find(|zone| !is_valid(zone))
        {
            return Err(refused(format!(
                "invalid zone {zone:?}; use up to {ZONE_MAX} letters, digits, '-', '_' and '.'"
            )));
        }
        if !updates.is_empty() {
            self.require(Feature::Jobs).await?;
        }
        let changing = self.lock_changes().await;
        let view = self.view();
        let disks = view.disks_by_node();
        for update in updates {
            let Some(at) = view.find_node(&update.name) else {
                // Its last disk has just been forgotten. If one returns before the record is deleted, the record applies again.
                let has_record = self.records().nodes.contains_key(&update.name);
                if has_record && update.intent == Some(NodeIntent::Stay) {
                    self.set_node_state(&update.name, NodeState::Active, None).await?;
                }
                continue;
            };
            let known = &view.nodes[at].record;
            if let Some(zone) = update.zone.clone().filter(|zone| *zone != known.zone) {
                self.put_record(&node_key(&update.name), &NodeRecord { zone, ..known.clone() }).await?;
            }
            let is_down = view.is_settled && !disks[at].iter().any(|disk| disk.works);
            let state = match (update.intent, known.state) {
                (Some(NodeIntent::Stay), _) => NodeState::Active,
                (Some(NodeIntent::Remove), _) if is_down => NodeState::Removed,
                // A node that is to be removed but still runs is about to stop.
                (Some(NodeIntent::Drain | NodeIntent::Remove), NodeState::Active) => NodeState::Draining,
                (_, state) => state,
            };
            if state != known.state {
                tracing::info!(node = update.name, %state, "a node has changed its state");
                self.set_node_state(&update.name, state, None).await?;
            }
        }
        if !updates.is_empty() {
            self.grant_drains().await?;
        }
        drop(changing);
        self.set_client_zones(&view, updates).await?;
        Ok(AdminAnswer::Nodes { nodes: self.node_reports(&self.view()) })
    }
}
