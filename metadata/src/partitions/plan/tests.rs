//! Tests of the planning, against partitions that take any target at once.

use meta_raft::Roster;

use super::{Arc, Facts, Home, Poll, Table, advance, moves, new_target};

fn set(number: u8) -> Vec<String> {
    (0..3).map(|server| format!("s{number:02}-{server}:7")).collect()
}

struct World {
    table: Table,
    facts: Facts,
}

impl World {
    fn new(count: u8) -> World {
        let server = Arc::new(Poll { level: 3, spare_bytes: 100, ..Poll::default() });
        let facts = Facts {
            count,
            level: 3,
            first_set: set(0),
            members: (1..count).map(|partition| (partition, set(0).into_iter().collect())).collect(),
            rosters: (1..count).map(|partition| (partition, Roster::default())).collect(),
            servers: (0..16).flat_map(set).map(|address| (address, server.clone())).collect(),
            ..Facts::default()
        };
        World { table: Table::default(), facts }
    }

    fn want(&mut self, sets: u8) {
        self.table.request((1..sets).map(set).collect(), 3, &set(0), self.facts.count).unwrap();
        self.table.serial += 1;
    }

    /// Returns whether the table has changed, and what the next step waits for.
    fn step(&mut self) -> (bool, Option<String>) {
        let before = self.table.clone();
        let waiting = advance(&mut self.table, &self.facts);
        let has_changed = self.table != before;
        self.table.serial += u64::from(has_changed);
        assert!(self.table.homes.values().filter(|home| home.target.is_some()).count() <= 1);
        (has_changed, waiting)
    }

    fn obey(&mut self) {
        for partition in 1..self.facts.count {
            if let Some(target) = new_target(&self.table, &self.facts, partition) {
                let voters = if target.is_empty() { set(0) } else { target.clone() };
                self.facts.members.insert(partition, voters.iter().cloned().collect());
                let roster = Roster { serial: self.table.serial, target, voters, ..Roster::default() };
                self.facts.rosters.insert(partition, roster);
            }
        }
    }

    /// Returns the number of moves.
    fn settle(&mut self) -> usize {
        let mut begun = 0;
        loop {
            self.obey();
            if !self.step().0 {
                return begun;
            }
            begun += usize::from(self.table.moving().is_some());
        }
    }

    fn counts(&self) -> Vec<usize> {
        let on = |set| (0..self.facts.count).filter(|number| self.table.home(*number).rests_on(set)).count();
        (0..=self.table.sets.len() as u8).map(on).collect()
    }
}

#[test]
fn any_change_ends_evenly_with_the_fewest_on_set_0_after_the_announced_moves() {
    for count in 1..=16 {
        for (before, after) in (1..=count).flat_map(|before| (1..=count).map(move |after| (before, after))) {
            let mut world = World::new(count);
            for sets in [before, after] {
                world.want(sets);
                let announced = moves(&world.table, count).len();
                let homes = |world: &World| Vec::from_iter((0..count).map(|one| world.table.home(one).set));
                let predicted = status::spread::outcome(&homes(&world), sets);
                assert_eq!(world.settle(), announced);
                assert_eq!(homes(&world), predicted);
                let counts = world.counts();
                assert_eq!((counts.len(), counts.iter().sum::<usize>()), (sets.into(), count.into()));
                assert!(counts.iter().all(|has| (counts[0]..=counts[0] + 1).contains(has)), "{counts:?}");
                assert!(world.table.home(0).rests_on(0));
            }
            assert!(after > 1 || world.facts.rosters.values().all(|roster| roster.target.is_empty()));
        }
    }
}

#[test]
fn a_move_ends_only_with_a_complete_roster_of_its_own_target() {
    let mut world = World::new(2);
    world.want(2);
    assert!(world.step().0);
    let done = Roster { serial: world.table.serial, target: set(1), voters: set(1), ..Roster::default() };
    for roster in [
        Roster::default(),
        Roster { serial: done.serial - 1, ..done.clone() },
        Roster { target: set(0), voters: set(0), ..done.clone() },
        Roster { leaving: vec![set(0).remove(0)], ..done.clone() },
    ] {
        world.facts.rosters.insert(1, roster);
        assert_eq!(world.step(), (false, None));
    }
    world.facts.rosters.insert(1, done);
    world.step();
    assert_eq!(world.counts(), [1, 1]);
}

#[test]
fn no_move_begins_against_an_obstacle_and_the_status_names_it() {
    type Fault = fn(&mut World);
    fn server(world: &mut World, number: u8) -> &mut Poll {
        Arc::make_mut(world.facts.servers.get_mut(&set(number)[1]).unwrap())
    }
    let faults: [(Fault, &str); 9] = [
        (|world| world.table.paused = true, "--resume"),
        (|world| world.facts.is_stretched = true, "stretch mode"),
        (|world| world.facts.members.clear(), "no leader"),
        (|world| world.facts.first_set.truncate(1), "but set 0 has 1"),
        (|world| drop(world.facts.servers.remove(&set(1)[1])), "s01-1:7 does not respond"),
        (|world| world.facts.hung = set(1).into_iter().collect(), "s01-0:7 hangs"),
        (|world| server(world, 1).is_short = true, "s01-1:7 is short of space"),
        (|world| server(world, 1).level = 2, "older release"),
        (|world| server(world, 0).partitions = [(1, 101)].into(), "more free space"),
    ];
    for (fault, expected) in faults {
        let mut world = World::new(2);
        world.want(2);
        fault(&mut world);
        let (has_changed, waiting) = world.step();
        assert!(!has_changed && waiting.as_ref().is_some_and(|why| why.contains(expected)), "{waiting:?}");
    }
}

#[test]
fn a_running_move_names_a_target_that_takes_no_part() {
    let mut world = World::new(2);
    world.want(2);
    world.step();
    world.facts.unreached = set(1).pop();
    assert!(world.step().1.is_some_and(|why| why.contains("does not reach the server at s01-2:7")));
}

#[test]
fn a_dead_set_holds_up_no_other_and_can_be_dropped_also_during_a_move_to_it() {
    let mut world = World::new(3);
    world.want(3);
    world.facts.servers.remove(&set(1)[0]);
    world.settle();
    assert_eq!(world.counts(), [2, 0, 1]);

    let mut world = World::new(2);
    world.want(2);
    world.step();
    world.facts.servers.retain(|address, _| set(0).contains(address));
    assert!(world.step().1.is_some_and(|why| why.contains("--cancel-move")));
    world.want(1);
    world.step();
    assert_eq!(world.table.home(1), Home { set: 1, target: Some(0), is_reversed: true });
    world.settle();
    assert_eq!(world.counts(), [2]);
}

#[test]
fn a_server_that_has_joined_a_partition_of_set_0_is_sent_away() {
    let mut world = World::new(2);
    world.want(2);
    assert_eq!(new_target(&world.table, &world.facts, 1), None);
    world.facts.members.get_mut(&1).unwrap().insert(set(1).remove(0));
    assert_eq!(new_target(&world.table, &world.facts, 1), Some(set(0)));
}
