//! `HOLDFAST_SEEDS=FROM..TO` and `HOLDFAST_MODEL_DEPTH=N` select longer runs.

mod combinations;
mod guards;
mod obstacles;
mod properties;
mod resolutions;
mod rules;
mod verify;

use std::ops::Range;

use anyhow::Context;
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

/// Plays this run's seeds, which are `count` in the gate. If one of `events` has not happened by chance, it plays some more.
fn play_until_seen(
    count: u64,
    events: &[&str],
    mut play: impl FnMut(Range<u64>, &mut Counts) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let (seeds, mut counts) = (seeds(0..count), Counts::new());
    play(seeds.clone(), &mut counts)?;
    let mut spares = (seeds.end..).take(10 * count as usize).map(|seed| seed..seed + 1);
    while let Some(event) = events.iter().find(|event| counts.get(**event) <= Some(&0)) {
        play(spares.next().with_context(|| format!("no history had `{event}`"))?, &mut counts)?;
    }
    println!("seeds {seeds:?}: {counts:?}");
    Ok(())
}

/// The seeds of a search that ends at its first find. The rarest planted bug shows in one history of a few hundred.
fn search_seeds() -> impl Iterator<Item = u64> {
    (seeds(0..10_000).start..).take(10_000)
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
    let _turn = with_bug(None);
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
    play_until_seen(100, &events, |mut seeds, counts| seeds.try_for_each(|seed| run(seed, counts)))
}

#[test]
fn each_planted_bug_is_caught() {
    let needs_story = |bug: &Bug| properties::OLD_RULES.iter().any(|(old_rule, ..)| old_rule == bug);
    for bug in Bug::ALL.into_iter().filter(|bug| bug.is_in_two_way() && !needs_story(bug)) {
        let _turn = with_bug(Some(bug));
        let caught = search_seeds().find_map(|seed| Some((seed, run(seed, &mut Counts::new()).err()?)));
        let (seed, error) = caught.unwrap_or_else(|| panic!("{bug:?} was not caught"));
        plant(None);
        run(seed, &mut Counts::new()).expect("the seed passes without the bug");
        println!("{bug:?}, seed {seed}: {:.100}", error.root_cause().to_string());
    }
}
