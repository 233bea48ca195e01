//! The nodes that the leader refuses although their certificates are valid.
//!
//! To the cluster, a refused node is like one behind a network partition: its mounts wait, and it loses a volume only when
//! another node asks for it. Removing a node by mistake therefore loses nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use identity::{Name, Role};
use parking_lot::Mutex;
use placement::{Driver, DriverError};
use serde::{Deserialize, Serialize};
use status::access::{AccessRequest, RefusalReason, RefusedNode};
use status::admin::AdminAnswer;

use super::changes::AccessChanges;

/// The prefix of the records. The node's name follows.
const MEMBER: &str = "member/";

/// A deleted node is forgotten after this many seconds. Certificates on Kubernetes are valid for 30 days.
const DELETED_KEPT: u64 = 45 * 24 * 60 * 60;

/// The most records of new or forgotten nodes that one request writes. The next request continues.
const ROUTINE_WRITES_MAX: usize = 256;

/// The record of a node. Nodes without one are accepted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "kebab-case")]
enum Member {
    /// The node has a Kubernetes Node object.
    Listed,
    /// The node's Kubernetes Node object was deleted.
    Deleted { since: u64, by: String },
    /// An administrator has revoked the node.
    Revoked { since: u64, by: String },
}

type Members = BTreeMap<String, Member>;

/// The refused nodes of a cluster.
pub(crate) struct RemovedNodes {
    driver: Arc<Driver>,
    changes: Arc<AccessChanges>,
    /// A copy of the records, because every call is checked.
    members: Mutex<Members>,
    /// The deleted nodes whose agents are still accepted, because they may have the only copy of some data.
    draining: Mutex<BTreeSet<String>>,
    writing: tokio::sync::Mutex<()>,
}

impl RemovedNodes {
    pub(crate) fn load(driver: Arc<Driver>, changes: Arc<AccessChanges>) -> RemovedNodes {
        let members = Mutex::new(driver.records_under(MEMBER));
        RemovedNodes { driver, changes, members, draining: Mutex::default(), writing: Default::default() }
    }

    /// Why a peer is refused, if it is.
    pub(crate) fn refusal(&self, peer: &Name) -> Option<String> {
        let node = &peer.node;
        let member = self.members.lock().get(node)?.clone();
        match (member, peer.role) {
            // Membership in the Raft group decides about replicas.
            (Member::Listed, _) | (_, Role::Metadata) => None,
            // The Kubernetes operator belongs to no node, and must be able to admit nodes again.
            (Member::Deleted { .. }, Role::Operator) => None,
            (Member::Deleted { .. }, Role::Agent) if self.driver.is_node_draining(node) => {
                self.draining.lock().insert(node.clone());
                None
            }
            (Member::Deleted { .. }, _) => Some(format!(
                "node {node} was deleted from Kubernetes; it is accepted again once its Node exists"
            )),
            (Member::Revoked { .. }, _) => {
                Some(format!("node {node} is revoked; to accept it again, run `holdfast node admit {node}`"))
            }
        }
    }

    /// The nodes whose clients are refused.
    pub(crate) fn refused_clients(&self) -> Vec<String> {
        let members = self.members.lock();
        members
            .iter()
            .filter(|(_, member)| **member != Member::Listed)
            .map(|(node, _)| node.clone())
            .collect()
    }

    /// The nodes whose Kubernetes Node object was deleted.
    pub(crate) fn deleted(&self) -> BTreeSet<String> {
        let members = self.members.lock();
        let deleted = members.iter().filter(|(_, member)| matches!(member, Member::Deleted { .. }));
        deleted.map(|(node, _)| node.clone()).collect()
    }

    /// Makes agents check their callers again once the drain of a deleted node has ended. Call it periodically.
    pub(crate) fn note_ended_drains(&self) {
        let mut draining = self.draining.lock();
        let before = draining.len();
        draining.retain(|node| self.driver.is_node_draining(node));
        if draining.len() < before {
            self.changes.note(None);
        }
    }

    /// Carries out a request, durably. `is_seen` tells whether a node of this name has called recently.
    pub(crate) async fn handle(
        &self,
        by: &str,
        request: AccessRequest,
        is_seen: impl Fn(&str) -> bool,
    ) -> AdminAnswer {
        let _writing = self.writing.lock().await;
        // A write whose outcome was unknown may have been applied since.
        self.reload();
        let edits = match edits(&self.members.lock(), by, request, self.driver.wall()) {
            Ok(edits) => edits,
            Err(why) => return AdminAnswer::refused(why),
        };
        let written = self.write(edits).await;
        self.reload();
        if let Err(error) = written {
            return AdminAnswer::later(error.to_string());
        }
        let members = self.members.lock().clone();
        let refused = members.into_iter().filter_map(|(name, member)| {
            let (reason, since, by) = match member {
                Member::Listed => return None,
                Member::Deleted { since, by } => (RefusalReason::Deleted, since, by),
                Member::Revoked { since, by } => (RefusalReason::Revoked, since, by),
            };
            Some(RefusedNode { seen: is_seen(&name), name, reason, since, by })
        });
        AdminAnswer::RefusedNodes { nodes: refused.collect() }
    }

    async fn write(&self, edits: Vec<(String, Option<Member>)>) -> Result<(), DriverError> {
        for (node, member) in edits {
            let key = format!("{MEMBER}{node}");
            // Delete the zone first, because this step is not repeated once the node's deletion is recorded. The
            // operator sets the zone again if the node returns.
            if let Some(Member::Deleted { .. }) = member {
                self.driver.forget_client_zone(&node).await?;
            }
            match &member {
                Some(member) => self.driver.put_record(&key, member).await?,
                None => self.driver.delete_record(&key).await?,
            }
            if let Some(Member::Deleted { by, .. } | Member::Revoked { by, .. }) = member {
                tracing::warn!(node, by, "the cluster refuses a removed node from now on");
            }
        }
        Ok(())
    }

    fn reload(&self) {
        let now: Members = self.driver.records_under(MEMBER);
        let before = std::mem::replace(&mut *self.members.lock(), now.clone());
        if now.iter().any(|(node, member)| *member != Member::Listed && before.get(node) != Some(member)) {
            self.changes.note(None);
        }
    }
}

/// The records that a request writes or deletes, most urgent first.
fn edits(
    members: &Members,
    by: &str,
    request: AccessRequest,
    now: u64,
) -> Result<Vec<(String, Option<Member>)>, String> {
    let is_refused = |node: &String| members.get(node).is_some_and(|member| *member != Member::Listed);
    Ok(match request {
        AccessRequest::List | AccessRequest::Grant(_) => Vec::new(),
        AccessRequest::Revoke { mut nodes } => {
            for node in &nodes {
                identity::check_node(node).map_err(|error| error.to_string())?;
            }
            nodes.retain(|node| !matches!(members.get(node), Some(Member::Revoked { .. })));
            nodes
                .into_iter()
                .map(|node| (node, Some(Member::Revoked { since: now, by: by.into() })))
                .collect()
        }
        AccessRequest::Admit { nodes } => {
            nodes.into_iter().filter(is_refused).map(|node| (node, None)).collect()
        }
        AccessRequest::Sync { nodes } if nodes.is_empty() => return Err("the list of nodes is empty".into()),
        AccessRequest::Sync { nodes } => {
            let listed: BTreeSet<String> = nodes.into_iter().collect();
            let (mut urgent, mut routine) = (Vec::new(), Vec::new());
            for (node, member) in members {
                match (member, listed.contains(node)) {
                    (Member::Listed, false) => {
                        urgent.push((node.clone(), Some(Member::Deleted { since: now, by: by.into() })));
                    }
                    (Member::Deleted { .. }, true) => urgent.push((node.clone(), Some(Member::Listed))),
                    (Member::Deleted { since, .. }, false) if now.saturating_sub(*since) > DELETED_KEPT => {
                        routine.push((node.clone(), None));
                    }
                    _ => {}
                }
            }
            let new = listed.into_iter().filter(|node| !members.contains_key(node));
            routine.extend(new.map(|node| (node, Some(Member::Listed))));
            urgent.extend(routine.into_iter().take(ROUTINE_WRITES_MAX));
            urgent
        }
    })
}

#[cfg(test)]
mod tests {
    use status::access::AccessRequest;

    use super::{DELETED_KEPT, Member, Members, edits};

    #[test]
    fn records_follow_the_node_objects_but_a_revocation_stays() {
        let deleted = |since| Member::Deleted { since, by: "operator".into() };
        let now = DELETED_KEPT + 10;
        let members = [
            ("stays", Member::Listed),
            ("gone", Member::Listed),
            ("back", deleted(20)),
            ("recent", deleted(20)),
            ("expired", deleted(5)),
            ("revoked", Member::Revoked { since: 1, by: "root".into() }),
            ("revoked-and-gone", Member::Revoked { since: 1, by: "root".into() }),
        ];
        let members: Members = members.map(|(node, member)| (node.to_owned(), member)).into();
        let sync = |nodes: &[&str]| {
            let nodes = nodes.iter().map(|node| node.to_string()).collect();
            edits(&members, "operator", AccessRequest::Sync { nodes }, now)
        };
        let expected = [
            ("back", Some(Member::Listed)),
            ("gone", Some(deleted(now))),
            ("expired", None),
            ("new", Some(Member::Listed)),
        ];
        let expected = expected.map(|(node, member)| (node.to_owned(), member)).to_vec();
        assert_eq!(sync(&["stays", "back", "revoked", "new"]), Ok(expected));
        assert!(sync(&[]).is_err());
    }

    #[test]
    fn an_invalid_name_revokes_nothing() {
        let request = AccessRequest::Revoke { nodes: vec!["a".into(), "Node 2".into()] };
        let refused = edits(&Members::new(), "root", request, 0).expect_err("a refusal");
        assert!(refused.contains("invalid node name"), "{refused}");
    }
}
