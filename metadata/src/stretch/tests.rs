use status::stretch::Stretch;

use super::{Layout, Leadership, Peer, ReplicaZones};

fn layout(behind: Option<&str>) -> Layout {
    let zones = ["a1", "a2", "b1", "b2", "w"].map(|address| (address.to_owned(), address[..1].to_owned()));
    Layout {
        stretch: Stretch { zones: ["a".into(), "b".into()], witness_zone: "w".into() },
        replicas: ReplicaZones { zones: zones.into(), behind: behind.map(str::to_owned) },
    }
}

/// The successors of the leader `own`, among the replicas a1, a2, b1, b2 and the witness w. `peers` lists those that answer; one
/// with `~` lags, one with `!` is short of space, and one with `?` has a slow disk.
fn successors(own: &str, peers: &str, behind: Option<&str>, leadership: Leadership<'_>) -> String {
    let peer = |word: &str| Peer {
        address: word.trim_end_matches(['~', '!', '?']).to_owned(),
        has_caught_up: !word.ends_with('~'),
        is_short_of_space: word.ends_with('!'),
        has_bad_disk: word.ends_with('?'),
    };
    let peers: Vec<Peer> = peers.split(' ').map(peer).collect();
    layout(behind).successors(own, &peers, leadership).join(" ")
}

const MAIN: Leadership<'_> = Leadership::Main { witness_reaches: &[] };

#[test]
fn the_witness_hands_over_to_a_data_center_with_a_majority_and_the_data() {
    assert_eq!(successors("w", "a1 a2", None, MAIN), "a1 a2");
    assert_eq!(successors("w", "a1 a2 b1", None, MAIN), "a1 a2");
    assert_eq!(successors("w", "a1 a2 b1 b2", Some("b"), MAIN), "a1 a2");
    assert_eq!(successors("w", "a1 a2 b1 b2", Some("a"), MAIN), "b1 b2");
    assert_eq!(successors("w", "a1 b1 b2", Some("b"), MAIN), "b1 b2", "a1 could not be elected");
    assert_eq!(successors("w", "a1~ a2~ b1 b2", Some("b"), MAIN), "", "it waits for the right side");
    assert_eq!(successors("w", "a1 a2 b1! b2!", None, MAIN), "a1 a2");
    assert_eq!(successors("a1", "a2 b1 b2 w", None, MAIN), "");
    assert_eq!(successors("new", "a1 a2 b1 w", None, MAIN), "");
}

#[test]
fn a_leader_without_the_data_gives_way_only_if_the_other_side_can_take_over() {
    let all = ["a1", "a2", "b1", "b2"].map(String::from);
    let reaching = |witness_reaches| Leadership::Main { witness_reaches };
    assert_eq!(successors("b1", "b2 w", Some("b"), reaching(&all[..])), "w");
    assert_eq!(successors("b1", "b2 w", Some("b"), reaching(&all[1..])), "", "a1 is down");
    assert_eq!(successors("b1", "b2 w", Some("a"), reaching(&all[..])), "");
    assert_eq!(successors("b1", "a1 a2 b2 w", Some("b"), reaching(&all[..])), "", "the link works");
}

#[test]
fn other_partitions_follow_the_main_leader_even_across_a_cut_link() {
    let main = |main| Leadership::Other { main };
    assert_eq!(successors("b1", "a1 a2~ b2 w", None, main("a1")), "a1");
    assert_eq!(successors("a2", "a1 b1 b2 w", None, main("a1")), "");
    assert_eq!(successors("a2", "a1 b1 b2 w", None, main("w")), "");
    assert_eq!(successors("b1", "b2 w", None, Leadership::OtherAlone), "w");
    assert_eq!(successors("w", "a1 a2 b1 b2", None, Leadership::OtherAlone), "");
    assert_eq!(successors("w", "a1 a2 b1 b2", None, main("a2")), "a1 a2");
}

#[test]
fn the_rules_for_zones_and_for_slow_disks_do_not_undo_each_other() {
    assert_eq!(successors("w", "a1? a2", None, MAIN), "a2");
    assert_eq!(successors("w", "a1? a2?", None, MAIN), "a1 a2");
    assert_eq!(layout(None).lasting_successors("a1", 0), ["a1", "a2", "b1", "b2"]);
    assert_eq!(layout(None).lasting_successors("a1", 1), ["a1", "a2"]);
}

#[test]
fn a_leader_without_a_majority_releases_the_witness() {
    let outvoted = |seconds| Leadership::Outvoted(std::time::Duration::from_secs(seconds));
    assert_eq!(successors("a1", "w", None, outvoted(1)), "w");
    assert_eq!(successors("a1", "a2 w", None, outvoted(1)), "", "its majority is back");
    assert_eq!(successors("a1", "w", Some("b"), outvoted(1)), "", "a2 may be restarting");
    assert_eq!(successors("a1", "w", Some("b"), outvoted(30)), "w");
}
