mod granted;
mod grants;
mod line;
mod rights;
mod waiters;

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use meta_client::memory::MemoryService;
use meta_client::protocol::{Refusal, Request, Response, Ticket};
use meta_client::{MetaFuture, MetaService, Session};
use namespace::{Answer, Command, Cred, Envelope, MESSAGE_MAX, NewKind, Query, Reply, SessionInfo, SlotRef};
use parking_lot::{Condvar, Mutex};
use test_support::settings::vary;
use types::{Errno, Ino, Nanos, SessionId, VolumeId};

use self::line::Line;
use super::{Caller, MetaRpcService, READS_MAX, Role};

const CRED: Cred = Cred { uid: 0, gid: 0 };

fn client(node: u64) -> Caller {
    Caller { role: Role::Client, node }
}

const OPERATOR: Caller = Caller { role: Role::Operator, node: 99 };

fn volume(name: &str) -> Command {
    let (name, hash_key) = (name.as_bytes().to_vec(), [1; 16]);
    Command::CreateVolume { name, limit: 1 << 30, hash_key, mode: 0o755, cred: CRED }
}

fn file(name: &str) -> Command {
    let name = name.as_bytes().to_vec();
    Command::Create { parent: Ino::ROOT, name, kind: NewKind::File, mode: 0o644, umask: 0, cred: CRED }
}

async fn ask(served: &MetaRpcService, caller: Caller, request: Request) -> Response {
    Response::from_bytes(&served.answer(&caller, &request.to_bytes()).await).expect("a response")
}

/// Sends a command without a slot, each as another client.
async fn free(served: &MetaRpcService, caller: Caller, command: Command) -> Response {
    static CLIENTS: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);
    let client = CLIENTS.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    let envelope = Envelope { slot: None, command };
    ask(served, caller, Request::Numbered(Ticket { client, number: 1 }, envelope)).await
}

fn reply(reply: Reply) -> Response {
    Response::Reply { reply, read_only: None }
}

fn refusal(response: &Response) -> Option<Refusal> {
    if let Response::Refused(refusal, _) = response { Some(*refusal) } else { None }
}

/// Two nodes, each with a volume open.
async fn two() -> (MetaRpcService, [SessionInfo; 2]) {
    let served = MetaRpcService::new(Arc::new(MemoryService::new()), || None);
    let mut sessions = Vec::new();
    for node in [1, 2] {
        let Response::Reply { reply: Reply::Volume(volume), .. } =
            free(&served, OPERATOR, volume(&format!("v{node}"))).await
        else {
            panic!("no volume")
        };
        let register = Command::RegisterNode { node, incarnation: 1 };
        assert_eq!(free(&served, client(node), register).await, reply(Reply::Done));
        let next = ask(&served, client(node), Request::Read(Query::NextSession { volume })).await;
        let Response::Answer(Answer::NextSession(session)) = next else { panic!("{next:?}") };
        let open = Command::OpenNumbered { volume, node, incarnation: 1, session, nonce: 5 };
        match free(&served, client(node), open).await {
            Response::Reply { reply: Reply::Session(info), .. } => sessions.push(info),
            other => panic!("{other:?}"),
        }
    }
    (served, sessions.try_into().expect("two"))
}

fn slotted(info: SessionInfo, seq: u64, command: Command) -> Request {
    let SessionInfo { volume, session, epoch, .. } = info;
    Request::Call(Envelope { slot: Some(SlotRef { volume, session, epoch, slot: 0, seq }), command })
}

#[tokio::test]
async fn the_reserve_is_reported_apart_from_the_room() {
    let service = Arc::new(MemoryService::new());
    service.refuse(Some("short".into()));
    for why in [None, Some("full")] {
        let served = MetaRpcService::new(service.clone(), move || why.map(String::from));
        assert_eq!(
            ask(&served, client(1), Request::Reserve).await,
            Response::ReadOnly(why.map(String::from))
        );
    }
}

#[tokio::test]
async fn a_node_has_its_own_sessions_and_no_others() {
    let (served, [mine, other]) = two().await;
    let made = ask(&served, client(1), slotted(mine, 1, file("f"))).await;
    assert!(matches!(made, Response::Reply { reply: Reply::Attr(_), .. }), "{made:?}");
    let again = ask(&served, client(1), slotted(mine, 1, file("f"))).await;
    assert_eq!(again, made, "a copy");

    for request in [
        slotted(other, 1, file("f")),
        Request::Read(Query::Lookup { volume: other.volume, parent: Ino::ROOT, name: b"f".to_vec() }),
    ] {
        assert_eq!(refusal(&ask(&served, client(1), request).await), Some(Refusal::NotYours));
    }
    for command in [
        Command::CloseSession { volume: other.volume, session: other.session },
        Command::Settle { volume: other.volume, session: other.session, settled: 9 },
        Command::RegisterNode { node: 2, incarnation: 2 },
        Command::OpenNumbered {
            volume: mine.volume,
            node: 2,
            incarnation: 1,
            session: SessionId(2),
            nonce: 1,
        },
    ] {
        let refused = free(&served, client(1), command.clone()).await;
        assert_eq!(refusal(&refused), Some(Refusal::NotYours), "{command:?}");
    }
    // The next one of the other node cannot be taken before it is there.
    let next = SessionInfo { session: SessionId(other.session.0 + 1), ..other };
    assert_eq!(ask(&served, client(1), slotted(next, 1, file("f"))).await, reply(Reply::Fenced));

    let query = Request::Read(Query::GetAttr { volume: mine.volume, ino: Ino::ROOT });
    for time in ["first", "second"] {
        let answer = ask(&served, client(1), query.clone()).await;
        assert!(matches!(answer, Response::Answer(Answer::Attr(_))), "the {time} time: {answer:?}");
    }
    let close = || Command::CloseSession { volume: mine.volume, session: mine.session };
    assert_eq!(free(&served, client(1), close()).await, reply(Reply::Done));
    assert_eq!(free(&served, client(1), close()).await, reply(Reply::Done), "twice is no error");
    assert_eq!(ask(&served, client(1), slotted(mine, 2, file("g"))).await, reply(Reply::Fenced));
    let refused = ask(&served, client(1), query.clone()).await;
    assert_eq!(refusal(&refused), Some(Refusal::NotYours), "its session is over");
    assert!(matches!(ask(&served, OPERATOR, query).await, Response::Answer(Answer::Attr(_))));
    assert_eq!(served.refused()[2], (Refusal::NotYours, 7));
}

#[tokio::test]
async fn what_cannot_be_answered_is_told_and_counted() {
    let (served, [mine, _]) = two().await;
    let noise = served.answer(&OPERATOR, b"GET / HTTP/1.1\r\n\r\n").await;
    assert_eq!(refusal(&Response::from_bytes(&noise).unwrap()), Some(Refusal::Malformed));
    let all = Query::Map { volume: mine.volume, ino: Ino::ROOT, start: 0, end: 9, max: u32::MAX };
    assert_eq!(refusal(&ask(&served, client(1), Request::Read(all)).await), Some(Refusal::TooMuch));

    // Each value may be as long as it is, but not all of them together.
    let mut keys = Vec::new();
    for n in 0..70 {
        let made = ask(&served, client(1), slotted(mine, 2 * n + 1, file(&format!("f{n}")))).await;
        let Response::Reply { reply: Reply::Attr(attr), .. } = made else { panic!("{made:?}") };
        let set = Command::SetXattr {
            ino: attr.ino,
            name: b"user.a".to_vec(),
            value: vec![7; 65_536],
            mode: namespace::XattrMode::Set,
            cred: CRED,
        };
        assert_eq!(ask(&served, client(1), slotted(mine, 2 * n + 2, set)).await, reply(Reply::Done));
        let mut key = namespace::inode_key(mine.volume, attr.ino);
        key[5] = b'X';
        key.extend(b"user.a");
        keys.push(key);
    }
    let some = Query::RowsAt { keys: keys[..60].to_vec() };
    let Response::Answer(Answer::Rows(rows)) = ask(&served, client(1), Request::Read(some)).await else {
        panic!("no rows")
    };
    assert_eq!(rows.len(), 60);
    let bytes = served.answer(&client(1), &Request::Read(Query::RowsAt { keys }).to_bytes()).await;
    assert!(bytes.len() < MESSAGE_MAX);
    assert_eq!(refusal(&Response::from_bytes(&bytes).unwrap()), Some(Refusal::TooMuch));

    let counts = served.refused().map(|(_, count)| count);
    assert_eq!(counts, [1, 0, 0, 2, 0]);
}

#[tokio::test]
async fn a_copy_without_a_waiting_caller_is_not_run() {
    let (served, _) = two().await;
    let numbered = |number, command| {
        Request::Numbered(Ticket { client: 1 << 40, number }, Envelope { slot: None, command })
    };
    let made = ask(&served, OPERATOR, numbered(1, volume("short"))).await;
    let Response::Reply { reply: Reply::Volume(id), .. } = made else { panic!("{made:?}") };
    let deleted = free(&served, OPERATOR, Command::DeleteVolume { volume: id }).await;
    assert_eq!(deleted, reply(Reply::Done), "by another client");
    let gone = async || {
        let query = Request::Read(Query::VolumeByName { name: b"short".to_vec() });
        assert_eq!(ask(&served, OPERATOR, query).await, Response::Answer(Answer::Failed(Errno::ENOENT)));
    };
    assert_eq!(ask(&served, OPERATOR, numbered(1, volume("short"))).await, made, "as it was answered");
    gone().await;
    let next = numbered(2, Command::SetLimit { volume: id, limit: 1 });
    assert_eq!(ask(&served, OPERATOR, next).await, reply(Reply::Failed(Errno::ENOENT)));
    let late = ask(&served, OPERATOR, numbered(1, volume("short"))).await;
    assert_eq!(refusal(&late), Some(Refusal::Late));
    gone().await;
}

/// Its reads wait for a disk that does not answer.
#[derive(Default)]
struct Stuck {
    state: Mutex<StuckState>,
    goes_on: Condvar,
}

#[derive(Default)]
struct StuckState {
    reading: usize,
    most: usize,
    goes_on: bool,
}

impl MetaService for Stuck {
    fn call(&self, _envelope: Envelope) -> MetaFuture<Reply> {
        Box::pin(ready(Ok(Reply::Done)))
    }

    fn read(&self, _query: Query) -> MetaFuture<Answer> {
        let mut state = self.state.lock();
        state.reading += 1;
        state.most = state.most.max(state.reading);
        let limit = Duration::from_secs(60);
        self.goes_on.wait_while_for(&mut state, |state| !state.goes_on, limit);
        state.reading -= 1;
        assert!(state.goes_on, "no other read had a turn");
        Box::pin(ready(Ok(Answer::Time(Nanos(1)))))
    }
}

#[tokio::test]
async fn reads_that_block_hold_no_command_up_and_are_bounded() {
    let stuck = Arc::new(Stuck::default());
    let served = MetaRpcService::new(stuck.clone(), || None);
    let reads: Vec<_> = (0..READS_MAX + 20)
        .map(|_| {
            let served = served.clone();
            tokio::spawn(async move { ask(&served, OPERATOR, Request::Read(Query::Time)).await })
        })
        .collect();
    while stuck.state.lock().reading < READS_MAX {
        tokio::task::yield_now().await;
    }
    let limit = Command::SetLimit { volume: VolumeId(1), limit: 1 };
    assert_eq!(free(&served, OPERATOR, limit).await, reply(Reply::Done));
    stuck.state.lock().goes_on = true;
    stuck.goes_on.notify_all();
    for read in reads {
        assert_eq!(read.await.expect("an end"), Response::Answer(Answer::Time(Nanos(1))));
    }
    assert_eq!(stuck.state.lock().most, READS_MAX);
}

/// Writers, and mounts that come and go, on the real service over a line that loses, repeats and delays messages, while the
/// service is started anew again and again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_that_restarts_is_a_pause_for_every_client() {
    let line = Line::new(vary(23));
    let operator = line.remote(OPERATOR);
    let make = |name: String| {
        let operator = Arc::clone(&operator);
        async move {
            match operator.call(Envelope { slot: None, command: volume(&name) }).await {
                Ok(Reply::Volume(volume)) => volume,
                other => panic!("{other:?}"),
            }
        }
    };
    let (writing, changing) = (make("writing".into()).await, make("changing".into()).await);
    let [one, two] = [1, 2].map(|node| line.remote(client(node)));
    for (node, service) in [(1, &one), (2, &two)] {
        let command = Command::RegisterNode { node, incarnation: 1 };
        assert_eq!(service.call(Envelope { slot: None, command }).await, Ok(Reply::Done));
    }
    let session = Session::open(Arc::clone(&one), writing, 1, 1).await.expect("a session");
    let session = &session;
    let writers = join_all((0..4).map(|writer| async move {
        for n in 0..50 {
            let made = session.call(file(&format!("{writer}-{n}"))).await;
            assert!(matches!(made, Ok(Reply::Attr(_))), "{made:?}");
        }
    }));
    let mounts = async {
        for n in 0..25 {
            let session =
                Session::open(Arc::clone(&two), changing, 2, 1).await.expect("no other session has it");
            let made = session.call(file(&format!("{n}"))).await;
            assert!(matches!(made, Ok(Reply::Attr(_))), "{made:?}");
            session.close().await.expect("closed");
            // Copies of what made it come later.
            let short = make(format!("short-{n}")).await;
            let delete = Command::DeleteVolume { volume: short };
            let deleted = operator.call(Envelope { slot: None, command: delete }).await;
            assert!(matches!(deleted, Ok(Reply::Done | Reply::Gone)), "{deleted:?}");
        }
    };
    let restarts = async {
        for n in 1..=5 {
            line.after(60 * n).await;
            line.restart().await;
        }
    };
    tokio::join!(writers, mounts, restarts);
    line.deliver_all().await;

    let read = |query| async { operator.read(query).await.expect("an answer") };
    let names = |volume| Query::ReadDir { volume, ino: Ino::ROOT, after: 2, max: 8000, attrs: false };
    let Answer::Entries(entries) = read(names(writing)).await else { panic!("no names") };
    let found: BTreeSet<Vec<u8>> = entries.iter().map(|entry| entry.name.clone()).collect();
    assert_eq!((entries.len(), found.len()), (200, 200));
    let Answer::Entries(entries) = read(names(changing)).await else { panic!("no names") };
    assert_eq!(entries.len(), 25);
    let open = read(Query::Sessions { volume: changing }).await;
    assert_eq!(open, Answer::Sessions(vec![]), "a session without a mount");
    let Answer::Volumes(volumes) = read(Query::Volumes).await else { panic!("no volumes") };
    let there: Vec<VolumeId> =
        volumes.iter().filter(|volume| !volume.is_deleted()).map(|volume| volume.id).collect();
    assert_eq!(there, [changing, writing], "a volume that no reply has named");
    line.assert_that_much_went_wrong();
}

#[tokio::test]
async fn a_backup_plan_lets_the_replicator_read_stored_data_but_not_the_present_files() {
    use namespace::backup_plans::{Action, PlanChange, PlanId};

    let service = Arc::new(MemoryService::new());
    service.run(Command::Placement(namespace::PlacementChange::RaiseLevel { level: 2 }));
    let (volume, served) =
        (service.create_volume("v", 1 << 30), MetaRpcService::new(service.clone(), || None));
    let (replicator, plan) =
        (Caller { role: Role::Replicator, node: 1 }, PlanId { home: volume, name: b"p".into() });
    let refused = async |query| refusal(&ask(&served, replicator, Request::Read(query)).await).is_some();
    for (action, is_planned) in
        [(Action::Delete, false), (Action::Set(vec![volume]), true), (Action::Delete, false)]
    {
        assert_eq!(service.run(PlanChange { plan: plan.clone(), action }.into()), Reply::Done);
        let uses = vec![(volume, 1, super::Use::Replicate), (volume, 1, super::Use::Write)];
        let of_plan = if is_planned { super::Verdict::Allowed } else { super::Verdict::NoSession };
        assert_eq!(served.verdicts(uses).await, Some(vec![of_plan, super::Verdict::NoSession]));
        assert_eq!(refused(namespace::row_of_key(volume)).await, !is_planned);
        assert!(refused(Query::GetAttr { volume, ino: Ino::ROOT }).await);
        let open = Command::OpenShared { volume, node: 1, incarnation: 1, session: SessionId(1), nonce: 1 };
        assert_eq!(refusal(&free(&served, replicator, open).await), Some(Refusal::NotYours));
    }
}
