//! A planted bug applies to the whole process, so these tests take turns.

use parking_lot::{Mutex, MutexGuard};
use planted_bugs::{Bug, plant};
use test_support::settings::histories;

use crate::{Counts, Theme, run};

/// What the histories must include between them.
const EVENTS: [&str; 19] = [
    "changes of the leader",
    "changes of the tier",
    "compactions",
    "copies",
    "DELETEs",
    "denied DELETEs",
    "late requests",
    "losers that run on",
    "lost blobs",
    "lost metadata",
    "lost requests",
    "outages",
    "PUTs to a full bucket",
    "reads from the bucket",
    "rebuilds",
    "restores",
    "snapshots",
    "takeovers",
    "undone takeovers",
];

pub(crate) fn with_bug(bug: Option<Bug>) -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    let turn = TURN.lock();
    plant(bug);
    turn
}

#[test]
fn every_root_rebuilds_and_nothing_leaks() {
    let (_turn, mut counts) = (with_bug(None), Counts::new());
    for seed in histories(0..16) {
        run(seed, &mut counts).unwrap_or_else(|error| panic!("{error:#}"));
    }
    println!("{counts:?}");
    let missing: Vec<_> = EVENTS.iter().filter(|event| counts.get(*event) <= Some(&0)).collect();
    assert!(missing.is_empty(), "these events never happened: {missing:?}");
}

#[test]
fn each_planted_bug_is_caught() {
    for bug in Bug::ALL.into_iter().filter(|bug| bug.is_in_bucket()) {
        let _turn = with_bug(Some(bug));
        let theme = match bug {
            Bug::OwnerIgnoresWriter => Theme::Copy,
            Bug::RestoreSharesGeneration => Theme::Restore,
            Bug::OneCopyOfMetadata | Bug::RootsUnverified => Theme::Loss,
            _ => Theme::Usual,
        };
        let mut seeds = (0..).filter(|seed| Theme::of(*seed) == theme).take(60);
        let caught = seeds.find_map(|seed| run(seed, &mut Counts::new()).err());
        println!(
            "{bug:?}: {:.300}",
            format!("{:#}", caught.unwrap_or_else(|| panic!("{bug:?} was not caught")))
        );
    }
}
