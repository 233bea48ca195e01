//! Directories that one site removes or replaces while the other uses them.

use super::{check, outcome};
use crate::history::small_tree;
use crate::tests::with_bug;

const SUBTREE: &str = "east mkdir d/s; east put d/s/t t";

#[test]
fn a_removed_directory_that_the_other_site_has_moved_keeps_its_subtree() -> anyhow::Result<()> {
    let cases = [
        ("east rm d; west mv d e/m", "e e/m e/m/f=f e/m/s e/m/s/t=t g=g [deletion west]"),
        ("west mv d e/m; east rm d", "e e/m e/m/f=f e/m/s e/m/s/t=t g=g [deletion west]"),
        ("west mv d m; west put m/s/t 2; west rm m/f; east rm d", "e g=g m m/s m/s/t=2 [deletion west]"),
        ("east mv d/f f; east rm d; west mv d m", "e f=f g=g m m/s m/s/t=t [deletion west]"),
        ("east rm d; west mv d/s s", "e g=g s s/t=t [deletion west]"),
        ("east rm d/s; west mv d m", "e g=g m m/f=f"),
    ];
    check(SUBTREE, &cases, outcome)?;
    check("east ln g d/g", &[("east rm d; west mv d m", "e g=g m m/f=f m/g=g [deletion west]")], outcome)
}

#[test]
fn removing_a_directory_takes_only_what_its_remover_has_seen() -> anyhow::Result<()> {
    let cases = [
        ("west put d/s/n 2; east rm d/s", "d d/f=f d/s d/s/n=2 e g=g [directory west]"),
        ("west put d/s/n 2; east rm d", "d d/s d/s/n=2 e g=g [directory west]"),
        ("west put d/s/t 2; east rm d", "d d/s d/s/t=2 e g=g [deletion west]"),
        ("west mv d/f d/h; east rm d", "d d/h=f e g=g [deletion west]"),
        ("west mv g d/g; east rm d", "d d/g=g e [directory west]"),
        ("east rm d; west chown d", "e g=g [deletion east]"),
    ];
    check(SUBTREE, &cases, outcome)
}

/// `git gc` removes the directories of loose objects, and the next commit makes them again.
#[test]
fn a_directory_that_is_made_again_has_the_new_files_of_both_sites() -> anyhow::Result<()> {
    let cases = [
        (
            "west put d/s/w 2; west put d/s/same 3; east rm d; east mkdir d; east mkdir d/s; east put d/s/e 1; east put d/s/same 3",
            "d d/s d/s/e=1 d/s/same=3 d/s/w=2 e g=g",
        ),
        ("west touch d/s/t; east rm d/s; east mkdir d/s; east put d/s/t t", "d d/f=f d/s d/s/t=t e g=g"),
    ];
    let without_reports = |world: &_| Ok(outcome(world)?.replace(" [directory west]", ""));
    check(SUBTREE, &cases, without_reports)
}

#[test]
fn a_directory_that_loses_its_name_stays_beside_the_winner() -> anyhow::Result<()> {
    let cases = [
        ("east mv d n; west mkdir n", "e g=g n n~ n~/f=f n~/s n~/s/t=t [name west]"),
        ("east mkdir n; east put n/a 1; west put n 2", "d d/f=f d/s d/s/t=t e g=g n=2 n~ n~/a=1 [name west]"),
    ];
    check(SUBTREE, &cases, outcome)?;
    let files = |world: &_| Ok(outcome(world)?.split(" [").next().unwrap_or_default().into());
    check(SUBTREE, &[("west put e/n 2; east rm e; east mv d e", "e e~ e~/n=2 e/f=f e/s e/s/t=t g=g")], files)
}

#[test]
fn a_crash_at_any_step_of_a_rescue_does_not_change_the_result() -> anyhow::Result<()> {
    let (_turn, start) = (with_bug(None), small_tree()?);
    start.script("east mv d m; west rm d")?;
    start.turn()?;
    for step in 1.. {
        let world = start.fork();
        world.state().faults.crash_at = Some(step);
        if world.turn().is_ok() {
            assert!(step > 50);
            break;
        }
        assert_eq!(outcome(&world)?, "e g=g m m/f=f [deletion east]", "step {step}");
    }
    Ok(())
}
