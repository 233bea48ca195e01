//! Stretch mode: one cluster in two data centers, with a witness in a third place. Each of the three is a zone.

use serde::{Deserialize, Serialize};

use crate::problem::{Code, Problem};
use crate::text::{count, listed};

/// The page of the manual.
const PAGE: &str = "docs/operate/two-data-centers.md";

/// The zones of a cluster in stretch mode.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Stretch {
    /// The two data centers, which store the data.
    pub zones: [String; 2],
    /// The zone of the witness, a metadata replica that decides which data center continues.
    pub witness_zone: String,
}

impl Stretch {
    /// The default number of copies.
    pub const COPIES: u8 = 4;

    /// The number of copies, and so the fewest storage nodes, in each data center.
    pub const COPIES_PER_ZONE: usize = 2;

    /// The number of metadata replicas.
    pub const REPLICAS: usize = 5;

    /// The two data centers, and then the witness's zone.
    pub fn all_zones(&self) -> [&str; 3] {
        [&self.zones[0], &self.zones[1], &self.witness_zone]
    }

    /// Whether a zone is one of the two data centers.
    pub fn is_data_zone(&self, zone: &str) -> bool {
        self.zones.iter().any(|own| own == zone)
    }

    /// How many metadata replicas a zone should have.
    pub fn replicas_in(&self, zone: &str) -> usize {
        if self.is_data_zone(zone) { 2 } else { usize::from(zone == self.witness_zone) }
    }

    /// Refuses zones that are not three different ones.
    pub fn validate(&self) -> Result<(), Problem> {
        let [a, b, witness] = self.all_zones();
        if a == b || self.is_data_zone(witness) || self.all_zones().contains(&"") {
            let why = "stretch mode needs three different zones: two data centers and that of the witness";
            return Err(Problem::new(Code::Invalid, why));
        }
        Ok(())
    }
}

/// A change of stretch mode.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum StretchChange {
    /// Turns it on, or changes its zones.
    On(Stretch),
    /// Turns it off. Volumes keep their redundancy.
    Off,
}

/// A zone of a cluster in stretch mode, as the metadata leader sees it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ZoneReport {
    /// Its name.
    pub name: String,
    /// Its storage nodes.
    pub nodes: usize,
    /// Those of them with a working disk.
    pub nodes_online: usize,
    /// Its voting metadata replicas.
    pub replicas: usize,
    /// Those of them that respond.
    pub replicas_online: usize,
    /// Whether the metadata leader is here.
    pub leads: bool,
    /// Whether it has no complete copy of some data that it should have.
    pub is_behind: bool,
    /// Whether too few of its disks are in use and have room for it to write some redundancy without the other data center.
    pub cannot_write_alone: bool,
}

impl ZoneReport {
    /// Whether nothing in it responds.
    pub fn is_down(&self) -> bool {
        self.nodes_online + self.replicas_online == 0
    }

    /// What this data center lacks to continue without the other. Nodes that it never had are a fault of the layout.
    pub fn shortage(&self) -> Option<String> {
        let ZoneReport { nodes, nodes_online, replicas, replicas_online, .. } = *self;
        let mut lacks = Vec::new();
        if nodes_online < nodes.min(Stretch::COPIES_PER_ZONE) {
            lacks.push(format!("{nodes_online} of {nodes} storage nodes online"));
        } else if self.cannot_write_alone && nodes >= Stretch::COPIES_PER_ZONE {
            lacks.push("too few disks in use, or with room, to write on its own".to_owned());
        }
        if replicas_online < replicas.min(Stretch::REPLICAS / 2) {
            lacks.push(format!("{replicas_online} of {replicas} metadata replicas online"));
        }
        (!lacks.is_empty()).then(|| lacks.join(" and "))
    }
}

/// The state of a cluster in stretch mode.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StretchReport {
    /// The two data centers.
    pub zones: [ZoneReport; 2],
    /// The witness's zone.
    pub witness: ZoneReport,
    /// The witness reaches the data center that the leader cannot reach.
    pub is_link_cut: bool,
    /// The storage nodes in neither data center. They get no data.
    pub outside_nodes: Vec<String>,
    /// The addresses of the metadata replicas in none of the three zones.
    pub outside_replicas: Vec<String>,
    /// The placement groups whose copies are not divided evenly between the data centers.
    pub misplaced_groups: usize,
    /// The volumes that have fewer than two copies in each data center.
    pub volumes_with_fewer_copies: usize,
}

/// Something that keeps a cluster from surviving the loss of a data center.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Weakness {
    /// Its kind.
    pub code: Code,
    /// What is wrong.
    pub summary: String,
    /// What follows from that.
    pub effect: String,
    /// What to do.
    pub advice: String,
    /// The arguments of the `holdfast` command that helps.
    pub command: &'static str,
}

impl Weakness {
    /// The same in one line, for the status document.
    pub fn to_problem(&self) -> Problem {
        Problem::new(self.code, format!("{}, so {}; {}", self.summary, self.effect, self.advice))
    }
}

impl StretchReport {
    /// The zones' names.
    pub fn setting(&self) -> Stretch {
        let zones = self.zones.each_ref().map(|zone| zone.name.clone());
        Stretch { zones, witness_zone: self.witness.name.clone() }
    }

    /// All that is wrong: outages first, then the layout.
    pub fn weaknesses(&self) -> Vec<Weakness> {
        [self.outages(), self.layout_faults()].concat()
    }

    fn outages(&self) -> Vec<Weakness> {
        let mut found = Vec::new();
        let mut add = |code, summary: String, effect: String, advice: &str, section: &str| {
            let advice = format!("{advice}; see {PAGE}#{section}");
            found.push(Weakness { code, summary, effect, advice, command: "node stretch" });
        };
        let [a, b] = &self.zones;
        for (zone, other) in [(a, b), (b, a)] {
            let (name, mut alone) = (&zone.name, format!("the cluster depends on zone {}", other.name));
            if zone.nodes_online == 0 && other.nodes_online < Stretch::COPIES_PER_ZONE {
                alone.push_str(", where writes wait until two storage nodes are online");
            }
            if zone.is_down() && self.is_link_cut {
                let summary = format!("the link between zones {} and {} is cut", a.name, b.name);
                let effect = format!("{alone}, and the mounts in zone {name} wait");
                add(Code::ZoneDown, summary, effect, "repair the link", "the-link-is-cut");
            } else if zone.is_down() {
                let summary = format!("zone {name} does not respond");
                add(Code::ZoneDown, summary, alone, "bring it back", "a-data-center-is-lost");
            } else if zone.is_behind {
                let summary = format!("zone {name} lacks some data");
                let advice = format!("stop no node in zone {} until the copies are complete", other.name);
                add(Code::ZoneBehind, summary, alone, &advice, "the-data-center-returns");
            } else if let Some(shortage) = zone.shortage().filter(|_| !other.is_down()) {
                let link = if other.shortage().is_some() { " or of the link" } else { "" };
                let effect = format!("the loss of zone {}{link} would stop writes", other.name);
                let (summary, advice) =
                    (format!("zone {name} has {shortage}"), "restart or replace what is missing");
                add(Code::ZoneDegraded, summary, effect, advice, "a-node-is-lost");
            }
        }
        if self.witness.replicas > 0 && self.witness.replicas_online == 0 {
            let summary = format!("the witness in zone {} does not respond", self.witness.name);
            let effect = "the loss of a data center or of the link would stop the cluster".into();
            add(Code::ZoneDown, summary, effect, "restart or replace it", "the-witness-is-lost");
        }
        found
    }

    fn layout_faults(&self) -> Vec<Weakness> {
        let mut found = Vec::new();
        let mut add = |summary: String, effect: &str, advice: &str, command| {
            let (effect, advice) = (effect.to_owned(), advice.to_owned());
            found.push(Weakness { code: Code::StretchLayout, summary, effect, advice, command });
        };
        if let Some(summary) = self.replica_fault() {
            let advice =
                format!("move replicas, or correct the zones of their nodes; see {PAGE}#requirements");
            add(summary, "the loss of one zone may stop the cluster", &advice, "metadata replicas");
        }
        for zone in self.zones.iter().filter(|zone| zone.nodes < Stretch::COPIES_PER_ZONE) {
            let summary = format!("zone {} has {}", zone.name, count(zone.nodes as u64, "storage node"));
            add(summary, "it cannot hold two copies", "add a storage node there", "node list");
        }
        if !self.outside_nodes.is_empty() {
            let summary =
                format!("some storage nodes are in neither data center ({})", listed(&self.outside_nodes));
            add(summary, "they get no data", "set their zones, or remove their disks", "node list");
        }
        if self.misplaced_groups > 0 {
            let summary = "some copies are not divided evenly between the data centers".into();
            let advice =
                "wait for the rebalance; if it makes no progress, add space to the fuller data center";
            add(summary, "the loss of one may make files unavailable", advice, "disk rebalance --wait");
        }
        found
    }

    /// Describes the metadata replicas, unless there are two in each data center and one at the witness.
    pub fn replica_fault(&self) -> Option<String> {
        let (setting, [a, b]) = (self.setting(), &self.zones);
        let zones = [a, b, &self.witness];
        let is_right = zones.iter().all(|zone| zone.replicas == setting.replicas_in(&zone.name));
        let [a, b, witness] = zones.map(|zone| format!("{} in zone {}", zone.replicas, zone.name));
        let outside = match self.outside_replicas.as_slice() {
            [] if is_right => return None,
            [] => String::new(),
            outside => format!(", with others in none of them ({})", listed(outside)),
        };
        Some(format!(
            "the metadata replicas are not divided as 2 + 2 + 1: there are {a}, {b} and {witness}{outside}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{Stretch, StretchChange, StretchReport, ZoneReport};
    use crate::problem::Code::{self, StretchLayout, ZoneBehind, ZoneDegraded, ZoneDown};

    fn stretch([a, b, witness]: [&str; 3]) -> Stretch {
        Stretch { zones: [a.into(), b.into()], witness_zone: witness.into() }
    }

    #[test]
    fn the_zones_must_differ() {
        assert_eq!(stretch(["a", "b", "c"]).validate(), Ok(()));
        for zones in [["a", "a", "c"], ["a", "b", "b"], ["a", "b", ""]] {
            assert!(stretch(zones).validate().is_err(), "{zones:?}");
        }
        let on = json!({"type": "on", "zones": ["a", "b"], "witness_zone": "c"});
        assert_eq!(json!(StretchChange::On(stretch(["a", "b", "c"]))), on);
    }

    #[test]
    fn each_weakness_is_reported_once() {
        let zone = |name: &str, nodes, replicas| ZoneReport {
            name: name.into(),
            nodes,
            nodes_online: nodes,
            replicas,
            replicas_online: replicas,
            ..ZoneReport::default()
        };
        let zones = [zone("a", 2, 2), zone("b", 3, 2)];
        let healthy = StretchReport { zones, witness: zone("c", 0, 1), ..StretchReport::default() };
        assert_eq!(healthy.weaknesses(), []);
        let check = |change: &dyn Fn(&mut StretchReport), code: Code, text: &str| {
            let mut report = healthy.clone();
            change(&mut report);
            let found = report.weaknesses();
            assert!(
                found.len() == 1 && found[0].code == code && found[0].summary.contains(text),
                "{found:?}"
            );
        };
        let lose = |report: &mut StretchReport| {
            let zone = &mut report.zones[1];
            (zone.nodes_online, zone.replicas_online, zone.is_behind) = (0, 0, true);
        };
        check(&lose, ZoneDown, "zone b does not respond");
        let mut short = healthy.clone();
        lose(&mut short);
        assert!(!short.weaknesses()[0].effect.contains("writes wait"));
        short.zones[0].nodes_online = 1;
        assert!(short.weaknesses()[0].effect.contains("writes wait"));
        let cut = |report: &mut StretchReport| {
            lose(report);
            report.is_link_cut = true;
        };
        check(&cut, ZoneDown, "link between zones a and b");
        check(&|report| report.zones[0].is_behind = true, ZoneBehind, "zone a");
        check(&|report| report.zones[0].nodes_online = 1, ZoneDegraded, "a has 1 of 2 storage nodes");
        check(&|report| report.zones[1].replicas_online = 1, ZoneDegraded, "b has 1 of 2 metadata replicas");
        check(&|report| report.zones[1].cannot_write_alone = true, ZoneDegraded, "b has too few disks");
        check(&|report| report.witness.replicas_online = 0, ZoneDown, "witness in zone c");
        check(
            &|report| report.zones[0].replicas = 3,
            StretchLayout,
            "3 in zone a, 2 in zone b and 1 in zone c",
        );
        check(&|report| report.outside_replicas.push("h:1".into()), StretchLayout, "h:1");
        check(&|report| report.zones[0].nodes = 1, StretchLayout, "zone a has 1 storage node");
        check(&|report| report.outside_nodes.push("n9".into()), StretchLayout, "n9");
        check(&|report| report.misplaced_groups = 1, StretchLayout, "not divided evenly");
    }
}
