//! No merge gives a user access that they had at neither site.

use two_way::algorithm::CONFLICTS_DIRECTORY;

use super::{check, without_ids};
use crate::world::World;

/// The paths, each with its mode unless that is 755, and the kinds of the conflicts.
fn modes(world: &World) -> anyhow::Result<String> {
    let (tree, conflicts) = (world.converge()?, world.conflicts(0)?);
    let cluster = &world.state().sites[0];
    let word = |path: &String| match cluster.stat(path).map_or(0, |attr| attr.mode & 0o7777) {
        0o755 => without_ids(path),
        mode => format!("{}:{mode:o}", without_ids(path)),
    };
    let paths = tree.keys().filter(|path| !path.starts_with(CONFLICTS_DIRECTORY)).map(word);
    let kinds = conflicts.iter().map(|conflict| format!("[{}]", conflict.report.rule.name()));
    Ok(Vec::from_iter(paths.chain(kinds)).join(" "))
}

#[test]
fn new_files_and_directories_become_one_only_for_the_same_users() -> anyhow::Result<()> {
    let cases = [
        (
            "east mkdir n; east give n 1; east chmod n 700; east put n/a 1; west mkdir n; west give n 2",
            "n n~:700 n~/a [name]",
        ),
        ("east mkdir n; east chmod n 700; east put n/a 1; west mkdir n", "n:700 n/a"),
        ("east put n 1; east give n 1; west put n 1; west give n 2", "n [name]"),
    ];
    check("east rm d; east rm e; east rm g", &cases, modes)
}

#[test]
fn directories_that_two_members_of_a_team_make_become_one_of_root() -> anyhow::Result<()> {
    let alices = "east mkdir e/n; east give e/n 1 9; east chmod e/n 2775; east put e/n/a 1";
    let bobs = |mode| format!("west mkdir e/n; west give e/n 2 9; west chmod e/n {mode}; west put e/n/b 2");
    let (shared, private) = (format!("{alices}; {}", bobs(2775)), format!("{alices}; {}", bobs(2755)));
    let cases = [
        (shared.as_str(), "e:2775 e/n:2775 e/n/a e/n/b"),
        (private.as_str(), "e:2775 e/n:2755 e/n~:2775 e/n~/a e/n/b [name]"),
    ];
    let common = "east rm d; east rm g; east give e 1 9; east chmod e 2775";
    check(common, &cases, modes)?;
    // `git gc` removes the directory, and the next commit makes it again.
    let remade = format!("east put e/n/c 3; west rm e/n; {}", bobs(2775));
    check(&format!("{common}; {alices}"), &[(&remade, "Some(0) e:2775 e/n:2775 e/n/b e/n/c")], |world| {
        let paths = modes(world)?.replace(" [directory]", "");
        let owner = world.state().sites[0].stat("e/n").map(|attr| attr.uid);
        Ok(format!("{owner:?} {paths}"))
    })
}

#[test]
fn a_file_that_the_changes_of_both_sites_expose_is_left_to_its_owner() -> anyhow::Result<()> {
    let cases = [
        ("east chmod d 755; west put d/n 2", "d d/f d/n:700 d/s g [attributes]"),
        ("east mv d/s s; west put d/s/n 2", "d:700 d/f g s s/n:700 [attributes]"),
        ("east give d 2; west put d/n 2", "d:700 d/f d/n:700 d/s g [attributes]"),
        ("east give d/s 2; east chmod d/s 700; west mv d/s s", "d:700 d/f g s:700 [attributes]"),
        ("east chmod d 755; west put d/f 2", "d d/f d/s g"),
        ("east chmod d 755; west mv g d/g", "d d/f d/g d/s"),
        ("east mv d m; west put d/n 2", "g m:700 m/f m/n m/s"),
        ("east chmod d/s 750; west put d/s/n 2", "d:700 d/f d/s:750 d/s/n g"),
    ];
    check("east rm e; east mkdir d/s; east give d 1; east chmod d 700", &cases, modes)?;
    let opened_and_moved = [("east chmod d/f 644; west mv d/f f", "d:700 f:600 g [attributes]")];
    check("east rm e; east chmod d 700; east chmod d/f 600", &opened_and_moved, modes)
}

#[test]
fn a_write_clears_set_id_bits_that_its_site_had_not_seen() -> anyhow::Result<()> {
    let cases = [
        ("east chmod g 4755; west put g 2", "g"),
        ("east put g 1; east chmod g 4755; west touch g", "g:4755"),
    ];
    check("east rm d; east rm e", &cases, modes)
}
