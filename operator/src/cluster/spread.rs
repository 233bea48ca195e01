//! Ranks the nodes for a metadata replica, and finds the replicas that should move to a better one.
//!
//! Spot nodes come last. Among the others, a zone with few replicas goes before a node without taints, because a taint endangers
//! nothing. Each move improves one of these three and worsens no earlier one, so the moves end.

use k8s_api::Cluster;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use status::marks::NodeMark;

use crate::cluster::metadata_volumes::ReplicaVolumes;
use crate::cluster::nodes::{self, HOSTNAME};

/// How well a node suits a replica. The lowest rank wins: fields are compared in order, and `false` beats `true`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_spot: bool,
    /// The other replicas of the set in its zone.
    neighbors: usize,
    lacks_zone: bool,
    /// The servers of other sets on it.
    other_servers: usize,
    is_tainted: bool,
}

impl Rank {
    /// Whether it is worth a move from `old`. A node without a zone may be in any, so it justifies none.
    fn improves_on(self, old: Rank) -> bool {
        if self.is_spot != old.is_spot {
            old.is_spot
        } else if self.neighbors != old.neighbors && !self.lacks_zone && !old.lacks_zone {
            self.neighbors < old.neighbors
        } else {
            old.is_tainted && !self.is_tainted && self <= old
        }
    }

    fn mark(self) -> (bool, bool) {
        (self.is_spot, self.is_tainted)
    }
}

fn hostname(node: &Node) -> &str {
    node.labels().get(HOSTNAME).map_or("", String::as_str)
}

impl ReplicaVolumes {
    /// The zone of the node with this hostname, if it has one.
    pub fn zone_of(&self, hostname: &str) -> Option<&str> {
        self.zones.get(hostname).map(String::as_str).filter(|zone| !zone.is_empty())
    }

    fn rank(&self, ordinal: usize, hostname: &str) -> Rank {
        let (zone, mark) = (self.zone_of(hostname), self.marks.get(hostname).copied());
        let others = self.in_set_of(ordinal).filter(|(other, _)| *other != ordinal);
        Rank {
            is_spot: mark == Some(NodeMark::Spot),
            neighbors: others.filter(|(_, pv)| zone.is_some() && self.zone_of(&pv.node) == zone).count(),
            lacks_zone: zone.is_none(),
            other_servers: self.others_on(hostname, ordinal),
            is_tainted: mark == Some(NodeMark::Tainted),
        }
    }

    /// The candidates for a pod, best first. The replicas of a relocation share a node rather than take one with a worse mark, because
    /// only one of them remains.
    pub fn best_first<'a>(&self, ordinal: usize, candidates: &[&'a Node]) -> Vec<&'a Node> {
        let mut ranked: Vec<(Rank, &Node)> =
            candidates.iter().map(|node| (self.rank(ordinal, hostname(node)), *node)).collect();
        let best = ranked.iter().map(|(rank, _)| rank.mark()).min();
        ranked.retain(|(rank, _)| !self.is_relocating || Some(rank.mark()) == best);
        ranked.sort_by_key(|(rank, _)| *rank);
        ranked.into_iter().map(|(_, node)| node).collect()
    }

    /// Whether replica 0 is on a spot or tainted node, although a candidate has a better mark.
    pub fn should_relocate(&self, candidates: &[&Node]) -> bool {
        let mark = |hostname: &str| self.rank(0, hostname).mark();
        self.all.get(&0).is_some_and(|pv| candidates.iter().any(|node| mark(hostname(node)) < mark(&pv.node)))
    }

    /// Whether the node that a replacement of this replica would get is worth the move.
    pub fn has_better_node(&self, cluster: &Cluster, ordinal: usize, candidates: &[&Node]) -> bool {
        if self.is_relocating {
            return ordinal == 0 && self.should_relocate(candidates);
        }
        let next =
            nodes::choose(&self.candidates_for(cluster, ordinal, candidates), &self.nodes_of_set(ordinal));
        let both = self.all.get(&ordinal).zip(next);
        both.is_some_and(|(pv, next)| self.rank(ordinal, &next).improves_on(self.rank(ordinal, &pv.node)))
    }
}

#[cfg(test)]
pub mod tests {
    use k8s_api::Cluster;
    use k8s_openapi::api::core::v1::Node;
    use serde_json::json;

    use crate::cluster::departure::Departure;
    use crate::cluster::metadata::Topology;
    use crate::cluster::metadata_volumes::ReplicaVolumes;
    use crate::cluster::replicas::Step;
    use crate::cluster::replicas::tests::healthy;
    use crate::cluster::{marks, nodes, stretch};
    use crate::settings::Settings;

    /// Ready nodes, each in the zone that its name begins with; `x` is none. A name ends with `s` for spot, and with `t` for a taint.
    pub fn ready(names: &str) -> Vec<Node> {
        let node = |name: &str| {
            let capacity = if name.ends_with('s') { "spot" } else { "on-demand" };
            let mut labels = json!({"kubernetes.io/hostname": name, "karpenter.sh/capacity-type": capacity});
            if !name.starts_with('x') {
                labels[nodes::ZONE] = json!(&name[..1]);
            }
            let taints = name.ends_with('t').then(|| json!([{"key": "gpu", "effect": "NoSchedule"}]));
            let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
            let node = json!({"metadata": {"name": name, "labels": labels}, "spec": {"taints": taints}, "status": status});
            serde_json::from_value(node).expect("a node")
        };
        names.split(' ').map(node).collect()
    }

    /// Replicas on these hosts.
    pub fn replicas(hosts: &[impl AsRef<str>], all: &[Node]) -> ReplicaVolumes {
        let mut pvs = ReplicaVolumes::on_nodes(&hosts.iter().map(AsRef::as_ref).collect::<Vec<_>>());
        pvs.zones = stretch::zones_by_hostname(all);
        pvs.marks = marks::for_metadata(&Cluster::default(), all, &Settings::default());
        pvs
    }

    /// Places the missing ones of three replicas and makes all moves. Returns their nodes, and the number of moves.
    fn settle(all: &str, hosts: &str) -> (String, usize) {
        let (cluster, all) = (Cluster::default(), ready(all));
        let candidates = nodes::candidates(&cluster, &all, &Settings::default());
        let mut hosts: Vec<String> = hosts.split_whitespace().map(str::to_owned).collect();
        let next = |pvs: &ReplicaVolumes, number| {
            nodes::choose(&pvs.candidates_for(&cluster, number, &candidates), &pvs.nodes()).expect("a node")
        };
        for number in hosts.len()..3 {
            hosts.push(next(&replicas(&hosts, &all), number));
        }
        for moves in 0..9 {
            let (pvs, mut group) = (replicas(&hosts, &all), healthy(3));
            for replica in &mut group.replicas {
                replica.has_better_node = pvs.has_better_node(&cluster, replica.number, &candidates);
            }
            let Some(Step::Replace(number)) = group.next() else { return (hosts.join(" "), moves) };
            hosts[number] = next(&pvs, number);
        }
        panic!("the moves do not end: {hosts:?}")
    }

    #[test]
    fn replicas_are_spread_over_zones_and_avoid_marked_nodes() {
        for (all, hosts, expected, moves) in [
            ("a1 a2 a3 b1 c1", "", "a1 b1 c1", 0),
            ("a0s a1t a2 a3 a4", "", "a2 a3 a4", 0),
            ("a1 a2 b1 c1t", "", "a1 b1 c1t", 0),
            ("a1 a2 b1 c1s", "", "a1 b1 a2", 0),
            // The zones or the marks came later. The leader moves last.
            ("a1 a2 b1 c1", "a1 a2 b1", "a1 c1 b1", 1),
            ("a1 a2 a3 b1 c1", "a1 a2 a3", "a1 b1 c1", 2),
            ("x1s x2t x3 x4 x5", "x1s x2t x3", "x5 x4 x3", 2),
            ("x1s x2 x3 x4t", "x1s x2 x3", "x4t x2 x3", 1),
            // Nothing would be gained.
            ("a1 a2 b1 b2", "a1 a2 b1", "a1 a2 b1", 0),
            ("a1 a2 b1 x1", "a1 a2 b1", "a1 a2 b1", 0),
            ("x1t x2 x3 x4s x5t", "x1t x2 x3", "x1t x2 x3", 0),
            ("a1 a2 b1 c1t", "a1 b1 c1t", "a1 b1 c1t", 0),
        ] {
            assert_eq!(settle(all, hosts), (expected.to_owned(), moves), "{hosts} of {all}");
        }
    }

    #[test]
    fn no_replica_moves_to_a_better_node_while_another_lags_or_is_drained() {
        let mut group = healthy(3);
        group.replicas[1].has_better_node = true;
        assert_eq!(group.next(), Some(Step::Replace(1)));
        group.replicas[2].departure = Departure::Cordoned;
        assert_eq!(group.next(), None);
        (group.replicas[2].departure, group.replicas[2].behind) = (Departure::Stays, Some(1 << 20));
        assert_eq!(group.next(), None);
    }

    #[test]
    fn a_single_replica_is_relocated_only_to_a_node_with_a_better_mark() {
        let (cluster, settings) = (Cluster::default(), Settings::default());
        for (all, host, expected) in
            [("a1s a2", "a1s", Some("a2")), ("a1t a2s", "a1t", None), ("a1 b1", "b1", None)]
        {
            let all = ready(all);
            let (mut pvs, candidates) =
                (replicas(&[host], &all), nodes::candidates(&cluster, &all, &settings));
            let mut topology = Topology { nodes: &all, hosts: &[], candidates: &candidates, pvs: &mut pvs };
            topology.choose_count(&cluster, 1, &settings.trusted_nodes);
            assert_eq!(
                [pvs.is_relocating, pvs.has_better_node(&cluster, 0, &candidates)],
                [expected.is_some(); 2]
            );
            if let Some(next) = expected {
                let open = pvs.candidates_for(&cluster, 0, &candidates);
                assert_eq!(nodes::choose_or_share(&open, &[host, next].into(), true).as_deref(), expected);
            }
        }
    }
}
