//! Several batches in flight, over a network on which the test decides what arrives, and in which order.

use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use arena::Arena;
use namespace::{
    Answer, Attr, Command, Envelope, FallocateMode, JOURNAL_BATCHES_MAX, PlacementChange, Query, Reply,
    SetAttr,
};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use types::{FEATURE_LEVEL, Ino};

use super::{Hand, ROOT, Slow, VOLUME, arena_of, create, turns};
use crate::exclusive::{WriteBackClient, WriteBackOptions};
use crate::{CallError, MetaFuture, MetaService, Session, SessionError};

/// A batch on its way to the service.
struct Call {
    envelope: Envelope,
    is_promised: bool,
    tell: oneshot::Sender<Result<Reply, CallError>>,
}

struct Network {
    service: Arc<Slow>,
    holds: AtomicBool,
    held: Mutex<Vec<Call>>,
}

impl Network {
    fn carry(&self, envelope: Envelope, is_promised: bool) -> MetaFuture<Reply> {
        if !self.holds.load(Ordering::Relaxed) {
            return self.service.call_promised(envelope);
        }
        let (tell, reply) = oneshot::channel();
        self.held.lock().push(Call { envelope, is_promised, tell });
        Box::pin(async move { reply.await.expect("the test answers every call") })
    }

    /// Takes the batches that were sent since the last call.
    fn take<const N: usize>(&self) -> [Call; N] {
        let held = std::mem::take(&mut *self.held.lock());
        held.try_into().unwrap_or_else(|held: Vec<Call>| panic!("{} batches were sent, not {N}", held.len()))
    }

    /// A copy of a batch arrives, and its reply is lost.
    fn arrive(&self, call: &Call) -> Reply {
        self.service.state().apply(call.envelope.clone())
    }

    /// Batches arrive in this order, and are answered.
    async fn answer(&self, calls: impl IntoIterator<Item = Call>) {
        for call in calls {
            let reply = self.arrive(&call);
            let _ = call.tell.send(Ok(reply));
        }
        turns(TURNS).await;
    }
}

impl MetaService for Network {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        self.carry(envelope, false)
    }

    fn call_promised(&self, envelope: Envelope) -> MetaFuture<Reply> {
        self.carry(envelope, true)
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        self.service.read(query)
    }
}

/// Enough turns for the mount to do all that it can.
const TURNS: u64 = 200;

type Running = JoinHandle<Result<Reply, SessionError>>;

struct Bench {
    network: Arc<Network>,
    arena: Arc<Arena>,
    mount: Arc<WriteBackClient>,
    /// A file whose changes the mount predicts.
    plain: Ino,
    /// Files that only the service can truncate.
    mapped: Vec<Ino>,
}

fn set(ino: Ino, set: SetAttr) -> Command {
    Command::SetAttr { ino, set, kill_priv: false, applied: None, cred: ROOT }
}

fn clock() -> Arc<Hand> {
    Arc::new(Hand(AtomicI64::new(1_000_000)))
}

fn is_size(reply: &Reply, size: u64) -> bool {
    matches!(reply, Reply::Attr(attr) if attr.size == size)
}

impl Bench {
    async fn at_level(level: u32) -> Bench {
        let service = Slow::new(1, false, 1 << 40);
        let command = Command::Placement(PlacementChange::RaiseLevel { level });
        service.state().apply(Envelope { slot: None, command });
        let network = Arc::new(Network { service, holds: AtomicBool::new(false), held: Mutex::default() });
        let session = Session::open(network.clone(), VOLUME, 1, 1).await.expect("a session");
        let arena = Arc::new(arena_of(session.info()));
        let (options, journal) = (WriteBackOptions::default(), Arc::clone(arena.journal()));
        let mount =
            WriteBackClient::new(Arc::new(session), clock(), options, journal).await.expect("a mount");
        mount.allow_pipelining(&arena).await;
        let mut mapped = Vec::new();
        for name in ["a", "b", "c", "plain"] {
            let Ok(Reply::Attr(Attr { ino, .. })) = mount.call(create(name)).await else { panic!("no file") };
            mapped.push(ino);
        }
        let plain = mapped.pop().expect("four files");
        for &ino in &mapped {
            let (mode, len) = (FallocateMode::Allocate, 8192);
            let reserve = Command::Fallocate { ino, mode, offset: 0, len, kill_priv: false };
            assert!(matches!(mount.call(reserve).await, Ok(Reply::Attr(_))));
        }
        mount.sync().await.expect("a sync");
        network.holds.store(true, Ordering::Relaxed);
        Bench { network, arena, mount: Arc::new(mount), plain, mapped }
    }

    async fn new() -> Bench {
        Bench::at_level(FEATURE_LEVEL).await
    }

    /// Starts a request that runs a command and syncs.
    async fn start(&self, unique: u64, command: Command) -> Running {
        let mount = Arc::clone(&self.mount);
        let running = tokio::spawn(async move {
            let reply = mount.call_of(unique, command).await?;
            if unique == 0 {
                mount.sync().await?;
            }
            Ok(reply)
        });
        turns(TURNS).await;
        running
    }

    async fn chmod(&self, mode: u32) -> Running {
        self.start(0, set(self.plain, SetAttr { mode: Some(mode), ..SetAttr::default() })).await
    }

    /// The size is also the ID of the request.
    async fn truncate(&self, file: usize, size: u64) -> Running {
        self.start(size, set(self.mapped[file], SetAttr { size: Some(size), ..SetAttr::default() })).await
    }

    fn stored(&self, ino: Ino) -> Attr {
        let query = Query::GetAttr { volume: VOLUME, ino };
        let answer = namespace::query(&self.network.service.state().rows, &query);
        let Ok(Answer::Attr(attr)) = answer else { panic!("{answer:?}") };
        attr
    }
}

async fn reply_of(running: Running) -> Reply {
    assert!(running.is_finished(), "it still waits");
    running.await.expect("no panic").expect("a reply")
}

#[tokio::test]
async fn eight_syncs_take_one_round_trip_each_from_level_3_on() {
    // For each round trip, the batches that it carries and the syncs that have ended after it.
    for (level, expected) in [(2, [(1, 1), (1, 10)]), (3, [(JOURNAL_BATCHES_MAX, 8), (1, 10)])] {
        let (bench, mut syncs) = (Bench::at_level(level).await, Vec::new());
        for mode in 1..=10 {
            syncs.push(bench.chmod(mode).await);
        }
        for (batches, ended) in expected {
            let calls = std::mem::take(&mut *bench.network.held.lock());
            assert_eq!(calls.len(), batches, "level {level}");
            bench.network.answer(calls).await;
            assert_eq!(syncs.iter().filter(|sync| sync.is_finished()).count(), ended, "level {level}");
        }
        assert_eq!(bench.stored(bench.plain).mode, 10);
    }
}

#[tokio::test]
async fn batches_that_overtake_their_predecessor_are_sent_again() {
    let bench = Bench::new().await;
    let syncs = [bench.chmod(1).await, bench.chmod(2).await, bench.chmod(3).await];
    let [first, second, third] = bench.network.take();
    let late = second.envelope.clone();
    bench.network.answer([third, second]).await;
    assert_eq!((bench.stored(bench.plain).mode, bench.mount.pending()), (0o600, 3));
    bench.network.answer([first]).await;
    assert_eq!((bench.stored(bench.plain).mode, bench.mount.pending()), (1, 2));
    bench.network.answer(bench.network.take::<2>()).await;
    for sync in syncs {
        reply_of(sync).await;
    }
    assert_eq!(bench.network.service.state().apply(late), Reply::ReplyGone);
    assert_eq!(bench.stored(bench.plain).mode, 3);
}

#[tokio::test]
async fn replies_that_are_lost_are_had_again_after_later_batches() {
    let bench = Bench::new().await;
    let [cut, sync, other] =
        [bench.truncate(0, 100).await, bench.chmod(1).await, bench.truncate(1, 200).await];
    let last = bench.chmod(2).await;
    let calls = bench.network.take::<4>();
    calls.iter().for_each(|call| drop(bench.network.arrive(call)));
    let applied = bench.stored(bench.mapped[0]);
    bench.network.answer(calls).await;
    assert_eq!(reply_of(cut).await, Reply::Attr(applied));
    assert!(is_size(&reply_of(other).await, 200));
    for sync in [sync, last] {
        reply_of(sync).await;
    }
    assert_eq!((bench.stored(bench.mapped[0]), bench.stored(bench.plain).mode), (applied, 2));
}

#[tokio::test]
async fn the_next_engine_repeats_all_batches_in_flight() {
    for arrived in 0..=3 {
        let bench = Bench::new().await;
        let running = [bench.truncate(0, 100).await, bench.chmod(1).await, bench.truncate(1, 200).await];
        let old = bench.network.take::<3>();
        old[..arrived].iter().for_each(|call| drop(bench.network.arrive(call)));
        running.iter().for_each(JoinHandle::abort);
        bench.mount.sender.abort();
        turns(TURNS).await;

        let fd = bench.arena.as_fd().try_clone_to_owned().expect("another descriptor");
        let (arena, recovery) = Arena::recover(fd).expect("an arena");
        let (left, options) = ((Arc::clone(arena.journal()), recovery.journal), WriteBackOptions::default());
        let (service, info) = (bench.network.clone(), bench.mount.info());
        let resumed = tokio::spawn(WriteBackClient::resume(service, info, clock(), options, left));
        turns(TURNS).await;
        let repeated = bench.network.take::<3>();
        assert!(old.iter().zip(&repeated).all(|(old, new)| old.envelope == new.envelope));
        bench.network.answer(repeated).await;
        let mount = resumed.await.expect("no panic").expect("a mount");
        for size in [100, 200] {
            assert!(
                matches!(mount.reply_to(size), Ok(Some(reply)) if is_size(&reply, size)),
                "{arrived} arrived"
            );
        }
        bench.network.holds.store(false, Ordering::Relaxed);
        let chmod = set(bench.plain, SetAttr { mode: Some(2), ..SetAttr::default() });
        assert!(matches!(mount.call(chmod).await, Ok(Reply::Attr(_))));
        assert_eq!(mount.sync().await, Ok(()));
        old.iter().for_each(|call| drop(bench.network.arrive(call)));
        assert_eq!(bench.stored(bench.plain).mode, 2, "{arrived} arrived");
    }
}

/// Other commands under the same number would be followed by a late copy of the second batch.
#[tokio::test]
async fn a_refused_batch_is_not_withdrawn_if_another_follows_it() {
    let bench = Bench::new().await;
    let cuts = [bench.truncate(0, 100).await, bench.truncate(1, 200).await];
    let [first, second] = bench.network.take();
    let _ = first.tell.send(Err(CallError::ReadOnly("full".into())));
    turns(TURNS).await;
    let repeated = bench.network.take::<2>();
    assert_eq!([&repeated[0].envelope, &repeated[1].envelope], [&first.envelope, &second.envelope]);
    assert!(!first.is_promised && repeated.iter().all(|call| call.is_promised));
    bench.network.answer(repeated).await;
    for (cut, size) in cuts.into_iter().zip([100, 200]) {
        assert!(is_size(&reply_of(cut).await, size));
    }
}
