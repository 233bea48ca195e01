//! The conditions that say whether a serving cluster would survive the loss of its spot nodes, and its metadata the loss of a zone,
//! and whether its pods have the memory that they need.

use std::collections::{BTreeMap, BTreeSet};

use k8s_api::{Cluster, Condition};
use k8s_openapi::api::core::v1::Node;
use kube::{Resource, ResourceExt};
use status::marks::{MarkedNode, NodeMark};
use status::text::listed;

use crate::api::set;
use crate::cluster::metadata_volumes::ReplicaVolumes;
use crate::cluster::nodes::{self, ZONE};
use crate::settings::Settings;
use crate::{Operator, events};

/// The condition that is false while data or metadata is on spot nodes. It exists while there are spot nodes.
pub const SPOT_AVOIDED: &str = "SpotNodesAvoided";

/// The condition that is false while one zone has a majority of a set of replicas. It exists with three or more zones.
pub const ZONE_SURVIVED: &str = "MetadataSurvivesZoneLoss";

/// The condition that is false while a node lacks the room to raise a memory request. It exists only then.
const MEMORY_FITS: &str = "MemoryRequestsFit";

/// All these conditions.
pub const CONDITIONS: [&str; 3] = [SPOT_AVOIDED, ZONE_SURVIVED, MEMORY_FITS];

/// The state of one of the conditions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Risk {
    condition: &'static str,
    is_safe: bool,
    reason: &'static str,
    message: String,
}

/// The conditions that apply. `marked` is from the leader's report.
pub fn assess(
    cluster: &Cluster,
    nodes: &[Node],
    pvs: &ReplicaVolumes,
    marked: &[MarkedNode],
    settings: &Settings,
) -> Vec<Risk> {
    of_spot_nodes(pvs, marked).into_iter().chain(of_zones(cluster, nodes, pvs, settings)).collect()
}

/// The condition for the pods whose memory requests cannot be raised, if there are any. `short` describes each of them.
pub fn of_memory(short: &[String]) -> Option<Risk> {
    let message = format!(
        "other pods have requested the memory that Holdfast's pods need ({}); move pods off these nodes, or add memory",
        listed(short)
    );
    let risk = Risk { condition: MEMORY_FITS, is_safe: false, reason: "NodeFull", message };
    (!short.is_empty()).then_some(risk)
}

fn of_spot_nodes(pvs: &ReplicaVolumes, marked: &[MarkedNode]) -> Option<Risk> {
    let spot = || marked.iter().filter(|node| node.mark == NodeMark::Spot);
    let names = |is_avoided: bool| -> Vec<&str> {
        let with_data = spot().filter(|node| node.has_data && node.is_avoided == is_avoided);
        with_data.map(|node| node.name.as_str()).collect()
    };
    let mut with_replicas = pvs.nodes();
    with_replicas.retain(|hostname| pvs.marks.get(*hostname) == Some(&NodeMark::Spot));
    let problems = [
        (names(false), "store data, because the other nodes are too few or too full"),
        (names(true), "have data that has yet to move to other nodes"),
        (Vec::from_iter(with_replicas), "have metadata replicas, which move once other nodes are free"),
    ];
    let problems = problems.into_iter().filter(|(nodes, _)| !nodes.is_empty());
    let problems: Vec<String> =
        problems.map(|(nodes, what)| format!("spot nodes ({}) {what}", listed(nodes))).collect();
    let risk = |is_safe, reason, message| Risk { condition: SPOT_AVOIDED, is_safe, reason, message };
    if !problems.is_empty() {
        return Some(risk(false, "SpotNodesInUse", problems.join("; ")));
    }
    spot().next().map(|_| {
        risk(true, "Avoided", "spot nodes have no metadata, and only the data of local volumes".to_owned())
    })
}

fn of_zones(cluster: &Cluster, nodes: &[Node], pvs: &ReplicaVolumes, settings: &Settings) -> Option<Risk> {
    let mut eligible = nodes::eligible(cluster, nodes, settings);
    eligible.retain(|node| settings.trusted_nodes.includes(node));
    let zones: BTreeSet<&String> = eligible.iter().filter_map(|node| node.labels().get(ZONE)).collect();
    // Stretch mode reports its own layout, and a single replica is a choice.
    if zones.len() < 3 || cluster.spec.stretch.is_some() || pvs.all.len() < 3 || pvs.has_temporary() {
        return None;
    }
    let risk = |is_safe, reason, message| Some(Risk { condition: ZONE_SURVIVED, is_safe, reason, message });
    for ordinal in pvs.all.keys() {
        let (mut by_zone, all) = (BTreeMap::<&str, Vec<&str>>::new(), pvs.in_set_of(*ordinal).count());
        for (_, pv) in pvs.in_set_of(*ordinal) {
            pvs.zone_of(&pv.node)
                .into_iter()
                .for_each(|zone| by_zone.entry(zone).or_default().push(&pv.node));
        }
        if let Some((zone, hosts)) =
            by_zone.into_iter().find(|(_, hosts)| hosts.len() > 1 && hosts.len() * 2 > all)
        {
            let message = format!(
                "zone {zone} has {} of {all} metadata replicas ({}), so file operations block while it is down",
                hosts.len(),
                listed(&hosts)
            );
            return risk(false, "MajorityInOneZone", message);
        }
    }
    let are_known = pvs.nodes().into_iter().all(|hostname| pvs.zone_of(hostname).is_some());
    risk(true, "Spread", "no zone has a majority of the metadata replicas".to_owned()).filter(|_| are_known)
}

/// Sets the conditions that apply, and removes the others.
pub fn set_conditions(conditions: &mut Vec<Condition>, risks: &[Risk]) {
    conditions.retain(|old| {
        !CONDITIONS.contains(&old.r#type.as_str()) || risks.iter().any(|risk| risk.condition == old.r#type)
    });
    for risk in risks {
        set(conditions, risk.condition, risk.is_safe, risk.reason.to_owned(), risk.message.clone());
    }
}

/// The message of a condition, if that is false.
pub fn problem(conditions: &[Condition], name: &str) -> Option<String> {
    conditions.iter().find(|one| one.r#type == name && one.status == "False").map(|one| one.message.clone())
}

/// Creates an Event for each risk that the Cluster's status does not show yet.
pub async fn announce(cluster: &Cluster, risks: &[Risk], operator: &Operator) {
    let before = cluster.status.as_ref().map_or(&[][..], |status| &status.conditions);
    for risk in risks.iter().filter(|risk| !risk.is_safe && problem(before, risk.condition).is_none()) {
        events::warn(&operator.client, cluster.object_ref(&()), risk.reason, risk.message.clone()).await;
    }
}

#[cfg(test)]
mod tests {
    use k8s_api::Cluster;
    use status::marks::{MarkedNode, NodeMark};

    use super::{SPOT_AVOIDED, ZONE_SURVIVED, assess, set_conditions};
    use crate::cluster::spread::tests::{ready, replicas};
    use crate::settings::Settings;

    #[test]
    fn the_conditions_follow_the_replicas_and_the_data() {
        let spot = |has_data| {
            vec![MarkedNode { name: "n".into(), mark: NodeMark::Spot, is_avoided: true, has_data }]
        };
        let mut conditions = Vec::new();
        for (all, hosts, marked, expected) in [
            ("a1 a2 b1 c1", "a1 a2 b1", vec![], ["", "False"]),
            ("a1 a2 b1 c1", "a1 c1 b1", spot(true), ["False", "True"]),
            ("a1 a2 b1 c1s", "a1 c1s b1", vec![], ["False", "True"]),
            ("a1 a2 b1", "a1 a2 b1", spot(false), ["True", ""]),
            ("a1 b1 c1 x1", "a1 b1 x1", vec![], ["", ""]),
            ("a1 b1 c1", "a1", vec![], ["", ""]),
        ] {
            let nodes = ready(all);
            let pvs = replicas(&hosts.split(' ').collect::<Vec<_>>(), &nodes);
            set_conditions(
                &mut conditions,
                &assess(&Cluster::default(), &nodes, &pvs, &marked, &Settings::default()),
            );
            let status =
                |name| conditions.iter().find(|one| one.r#type == name).map_or("", |one| one.status.as_str());
            assert_eq!([SPOT_AVOIDED, ZONE_SURVIVED].map(status), expected, "{hosts} of {all}");
        }
    }
}
