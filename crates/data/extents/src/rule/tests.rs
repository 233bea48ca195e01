//! The rule, on groups without disks.

use std::collections::BTreeSet;

use types::{DeviceClass, GroupId, Redundancy, VolumeId, VolumeOptions};

use super::{Candidate, GroupPlace, NARROW_GROUPS, Room, Rule};

/// Options from words such as `spread=wide`.
pub(crate) fn options(text: &str) -> VolumeOptions {
    let mut options = VolumeOptions::default();
    for (name, value) in text.split(' ').filter_map(|word| word.split_once('=')) {
        options.set(name, value).expect("a valid option");
    }
    options
}

fn rule(volume: u32, text: &str) -> Rule {
    Rule::of(VolumeId(volume), &options(text), (None, None), 0)
}

fn place(nodes: &[usize]) -> GroupPlace {
    GroupPlace::of(false, nodes.iter().map(|node| (Some(format!("n{node}").into()), None)))
}

/// 400 groups of three copies on 100 nodes.
fn triples() -> Vec<GroupPlace> {
    (0..400).map(|n| place(&[0, 1 + n / 100, 10 + n / 100 * 7].map(|step| (n + step) % 100))).collect()
}

fn candidates(places: &[GroupPlace]) -> Vec<Candidate<'_>> {
    let numbered = places.iter().zip(1..);
    numbered
        .map(|(place, id)| Candidate { id: GroupId(id), place, size: 1 << 40, room: Room::Ample })
        .collect()
}

#[test]
fn a_group_must_have_the_redundancy_the_class_and_the_pinning() {
    let (one, ssd, hdd) = (Redundancy::copies(1), Some(DeviceClass::Ssd), Some(DeviceClass::Hdd));
    let on = |is_pinned, node: &str, class| GroupPlace::of(is_pinned, [(Some(node.into()), class)]);
    let places = [on(false, "a", ssd), on(false, "a", hdd), on(true, "a", ssd), on(true, "b", ssd)];
    for (text, allowed) in [
        ("", [true, true, false, false]),
        ("redundancy=replica:2", [false; 4]),
        ("deviceClass=ssd locality=preferred node=b", [true, false, false, false]),
        ("locality=strict node=a", [false, false, true, false]),
        ("locality=strict node=a deviceClass=hdd", [false; 4]),
        ("locality=strict", [false; 4]),
    ] {
        assert_eq!(places.each_ref().map(|place| rule(1, text).allows(one, place)), allowed, "{text}");
    }
    assert_eq!(GroupPlace::of(false, [ssd, hdd, hdd].map(|class| (None, class))).class, None);
}

#[test]
fn a_group_holds_few_of_the_narrow_volumes() {
    let (places, mut volumes) = (triples(), [0; 400]);
    let candidates = candidates(&places);
    for volume in 1..=200 {
        let favored = rule(volume, "redundancy=replica:3 spread=narrow").favored(&candidates);
        assert_eq!(favored.len(), NARROW_GROUPS);
        favored.into_iter().for_each(|at| volumes[at] += 1);
    }
    assert!(volumes.iter().all(|count| *count <= 20), "{volumes:?}");
    assert_eq!(rule(1, "redundancy=replica:3").favored(&candidates).len(), 400);
}

#[test]
fn a_narrow_volume_leaves_its_groups_only_when_none_has_room() {
    let (places, options) = (triples(), options("redundancy=replica:3 spread=narrow"));
    let mut candidates = candidates(&places);
    let of_size = |bytes| Rule::of(VolumeId(7), &options, (None, None), bytes);
    let own = of_size(0).favored(&candidates);
    let grown = of_size(47 << 30).favored(&candidates);
    assert!(grown.len() == NARROW_GROUPS + 2 && own.iter().all(|at| grown.contains(at)));

    own.iter().for_each(|at| candidates[*at].room = Room::Unavailable);
    candidates[own[0]].room = Room::Crowded;
    assert_eq!(of_size(0).favored(&candidates), [own[0]]);
    candidates[own[0]].room = Room::Full;
    let next = of_size(0).favored(&candidates);
    assert!(next.len() == NARROW_GROUPS && next.iter().all(|at| !own.contains(at)), "{next:?}");
    candidates.iter_mut().for_each(|candidate| candidate.room = candidate.room.max(Room::Full));
    assert_eq!(of_size(0).favored(&candidates).len(), 400 - (NARROW_GROUPS - 1));
}

#[test]
fn preferred_locality_yields_when_the_node_is_crowded() {
    let places = triples();
    let mut candidates = candidates(&places);
    let mut rule = rule(1, "redundancy=replica:3 locality=preferred node=n5");
    let is_on = |favored: Vec<usize>, node| {
        favored.len() == 12 && favored.iter().all(|at| places[*at].has_node(node))
    };
    assert!(is_on(rule.favored(&candidates), "n5"));
    rule.likes.writer = Some("n60".into());
    assert!(is_on(rule.favored(&candidates), "n60"));
    rule.likes.writer = Some("without-disks".into());
    assert!(is_on(rule.favored(&candidates), "n5"));
    candidates.iter_mut().filter(|one| one.place.has_node("n5")).for_each(|one| one.room = Room::Crowded);
    assert_eq!(rule.favored(&candidates).len(), 400);
}

#[test]
fn one_narrow_copy_stays_on_its_node_until_that_is_full() {
    let places: Vec<GroupPlace> = (0..12).map(|disk| place(&[disk / 2])).collect();
    let mut candidates = candidates(&places);
    let rule =
        Rule::of(VolumeId(1), &options("redundancy=replica:1 spread=narrow node=n2"), (None, None), 1 << 50);
    (candidates[4].room, candidates[5].room) = (Room::Full, Room::Crowded);
    assert_eq!(rule.favored(&candidates), [4, 5]);
    candidates[5].room = Room::Full;
    let nodes: BTreeSet<usize> = rule.favored(&candidates).into_iter().map(|at| at / 2).collect();
    assert!(nodes.len() == 1 && !nodes.contains(&2), "{nodes:?}");
}

#[test]
fn volumes_without_a_home_choose_nodes_in_proportion_to_their_size() {
    let (places, mut volumes) = ([0, 1, 1, 1].map(|node| place(&[node])), 0);
    for volume in 1..=1000 {
        let favored = rule(volume, "redundancy=replica:1 spread=narrow").favored(&candidates(&places));
        assert!(favored == [0] || favored == [1, 2, 3], "{favored:?}");
        volumes += usize::from(favored == [0]);
    }
    assert!((200..300).contains(&volumes), "{volumes}");
}
