//! Requests that set the zones of nodes and announce that nodes leave.

use status::admin::{AdminAnswer, NodeIntent, NodeState, NodeUpdate};

use super::{Answered, Refusal};
use crate::driver::Driver;
use crate::records::{NodeRecord, node_key};

/// The longest name of a zone, as of a Kubernetes label's value.
const ZONE_MAX: usize = 63;

impl Driver {
    pub(super) async fn update_nodes(&self, updates: &[NodeUpdate]) -> Answered {
        if !self.presence().is_cluster() {
            let why = "there are no nodes on one machine; use `holdfast disk`";
            return if updates.is_empty() {
                Ok(AdminAnswer::Nodes { nodes: Vec::new() })
            } else {
                Err(Refusal::Invalid(why.into()))
            };
        }
        let is_valid = |zone: &String| {
            zone.len() <= ZONE_MAX && zone.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
        };
        if let Some(zone) =
            updates.iter().filter_map(|update| update.zone.as_ref()).find(|zone| !is_valid(zone))
        {
            return Err(Refusal::Invalid(format!(
                "invalid zone {zone:?}; use up to {ZONE_MAX} letters, digits, '-', '_' and '.'"
            )));
        }
        if !updates.is_empty() {
            self.require_level().await?;
        }
        let _changing = self.lock_changes().await;
        let view = self.view();
        let disks = view.disks_by_node();
        for update in updates {
            let Some(at) = view.find_node(&update.name) else { continue };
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
        Ok(AdminAnswer::Nodes { nodes: self.node_reports(&self.view()) })
    }
}
