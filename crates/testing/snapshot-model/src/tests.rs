//! A planted bug applies to the whole process, so these tests take turns.

use parking_lot::{Mutex, MutexGuard};
use planted_bugs::{Bug, plant};
use test_support::settings::histories;

use crate::{Counts, run};

const STEPS: u32 = 400;

/// What the histories must include between them.
const EVENTS: [&str; 19] = [
    "snapshots",
    "clones",
    "clones beyond depth 4",
    "rollbacks",
    "crashes",
    "diffs",
    "predictions of freed space",
    "snapshots deleted",
    "snapshots deleted under a clone",
    "volumes deleted before their snapshots",
    "steps of the count",
    "carriers committed",
    "carriers copied",
    "carriers fenced",
    "carriers without members",
    "pages revived",
    "revivals refused",
    "backups of repacked data",
    "predictions of freed pages",
];

fn with_bug(bug: Option<Bug>) -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    let turn = TURN.lock();
    plant(bug);
    turn
}

#[test]
fn snapshots_and_clones_equal_their_copies_and_leave_nothing_behind() {
    let (_turn, mut counts) = (with_bug(None), Counts::new());
    for seed in histories(0..60) {
        run(seed, STEPS, &mut counts).unwrap_or_else(|error| panic!("{error:#}"));
    }
    println!("{counts:?}");
    assert!(EVENTS.iter().all(|event| counts.contains_key(event)), "some event never happened: {counts:?}");
}

#[test]
fn each_planted_bug_is_caught() {
    for bug in Bug::ALL.into_iter().filter(|bug| bug.is_in_snapshots()) {
        let _turn = with_bug(Some(bug));
        let caught = (0..60).find_map(|seed| run(seed, STEPS, &mut Counts::new()).err());
        println!(
            "{bug:?}: {:.200}",
            format!("{:#}", caught.unwrap_or_else(|| panic!("{bug:?} was not caught")))
        );
    }
}
