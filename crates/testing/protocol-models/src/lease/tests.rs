//! Every state of small scopes, and every planted bug.

use std::collections::BTreeSet;

use parking_lot::RwLock;
use planted_bugs::Bug;
use stateright::{Checker, HasDiscoveries, Model};

use crate::lease::Op::{Read, ReadDirectly, Return, Write, WriteAlone, WriteDirectly};
use crate::lease::model::{ENDS, EXCLUSIVE, FENCED, FRESH, RECALLED};
use crate::lease::scope::MOUNTS;
use crate::lease::{Faults, Op, Protocol, Scope};

/// A bug is planted in the whole process, so no other test may run meanwhile.
static PLANTING: RwLock<()> = RwLock::new(());

/// The calls of both mounts.
type Scripts = [&'static [Op]; MOUNTS];

const READER: Scripts = [&[Read, Read], &[WriteDirectly]];
const STALLED: Scripts = [&[Read], &[WriteDirectly]];
const WRITER: Scripts = [&[Write], &[ReadDirectly]];
const WRITERS: Scripts = [&[Write], &[Write]];
const ALONE: Scripts = [&[WriteAlone, Write], &[Read]];
const RETURNS: Scripts = [&[Read, Return, Read], &[WriteDirectly]];

const NONE: Faults = Faults { messages: 0, leaders: 0, pauses: 0, ticks: 0, deaths: 0, stalls: 0 };
const LEADER: Faults = Faults { leaders: 1, ..NONE };
const STALL: Faults = Faults { stalls: 1, ..NONE };
const PAUSE: Faults = Faults { pauses: 1, ..NONE };

/// Explores every state of each of the scripts with these faults.
fn all_hold(faults: Faults, all: &[Scripts]) {
    let _unplanted = PLANTING.read();
    for scripts in all.iter().copied() {
        let scope = Scope { scripts, faults };
        let checker = Protocol(scope).checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
        println!("{} states of {scope:?}", checker.unique_state_count());
        checker.assert_properties();
    }
}

#[test]
fn leases_hold_when_messages_are_lost_or_duplicated() {
    all_hold(Faults { messages: 1, ..NONE }, &[READER, WRITER, WRITERS, ALONE, RETURNS]);
}

#[test]
fn leases_hold_when_the_leader_changes() {
    all_hold(LEADER, &[READER, WRITER, WRITERS, RETURNS]);
}

#[test]
fn leases_hold_when_a_mount_is_paused() {
    all_hold(PAUSE, &[READER, WRITER, RETURNS]);
}

#[test]
fn no_call_waits_forever_for_a_dead_mount() {
    all_hold(Faults { deaths: 1, ..LEADER }, &[READER, WRITER]);
}

#[test]
fn no_call_waits_forever_for_a_reader_that_polls_but_returns_nothing() {
    all_hold(Faults { leaders: 1, ..STALL }, &[STALLED]);
}

#[test]
fn leases_hold_when_a_writer_is_paused_across_a_leader_change() {
    all_hold(Faults { leaders: 1, ..PAUSE }, &[WRITER]);
}

/// Which property shows a bug, in which scope.
const SHOWN: &[(Bug, Scripts, Faults, &str)] = &[
    (Bug::GrantDuringChange, READER, NONE, EXCLUSIVE),
    (Bug::GrantAfterRecall, READER, NONE, FRESH),
    (Bug::LeaderForgetsLeases, WRITER, LEADER, RECALLED),
    (Bug::LeaseFromResponse, READER, PAUSE, FRESH),
    (Bug::WriterNotFenced, WRITER, PAUSE, FENCED),
    (Bug::RecallWithoutDeadline, STALLED, STALL, ENDS),
];

#[test]
fn each_planted_bug_shows() {
    let _alone = PLANTING.write();
    for bug in Bug::ALL.into_iter().filter(|bug| bug.is_in_lease_protocol()) {
        assert!(SHOWN.iter().any(|shown| shown.0 == bug), "{bug:?} has no scope");
    }
    for (bug, scripts, faults, property) in SHOWN.iter().copied() {
        planted_bugs::plant(Some(bug));
        let found = HasDiscoveries::AllOf(BTreeSet::from([property]));
        let checker = Protocol(Scope { scripts, faults }).checker().finish_when(found).spawn_bfs().join();
        let steps = checker.discovery(property).map(|path| path.into_actions().len());
        planted_bugs::plant(None);
        println!("{bug:?}: {property}: {steps:?} steps, {} states", checker.unique_state_count());
        assert!(steps.is_some(), "{bug:?} does not break the property: {property}");
    }
}
