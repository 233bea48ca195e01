//! Every command and every query of a client, for each state of its node's grant.

use std::sync::Arc;
use std::time::Duration;

use meta_client::memory::MemoryService;
use meta_client::protocol::{Request, Response};
use namespace::{
    Answer, Command, Commit, Content, Envelope, Expected, FallocateMode, Intent, Journaled, LeafCommand,
    LeaseAction, LeaseRequest, LeaseResponse, LoggedWrite, PlacementChange, PolicyChange, Query, Replay,
    Reply, Segment, SessionInfo, SlotRef, XattrMode,
};
use remote::{Use, Verdict};
use status::node_access::{AccessMode, Attempt};
use types::{Dseq, Errno, ExtentId, Grant, Ino, Nanos, SessionId, VolumeOptions};

use super::rights::{NODE, SESSION, VOLUME, merge, queries, with_slot, without_slot};
use super::{CRED, MetaRpcService, ask, client, file, free, refusal, reply, slotted};
use crate::node_access::{Gate, Table};

/// Longer than a grant may take to arrive.
const SETTLED: Duration = Duration::from_secs(5);

struct World {
    served: MetaRpcService,
    gate: Arc<Gate>,
    /// The only session on the volume.
    session: SessionInfo,
}

impl World {
    /// The volume and the session that the lists of requests name. The session is that of `owner`.
    fn new(owner: u64) -> World {
        let service = Arc::new(MemoryService::new());
        service.run(Command::Placement(PlacementChange::RaiseLevel { level: 1 }));
        assert_eq!(service.create_volume("n", 1 << 30), VOLUME);
        World::around(service, owner)
    }

    /// The same for a service that has the volume.
    fn around(service: Arc<MemoryService>, owner: u64) -> World {
        let gate = Arc::<Gate>::default();
        service.run(Command::RegisterNode { node: owner, incarnation: 1 });
        let open = || service.run(Command::OpenSession { volume: VOLUME, node: owner, incarnation: 1 });
        open();
        service.run(Command::CloseSession { volume: VOLUME, session: SessionId(1) });
        let Reply::Session(session) = open() else { panic!("no session") };
        assert_eq!(session.session, SESSION);
        let served = MetaRpcService::of_partition(service, || None, |_| None, Arc::clone(&gate));
        World { served, gate, session }
    }

    /// Sets the mode, and whether the node has a grant and may write.
    fn grant(&self, mode: AccessMode, writes: Option<bool>) {
        let mut table = Table::default();
        table.mode = Some(mode);
        table.grant(NODE + 1, VOLUME.0, true, true);
        table.grant(NODE, VOLUME.0 + 1, true, true);
        writes.into_iter().for_each(|writes| table.grant(NODE, VOLUME.0, writes, true));
        self.gate.set(table);
    }

    async fn ask(&self, request: Request) -> Response {
        ask(&self.served, client(NODE), request).await
    }

    /// Sends the first command of a slot.
    async fn in_slot(&self, slot: usize, command: Command) -> Response {
        let SessionInfo { volume, session, epoch, .. } = self.session;
        let slot = Some(SlotRef { volume, session, epoch, slot: slot as u8, seq: 1 });
        self.ask(Request::Call(Envelope { slot, command })).await
    }

    async fn verdicts(&self) -> Vec<Verdict> {
        let uses = vec![(VOLUME, NODE, Use::Read), (VOLUME, NODE, Use::Write)];
        self.served.verdicts(uses).await.expect("verdicts")
    }

    /// What the status shows once a grant could have arrived.
    async fn reported(&self) -> Vec<Attempt> {
        tokio::time::sleep(SETTLED).await;
        self.gate.refusals().into_iter().map(|refusal| refusal.attempt).collect()
    }
}

fn poll() -> Request {
    let action = LeaseAction::Poll { after: 0, waits: false };
    Request::Lease(LeaseRequest { volume: VOLUME, session: SESSION, generation: 0, action })
}

fn waits(response: &Response) -> bool {
    matches!(response, Response::Later(_))
}

fn journal(command: Command) -> Command {
    Command::Journal { commands: vec![Journaled { time: Nanos(1), expected: Expected::Reply, command }] }
}

fn is_of_cluster(query: &Query) -> bool {
    matches!(query, Query::Groups | Query::Disks | Query::Time)
}

#[tokio::test(start_paused = true)]
async fn a_node_without_a_grant_is_refused_every_request_for_the_volume() {
    let world = World::new(NODE + 1);
    world.grant(AccessMode::Enforce, None);
    let mut responses = vec![("a poll".to_owned(), world.ask(poll()).await)];
    for (command, _) in without_slot() {
        if !matches!(command, Command::RegisterNode { .. }) {
            responses.push((format!("{command:?}"), free(&world.served, client(NODE), command).await));
        }
    }
    for command in with_slot().into_iter().chain([merge()]) {
        responses.push((format!("{command:?}"), world.in_slot(0, command).await));
    }
    for (query, _) in queries().into_iter().filter(|(query, _)| !is_of_cluster(query)) {
        responses.push((format!("{query:?}"), world.ask(Request::Read(query)).await));
    }
    for (request, response) in &responses {
        assert!(refusal(response).is_some(), "{request}: {response:?}");
    }
    // Each is logged where it is counted.
    let counted: u64 = world.served.refused().iter().map(|(_, count)| count).sum();
    assert_eq!(counted, responses.len() as u64);
    assert_eq!(world.verdicts().await, [Verdict::NoSession; 2]);
    assert_eq!(world.reported().await, [Attempt::Open]);
}

#[tokio::test(start_paused = true)]
async fn a_mount_that_outlasts_its_pod_is_refused_but_reported_only_after_the_grace_period() {
    let world = World::new(NODE + 1);
    let next = || world.ask(Request::Read(Query::NextSession { volume: VOLUME }));
    let mut withdrawn = Table::default();
    withdrawn.mode = Some(AccessMode::Enforce);
    withdrawn.grant(NODE, VOLUME.0, true, false);
    world.gate.set(withdrawn);
    assert!(refusal(&next().await).is_some());
    world.grant(AccessMode::Enforce, None);
    assert!(world.reported().await.is_empty());
    assert!(refusal(&next().await).is_some());
    assert_eq!(world.reported().await, [Attempt::Open]);
}

#[tokio::test(start_paused = true)]
async fn a_mount_that_comes_before_its_grant_waits_for_it() {
    let world = World::new(NODE + 1);
    world.grant(AccessMode::Enforce, None);
    let next = || world.ask(Request::Read(Query::NextSession { volume: VOLUME }));
    assert!(refusal(&next().await).is_some());
    let grant = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        world.grant(AccessMode::Enforce, Some(false));
    };
    let (response, ()) = tokio::join!(next(), grant);
    assert!(matches!(response, Response::Answer(Answer::NextSession(_))), "{response:?}");
    assert_eq!(world.reported().await, []);
}

#[tokio::test(start_paused = true)]
async fn a_session_that_has_lost_its_grant_waits_and_loses_nothing() {
    let world = World::new(NODE);
    world.grant(AccessMode::Enforce, None);
    let of_agents = (world.verdicts().await, world.reported().await);
    assert_eq!(of_agents, (vec![Verdict::Suspended; 2], vec![]), "the node has sent nothing");
    assert!(waits(&world.ask(poll()).await));
    for command in with_slot() {
        assert!(waits(&world.in_slot(0, command.clone()).await), "{command:?}");
    }
    for (query, _) in queries().into_iter().filter(|(query, _)| !is_of_cluster(query)) {
        let is_lookup =
            matches!(query, Query::VolumeByName { .. } | Query::Volume { .. } | Query::Sessions { .. });
        let response = world.ask(Request::Read(query.clone())).await;
        assert_eq!(matches!(response, Response::Answer(_)), is_lookup, "{query:?}: {response:?}");
    }
    let key = Command::Policy(VOLUME, SESSION, PolicyChange::SetKey { old: vec![], new: vec![1] });
    assert_eq!(free(&world.served, client(NODE), key).await, reply(Reply::Failed(Errno::EACCES)));
    assert_eq!(world.verdicts().await, [Verdict::Suspended; 2]);
    assert_eq!(world.reported().await, [Attempt::Use]);

    world.grant(AccessMode::Enforce, Some(true));
    let made = world.in_slot(0, file("f")).await;
    assert!(matches!(made, Response::Reply { reply: Reply::Attr(_), .. }), "{made:?}");
    assert_eq!((world.verdicts().await, world.reported().await), (vec![Verdict::Allowed; 2], vec![]));

    world.grant(AccessMode::Enforce, None);
    let close = Command::CloseSession { volume: VOLUME, session: SESSION };
    assert_eq!(free(&world.served, client(NODE), close).await, reply(Reply::Done));
    assert_eq!(world.in_slot(1, file("g")).await, reply(Reply::Fenced));
    assert_eq!(world.ask(poll()).await, Response::Lease(LeaseResponse::Fenced));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_may_read_changes_no_file() {
    let world = World::new(NODE);
    world.grant(AccessMode::Enforce, Some(false));
    let mut passed = Vec::new();
    for (slot, command) in with_slot().into_iter().enumerate() {
        let name: String = format!("{command:?}").chars().take_while(char::is_ascii_alphabetic).collect();
        if !waits(&world.in_slot(slot, command.clone()).await) {
            passed.push(name);
        } else if matches!(command, Command::Create { .. }) {
            let tagged = Command::ForRequest { request: 1, command: LeafCommand(Box::new(command.clone())) };
            assert!(waits(&world.in_slot(slot, tagged).await));
            assert!(waits(&world.in_slot(slot, journal(command)).await));
        }
    }
    // The commit is for a file that does not exist.
    assert_eq!(
        passed.join(" "),
        "Unpin Replay Commit Touch TouchAll Journal CountQuota UnpinAll Lock Unlock ForRequest ResumeFrom RestoreUnsent \
         ReserveInodes SetSessionKind Rewrite"
    );
    let key = Command::Policy(VOLUME, SESSION, PolicyChange::SetKey { old: vec![1], new: vec![2] });
    assert_eq!(free(&world.served, client(NODE), key).await, reply(Reply::Failed(Errno::EDQUOT)));
    for (value, passes) in [(vec![1], false), (vec![], true)] {
        let (name, mode) = (b"trusted.holdfast.mounted".to_vec(), XattrMode::Set);
        let mark = Command::SetXattr { ino: Ino::ROOT, name, value, mode, cred: CRED };
        assert_eq!(waits(&world.in_slot(200, mark).await), !passes, "the mark of a subPath");
    }
    let root = world.ask(Request::Read(Query::GetAttr { volume: VOLUME, ino: Ino::ROOT })).await;
    assert!(matches!(root, Response::Answer(Answer::Attr(_))), "{root:?}");
    assert_eq!(world.reported().await, [Attempt::Write]);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_may_read_commits_only_intents_and_compacts_nothing() {
    let world = World::new(NODE);
    let Response::Reply { reply: Reply::Attr(attr), .. } = world.in_slot(1, file("f")).await else {
        panic!("no file")
    };
    let (ino, grant) = (attr.ino, Grant(0));
    let write = LoggedWrite { dseq: Dseq(1), offset: 0, time: Nanos(1), kill_priv: false, data: vec![7] };
    world
        .in_slot(2, journal(Command::Intent(Intent { ino, grant, writes: vec![write], cipher: None })))
        .await;
    let extent = ExtentId { volume: VOLUME, session: SESSION, counter: 1 };
    let rows = vec![Segment { start: 0, len: 4096, extent, offset: 0 }];
    let rewrite = Command::Rewrite { ino, from: rows.clone(), extents: vec![], to: rows };
    assert_eq!(world.in_slot(3, rewrite.clone()).await, reply(Reply::Failed(Errno::EAGAIN)));

    world.grant(AccessMode::Enforce, Some(false));
    assert_eq!(world.in_slot(4, rewrite).await, reply(Reply::Failed(Errno::EINVAL)));
    let commit = |applied| {
        let (applied, content) = (Dseq(applied), Content::Inline(vec![7]));
        journal(Command::Commit(Commit {
            ino,
            grant,
            applied,
            content,
            size: 1,
            mtime: None,
            kill_priv: false,
        }))
    };
    let Command::Journal { commands } = commit(1) else { panic!("no journal") };
    let Command::Commit(honest) = commands[0].command.clone() else { panic!("no commit") };
    let far = vec![Segment { start: 4096, len: 1, extent, offset: 0 }];
    for forged in [
        Commit { applied: Dseq(2), ..honest.clone() },
        Commit { size: 2, content: Content::Inline(vec![7, 7]), ..honest.clone() },
        Commit { content: Content::Segments { extents: vec![], segments: far }, ..honest.clone() },
    ] {
        let forged = slotted(world.session, 1, journal(Command::Commit(forged)));
        assert!(waits(&world.ask(forged).await));
    }
    // The state machine would apply this one.
    let commit_more = Commit { size: 2, content: Content::Inline(vec![7, 7]), ..honest };
    let replay = Replay { applied: attr.applied, change: attr.change, commit: commit_more };
    assert_eq!(world.in_slot(5, Command::Replay(replay)).await, reply(Reply::Failed(Errno::ESTALE)));

    let replayed = world.ask(slotted(world.session, 1, commit(1))).await;
    assert!(matches!(replayed, Response::Reply { .. }), "{replayed:?}");
    assert_eq!(world.ask(slotted(world.session, 1, commit(1))).await, replayed, "a lost reply");
    assert!(waits(&world.ask(slotted(world.session, 2, commit(2))).await));

    // The same for the replay of a shared mount, here with a write that clears the set-ID bits.
    world.grant(AccessMode::Enforce, Some(true));
    let write = LoggedWrite { dseq: Dseq(2), offset: 1, time: Nanos(1), kill_priv: true, data: vec![8] };
    world
        .in_slot(6, journal(Command::Intent(Intent { ino, grant, writes: vec![write], cipher: None })))
        .await;
    world.grant(AccessMode::Enforce, Some(false));
    let now = world.ask(Request::Read(Query::GetAttr { volume: VOLUME, ino })).await;
    let Response::Answer(Answer::Attr(attr)) = now else { panic!("no attributes") };
    for (slot, kill_priv) in [(7, false), (8, true)] {
        let (applied, content) = (Dseq(2), Content::Inline(vec![7, 8]));
        let commit = Commit { ino, grant, applied, content, size: 2, mtime: None, kill_priv };
        let replay = Replay { applied: attr.applied, change: attr.change, commit };
        let response = world.in_slot(slot, Command::Replay(replay)).await;
        assert_eq!(
            matches!(response, Response::Reply { reply: Reply::Attr(_), .. }),
            kill_priv,
            "{response:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_may_read_grows_only_a_block_volume_to_its_size() {
    let (service, mut options) = (Arc::new(MemoryService::new()), VolumeOptions::default());
    options.set_block();
    service.run(Command::Placement(PlacementChange::RaiseLevel { level: 2 }));
    let (name, limit, hash_key) = (b"n".to_vec(), 1 << 29, [1; 16]);
    service.run(Command::CreateWithOptions { options, name, limit, hash_key, mode: 0o755, cred: CRED });
    service.run(Command::SetLimit { volume: VOLUME, limit: 1 << 30 });
    let (device, files) = (World::around(service, NODE), World::new(NODE));
    for (world, mode, end, passes) in [
        (&files, FallocateMode::Allocate, 1 << 30, false),
        (&device, FallocateMode::Zero, 1 << 30, false),
        (&device, FallocateMode::Allocate, (1 << 30) + 512, false),
        (&device, FallocateMode::Allocate, 1 << 30, true),
    ] {
        world.grant(AccessMode::Enforce, Some(false));
        let grow = Command::Fallocate { ino: Ino(2), mode, offset: end - 512, len: 512, kill_priv: false };
        assert_eq!(waits(&world.in_slot(0, grow).await), !passes, "{mode:?} to {end}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_audit_serves_and_reports_what_would_be_refused() {
    for (writes, expected) in
        [(None, vec![Attempt::Use]), (Some(false), vec![Attempt::Write]), (Some(true), vec![])]
    {
        let world = World::new(NODE);
        world.grant(AccessMode::Audit, writes);
        let made = world.in_slot(0, file("f")).await;
        assert!(matches!(made, Response::Reply { reply: Reply::Attr(_), .. }), "{made:?}");
        assert_eq!((world.verdicts().await, world.reported().await), (vec![Verdict::Allowed; 2], expected));
    }
    let world = World::new(NODE + 1);
    world.grant(AccessMode::Audit, None);
    let next = world.ask(Request::Read(Query::NextSession { volume: VOLUME })).await;
    assert!(matches!(next, Response::Answer(Answer::NextSession(_))), "{next:?}");
    assert_eq!(world.reported().await, [Attempt::Open]);

    let mut table = Table::clone(&world.gate.table());
    (table.mode, table.exempt) = (Some(AccessMode::Enforce), [NODE].into());
    world.gate.set(table);
    assert_eq!(world.ask(Request::Read(Query::NextSession { volume: VOLUME })).await, next);
    assert_eq!(world.reported().await, []);
}
