//! `HOLDFAST_SEEDS=FROM..TO` and `HOLDFAST_MODEL_DEPTH=N` select longer runs.

mod guards;
mod obstacles;
mod properties;
mod resolutions;
mod rules;
mod verify;

use parking_lot::{Mutex, MutexGuard};
use planted_bugs::{Bug, plant};
use test_support::settings::seeds;

use crate::{Counts, enumerate, run};

/// A planted bug applies to the whole process, so the tests take turns.
fn with_bug(bug: Option<Bug>) -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    let turn = TURN.lock();
    plant(bug);
    turn
}

#[test]
fn all_short_histories_converge_and_lose_nothing() -> anyhow::Result<()> {
    let _turn = with_bug(None);
    let depth = std::env::var("HOLDFAST_MODEL_DEPTH").map_or(Ok(2), |depth| depth.parse())?;
    println!("{} histories of up to {depth} calls", enumerate(depth)?);
    Ok(())
}

#[test]
fn long_histories_converge_and_lose_nothing() -> anyhow::Result<()> {
    let (_turn, mut counts) = (with_bug(None), Counts::new());
    let seeds = seeds(0..100);
    seeds.clone().try_for_each(|seed| run(seed, &mut counts))?;
    println!("seeds {seeds:?}: {counts:?}");
    let events = [
        "content",
        "deletion",
        "directory",
        "name",
        "rename",
        "replaced",
        "interrupted turns",
        "calls during a turn",
        "resolutions",
    ];
    assert!(
        seeds.count() < 100 || events.iter().all(|event| counts.get(event) > Some(&0)),
        "some event never happened"
    );
    Ok(())
}

#[test]
fn each_planted_bug_is_caught() {
    let needs_story = |bug: &Bug| properties::OLD_RULES.iter().any(|(old_rule, ..)| old_rule == bug);
    for bug in Bug::ALL.into_iter().filter(|bug| bug.is_in_two_way() && !needs_story(bug)) {
        let _turn = with_bug(Some(bug));
        let caught = (0..2_000).find_map(|seed| Some((seed, run(seed, &mut Counts::new()).err()?)));
        let (seed, error) = caught.unwrap_or_else(|| panic!("{bug:?} was not caught"));
        plant(None);
        run(seed, &mut Counts::new()).expect("the seed passes without the bug");
        println!("{bug:?}, seed {seed}: {:.100}", error.root_cause().to_string());
    }
}
