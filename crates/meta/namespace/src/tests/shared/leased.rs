//! Compares the locks that a mount grants itself with what the service makes of their commands.

use alloc::vec::Vec;
use test_support::settings::histories;
use types::{Feature, Ino, Nanos};

use super::{VOLUME, two};
use crate::{
    Answer, Command, Expected, Journaled, Lock, LockKind, LockOwner, LockRange, LockTable, Query, Reply,
    coalesce_locks,
};

fn sorted(table: &LockTable) -> Vec<(LockOwner, Vec<LockRange>)> {
    let mut locks: Vec<_> = table.held.iter().map(|held| (held.owner, held.ranges.clone())).collect();
    locks.sort_by_key(|(owner, _)| *owner);
    locks
}

fn random_command(below: &mut impl FnMut(u64) -> u64) -> Command {
    let (ino, exclusive, start) = (Ino::ROOT, below(2) == 0, below(6));
    let owner =
        LockOwner { kind: if below(4) == 0 { LockKind::Flock } else { LockKind::Record }, id: below(3) };
    let range = match owner.kind == LockKind::Flock || below(6) == 0 {
        true => LockRange::whole(exclusive),
        false => LockRange { start, last: start + below(3), exclusive },
    };
    match below(2) {
        0 => Command::Lock { ino, lock: Lock { owner, handle: 1, pid: 2, range }, request: 0, waits: false },
        _ => Command::Unlock { ino, owner, start: range.start, last: range.last },
    }
}

#[test]
fn a_table_and_its_coalesced_journal_give_the_results_of_direct_commands() {
    let (mut journaled, mut sent) = (0, 0);
    for seed in histories(0..8) {
        let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        let mut below = |bound: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % bound
        };
        let ((mut direct, [mut reference, _]), (mut world, [mut mount, _])) = (two(), two());
        let (mut table, mut commands) = (LockTable::default(), Vec::new());
        for _ in 0..1_000 {
            let command = random_command(&mut below);
            let (predicted, reply) = (table.predict(&command), reference.run(&mut direct, command.clone()));
            assert!(predicted.iter().all(|predicted| *predicted == reply), "{command:?}");
            if predicted == Some(Reply::Done) && table.apply(&command) {
                commands.push(Journaled {
                    time: Nanos(1),
                    expected: Expected::Success,
                    command: command.clone(),
                });
            }
            if predicted.is_some() && below(40) > 0 {
                continue;
            }
            journaled += commands.len();
            coalesce_locks(&mut commands);
            sent += commands.len();
            let level = if commands.is_empty() { 0 } else { Feature::LockLeases.level() };
            let journal = Command::Journal { commands: core::mem::take(&mut commands) };
            assert_eq!(journal.level(), level);
            assert_eq!(
                mount.run(&mut world, journal),
                Reply::Journaled { replies: Vec::new(), differs: None }
            );
            if predicted.is_none() {
                mount.run(&mut world, command);
            }
            let [expected, stored] = [&direct, &world].map(|world| {
                let Answer::Rows(rows) = world.ask(Query::LockRows { volume: VOLUME, ino: Ino::ROOT }) else {
                    panic!("no rows")
                };
                LockTable::of_rows(mount.session.session, Ino::ROOT, &rows).expect("only its own locks")
            });
            assert_eq!(sorted(&stored), sorted(&expected));
            assert!(predicted.is_none() || sorted(&table) == sorted(&stored));
            table = stored;
        }
    }
    assert!(sent < journaled, "{sent} of {journaled}");
}
