//! Repacking beside a restore, and beside other commands of the same log entry. The model of snapshots covers the rest.

use alloc::vec;
use types::{Codec, Epoch, ExtentId, Ino, Nanos, PageSet, SessionId, VolumeId};

use super::{ROOT, World};
use crate::{
    Answer, Carrier, Command, Envelope, ExtentRow, Moved, PackingChange, PlacementChange, Query, Reply, check,
};

const VOLUME: VolumeId = VolumeId(1);

fn packing(change: PackingChange) -> Command {
    Command::Placement(PlacementChange::Packing { volume: VOLUME, change })
}

fn world() -> World {
    let mut world = World::new();
    for level in 1..=3 {
        assert_eq!(world.service(Command::Placement(PlacementChange::RaiseLevel { level })), Reply::Done);
    }
    world
}

fn begin(world: &mut World) -> SessionId {
    world.service(packing(PackingChange::Count));
    let Answer::NextSession(session) = world.ask(Query::NextSession { volume: VOLUME }) else {
        panic!("no session number")
    };
    assert_eq!(world.service(packing(PackingChange::Begin(session))), Reply::Done);
    session
}

#[test]
fn carriers_from_after_a_restored_backup_are_garbage() {
    let mut world = world();
    let ids = vec![ExtentId { volume: VOLUME, session: begin(&mut world), counter: 7 }];
    assert_eq!(world.ask(Query::Garbage { ids: ids.clone() }), Answer::Garbage(vec![]));
    let restored = Command::Restored { epoch: Epoch(1), sessions: vec![], keep_until: Nanos(0) };
    assert_eq!(world.service(restored), Reply::Done);
    assert_eq!(world.ask(Query::Garbage { ids: ids.clone() }), Answer::Garbage(ids));
    assert_eq!(check(&world.rows, VOLUME, &mut |_| {}).unwrap(), []);
}

#[test]
fn a_carrier_is_freed_if_its_last_member_dies_in_the_entry_that_commits_it() {
    let mut world = world();
    let file = world.file("file");
    world.write(file, &[(0, 8_192)]);
    let member = ExtentId { volume: VOLUME, session: world.session.session, counter: world.counter };
    world.write(file, &[(0, 4_096)]);

    let session = begin(&mut world);
    let row = ExtentRow { id: ExtentId { volume: VOLUME, session, counter: 1 }, ..world.new_extent(8_192) };
    let moved =
        Moved { id: member, source: member, codec: Codec::PLAIN, offset: 0, kept: PageSet::whole(8_192) };
    let commit =
        PackingChange::Commit { session, settled: 2, carriers: vec![Carrier { row, members: vec![moved] }] };
    let unlink = Command::Unlink { parent: Ino::ROOT, name: "file".into(), pinned: false, cred: ROOT };
    world.entry(vec![
        Envelope { slot: None, command: packing(commit) },
        Envelope { slot: Some(world.slot(1, 1)), command: unlink },
        Envelope { slot: None, command: Command::Reclaim { volume: VOLUME, steps: 100 } },
    ]);

    let Answer::Extents(dead) = world.ask(Query::DeadExtents { volume: VOLUME, max: 10 }) else {
        panic!("no dead extents")
    };
    assert!(dead.iter().any(|dead| dead.id == row.id), "{dead:?}");
    assert_eq!(check(&world.rows, VOLUME, &mut |_| {}).unwrap(), []);
}
