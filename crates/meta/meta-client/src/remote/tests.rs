//! Tests mounts over a connection that loses messages, to a service that stops and restarts.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arena::{Arena, Owner};
use clock::SystemClock;
use futures_util::future::join_all;
use namespace::{Answer, Command, Cred, Envelope, NewKind, Partitions, Query, Reply, encode_answer};
use parking_lot::Mutex;
use test_support::settings::histories;
use types::{Ino, SessionId, VolumeId};

use super::{NAMES, Remote, VOLUMES, Wire, WireError, WireFuture};
use crate::memory::{Fault, MemoryService};
use crate::protocol::{Refusal, Request, Response};
use crate::{CallError, MetaService, Session, SessionError, WriteBackClient, WriteBackOptions};

const CRED: Cred = Cred { uid: 0, gid: 0 };

/// The faults that are injected when a request is sent.
#[derive(Default)]
struct Trouble {
    /// On average, one in this many sends starts a series of faults. 0 disables faults.
    one_in: u64,
    /// How many of the next messages are lost.
    lost_next: u32,
    seed: u64,
    /// Counts of the injected faults.
    lost: u32,
    stops: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Arrives,
    LosesRequest,
    LosesResponse,
    Stops,
}

impl Trouble {
    fn below(&mut self, bound: u64) -> u64 {
        self.seed = random::Random::new(self.seed).draw();
        self.seed % bound
    }

    fn next(&mut self) -> Fate {
        if self.lost_next == 0 && self.one_in > 0 && self.below(self.one_in) == 0 {
            if self.below(2) == 0 {
                self.stops += 1;
                return Fate::Stops;
            }
            self.lost_next = 20;
        }
        if self.lost_next == 0 {
            return Fate::Arrives;
        }
        self.lost_next -= 1;
        self.lost += 1;
        if self.below(3) == 0 { Fate::LosesRequest } else { Fate::LosesResponse }
    }
}

/// A service, and an unreliable connection to it.
#[derive(Default)]
struct Line {
    service: MemoryService,
    trouble: Mutex<Trouble>,
    /// The service has used up its reserved disk space.
    is_full: AtomicBool,
    /// The service is of release 0.1.
    is_old: AtomicBool,
}

impl Line {
    fn with<T>(&self, look: impl FnOnce(&mut Trouble) -> T) -> T {
        look(&mut self.trouble.lock())
    }

    async fn answer(&self, request: &[u8]) -> Response {
        let service = &self.service;
        let is_full = self.is_full.load(Ordering::Relaxed);
        let response = match Request::from_bytes(request).expect("a request") {
            Request::Call(_) | Request::Numbered(..) if is_full => {
                panic!("this command would wait for space")
            }
            Request::Reserve if self.is_old.load(Ordering::Relaxed) => {
                Ok(Response::Refused(Refusal::Malformed, "unknown request".into()))
            }
            Request::Reserve => Ok(Response::ReadOnly(service.read_only().filter(|_| is_full))),
            Request::Read(query) => service.read(query).await.map(Response::Answer),
            Request::Call(envelope) | Request::Numbered(_, envelope) => {
                let reply = service.call_promised(envelope).await;
                reply.map(|reply| Response::Reply { reply, read_only: service.read_only() })
            }
            Request::Lease(_) => unreachable!("these tests take no leases"),
            Request::Room => Ok(Response::ReadOnly(service.read_only())),
        };
        response.unwrap_or_else(|error| Response::Later(error.to_string()))
    }
}

struct Ours(Arc<Line>);

impl Wire for Ours {
    fn ask(&self, request: Vec<u8>) -> WireFuture {
        let line = Arc::clone(&self.0);
        Box::pin(async move {
            loop {
                tokio::task::yield_now().await;
                let fate = line.with(Trouble::next);
                if fate == Fate::LosesRequest {
                    continue;
                }
                if fate == Fate::Stops {
                    // The next command is applied, and its reply is lost before the service has started again.
                    line.service.fail_next([Fault::StopAfter]);
                }
                let response = line.answer(&request).await;
                if matches!(response, Response::Later(_)) {
                    line.service.start();
                }
                if fate != Fate::LosesResponse {
                    return Ok(response.to_bytes());
                }
            }
        })
    }
}

fn remote(line: &Arc<Line>) -> Arc<dyn MetaService> {
    Arc::new(Remote::new(Arc::new(Ours(Arc::clone(line))), Arc::new(SystemClock::new())))
}

async fn make_volume(service: &dyn MetaService, name: &str) -> VolumeId {
    let (name, hash_key) = (name.as_bytes().to_vec(), [1; 16]);
    let command = Command::CreateVolume { name, limit: 1 << 30, hash_key, mode: 0o755, cred: CRED };
    match service.call(Envelope { slot: None, command }).await {
        Ok(Reply::Volume(volume)) => volume,
        other => panic!("{other:?}"),
    }
}

fn make(parent: Ino, name: String, kind: NewKind) -> Command {
    Command::Create { parent, name: name.into_bytes(), kind, mode: 0o755, umask: 0, cred: CRED }
}

async fn names(service: &dyn MetaService, volume: VolumeId) -> Vec<String> {
    let query = Query::ReadDir { volume, ino: Ino::ROOT, after: 2, max: 8_000, attrs: false };
    match service.read(query).await {
        Ok(Answer::Entries(entries)) => {
            entries.into_iter().map(|entry| String::from_utf8(entry.name).expect("a name")).collect()
        }
        other => panic!("{other:?}"),
    }
}

/// Exclusive and shared mounts write while replies are lost, 20 in a row, and while the service stops just
/// after applying commands.
#[tokio::test]
async fn lost_replies_and_restarts_are_pauses_and_nothing_happens_twice() {
    let (mut lost, mut stops) = (0, 0);
    for seed in histories(11..12) {
        let line = write_through_trouble(seed).await;
        (lost, stops) = line.with(|trouble| (lost + trouble.lost, stops + trouble.stops));
    }
    assert!(lost > 100 && stops > 5, "too little went wrong: {lost} lost, {stops} stops");
}

async fn write_through_trouble(seed: u64) -> Arc<Line> {
    let line = Arc::new(Line::default());
    line.with(|trouble| (trouble.one_in, trouble.seed) = (12, seed));
    let service = remote(&line);
    let register = Command::RegisterNode { node: 7, incarnation: 1 };
    let registered = service.call(Envelope { slot: None, command: register }).await;
    assert_eq!(registered, Ok(Reply::Done));
    let volumes = [make_volume(service.as_ref(), "one").await, make_volume(service.as_ref(), "two").await];

    let session = Session::open(Arc::clone(&service), volumes[0], 7, 1).await.expect("a session");
    let session = &session;
    let direct = join_all((0..8).map(|writer| async move {
        for n in 0..40 {
            // A second execution would answer EEXIST.
            let reply = session.call(make(Ino::ROOT, format!("{writer}-{n}"), NewKind::File)).await;
            assert!(matches!(reply, Ok(Reply::Attr(_))), "{reply:?}");
        }
    }));

    let alone = Session::open(Arc::clone(&service), volumes[1], 7, 1).await.expect("a session");
    let info = alone.info();
    let owner = Owner { volume: info.volume, session: info.session, epoch: info.epoch };
    let arena = Arena::create(owner, arena::Options { capacity: 64 << 10, chunk_bytes: 16 << 10 });
    let journal = Arc::clone(arena.expect("an arena").journal());
    let clock = Arc::new(SystemClock::new());
    let mount = WriteBackClient::new(Arc::new(alone), clock, WriteBackOptions::default(), journal).await;
    let mount = &mount.expect("a mount");
    let kept = join_all((0..8).map(|writer| async move {
        for n in 0..40 {
            let reply = mount.call(make(Ino::ROOT, format!("{writer}-{n}"), NewKind::File)).await;
            assert!(matches!(reply, Ok(Reply::Attr(_))), "{reply:?}");
            if n % 8 == 0 {
                assert_eq!(mount.sync().await, Ok(()));
            }
        }
    }));
    tokio::join!(direct, kept);
    assert_eq!(mount.close().await, Ok(()));
    assert_eq!(session.close().await, Ok(()));

    let expected: BTreeSet<String> =
        (0..8).flat_map(|writer| (0..40).map(move |n| format!("{writer}-{n}"))).collect();
    for volume in volumes {
        let names = names(&line.service, volume).await;
        assert_eq!(names.len(), expected.len(), "each once");
        assert_eq!(names.into_iter().collect::<BTreeSet<_>>(), expected);
    }
    line
}

#[tokio::test]
async fn a_full_service_refuses_only_what_was_not_sent() {
    let line = Arc::new(Line::default());
    let service = remote(&line);
    let register = Command::RegisterNode { node: 7, incarnation: 1 };
    service.call(Envelope { slot: None, command: register }).await.expect("a reply");
    let volume = make_volume(service.as_ref(), "v").await;
    let session = Session::open(Arc::clone(&service), volume, 7, 1).await.expect("a session");
    line.service.refuse(Some("full".into()));
    // This command is sent before the mount learns that the service is read-only, so it is applied, however
    // often it is resent.
    line.with(|trouble| trouble.lost_next = 5);
    let reply = session.call(make(Ino::ROOT, "a".into(), NewKind::File)).await;
    assert!(matches!(reply, Ok(Reply::Attr(_))), "{reply:?}");
    for name in ["b", "c"] {
        let refused = session.call(make(Ino::ROOT, name.into(), NewKind::File)).await;
        assert_eq!(refused, Err(SessionError::Call(CallError::ReadOnly("full".into()))));
    }
    assert_eq!(names(service.as_ref(), volume).await, ["a"]);
    line.service.refuse(None);
    let reply = session.call(make(Ino::ROOT, "b".into(), NewKind::File)).await;
    assert!(matches!(reply, Ok(Reply::Attr(_))), "{reply:?}");
    assert_eq!(service.read_only(), None);
}

#[tokio::test]
async fn deletions_fail_instead_of_waiting_once_the_reserve_is_used_up() {
    for is_old in [false, true] {
        let line = Arc::new(Line { is_old: is_old.into(), ..Line::default() });
        let service = remote(&line);
        line.service.run(Command::RegisterNode { node: 7, incarnation: 1 });
        let volume = make_volume(service.as_ref(), "v").await;
        let session = Session::open(Arc::clone(&service), volume, 7, 1).await.expect("a session");
        let create = |name: &str| make(Ino::ROOT, name.into(), NewKind::File);
        let unlink = || Command::Unlink { parent: Ino::ROOT, name: b"a".to_vec(), pinned: false, cred: CRED };
        line.service.refuse(Some("full".into()));
        session.call(create("a")).await.expect("the client did not know yet");

        line.is_full.store(true, Ordering::Relaxed);
        let refused = Err(SessionError::Call(CallError::ReadOnly("full".into())));
        assert_eq!(session.call(unlink()).await, refused);
        assert_eq!(
            session.call_journal(2, create("b"), true).await,
            refused,
            "a batch in front of a deletion"
        );

        line.is_full.store(false, Ordering::Relaxed);
        if is_old {
            line.service.refuse(None);
        }
        let reply = session.call(unlink()).await;
        assert!(matches!(reply, Ok(Reply::Removed(_))), "{reply:?}");
    }
}

/// Two partitions, of which this one is out of space.
struct OneFull(u8);

impl Wire for OneFull {
    fn ask(&self, request: Vec<u8>) -> WireFuture {
        self.ask_partition(0, request)
    }

    fn ask_partition(&self, partition: u8, request: Vec<u8>) -> WireFuture {
        let layout = Partitions { own: 0, count: 2, wanted: 2, first: VolumeId(16) };
        let read_only = (partition == self.0).then(|| "full".to_owned());
        let response = match Request::from_bytes(&request).expect("a request").volume() {
            None => Response::ReadOnly(read_only),
            Some(volume) if layout.of(volume) != partition => Response::Elsewhere(layout),
            Some(_) => Response::Reply { reply: Reply::Done, read_only },
        };
        Box::pin(std::future::ready(Ok(response.to_bytes())))
    }
}

#[tokio::test]
async fn a_full_partition_refuses_only_its_own_volumes() {
    let volumes = [VolumeId(16), VolumeId(17)];
    for full in [0, 1] {
        let service = Remote::new(Arc::new(OneFull(full)), Arc::new(SystemClock::new()));
        let settle = |volume| {
            let command = Command::Settle { volume, session: SessionId(1), settled: 0 };
            service.call(Envelope { slot: None, command })
        };
        for volume in volumes.into_iter().rev() {
            assert_eq!(settle(volume).await, Ok(Reply::Done), "the client did not know yet");
        }
        for (partition, volume) in (0u8..).zip(volumes) {
            let is_refused = [
                settle(volume).await.is_err(),
                service.check_reserve(volume).await.is_err(),
                service.read_only_for(volume).is_some(),
            ];
            assert_eq!(is_refused, [partition == full; 3], "partition {partition} while {full} is full");
        }
    }
}

#[tokio::test]
async fn what_is_larger_than_a_message_comes_in_parts() {
    let line = Arc::new(Line::default());
    let service = remote(&line);
    let direct: &dyn MetaService = &line.service;
    for n in 0..=VOLUMES {
        make_volume(direct, &format!("v{n}")).await;
    }
    let (all, whole) = (service.read(Query::Volumes).await, direct.read(Query::Volumes).await);
    assert!(all == whole, "the same volumes in the same order");
    let Ok(Answer::Volumes(volumes)) = all else { panic!("no volumes") };
    assert_eq!(volumes.len(), VOLUMES as usize + 1);

    let volume = volumes[0].id;
    direct
        .call(Envelope { slot: None, command: Command::RegisterNode { node: 7, incarnation: 1 } })
        .await
        .expect("a reply");
    let session = Session::open(Arc::clone(&service), volume, 7, 1).await.expect("a session");
    let mut ino = Ino::ROOT;
    for _ in 0..=NAMES {
        match session.call(make(ino, "d".repeat(255), NewKind::Directory)).await {
            Ok(Reply::Attr(attr)) => ino = attr.ino,
            other => panic!("{other:?}"),
        }
    }
    let path = Query::Path { volume, ino };
    let found = service.read(path.clone()).await;
    assert!(found == direct.read(path).await, "the same path");
    assert!(encode_answer(&found.expect("a path")).len() > 1 << 20);
    let root = service.read(Query::Path { volume, ino: Ino::ROOT }).await;
    assert_eq!(root, Ok(Answer::Bytes(b"/".to_vec())));
}

#[tokio::test]
async fn an_end_of_the_line_is_told_as_what_it_is() {
    struct Ends(WireError);
    impl Wire for Ends {
        fn ask(&self, _request: Vec<u8>) -> WireFuture {
            Box::pin(std::future::ready(Err(self.0.clone())))
        }
    }
    let over = |error| Remote::new(Arc::new(Ends(error)), Arc::new(SystemClock::new()));
    let stopping = over(WireError::Stopping).read(Query::Time).await;
    assert!(matches!(stopping, Err(CallError::Stopped(_))), "{stopping:?}");
    let refused = over(WireError::Refused("no certificate".into())).read(Query::Time).await;
    assert!(
        matches!(&refused, Err(CallError::Refused(why)) if why.contains("no certificate")),
        "{refused:?}"
    );
}
