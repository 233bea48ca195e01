//! How many failures the files survive, with their metadata. Every tool shows this one judgement.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use status::partitions::PartitionState;
use status::survival::{CrowdedZone, Survival};
use status::{MetadataReport, ReplicaReport, ReplicaState, Report};

use crate::backend::Backend;

/// Adds the judgement to a report that has all its other sections.
pub fn with_survival(mut report: Report, backend: &Backend) -> Report {
    let survival = judge(&report, &|node| backend.driver.zone_of(node));
    if let Some(placement) = &mut report.placement {
        placement.survival = survival.map(Box::new);
    }
    report
}

/// A metadata replica with a vote.
struct Voter {
    /// Empty if it is not known.
    node: String,
    works: bool,
}

/// `None` while nothing can be stored, or some volumes are not known.
fn judge(report: &Report, zone_of: &dyn Fn(&str) -> String) -> Option<Survival> {
    let (data, placement, metadata) = (&report.data, report.placement.as_ref()?, report.metadata.as_ref()?);
    if data.groups == 0 || !data.unread_partitions.is_empty() {
        return None;
    }
    let groups = raft_groups(metadata);
    let fewest =
        |of: &dyn Fn(&[Voter]) -> usize| groups.iter().map(|group| of(group)).min().unwrap_or(0) as u64;
    // These are on different nodes, but one may share a device with the replica.
    let on_disks = metadata.disk_copies.as_ref().map_or(0, |copies| copies.current);
    let metadata_copies = fewest(&|group| working(group).count()).max(on_disks);
    let metadata_nodes = fewest(&|group| tally(working(group), str::to_owned).len()).max(on_disks);
    let spare_votes = fewest(&|group| working(group).count().saturating_sub(quorum(group)));
    let of_disks = Survival { metadata_copies, spare_votes, ..Survival::default() }.of_data(data.copies_now);

    let are_nodes_known = !placement.nodes.is_empty() && placement.groups_colocated == 0;
    let keeps_quorum = |group: &Vec<Voter>| {
        let most = tally(working(group), zone_of).into_values().max().unwrap_or(0);
        working(group).count() - most >= quorum(group)
    };
    let crowded = |group: &Vec<Voter>| {
        let zones = tally(group.iter(), zone_of).into_iter();
        let (name, replicas) = zones.min_by_key(|(_, replicas)| Reverse(*replicas))?;
        let zone = CrowdedZone { name, replicas: replicas as u64, voters: group.len() as u64 };
        (group.len() - replicas < quorum(group)).then_some(zone)
    };
    Some(Survival {
        nodes: are_nodes_known.then(|| data.copies_now.min(metadata_nodes).saturating_sub(1)),
        zone: placement.survives_zone_loss.map(|of_data| of_data && groups.iter().all(keeps_quorum)),
        crowded_zone: placement.survives_zone_loss.and_then(|_| groups.iter().find_map(crowded)),
        ..of_disks
    })
}

/// The voters of each set of servers and of each partition. A partition can lack a replica on a server that works.
fn raft_groups(metadata: &MetadataReport) -> Vec<Vec<Voter>> {
    if metadata.replicas.is_empty() {
        return vec![vec![Voter { node: String::new(), works: true }]];
    }
    let servers = metadata.all_servers();
    let node_at = |address: &str| {
        let server = servers.iter().find(|server| server.address == address);
        server
            .and_then(|one| one.node.clone().or_else(|| one.disk.as_ref()?.node.clone()))
            .unwrap_or_default()
    };
    let voters = |replicas: &Vec<ReplicaReport>| {
        let voting = replicas.iter().filter(|one| one.state != ReplicaState::Learns);
        Vec::from_iter(
            voting.map(|one| Voter { node: node_at(&one.address), works: one.state != ReplicaState::Away }),
        )
    };
    let partitions = metadata.partitions.iter().flat_map(|all| &all.partitions);
    let serving = partitions.filter(|one| one.state == PartitionState::Serving && !one.replicas.is_empty());
    let further = metadata.further_sets().filter(|set| !set.partitions.is_empty()).map(|set| {
        Vec::from_iter(set.servers.iter().map(|one| Voter { node: node_at(&one.address), works: one.up }))
    });
    serving.map(|one| &one.replicas).chain([&metadata.replicas]).map(voters).chain(further).collect()
}

fn working(group: &[Voter]) -> impl Iterator<Item = &Voter> {
    group.iter().filter(|voter| voter.works)
}

fn quorum(group: &[Voter]) -> usize {
    group.len() / 2 + 1
}

/// The number of voters in each failure domain, which `domain_of` gives for a node.
fn tally<'a>(
    voters: impl Iterator<Item = &'a Voter>,
    domain_of: impl Fn(&str) -> String,
) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    voters.for_each(|voter| *counts.entry(domain_of(&voter.node)).or_default() += 1);
    counts
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use serde_json::{Value, json};
    use status::admin::PlacementReport;
    use status::disk_copies::DiskCopies;
    use uuid::Uuid;

    use super::{MetadataReport, Report, Survival, judge};

    /// A node's name begins with that of its zone. `-` follows a replica that is away, and `?` a learner.
    fn replicas(nodes: &str) -> Value {
        let replica = |(at, word): (usize, &str)| {
            let state = [('-', "away"), ('?', "learns")].into_iter().find(|(mark, _)| word.ends_with(*mark));
            json!({"id": "", "address": at.to_string(), "node": word[..2], "state": state.map_or("follows", |one| one.1)})
        };
        nodes.split_whitespace().enumerate().map(replica).collect()
    }

    /// Without replicas, it is one machine.
    fn report(data_copies: u64, nodes: &str) -> Report {
        let mut report = Report::of_process(Uuid::nil(), 1, Instant::now());
        (report.data.groups, report.data.copies_now) = (1, data_copies);
        let replicas = serde_json::from_value(replicas(nodes)).expect("replicas");
        report.metadata = Some(MetadataReport { replicas, ..MetadataReport::default() });
        let mut placement = PlacementReport::default();
        if !nodes.is_empty() {
            let node = json!({"name": "a1", "zone": "a", "state": "active", "online": true, "disks": [], "has_data": true});
            placement.nodes.push(serde_json::from_value(node).expect("a node"));
            placement.survives_zone_loss = Some(data_copies > 1);
        }
        Report { placement: Some(placement), ..report }
    }

    fn judged(report: &Report) -> Survival {
        judge(report, &|node| node.chars().take(1).collect()).expect("a judgement")
    }

    #[test]
    fn the_weaker_of_data_and_metadata_decides() {
        for (data_copies, nodes, disks, text) in [
            (2, "", 0, "none, because the metadata has only one copy"),
            (2, "a1 b1?", 0, "none, because the metadata has only one copy"),
            (1, "a1 b1 c1", 0, "none, because some data has only one copy"),
            (2, "a1 b1 c1", 1, "1 lost disk or 1 lost node"),
            (2, "a1 a1 a1", 1, "1 lost disk, but no lost node"),
            (3, "a1 b1 c1 d1 e1", 2, "2 lost disks or 2 lost nodes"),
            (
                3,
                "a1 b1 c1",
                2,
                "2 lost disks or 2 lost nodes; after more than 1, the metadata may need a recovery",
            ),
            (
                3,
                "a1 b1 c1-",
                1,
                "1 lost disk or 1 lost node, because the metadata has only 2 copies; the metadata may need a recovery",
            ),
        ] {
            let survival = judged(&report(data_copies, nodes));
            let said = survival.to_string().replace(", which can lose the last changes", "");
            assert_eq!((survival.disks, said.as_str()), (disks, text), "{data_copies} copies, {nodes}");
        }
    }

    #[test]
    fn the_copies_on_the_data_disks_count_while_they_are_up_to_date() {
        for (current, disks) in [(2, 1), (1, 0)] {
            let mut report = report(2, "a1");
            report.metadata.as_mut().expect("metadata").disk_copies =
                Some(DiskCopies { wanted: 2, current, ..DiskCopies::default() });
            let survival = judged(&report);
            assert_eq!((survival.disks, survival.nodes), (disks, Some(disks)));
        }
    }

    #[test]
    fn a_zone_can_be_lost_only_if_the_metadata_keeps_its_quorum() {
        for (data_copies, nodes, zone, crowded) in [
            (3, "a1 b1 c1", Some(true), None),
            (1, "a1 b1 c1", Some(false), None),
            (3, "a1 a2 b1", Some(false), Some(("a", 2))),
            (3, "b1", Some(false), Some(("b", 1))),
            (3, "a1 b1 c1-", Some(false), None),
            (4, "a1 a2 b1 b2 c1", Some(true), None),
            (2, "", None, None),
        ] {
            let survival = judged(&report(data_copies, nodes));
            let found = survival.crowded_zone.as_ref().map(|zone| (zone.name.as_str(), zone.replicas));
            assert_eq!((survival.zone, found), (zone, crowded), "{data_copies} copies, {nodes}");
        }
    }

    #[test]
    fn every_partition_counts_and_an_unread_one_is_not_called_safe() {
        let mut report = report(3, "a1 b1 c1");
        let partitions = json!({"count": 2, "wanted": 2, "partitions": [
            {"number": 1, "state": "serving", "volumes": 0, "applied": 0, "replicas": replicas("a1 b1- c1")}]});
        report.metadata.as_mut().expect("metadata").partitions =
            serde_json::from_value(partitions).expect("partitions");
        let Survival { disks, zone, .. } = judged(&report);
        assert_eq!((disks, zone), (1, Some(false)));
        report.data.unread_partitions.push(1);
        assert_eq!(judge(&report, &|_| String::new()), None);
    }
}
