//! The intent log.

use alloc::vec;
use alloc::vec::Vec;
use types::{Dseq, Errno, Grant, Ino, Nanos, VolumeId};

use super::{ROOT, World};
use crate::keys::{self, kind};
use crate::{
    Answer, Command, Commit, Content, Expected, Fault, Intent, Journaled, LoggedWrite, PlacementChange,
    Query, Reply, SetAttr, check, decode_envelope, encode_envelope, intents, logged_files, rows_of_intents,
    rows_of_logged_files,
};

const VOLUME: VolumeId = VolumeId(1);

fn at_level_1() -> World {
    let mut world = World::new();
    assert_eq!(world.service(Command::Placement(PlacementChange::RaiseLevel { level: 1 })), Reply::Done);
    world
}

fn intent(ino: Ino, dseqs: &[u64]) -> Command {
    let write = |dseq: &u64| LoggedWrite {
        dseq: Dseq(*dseq),
        offset: *dseq,
        time: Nanos(3),
        kill_priv: false,
        data: vec![7],
    };
    Command::Intent(Intent { ino, grant: Grant(0), writes: dseqs.iter().map(write).collect(), cipher: None })
}

fn commit(ino: Ino, applied: u64) -> Command {
    let (grant, applied, content) = (Grant(0), Dseq(applied), Content::Inline(vec![7; 9]));
    Command::Commit(Commit { ino, grant, applied, content, size: 9, mtime: None, kill_priv: false })
}

impl World {
    /// Runs a command in a journal, as an exclusive mount does.
    fn journal(&mut self, command: Command) -> Reply {
        let commands = vec![Journaled { time: self.time, expected: Expected::Reply, command }];
        let reply = self.run(Command::Journal { commands });
        self.assert_sound();
        let Reply::Journaled { mut replies, .. } = reply else { return reply };
        *replies.remove(0).0
    }

    /// For each file with intents, the sequence number of the last write of each intent.
    fn logged(&self) -> Vec<(Ino, Vec<u64>)> {
        let rows = |query| match self.ask(query) {
            Answer::Rows(rows) => rows,
            other => panic!("{other:?}"),
        };
        let of_file = |ino| {
            let found = intents(&rows(rows_of_intents(VOLUME, ino, Dseq(0)))).unwrap();
            (ino, found.iter().map(|intent| intent.last().unwrap().0).collect())
        };
        logged_files(&rows(rows_of_logged_files(VOLUME, Ino(0)))).into_iter().map(of_file).collect()
    }

    /// The node restarts, and tries to open the volume with a command.
    fn reopen_with(&mut self, incarnation: u64, open: fn(u64, types::SessionId) -> Command) -> Reply {
        self.service(Command::RegisterNode { node: 7, incarnation });
        let Answer::NextSession(session) = self.ask(Query::NextSession { volume: VOLUME }) else { panic!() };
        let reply = self.service(open(incarnation, session));
        if let Reply::Session(session) = reply {
            (self.session, self.seq) = (session, 0);
        }
        reply
    }
}

fn adopting(incarnation: u64, session: types::SessionId) -> Command {
    Command::OpenAdopting { volume: VOLUME, node: 7, incarnation, session, nonce: 1 }
}

#[test]
fn an_intent_stays_until_a_commit_or_truncate_includes_all_of_it() {
    let mut world = at_level_1();
    let ino = world.file("f");
    let before = world.attr(ino);
    for dseqs in [&[1, 2][..], &[3, 5], &[6]] {
        assert_eq!(world.journal(intent(ino, dseqs)), Reply::Done);
    }
    assert_eq!((world.logged(), world.attr(ino)), (vec![(ino, vec![2, 5, 6])], before));
    assert_eq!(world.journal(Command::GrantWrite { ino }), Reply::Failed(Errno::EBUSY));
    assert!(matches!(world.journal(commit(ino, 3)), Reply::Attr(_)));
    assert_eq!(world.logged(), [(ino, vec![5, 6])]);
    let (set, applied) = (SetAttr { size: Some(0), ..SetAttr::default() }, Some((Grant(0), Dseq(6))));
    world.journal(Command::SetAttr { ino, set, kill_priv: false, applied, cred: ROOT });
    assert_eq!(world.logged(), []);
    assert_eq!(world.journal(intent(ino, &[5, 6])), Reply::Done, "the truncate has overtaken it");
    assert_eq!(world.journal(intent(Ino(99), &[7])), Reply::Done, "its file is gone");
    assert_eq!(world.logged(), []);
}

#[test]
fn intents_and_grant_0_need_level_1_and_an_exclusive_mount() {
    let mut world = World::new();
    let ino = world.file("f");
    assert_eq!(world.journal(intent(ino, &[1])), Reply::Failed(Errno::EOPNOTSUPP));
    assert_eq!(world.journal(commit(ino, 1)), Reply::Failed(Errno::ESTALE));
    let mut world = at_level_1();
    let ino = world.file("f");
    assert_eq!(world.run(intent(ino, &[1])), Reply::Failed(Errno::EINVAL));
    assert_eq!(world.run(commit(ino, 1)), Reply::Failed(Errno::ESTALE));
    let too_many: Vec<u64> = (1..1000).collect();
    for invalid in [&[][..], &[2, 1], &[u64::MAX], &too_many] {
        assert_eq!(world.journal(intent(ino, invalid)), Reply::Failed(Errno::EINVAL));
    }
    assert_eq!(world.journal(intent(Ino::ROOT, &[1])), Reply::Failed(Errno::EINVAL));
    world.journal(Command::GrantWrite { ino });
    assert_eq!(world.journal(commit(ino, 1)), Reply::Failed(Errno::ESTALE), "grant 0 has been replaced");
}

#[test]
fn only_a_mount_that_replays_intents_opens_a_volume_that_has_some() {
    let mut world = at_level_1();
    let ino = world.file("f");
    world.journal(intent(ino, &[1]));
    let fenced = world.slot(0, world.seq + 1);
    let others: [fn(u64, types::SessionId) -> Command; 3] = [
        |incarnation, session| Command::OpenNumbered {
            volume: VOLUME,
            node: 7,
            incarnation,
            session,
            nonce: 1,
        },
        |incarnation, session| Command::OpenShared {
            volume: VOLUME,
            node: 7,
            incarnation,
            session,
            nonce: 1,
        },
        |incarnation, _| Command::OpenSession { volume: VOLUME, node: 7, incarnation },
    ];
    for open in others {
        assert_eq!(world.reopen_with(2, open), Reply::Failed(Errno::EUCLEAN));
    }
    // Each session that adopts the intents dies before it has replayed them.
    for incarnation in 2..5 {
        assert!(matches!(world.reopen_with(incarnation, adopting), Reply::Session(_)));
        while world.reclaim(1_000) > 0 {}
    }
    let commands =
        vec![Journaled { time: Nanos(1), expected: Expected::Success, command: intent(ino, &[2]) }];
    let late = crate::Envelope { slot: Some(fenced), command: Command::Journal { commands } };
    assert_eq!((world.entry(vec![late]), world.logged()), (vec![Reply::Fenced], vec![(ino, vec![1])]));
    assert!(matches!(world.journal(commit(ino, 1)), Reply::Attr(_)));
    assert!(matches!(world.reopen_with(5, others[1]), Reply::Session(_)));
}

#[test]
fn a_shared_mount_may_join_a_volume_whose_intent_is_corrupt() {
    let mut world = World::new();
    world.service(Command::Placement(PlacementChange::RaiseLevel { level: 2 }));
    let ino = world.file("f");
    world.journal(intent(ino, &[1]));
    let join = |incarnation, session| Command::JoinShared {
        volume: VOLUME,
        node: 7,
        incarnation,
        session,
        nonce: 1,
    };
    assert_eq!(world.reopen_with(2, join), Reply::Failed(Errno::EUCLEAN));
    world.rows.0.get_mut(&keys::intent(VOLUME, ino, Dseq(1))).unwrap().pop();
    assert!(matches!(world.reopen_with(2, join), Reply::Session(_)));
}

#[test]
fn the_intents_of_a_removed_file_go_with_it() {
    let mut world = at_level_1();
    let files = ["closed", "open", "kept"].map(|name| world.file(name));
    for ino in files {
        world.journal(intent(ino, &[ino.0]));
    }
    for (name, pinned) in [("closed", false), ("open", true)] {
        world.journal(Command::Unlink { parent: Ino::ROOT, name: name.into(), pinned, cred: ROOT });
    }
    while world.reclaim(1_000) > 0 {}
    assert_eq!(world.logged().len(), 2, "the open file may still be linked");
    world.reopen_with(2, adopting);
    assert_eq!(world.logged(), [(files[2], vec![files[2].0])]);
    world.assert_sound();
}

#[test]
fn a_restore_keeps_intents_and_a_deleted_volume_leaves_none() {
    let mut world = at_level_1();
    let ino = world.file("f");
    world.journal(intent(ino, &[1]));
    world.service(Command::Restored { epoch: types::Epoch(3), sessions: Vec::new(), keep_until: Nanos(0) });
    world.assert_sound();
    assert_eq!(world.logged(), [(ino, vec![1])]);
    assert_eq!(world.service(Command::DeleteVolume { volume: VOLUME }), Reply::Done);
    for _ in 0..3 {
        world.service(Command::Reclaim { volume: VOLUME, steps: 1_000 });
    }
    assert!(world.rows.0.keys().all(|key| keys::volume_of_range(key, key) != Some(VOLUME)));
}

#[test]
fn fsck_finds_intents_and_markers_without_each_other() {
    for key in [keys::of_inode(VOLUME, kind::LOGGED, Ino(2)), keys::intent(VOLUME, Ino(2), Dseq(1))] {
        let mut world = at_level_1();
        let ino = world.file("f");
        world.journal(intent(ino, &[1]));
        world.rows.0.remove(&key).unwrap();
        let problems = check(&world.rows, VOLUME, &mut |_| {}).unwrap();
        assert!(matches!(&problems[..], [one] if matches!(one.fault, Fault::BadIntent(_))), "{problems:?}");
    }
}

#[test]
fn version_8_as_it_was_written() {
    let commands =
        vec![Journaled { time: Nanos(2), expected: Expected::Success, command: intent(Ino(9), &[5]) }];
    let stored = "0900000000000000 0000000000000000 01000000 \
                  0500000000000000 0500000000000000 0300000000000000 00 01000000 07";
    let written = [
        (Command::Journal { commands }, alloc::format!("2d 01000000 0200000000000000 01 35 {stored}")),
        (
            adopting(2, types::SessionId(3)),
            "19 01000000 0700000000000000 0200000000000000 0300000000000000 0100000000000000".into(),
        ),
    ];
    for (command, bytes) in written {
        let envelope = crate::Envelope { slot: None, command };
        let mut encoded = encode_envelope(&envelope);
        assert_eq!(crate::describe::key_text(&encoded), alloc::format!("0800{bytes}").replace(' ', ""));
        assert_eq!(decode_envelope(&encoded), Ok(envelope));
        encoded[0] = 1;
        assert_eq!(decode_envelope(&encoded), Err(crate::DecodeError::Version(1)));
    }
}

#[test]
fn version_13_as_it_was_written() {
    let Command::Intent(plain) = intent(Ino(9), &[5]) else { panic!() };
    let cipher = Some(crate::IntentCipher { salt: [1; 16], tag: [2; 16] });
    let Command::Commit(commit) = commit(Ino(9), 5) else { panic!() };
    let journal = |command| Command::Journal {
        commands: vec![Journaled { time: Nanos(2), expected: Expected::Success, command }],
    };
    let (node, incarnation, session) = (7, 2, types::SessionId(3));
    let written = [
        (
            journal(Command::Intent(Intent { cipher, ..plain })),
            "2d 01000000 0200000000000000 01 35 0900000000000000 0000000000000000 ffffffff \
             01010101010101010101010101010101 02020202020202020202020202020202 01000000 \
             0500000000000000 0500000000000000 0300000000000000 00 01000000 07",
        ),
        (
            journal(Command::Replay(crate::Replay { applied: Dseq(4), change: 6, commit })),
            "2d 01000000 0200000000000000 01 37 0400000000000000 0600000000000000 0900000000000000 \
             0000000000000000 0500000000000000 00 09000000 070707070707070707 0900000000000000 00 00",
        ),
        (
            Command::JoinShared { volume: VOLUME, node, incarnation, session, nonce: 1 },
            "1d 01000000 0700000000000000 0200000000000000 0300000000000000 0100000000000000",
        ),
        (
            Command::RecordScope {
                volume: VOLUME,
                session,
                highest: crate::Lease::Read,
                scope: crate::LeaseScope {
                    read: crate::InoRanges::covering([Ino(4)..=Ino(6)]),
                    write: crate::InoRanges::default(),
                    term_left_ms: Some(9),
                },
            },
            "4c 01000000 0300000000000000 02 01000000 0400000000000000 0600000000000000 00000000 01 09000000",
        ),
        (Command::FenceSession { volume: VOLUME, session }, "1e 01000000 0300000000000000"),
        (
            Command::ResumeFrom {
                fenced: session,
                locks: vec![(Ino(9), crate::LockOwner { kind: crate::LockKind::Flock, id: 5 })],
            },
            "38 0300000000000000 01000000 0900000000000000 02 0500000000000000",
        ),
        (Command::RestoreUnsent { fenced: session, locks: vec![] }, "4d 0300000000000000 00000000"),
        (
            Command::TouchAll { reads: vec![(Ino(9), types::Nanos(5))] },
            "4e 01000000 0900000000000000 0500000000000000",
        ),
        (
            Command::ReopenBeside { volume: VOLUME, session, epoch: types::Epoch(2), nonce: 1 },
            "1f 01000000 0300000000000000 02000000 0100000000000000",
        ),
    ];
    for (command, bytes) in written {
        let envelope = crate::Envelope { slot: None, command };
        let encoded = encode_envelope(&envelope);
        assert_eq!(crate::describe::key_text(&encoded), alloc::format!("0d00{bytes}").replace(' ', ""));
        assert_eq!(decode_envelope(&encoded), Ok(envelope));
    }
}

#[test]
fn an_old_engine_does_not_resume_beside_the_intents_of_a_live_mount() {
    let mut world = World::new();
    world.service(Command::Placement(PlacementChange::RaiseLevel { level: 2 }));
    let (ino, volume) = (world.file("f"), VOLUME);
    let join = |incarnation, session| Command::JoinShared {
        volume: VOLUME,
        node: 7,
        incarnation,
        session,
        nonce: 1,
    };
    let Reply::Session(logger) = world.reopen_with(2, join) else { panic!() };
    assert_eq!(world.journal(intent(ino, &[1, 2])), Reply::Done);
    let Reply::Session(other) = world.reopen_with(2, join) else { panic!() };
    let reopen = |of: crate::SessionInfo, nonce| Command::Reopen {
        volume,
        session: of.session,
        epoch: of.epoch,
        nonce,
    };
    assert_eq!(world.service(reopen(other, 2)), Reply::Failed(Errno::EOPNOTSUPP));
    assert!(matches!(world.service(reopen(logger, 2)), Reply::Session(_)), "the intents are its own");
    let beside = Command::ReopenBeside { volume, session: other.session, epoch: other.epoch, nonce: 3 };
    let Reply::Session(other) = world.service(beside) else { panic!() };
    world.service(Command::CloseSession { volume, session: logger.session });
    assert!(matches!(world.service(reopen(other, 4)), Reply::Session(_)), "their file is blocked now");
}

#[test]
fn a_replay_needs_a_closed_logger_and_an_unchanged_file() {
    let mut world = World::new();
    world.service(Command::Placement(PlacementChange::RaiseLevel { level: 2 }));
    let ino = world.file("f");
    let join = |incarnation, session| Command::JoinShared {
        volume: VOLUME,
        node: 7,
        incarnation,
        session,
        nonce: 1,
    };
    let Reply::Session(logger) = world.reopen_with(2, join) else { panic!() };
    assert_eq!(world.journal(intent(ino, &[1, 2])), Reply::Done);
    assert!(matches!(world.reopen_with(2, join), Reply::Session(_)));
    let change = world.attr(ino).unwrap().change;
    let replay = |applied, change, through| {
        let Command::Commit(commit) = commit(ino, through) else { panic!() };
        Command::Replay(crate::Replay { applied: Dseq(applied), change, commit })
    };
    let stale = Reply::Failed(Errno::ESTALE);
    assert_eq!(world.journal(replay(0, change, 2)), stale, "its logger is alive");
    world.service(Command::CloseSession { volume: VOLUME, session: logger.session });
    assert_eq!(world.journal(replay(0, change + 1, 2)), stale);
    assert!(matches!(world.journal(replay(0, change, 1)), Reply::Attr(_)));
    assert_eq!(world.journal(replay(0, change, 2)), stale, "another replay was first");
    assert_eq!(
        world.reopen_with(3, join),
        Reply::Failed(Errno::EUCLEAN),
        "an exclusive session can replay now"
    );
    assert_eq!(world.logged(), [(ino, vec![2])]);
}

#[test]
fn a_diff_counts_a_write_from_when_it_is_logged() {
    use crate::{SnapshotAnswer, SnapshotChange, SnapshotId, SnapshotQuery};
    let mut world = at_level_1();
    let (ino, _untouched) = (world.file("log"), world.file("other"));
    let take = |world: &mut World, name: &str| {
        let change = SnapshotChange::Create { name: name.into(), volumes: vec![(VOLUME, false)] };
        assert_eq!(world.service(Command::Snapshot(change)), Reply::Done);
    };
    let modified = |world: &World, number, to| -> Vec<Ino> {
        let from = SnapshotId { volume: VOLUME, number };
        let query = SnapshotQuery::Changes { from, to, cursor: Vec::new(), look: 100 };
        let Answer::Snapshots(SnapshotAnswer::Changes { changes, next: None }) =
            world.ask(Query::Snapshots(query))
        else {
            panic!("no complete diff")
        };
        changes.iter().filter(|change| change.is_modified).map(|change| change.ino).collect()
    };
    take(&mut world, "before");
    assert_eq!(world.journal(intent(ino, &[8])), Reply::Done);
    assert_eq!(modified(&world, 1, None), [ino]);
    take(&mut world, "logged");
    assert_eq!(modified(&world, 1, Some(2)), [ino]);
    assert_eq!(modified(&world, 2, None), []);

    assert!(matches!(world.journal(commit(ino, 8)), Reply::Attr(_)));
    assert_eq!(modified(&world, 1, None), [ino]);
    assert_eq!(modified(&world, 2, None), [], "the snapshot has the committed bytes already");
    assert_eq!(world.journal(intent(ino, &[9])), Reply::Done);
    assert_eq!(modified(&world, 2, None), [ino]);
}
