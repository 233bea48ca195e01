//! Drains the disks that `spec.storage.drain` names, and undrains them when they leave that list.
//!
//! The status records a disk before the operator drains it. A disk without that record was drained by an administrator
//! and is never undrained.

use k8s_api::{Cluster, DiskDrainStatus};
use status::admin::{AdminRequest, NodeReport};
use uuid::Uuid;

use crate::cluster::report::Placement;
use crate::cluster::status::Blocked;
use crate::metadata_client::MetadataClient;

#[derive(PartialEq, Default, Debug)]
struct Changes {
    /// The new `status.diskDrains`.
    owned: Vec<DiskDrainStatus>,
    requests: Vec<AdminRequest>,
    /// Entries of the spec that match nothing.
    unknown: Vec<String>,
}

/// The entries of `spec.storage.drain`.
pub fn requested(cluster: &Cluster) -> &[String] {
    cluster.spec.storage.as_ref().map_or(&[], |storage| &storage.drain)
}

/// Sends the necessary requests. Returns the new `status.diskDrains`, and a problem if there is one.
pub async fn sync(
    cluster: &Cluster,
    nodes: &[NodeReport],
    placement: &Placement,
    service: &MetadataClient,
) -> (Vec<DiskDrainStatus>, Option<Blocked>) {
    let before = cluster.status.as_ref().map_or(&[][..], |status| &status.disk_drains);
    let changes = changes(requested(cluster), before, nodes, placement);
    let mut problem = changes.unknown.first().map(|entry| Blocked {
        reason: "UnknownDisk",
        message: format!("spec.storage.drain lists {entry:?}, which is neither a storage node nor a disk ID"),
        next: "correct the entry, or remove it if the node or disk is gone".to_owned(),
    });
    for request in changes.requests {
        if let Err(error) = service.admin(request).await {
            problem = Some(not_applied(&error.to_string()));
            break;
        }
    }
    (changes.owned, problem)
}

/// Reports that the leader does not accept the requests.
pub fn not_applied(why: &str) -> Blocked {
    Blocked {
        reason: "DiskDrainRefused",
        message: format!("cannot apply spec.storage.drain: {why}"),
        next: "resolve the problem in the message; the operator keeps trying".to_owned(),
    }
}

fn changes(
    wanted: &[String],
    before: &[DiskDrainStatus],
    nodes: &[NodeReport],
    placement: &Placement,
) -> Changes {
    let names =
        |entry: &String, node: &NodeReport, disk: Uuid| *entry == node.name || entry.parse() == Ok(disk);
    let disks = || nodes.iter().flat_map(|node| node.disks.iter().map(move |disk| (node, *disk)));
    let mut changes = Changes::default();
    for (node, disk) in disks() {
        let is_wanted = wanted.iter().any(|entry| names(entry, node, disk));
        let is_owned = before.iter().any(|one| one.disk.parse() == Ok(disk));
        let drained = placement.drained_disks.contains(&disk);
        let is_draining = drained || placement.draining_disks.contains(&disk);
        match (is_wanted, is_owned, is_draining) {
            (true, true, false) => changes.requests.push(AdminRequest::DrainDisk { disk }),
            // The record stays until the leader reports the disk as undrained.
            (false, true, true) => changes.requests.push(AdminRequest::UndrainDisk { disk }),
            (true, true, true) | (true, false, false) => {}
            (false, _, false) | (_, false, true) => continue,
        }
        changes.owned.push(DiskDrainStatus { disk: disk.to_string(), node: node.name.clone(), drained });
    }
    let is_unknown = |entry: &&String| !disks().any(|(node, disk)| names(entry, node, disk));
    changes.unknown = wanted.iter().filter(is_unknown).cloned().collect();
    changes
}

#[cfg(test)]
mod tests {
    use status::admin::{AdminRequest, NodeState};

    use super::{Changes, changes};
    use crate::cluster::report::Placement;
    use crate::cluster::storage_nodes::tests::report;

    #[test]
    fn a_disk_is_recorded_then_drained_and_undrained_when_it_leaves_the_list() {
        let nodes = [report("a", NodeState::Active), report("b", NodeState::Active)];
        let (disk, idle) = (nodes[0].disks[0], Placement::default());
        let drained = Placement { drained_disks: vec![disk], ..Placement::default() };
        for entry in ["a".to_owned(), disk.to_string()] {
            let wanted = [entry];
            let recorded = changes(&wanted, &[], &nodes, &idle);
            assert_eq!((recorded.owned.len(), recorded.requests.len(), recorded.unknown.len()), (1, 0, 0));
            let owned = recorded.owned;
            assert_eq!(changes(&wanted, &owned, &nodes, &idle).requests, [AdminRequest::DrainDisk { disk }]);
            let done = changes(&wanted, &owned, &nodes, &drained);
            assert!(done.owned[0].drained && done.requests.is_empty());
            let undone = changes(&[], &owned, &nodes, &drained);
            assert_eq!((undone.requests, undone.owned.len()), (vec![AdminRequest::UndrainDisk { disk }], 1));
            assert_eq!(changes(&[], &owned, &nodes, &idle), Changes::default());
            // An administrator has drained it.
            assert_eq!(changes(&wanted, &[], &nodes, &drained), Changes::default());
            assert_eq!(changes(&[], &[], &nodes, &drained), Changes::default());
        }
        assert_eq!(changes(&["c".to_owned()], &[], &nodes, &idle).unknown, ["c"]);
    }
}
