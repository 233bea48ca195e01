//! Tests of several journal batches in flight in one slot.

use alloc::vec;
use alloc::vec::Vec;
use types::{Ino, VolumeId};

use super::{ROOT, World};
use crate::keys::{self, kind};
use crate::{
    Answer, Command, Envelope, Expected, JOURNAL_BATCHES_MAX, Journaled, NewKind, PIPELINED_BATCHES,
    PlacementChange, Reply, lookup_pipelining,
};

fn at_level(level: u32) -> World {
    let mut world = World::new();
    assert_eq!(world.service(Command::Placement(PlacementChange::RaiseLevel { level })), Reply::Done);
    world
}

/// A batch that makes one directory.
fn batch(world: &World, seq: u64, expected: Expected) -> Envelope {
    let (parent, name, kind) = (Ino::ROOT, vec![b'a' + seq as u8], NewKind::Directory);
    let command = Command::Create { parent, name, kind, mode: 0o755, umask: 0, cred: ROOT };
    let commands = vec![Journaled { time: world.time, expected, command }];
    Envelope { slot: Some(world.slot(0, seq)), command: Command::Journal { commands } }
}

fn slot_rows(world: &World) -> usize {
    let slots = keys::prefix(VolumeId(1), kind::SLOT);
    world.rows.0.keys().filter(|key| key.starts_with(&slots)).count()
}

#[test]
fn the_replies_to_all_batches_that_may_be_in_flight_are_kept() {
    for (level, kept) in
        [(PIPELINED_BATCHES.level() - 1, 1), (PIPELINED_BATCHES.level(), JOURNAL_BATCHES_MAX + 1)]
    {
        let mut world = at_level(level);
        let (query, parse) = lookup_pipelining(VolumeId(1));
        assert!(
            matches!(world.ask(query), Answer::Rows(rows) if parse(&rows).is_ok_and(|has| has == (kept > 1)))
        );

        let batches: Vec<Envelope> = (1..=20).map(|seq| batch(&world, seq, Expected::Reply)).collect();
        assert_eq!(
            world.entry(batches[1..3].to_vec()),
            [Reply::SlotMisuse, Reply::SlotMisuse],
            "they are early"
        );
        let replies = world.entry(batches.clone());
        assert!(replies.iter().all(|reply| matches!(reply, Reply::Journaled { differs: None, .. })));
        let (again, gone) = (world.entry(batches), 20 - kept);
        assert!(again[..gone].iter().all(|reply| *reply == Reply::ReplyGone));
        assert_eq!((&again[gone..], slot_rows(&world)), (&replies[gone..], kept));
        world.assert_sound();
        world.restored();
        assert_eq!(slot_rows(&world), 0);
    }
}

#[test]
fn no_batch_follows_one_that_had_another_result() {
    let mut world = at_level(PIPELINED_BATCHES.level());
    let (wrong, next) = (batch(&world, 1, Expected::Ino(Ino(99))), batch(&world, 2, Expected::Reply));
    let replies = world.entry(vec![wrong.clone(), next, wrong]);
    assert!(matches!(replies[0], Reply::Journaled { differs: Some(_), .. }), "{replies:?}");
    assert_eq!(replies[1..], [Reply::SlotMisuse, replies[0].clone()]);
}
