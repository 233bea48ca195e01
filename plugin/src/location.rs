//! Where the data of a volume is, as `policy get` and `volume describe` show it.

use status::admin::FileFault;
use status::damage::{Condition, StoredData};
use status::location::{DataLocation, UNKNOWN_CLASS};
use status::text::listed;
use types::ByteSize;

use crate::table::Table;
use crate::text::count;

/// The nodes that a summary names.
const NAMED_MAX: usize = 4;

/// The size of the copies and shards by node and class. Those that are out of reach come last.
pub(crate) fn table(location: &DataLocation) -> Table {
    let mut table = Table::new(&["NODE", "CLASS", "STORED"]);
    let cells = |node: &str, class: &Option<String>, stored: String| {
        let node = if node.is_empty() { "this machine" } else { node };
        [node.to_owned(), class.clone().unwrap_or_else(|| "-".into()), stored]
    };
    for share in location.nodes.iter().filter(|share| location.reachable_bytes(share) > 0) {
        table.row(cells(&share.node, &share.class, size(location.reachable_bytes(share))));
    }
    let rest = location.stored_bytes.saturating_sub(location.nodes.iter().map(|share| share.bytes).sum());
    if rest > 0 {
        table.row([format!("the rest, of {}", count(location.node_count, "node")), "-".into(), size(rest)]);
    }
    for share in &location.away {
        table.row(cells(&share.node, &share.class, format!("{} (away)", size(share.bytes))));
    }
    table
}

/// The nodes that have the most data, in one line; empty on one machine.
pub(crate) fn nodes(location: &DataLocation) -> String {
    let mut names = Vec::new();
    for node in location.nodes.iter().map(|share| share.node.as_str()).filter(|node| !node.is_empty()) {
        if names.len() < NAMED_MAX && !names.contains(&node) {
            names.push(node);
        }
    }
    match location.node_count.saturating_sub(names.len() as u64) {
        more @ 1.. if !names.is_empty() => format!("{} and {}", names.join(", "), count(more, "more node")),
        _ => names.join(", "),
    }
}

/// The size in each class, in one line; empty if no disk has a class.
pub(crate) fn classes(location: &DataLocation) -> String {
    if location.classes.keys().all(|class| class == UNKNOWN_CLASS) {
        return String::new();
    }
    listed(location.classes.iter().map(|(class, bytes)| format!("{class} {}", size(*bytes))))
}

/// What is not as the volume's options say, each with its reason or the next step.
pub(crate) fn notes(stored: &StoredData) -> Vec<String> {
    let mut notes = Vec::new();
    if !stored.away_nodes.is_empty() {
        let nodes = listed(&stored.away_nodes);
        // Data that is lost for another reason is reported as damage.
        let is_damaged = stored.damage.as_ref().is_some_and(|damage| damage.fault == FileFault::Lost);
        let what = match stored.condition {
            Some(Condition::Lost) if !is_damaged => format!("data is lost with the removal of {nodes}"),
            _ => format!("some of its data is on disks that are away, on {nodes}"),
        };
        notes.push(format!("{what}; `holdfast doctor` says what to do"));
    }
    let Some(location) = &stored.location else { return notes };
    notes.extend(location.misplacement().map(|what| match (location.is_moving, &location.obstacle) {
        (true, _) => format!("{what}; a job is moving it, as `holdfast job list` shows"),
        (false, Some(why)) => format!("{what}: {why}"),
        (false, None) if location.wrong_class_bytes == 0 => {
            format!("{what}; it follows once the volume has been mounted on only one node for 5 minutes")
        }
        (false, None) => format!("{what}; no job is moving it yet"),
    }));
    notes.extend(location.obstacle.clone().filter(|_| location.misplacement().is_none()));
    if location.inherited_bytes > 0 {
        notes.push(format!(
            "this clone shares {} with its source; that data follows the placement of the volume that wrote it, \
             or that of its oldest clone once it is purged, but takes the class of a clone that asks for a faster one",
            size(location.inherited_bytes)
        ));
    }
    notes
}

fn size(bytes: u64) -> String {
    ByteSize(bytes).to_string()
}

#[cfg(test)]
mod tests {
    use status::location::{AwayShare, NodeShare};

    use super::{Condition, DataLocation, StoredData, classes, nodes, notes, table};

    fn location(shares: impl IntoIterator<Item = (String, Option<&'static str>)>) -> DataLocation {
        let share = |(node, class): (String, Option<&str>)| NodeShare {
            node,
            class: class.map(Into::into),
            bytes: 1 << 20,
        };
        DataLocation::of(shares.into_iter().map(share))
    }

    #[test]
    fn one_machine_has_no_nodes_and_a_large_cluster_has_a_rest() {
        let alone = location([(String::new(), None)]);
        assert_eq!((nodes(&alone), classes(&alone)), (String::new(), String::new()));
        assert!(table(&alone).to_string().ends_with("this machine  -      1.0 MiB\n"));
        let mixed = location([("a".into(), Some("ssd")), ("a".into(), Some("hdd"))]);
        assert_eq!([nodes(&mixed), classes(&mixed)], ["a", "hdd 1.0 MiB, ssd 1.0 MiB"]);
        let wide = location((10..30).map(|node| (format!("n{node}"), None)));
        assert_eq!(nodes(&wide), "n10, n11, n12, n13 and 16 more nodes");
        assert!(table(&wide).to_string().ends_with("the rest, of 20 nodes  -      4.0 MiB\n"));
    }

    #[test]
    fn copies_that_are_out_of_reach_are_listed_once() {
        let away = |node: &str, counted_bytes| AwayShare {
            node: node.into(),
            class: None,
            bytes: 1 << 20,
            counted_bytes,
        };
        let stored = location([("a".into(), None), ("b".into(), None)]);
        let text = table(&stored.with_away([away("b", 1 << 20), away("c", 0), away("c", 0)])).to_string();
        let rows = text.lines().skip(1).map(|line| Vec::from_iter(line.split_whitespace()).join(" "));
        assert_eq!(Vec::from_iter(rows), ["a - 1.0 MiB", "c - 2.0 MiB (away)", "b - 1.0 MiB (away)"]);
    }

    #[test]
    fn data_on_a_removed_node_is_lost() {
        let condition = Some(Condition::Lost);
        let stored = StoredData { condition, away_nodes: vec!["n3".into()], ..StoredData::default() };
        assert!(notes(&stored)[0].starts_with("data is lost with the removal of n3"));
    }

    #[test]
    fn misplaced_and_shared_data_are_explained() {
        let notes =
            |location| notes(&StoredData { location: Some(location), ..StoredData::default() }).join("\n");
        assert_eq!(notes(DataLocation::default()), "");
        let stuck = DataLocation {
            wrong_class_bytes: 1,
            obstacle: Some("ssd is full".into()),
            ..DataLocation::default()
        };
        assert!(notes(stuck.clone()).contains("another class: ssd is full"));
        assert_eq!(notes(DataLocation { wrong_class_bytes: 0, ..stuck.clone() }), "ssd is full");
        assert!(notes(DataLocation { is_moving: true, ..stuck }).contains("a job is moving it"));
        assert!(
            notes(DataLocation { inherited_bytes: 1, ..DataLocation::default() })
                .contains("the volume that wrote it")
        );
    }
}
