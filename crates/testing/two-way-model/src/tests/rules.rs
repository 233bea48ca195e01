//! Who wins, what is kept, and what it costs.

mod access;
mod links;
mod removal;

use two_way::algorithm::CONFLICTS_DIRECTORY;
use two_way::algorithm::conflicts::{self, Keep};

use super::with_bug;
use crate::history::small_tree;
use crate::world::{TICK, World, finish};

/// Calls on `d d/f=f e g=g`; then the files, and for each conflict its kind, its winner and the content of its loser.
const CASES: [(&str, &str); 20] = [
    ("east put g 1; west put g 2", "d d/f=f e g=2 [content west=1]"),
    ("east put g 1; west put g 1", "d d/f=f e g=1"),
    ("east chown g; west chown g", "d d/f=f e g=g [attributes west]"),
    ("east chown g; west put g 2", "d d/f=f e g=2"),
    ("east mv g h; west put g 2", "d d/f=f e h=2"),
    ("east rm g; west put g 2", "d d/f=f e g=2 [deletion west]"),
    ("east put g 1; west rm g", "d d/f=f e [deletion west=1]"),
    ("east rm g; west mv g h", "d d/f=f e h=g [deletion west]"),
    ("east mv g h; west rm g", "d d/f=f e [deletion west=g]"),
    ("east rm g; west put g 2; east put n 1", "d d/f=f e g=2 n=1 [deletion west]"),
    ("east rm d; west put d/n 2", "d d/n=2 e g=g [directory west]"),
    ("east rm d; west put d/f 2", "d d/f=2 e g=g [deletion west]"),
    ("east mkdir d/n; west rm d", "d d/n e g=g [directory east]"),
    ("east mkdir n; east put n/a 1; west mkdir n; west put n/b 2", "d d/f=f e g=g n n/a=1 n/b=2"),
    ("east put n 1; west put n 2", "d d/f=f e g=g n=2 [name west=1]"),
    ("east put n 1; west put n 1", "d d/f=f e g=g n=1"),
    ("east put t 1; east mv t g; west put t 2; west mv t g", "d d/f=f e g=2 [name west=1]"),
    ("east mv g a; west mv g b", "b=g d d/f=f e [rename west]"),
    ("east ln g a; west ln g b", "a=g b=g d d/f=f e g=g"),
    ("east swap d e; west put d/f 2", "d e e/f=2 g=g"),
];

/// A path in which `~` stands for the suffix of a directory that has lost its name.
fn without_ids(path: &str) -> String {
    let part = |name: &str| name.split_once(".conflict-").map_or(name.into(), |(name, _)| format!("{name}~"));
    path.split('/').map(part).collect::<Vec<String>>().join("/")
}

fn outcome(world: &World) -> anyhow::Result<String> {
    let (tree, conflicts) = (world.converge()?, world.conflicts(0)?);
    let cluster = &world.state().sites[0];
    let content = |attr: Option<namespace::Attr>| {
        let bytes = attr.map(|attr| cluster.read(&attr)).filter(|bytes| !bytes.is_empty());
        bytes.map_or(String::new(), |bytes| format!("={}", bytes.escape_ascii()))
    };
    let paths = tree.keys().filter(|path| !path.starts_with(CONFLICTS_DIRECTORY));
    let mut words: Vec<String> =
        paths.map(|path| format!("{}{}", without_ids(path), content(cluster.stat(path)))).collect();
    for conflict in conflicts {
        let (kind, winner) = (conflict.report.rule.name(), conflict.report.winner.site.escape_ascii());
        words.push(format!("[{kind} {winner}{}]", content(conflict.loser)));
    }
    Ok(words.join(" "))
}

/// Runs each script after `common`, once for each site that can merge first. `describe` must return what is expected.
fn check(
    common: &str,
    cases: &[(&str, &str)],
    describe: fn(&World) -> anyhow::Result<String>,
) -> anyhow::Result<()> {
    let (_turn, start, mut wrong) = (with_bug(None), small_tree()?, Vec::new());
    start.script(common)?;
    start.converge()?;
    for round in 0..2 {
        for (script, expected) in cases {
            let world = start.fork();
            world.script(script)?;
            let found = describe(&world).unwrap_or_else(|error| format!("{error:#}"));
            wrong.extend(
                (found != *expected).then(|| format!("{script} ({round}): `{found}`, not `{expected}`")),
            );
        }
        start.turn()?;
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}

#[test]
fn the_later_change_wins_whichever_site_merges() -> anyhow::Result<()> {
    let (_turn, start) = (with_bug(None), small_tree()?);
    for _ in 0..2 {
        for (script, expected) in CASES {
            let world = start.fork();
            world.script(script)?;
            assert_eq!(outcome(&world)?, expected, "{script}");
        }
        start.turn()?;
    }
    Ok(())
}

#[test]
fn of_two_moves_that_form_a_cycle_the_arriving_one_is_undone() -> anyhow::Result<()> {
    let (_turn, world) = (with_bug(None), small_tree()?);
    world.script("east mv d e/d; west mv e d/e")?;
    assert_eq!(outcome(&world)?, "d d/e d/f=f g=g [cycle west]");
    Ok(())
}

#[test]
fn a_resolution_for_the_loser_reaches_both_sites() -> anyhow::Result<()> {
    let _turn = with_bug(None);
    for (script, expected) in [
        ("east ln g h; east put g 1; west put g 2", "d d/f=f e g=1 h=1"),
        ("east put g 1; east mv g h; east put g 3; west put g 2", "d d/f=f e g=3 h=1"),
        ("east put g 1; west rm g", "d d/f=f e g=1"),
        ("east put n 1; west put n 2", "d d/f=f e g=g n=1"),
        ("east mv g a; west mv g b", "a=g d d/f=f e"),
    ] {
        let world = small_tree()?;
        world.script(script)?;
        let before = world.converge()?;
        finish(conflicts::resolve(&world.leader(1), world.conflicts(1)?[0].id, Keep::Loser))?;
        let after = world.tree(1);
        world.state().versions.discard(&before, &after);
        assert_eq!(outcome(&world)?, expected, "{script}");
    }
    Ok(())
}

#[test]
fn a_loser_replaces_the_winner_but_no_later_version() -> anyhow::Result<()> {
    let (_turn, start) = (with_bug(None), small_tree()?);
    for (script, later) in [
        ("east put g 1; west put g 2", "east put g 3"),
        ("west put g 1; east put g 2", "west mv d/f g"),
        ("east put n 1; west put n 2", "west put n 3"),
        ("west put n 1; east mv g n", "west put n 3"),
        ("west put n 1; east symlink n", "east rm n; east symlink n"),
        ("east chown g; west chown g", "east chown g"),
        ("west chown g; east chown g", "east chown g"),
    ] {
        let world = start.fork();
        world.script(script)?;
        world.converge()?;
        let id = world.conflicts(0)?[0].id;
        for site in 0..2 {
            finish(conflicts::resolve(&world.fork().leader(site), id, Keep::Loser))?;
        }
        world.script(later)?;
        let before = world.converge()?;
        for site in 0..2 {
            let error = finish(conflicts::resolve(&world.leader(site), id, Keep::Loser)).expect_err(script);
            assert!(error.to_string().contains("has changed since the conflict"), "{script}: {error}");
            assert_eq!(world.tree(site), before, "{script}");
        }
    }
    Ok(())
}

#[test]
fn later_writes_to_the_inode_of_a_replaced_file_are_kept() -> anyhow::Result<()> {
    let (_turn, world) = (with_bug(None), small_tree()?);
    let open = world.state().sites[1].stat("g").map(|attr| attr.ino);
    world.state().limits.pieces_in_place = 0;
    world.script("east put g 1")?;
    assert_eq!(outcome(&world)?, "d d/f=f e g=1 [replaced east=g]");
    let conflict = world.conflicts(1)?.remove(0);
    assert_eq!(conflict.loser.map(|attr| attr.ino), open);
    finish(conflicts::resolve(&world.leader(1), conflict.id, Keep::Loser)).expect_err("g is newer");

    world.state().limits.pieces_in_place = 1;
    world.script(&format!("west put {CONFLICTS_DIRECTORY}/{}/loser 2", conflict.id))?;
    assert_eq!(outcome(&world)?, "d d/f=f e g=1 [replaced east=2]");
    Ok(())
}

#[test]
fn a_site_that_keeps_writing_does_not_lose_in_every_turn_even_if_its_clock_is_behind() -> anyhow::Result<()> {
    let (_turn, world) = (with_bug(None), small_tree()?);
    world.state().sites[1].clock.0 += 3_600 * TICK;
    world.script("west put g west")?;
    for number in 1_000..1_020 {
        world.script(&format!("east put g {number}"))?;
        world.turn()?;
    }
    assert!(outcome(&world)?.contains("g=1019"));
    assert!((1..=2).contains(&world.conflicts(0)?.len()));
    Ok(())
}

#[test]
fn a_crash_at_any_step_does_not_change_the_result() -> anyhow::Result<()> {
    let (_turn, start) = (with_bug(None), small_tree()?);
    start.script("east swap d e; east put g 1; east rm e/f; east put n 1; west put g 2")?;
    start.turn()?;
    for step in 1.. {
        let world = start.fork();
        world.state().faults.crash_at = Some(step);
        if world.turn().is_ok() {
            assert!(step > 50);
            break;
        }
        assert_eq!(outcome(&world)?, "d e g=2 n=1 [content west=1]", "step {step}");
    }
    Ok(())
}

#[test]
fn only_changed_bytes_are_sent_and_the_work_does_not_depend_on_other_files() -> anyhow::Result<()> {
    let (_turn, mut work) = (with_bug(None), Vec::new());
    for files in [1, 600] {
        let world = small_tree()?;
        (0..files).try_for_each(|file| world.script(&format!("east put d/{file} x")))?;
        world.script("east write big 0 500000")?;
        world.converge()?;
        world.converge()?;
        world.script("east write big 100000 1000; west write big 200000 1000; east mv d e/d")?;
        let (mut bytes, mut io) = (0, 0);
        for _ in 0..4 {
            bytes += world.turn()?.1.bytes;
            io += world.state().io;
        }
        // Each write, the undoing of the loser's, and the report.
        assert!((3_000..3_300).contains(&bytes), "{bytes}");
        work.push(io);
    }
    assert!(work[1] <= work[0] + 10, "{work:?}");
    Ok(())
}
