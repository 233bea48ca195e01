//! Stories that random ones rarely reach, each with the combinations of calls around it.

use test_support::settings::by_tier;

use super::with_bug;
use crate::Counts;
use crate::story::{Story, start};

/// Checks every story that takes one alternative from each of `choices`, with either site merging.
fn check_all(choices: &[&[&str]]) -> anyhow::Result<()> {
    let (_turn, start, mut counts) = (with_bug(None), start()?, Counts::new());
    let mut texts = vec![String::new(), "turn".to_owned()];
    for alternatives in choices {
        texts = texts
            .iter()
            .flat_map(|text| alternatives.iter().map(move |next| format!("{text}; {next}")))
            .collect();
    }
    let mut failures = Vec::new();
    for story in texts.iter().map(|text| Story::from(text.as_str())) {
        match story.run(&start, &mut counts) {
            Ok(verdict) => {
                failures.extend(verdict.violations.first().map(|first| format!("`{story}`: {first}")))
            }
            Err(error) => failures.push(format!("`{story}`: {error:#}")),
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(["attributes", "name"].iter().any(|rule| counts.contains_key(rule)), "no conflict: {counts:?}");
    Ok(())
}

#[test]
fn a_file_stays_private_when_the_move_that_hid_its_directory_is_undone() -> anyhow::Result<()> {
    check_all(&[
        &["| east write d/s/n 0 8", "| east mv p/f d/s/n", "| east ln p/f d/s/n"],
        &["east mv d/s p/b", "east mv d p/b", "east chmod d 700"],
        &["west mv d/s d/b", "west mv d b", "west mv d/s e/b", "west mv p d/s/p", "west rm d; west mkdir d"],
    ])
}

#[test]
fn no_write_is_hidden_when_the_sites_replace_different_links_of_a_file() -> anyhow::Result<()> {
    let east = [
        "east write n 0 8; east mv n d/a",
        "east rm d/a",
        "",
        "east mv d/a d/b",
        "east rm d/f; east write n 0 8; east mv n d/a",
    ];
    let west = [
        "west write m 0 8; west mv m d/f",
        "west rm d/f",
        "",
        "west mv d/f d/c",
        "west rm d/a; west write m 0 8; west mv m d/f",
    ];
    let count = by_tier(2, 5);
    check_all(&[
        &["east ln d/f d/a |", "east ln d/f d/a; east ln d/f e/a |"],
        &west[..count],
        &["", "east write d/a 0 8"],
        &["", "west write d/a 0 8"],
        &east[..count],
        &["", "east write d/f 0 8"],
    ])
}

#[test]
fn two_resolutions_destroy_no_version_when_a_linked_file_is_in_two_conflicts() -> anyhow::Result<()> {
    check_all(&[
        // The linked file loses both names, one, or none.
        &[
            "| west write a 0 8; west ln a b; east write a 0 8; east write b 0 8 | |",
            "| east write a 0 8; west write a 0 8; west ln a b; east write b 0 8 | |",
            "| east write a 0 8; east write b 0 8; west write a 0 8; west ln a b | |",
        ],
        &["east keep 0 winner", "east keep 0 loser", ""],
        &["west keep 0 winner", "west keep 0 loser", ""],
        &["east keep 1 winner", "east keep 1 loser", ""],
        &["west keep 1 winner", "west keep 1 loser", ""],
    ])
}

#[test]
fn a_joined_directory_may_keep_the_access_that_it_had_at_either_site() -> anyhow::Result<()> {
    check_all(&[&[
        "| west chmod p 777; west mkdir p/a; east mkdir p/a; east write p/a/f 0 8 | | east keep 0 winner",
    ]])
}

#[test]
fn a_directory_that_survives_its_removal_is_not_opened_with_its_parent() -> anyhow::Result<()> {
    check_all(&[
        &["east mv d p/b |"],
        &["east write p/b/s/f 0 8", "east write p/b/s/n 0 8", "east mv p/b/s p/b/n", "east mv p/b p/c"],
        &["west rm p/b", "west rm p/b/s"],
        &["west give p 2", "west chmod p 755"],
    ])
}

#[test]
fn closing_one_name_does_not_close_a_loser_under_its_other_name() -> anyhow::Result<()> {
    check_all(&[
        &["| east write g~ 0 8; east mv g~ g; west write g 0 8; east ln g e/b; west write e/b 0 8"],
        &["| west close 0 | east keep 2 loser"],
    ])
}

#[test]
fn a_loser_keeps_its_mode_at_a_name_that_the_closed_winner_has_left() -> anyhow::Result<()> {
    check_all(&[
        &["| west write d/s/f~ 0 8; west mv d/s/f~ d/s/f; west swap d/s d/f; east mv d/f d/s/f"],
        &["| east close 0 | east keep 0 loser; east keep 1 loser"],
    ])
}

#[test]
fn a_moved_directory_that_survives_its_removal_is_not_joined_with_a_new_one() -> anyhow::Result<()> {
    check_all(&[&["| west mkdir b; west write b/f 0 8; east give d/f 1; west rm d; east mv d b"]])
}

#[test]
fn resolutions_that_move_different_links_of_a_file_both_apply() -> anyhow::Result<()> {
    check_all(&[
        &["| west mkdir d/b; west give d/b 2; east write d/b 0 8; east give d/b 2; west give t 2"],
        &["east ln d/b e/a; west mv t e/a; east mv d t"],
        &["| | east keep 1 loser; west keep 1 winner; west keep 2 loser"],
    ])
}

#[test]
fn two_resolutions_destroy_no_version_when_one_conflict_replaces_the_loser_of_another() -> anyhow::Result<()>
{
    check_all(&[
        &["east ln d/f d/b | east write d/f 0 8; west write d/b 0 8; east write n 0 8; east mv n d/f | |"],
        &["east keep 0 winner", "east keep 0 loser"],
        &["west keep 0 winner", "west keep 0 loser"],
        &["east keep 1 winner", "east keep 1 loser"],
        &["west keep 1 winner", "west keep 1 loser"],
    ])
}
