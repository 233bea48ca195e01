//! The steps of a move, for each kind of group.

use std::collections::BTreeSet;

use namespace::Target;

use super::Step::{self, HandOver, RemoveLearners, SetVoters};
use super::{GroupState, admits};
use crate::members::Members;

/// Each word is a member, numbered from 1, and the first leads. Its letter is its address, and a capital votes. With `?` it is
/// silent, and with `-` it lags.
fn group(words: &str) -> GroupState {
    let all = || (1..).zip(words.split(' '));
    let those = |is: fn(&str) -> bool| -> BTreeSet<u64> {
        all().filter(|(_, word)| is(word)).map(|(id, _)| id).collect()
    };
    let members = Members {
        set_at: None,
        configs: vec![those(|word| word.starts_with(char::is_uppercase))],
        nodes: all().map(|(id, word)| (id, word[..1].to_lowercase())).collect(),
    };
    let (responding, current) = (those(|word| !word.ends_with('?')), those(|word| word.len() == 1));
    GroupState { leader: 1, members, responding, current }
}

fn target(addresses: &str) -> Target {
    Target { serial: 1, addresses: addresses.chars().map(String::from).collect() }
}

/// The next step toward the addresses `d`, `e` and `f`.
fn next(words: &str) -> Option<Step> {
    group(words).next(&target("def"))
}

#[test]
fn one_voter_is_swapped_at_a_time_and_the_leader_last() {
    assert_eq!(next("A B C d e f"), Some(SetVoters([1, 3, 4].into())));
    assert_eq!(next("A B C? d e f"), Some(SetVoters([1, 2, 4].into())));
    assert_eq!(next("A C D e f"), Some(SetVoters([1, 3, 4].into())));
    assert_eq!(next("A D E- f"), Some(HandOver([2].into())));
    assert_eq!(next("D A E f"), Some(SetVoters([1, 3, 4].into())));
    assert_eq!(next("D E F"), None);
}

#[test]
fn a_move_waits_for_all_learners_and_for_a_responding_majority() {
    for words in ["A B C d e", "A B C d e f-", "A B C d e f?", "A B C d e f f", "A D? E? f", "A D- E- f"] {
        assert_eq!(next(words), None, "{words}");
    }
    assert_eq!(next("A B C d? d e f"), Some(SetVoters([1, 3, 5].into())));
}

#[test]
fn a_group_of_another_size_ends_with_that_of_the_target() {
    assert_eq!(next("A d e f"), Some(SetVoters([1, 2, 3].into())));
    assert_eq!(next("A B C D E f"), Some(SetVoters([1, 3, 4, 5, 6].into())));
    assert_eq!(next("A B D E F"), Some(HandOver([3, 4, 5].into())));
    assert_eq!(next("D A B E F"), Some(SetVoters([1, 4, 5].into())));
    assert_eq!(next("D A B E? F?"), None);
}

#[test]
fn an_emptied_voter_is_replaced_and_a_begun_swap_completed_while_a_move_waits() {
    assert_eq!(next("A B C? c d"), Some(SetVoters([1, 2, 4].into())));
    assert_eq!(next("A B C c d"), None, "the voter still responds");
    let mut joint = group("A B C d");
    joint.members.configs.push([1, 3, 4].into());
    assert_eq!(joint.next(&target("def")), Some(SetVoters([1, 3, 4].into())));
}

#[test]
fn a_reversed_move_removes_its_learners_and_refuses_them() {
    let (group, back) = (group("A C D e f"), target("abc"));
    assert_eq!(group.next(&back), Some(RemoveLearners([4, 5].into())));
    assert_eq!(["b", "d", "e"].map(|at| admits(&group.members, &back, at)), [true, true, false]);
    assert!(admits(&group.members, &Target::default(), "e"));
}
