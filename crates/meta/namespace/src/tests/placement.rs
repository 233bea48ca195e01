//! The commands of feature level 1: closed groups, slot moves and the relocation of extents.

use alloc::vec;
use alloc::vec::Vec;
use types::{Consistency, Epoch, Errno, Feature, GroupId, Ino, LayoutId, Nanos, VolumeId, VolumeOptions};

use super::{ROOT, World};
use crate::SlotState::{Absent, In};
use crate::{
    Answer, Command, Commit, Content, Entry, Envelope, Expected, ExtentRow, FEATURE_LEVEL, GroupSlot,
    Journaled, PlacementAnswer, PlacementChange as Change, PlacementQuery, PlacementState, Query, Reply,
    Segment, Successor,
};

const VOLUME: VolumeId = VolumeId(1);
const A: [u8; 16] = [0xa; 16];
const B: [u8; 16] = [0xb; 16];
const C: [u8; 16] = [0xc; 16];
const STALE: Reply = Reply::Failed(Errno::ESTALE);

/// The placement group on the disks A and B.
const PAIR: GroupId = GroupId(2);

impl World {
    fn at_level_1() -> World {
        let mut world = World::new();
        for disk in [A, B, C] {
            assert_eq!(world.service(Command::AddDisk { disk, bytes: 9 }), Reply::Done);
        }
        assert_eq!(world.service(Command::AddGroup { disks: vec![A, B] }), Reply::Group(PAIR));
        assert_eq!(world.change(Change::RaiseLevel { level: 1 }), Reply::Done);
        world
    }

    fn change(&mut self, change: Change) -> Reply {
        self.service(Command::Placement(change))
    }

    fn placement(&self, query: PlacementQuery) -> PlacementAnswer {
        let Answer::Placement(answer) = self.ask(Query::Placement(query)) else { panic!("no answer") };
        answer
    }

    fn placement_state(&self) -> PlacementState {
        let PlacementAnswer::State(state) = self.placement(PlacementQuery::State) else { panic!("no state") };
        state
    }

    /// The live extents, read two rows at a time.
    fn live_extents(&self) -> Vec<ExtentRow> {
        let (mut all, mut after) = (Vec::new(), None);
        loop {
            let page = self.placement(PlacementQuery::Extents { volume: VOLUME, after, look: 2 });
            let PlacementAnswer::Extents { rows, next } = page else { panic!("no extents") };
            all.extend(rows);
            after = next;
            if after.is_none() {
                return all;
            }
        }
    }
}

#[test]
fn a_pinned_group_needs_level_2_and_stays_apart_from_the_shared_group_of_its_disk() {
    let (mut world, pin) = (World::at_level_1(), Change::AddPinnedGroup { disk: A });
    assert_eq!(world.change(pin.clone()), Reply::Failed(Errno::EOPNOTSUPP));
    assert_eq!(world.change(Change::RaiseLevel { level: 2 }), Reply::Done);
    let (group, shared) = (GroupId(3), GroupId(4));
    for _ in 0..2 {
        assert_eq!(world.change(pin.clone()), Reply::Group(group));
        assert_eq!(world.service(Command::AddGroup { disks: vec![A] }), Reply::Group(shared));
    }
    let successor = Some(Successor { index: 0, disk: B });
    assert_eq!(world.change(Change::CloseGroup { group, successor }), Reply::Done);
    assert_eq!(world.change(Change::CompleteMove { group, epoch: Epoch(2) }), Reply::Done);
    let state = world.placement_state();
    assert_eq!((&state.pinned, state.groups[2].needed), (&vec![group], 1));
    for state in [PlacementState { pinned: Vec::new(), ..state.clone() }, state] {
        let answer = Answer::Placement(PlacementAnswer::State(state));
        assert_eq!(crate::decode_answer(&crate::encode_answer(&answer)), Ok(answer));
    }
}

#[test]
fn nothing_new_is_applied_below_its_level_and_an_unknown_level_stops_the_replica() {
    let mut world = World::new();
    let close = Change::CloseGroup { group: GroupId(1), successor: None };
    assert_eq!(world.change(close.clone()), Reply::Failed(Errno::EOPNOTSUPP));
    for level in [1, 0] {
        assert_eq!(world.change(Change::RaiseLevel { level }), Reply::Done);
        assert_eq!(world.placement_state().level, 1);
    }
    assert_eq!(world.change(close), Reply::Done);
    let command = Command::Placement(Change::RaiseLevel { level: FEATURE_LEVEL + 1 });
    let entry = Entry { time: Nanos(0), commands: vec![Envelope { slot: None, command }] };
    assert!(crate::apply(&world.rows, &entry).is_err_and(|error| error.0.contains("upgrade")));
    world.assert_sound();
}

#[test]
fn a_consistency_needs_level_1_and_survives_a_change_of_redundancy() {
    let options = VolumeOptions { consistency: Some(Consistency::Cached), ..VolumeOptions::default() };
    let (name, hash_key) = (b"shared".to_vec(), [1; 16]);
    let create = Command::CreateWithOptions { options, name, limit: 5, hash_key, mode: 0o700, cred: ROOT };
    assert_eq!(World::new().service(create.clone()), Reply::Failed(Errno::EOPNOTSUPP));
    let mut world = World::at_level_1();
    let Reply::Volume(volume) = world.service(create) else { panic!("not created") };
    assert_eq!(world.change(Change::SetCopies { volume, copies: 2 }), Reply::Done);
    let Answer::Volume(stored) = world.ask(Query::Volume { volume }) else { panic!("no volume") };
    assert_eq!(
        stored.options,
        VolumeOptions { consistency: Some(Consistency::Cached), ..VolumeOptions::with_copies(Some(2)) }
    );
    world.assert_sound();
}

#[test]
fn a_slot_moves_only_if_its_group_has_not_changed_since_the_fence() {
    let mut world = World::at_level_1();
    let to = |index, disk| Change::CloseGroup { group: PAIR, successor: Some(Successor { index, disk }) };
    for wrong in [to(0, B), to(2, C)] {
        assert_eq!(world.change(wrong), Reply::Failed(Errno::EINVAL));
    }
    assert_eq!(world.change(Change::CompleteMove { group: PAIR, epoch: Epoch(1) }), STALE, "no successor");
    assert_eq!(world.change(to(0, C)), Reply::Done);
    assert_eq!(world.change(Change::ForgetDisk { disk: C }), Reply::Failed(Errno::EBUSY));
    assert_eq!(world.change(Change::OpenGroup { group: PAIR }), Reply::Done);
    assert_eq!(world.change(to(0, C)), Reply::Done);
    assert_eq!(
        world.change(Change::CompleteMove { group: PAIR, epoch: Epoch(2) }),
        STALE,
        "it was open since"
    );
    assert_eq!(world.change(Change::CompleteMove { group: PAIR, epoch: Epoch(4) }), Reply::Done);
    assert_eq!(world.change(Change::ForgetDisk { disk: A }), Reply::Done);
    let state = world.placement_state();
    assert_eq!(state.groups[1].slots, [GroupSlot { disk: C, state: In }, GroupSlot { disk: B, state: In }]);
    assert_eq!((state.groups[1].epoch, state.closed, state.disks.len()), (Epoch(5), vec![(PAIR, None)], 3));
    assert_eq!(world.change(Change::RemoveGroup { group: PAIR, epoch: Epoch(4) }), STALE);
    assert_eq!(world.change(Change::RemoveGroup { group: PAIR, epoch: Epoch(5) }), Reply::Done);
    assert_eq!(
        world.change(Change::RemoveGroup { group: GroupId(1), epoch: Epoch(1) }),
        Reply::Failed(Errno::EBUSY)
    );
    assert_eq!(
        world.service(Command::AddGroup { disks: vec![B, C] }),
        Reply::Group(GroupId(3)),
        "IDs are not reused"
    );
    world.assert_sound();
}

#[test]
fn a_salvaged_slot_becomes_the_only_complete_one() {
    let mut world = World::at_level_1();
    let successor = Some(Successor { index: 1, disk: C });
    assert_eq!(world.change(Change::CloseGroup { group: PAIR, successor }), Reply::Done);
    assert_eq!(world.change(Change::Salvage { group: PAIR, epoch: Epoch(1), disk: C }), STALE);
    assert_eq!(world.change(Change::Salvage { group: PAIR, epoch: Epoch(2), disk: C }), Reply::Done);
    let slots = [GroupSlot { disk: A, state: Absent }, GroupSlot { disk: C, state: In }];
    assert_eq!(world.placement_state().groups[1].slots, slots);
    assert_eq!(
        world.change(Change::Salvage { group: PAIR, epoch: Epoch(3), disk: A }),
        Reply::Failed(Errno::EINVAL)
    );
    world.assert_sound();
}

#[test]
fn an_extent_is_relocated_only_if_it_is_alive_unchanged_and_under_the_open_layout() {
    let mut world = World::at_level_1();
    for name in ["a", "b", "dead"] {
        let ino = world.file(name);
        assert!(matches!(world.write(ino, &[(0, 9_000)]), Reply::Attr(_)));
    }
    let rows = world.live_extents();
    world.run(Command::Unlink { parent: Ino::ROOT, name: b"dead".to_vec(), pinned: false, cred: ROOT });
    while world.reclaim(100) > 0 {}
    let relocate = |layout, epoch, extents: &[ExtentRow]| Change::Relocate {
        layout: LayoutId(layout),
        group: PAIR,
        epoch: Epoch(epoch),
        extents: extents.to_vec(),
    };
    for layout in [2, 1] {
        assert_eq!(world.change(Change::OpenLayout { layout: LayoutId(layout) }), Reply::Done);
    }
    for stale in [relocate(1, 1, &rows), relocate(3, 1, &rows), relocate(2, 2, &rows)] {
        assert_eq!(world.change(stale), STALE);
    }
    let outdated = ExtentRow { layout: LayoutId(1), ..rows[1] };
    assert_eq!(world.change(relocate(2, 1, &[rows[0], outdated, rows[2]])), Reply::Done);
    assert_eq!(world.live_extents(), [ExtentRow { group: PAIR, layout: LayoutId(2), ..rows[0] }, rows[1]]);
    assert_eq!(world.ask(Query::DeadExtents { volume: VOLUME, max: 9 }), Answer::Extents(vec![rows[2]]));
    assert_eq!(world.change(Change::CloseGroup { group: PAIR, successor: None }), Reply::Done);
    assert_eq!(world.change(relocate(2, 2, &rows)), STALE, "a closed group may be removed at any time");
    let page = world.placement(PlacementQuery::Parts { volume: VOLUME, from: (Ino(0), 0), look: 1 });
    let PlacementAnswer::Parts { parts, next } = page else { panic!("no parts") };
    assert_eq!((parts.len(), parts[0].extent.group, next), (1, PAIR, Some((Ino(parts[0].ino.0 + 1), 0))));
    world.assert_sound();
}

#[test]
fn options_are_set_by_name_all_or_none_from_level_2_on() {
    let mut world = World::at_level_1();
    let set = |changes: &[(&str, &str)]| {
        let changes = changes.iter().map(|(name, value)| (Vec::from(*name), Vec::from(*value))).collect();
        Change::SetOptions { volume: VOLUME, changes }
    };
    let options = |world: &World| match world.ask(Query::Volume { volume: VOLUME }) {
        Answer::Volume(volume) => volume.options,
        other => panic!("{other:?}"),
    };
    let (before, good) = (options(&world), set(&[("dedupe", "true"), ("tier", "mirror")]));
    assert_eq!(world.change(good.clone()), Reply::Failed(Errno::EOPNOTSUPP));
    assert_eq!(world.change(Change::RaiseLevel { level: 2 }), Reply::Done);
    for (bad, errno) in [
        (("tier", "tape"), Errno::EINVAL),
        (("encryption", "aes-256-gcm"), Errno::EINVAL),
        (("readOnly", "true"), Errno::EOPNOTSUPP),
        (("trashRetention", "0"), Errno::EOPNOTSUPP),
    ] {
        assert_eq!(world.change(set(&[("dedupe", "true"), bad])), Reply::Failed(errno), "{bad:?}");
    }
    assert_eq!(options(&world), before);
    let envelope = Envelope { slot: None, command: Command::Placement(good.clone()) };
    assert_eq!(crate::decode_envelope(&crate::encode_envelope(&envelope)), Ok(envelope));
    assert_eq!(world.change(good), Reply::Done);
    assert_eq!(options(&world), VolumeOptions { dedupe: true, tier: types::Tier::Mirror, ..before });
    assert!(types::VOLUME_OPTIONS.iter().all(|option| option.level <= FEATURE_LEVEL));
    for (level, stored) in [(3, None), (4, Some("local"))] {
        assert_eq!(world.change(Change::RaiseLevel { level }), Reply::Done);
        assert_eq!(world.change(set(&[("tier", "local")])), Reply::Done);
        assert_eq!(options(&world).get("tier").as_deref(), stored, "at level {level}");
    }
}

/// Whether a journaled commit to a removed group is accepted.
fn accepts_late_commit(level: u32, expected: Expected) -> bool {
    let mut world = World::at_level_1();
    assert_eq!(world.change(Change::RaiseLevel { level }), Reply::Done);
    let ino = world.file("f");
    let (extent, (grant, applied)) = (ExtentRow { group: PAIR, ..world.new_extent(100) }, world.grant(ino));
    let segments = vec![Segment { start: 0, len: 100, extent: extent.id, offset: 0 }];
    let content = Content::Segments { extents: vec![extent], segments };
    let command =
        Command::Commit(Commit { ino, grant, applied, content, size: 100, mtime: None, kill_priv: false });
    assert_eq!(world.change(Change::CloseGroup { group: PAIR, successor: None }), Reply::Done);
    assert_eq!(world.change(Change::RemoveGroup { group: PAIR, epoch: Epoch(2) }), Reply::Done);
    let commands = vec![Journaled { time: Nanos(world.time.0 + 1), expected, command }];
    assert!(matches!(world.run(Command::Journal { commands }), Reply::Journaled { .. }));
    world.assert_sound();
    world.live_extents() == [extent]
}

#[test]
fn a_commit_to_a_removed_group_is_refused_unless_its_mount_has_acknowledged_it() {
    let level = Feature::LateCommits.level();
    assert!(accepts_late_commit(level, Expected::Success));
    assert!(!accepts_late_commit(level, Expected::Reply));
    assert!(!accepts_late_commit(level - 1, Expected::Success), "replicas of release 0.3 refuse it");
}
