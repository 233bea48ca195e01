//! Data between a client and an agent: reads of many ranges, extra connections, and a slow disk.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use device::{IoBuf, IoError, IoVec};
use extents::memory::MemoryStore;
use identity::{Name, Role};
use parking_lot::Mutex;
use prost::Message as _;
use rpc::{BoxFuture, CallError, ExtraLanes, Limits, Message, Refused, RefusedCode, Rejection, Serve};
use store::{DiskId, FragmentStore, Put, ReadError, Verified};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use types::{Epoch, Errno, ExtentId, FragmentId, FragmentKind, GroupId, LayoutId, SessionId, VolumeId};

use super::{Cluster, Counts, listener, metadata_with, until};
use crate::agent_link::AgentLink;
use crate::messages::reads::{RANGES_MAX, Read, ReadCall};
use crate::messages::{PutCall, PutDone, decode};
use crate::remote_store::RemoteStore;
use crate::{AgentServer, Metadata, announce, kind};

const MIB: u32 = 1 << 20;
const DISKS: [DiskId; 2] = [DiskId([1; 16]), DiskId([2; 16])];

/// The volume on which the client's node has no session.
const CLOSED: u32 = 9;

fn fragment(volume: u32, counter: u64) -> FragmentId {
    let extent = ExtentId { volume: VolumeId(volume), session: SessionId(1), counter };
    FragmentId { group: GroupId(77), extent, layout: LayoutId(0), index: 0, kind: FragmentKind::Data }
}

fn content((id, range): &Read) -> Vec<u8> {
    range.clone().map(|at| (at % 251 + id.extent.volume.0) as u8).collect()
}

fn put_of(id: FragmentId, stored_len: u32) -> (Put, IoVec) {
    let bytes = content(&(id, 0..stored_len));
    let block_crcs = checksum::block_crcs(&bytes);
    let content_crc = checksum::content_crc(&block_crcs);
    (Put { id, epoch: Epoch(1), stored_len, block_crcs, content_crc }, vec![IoBuf::from_bytes(&bytes)])
}

/// An agent with two disks, which counts its calls.
struct Agent {
    server: Arc<AgentServer>,
    disks: [Arc<MemoryStore>; 2],
    refusals: Arc<Counts>,
    calls: AtomicUsize,
    busy_answers: Arc<AtomicUsize>,
    /// Makes it see only the first range of a read, as release 0.2 does.
    is_old: AtomicBool,
    /// While this is true, puts to the first disk do not complete.
    is_stalled: watch::Sender<bool>,
}

impl Serve for Agent {
    fn call(&self, peer: &Arc<Name>, mut call: Message) -> BoxFuture<Result<Message, Refused>> {
        self.calls.fetch_add(1, Ordering::Relaxed);
        if call.kind == kind::READ && self.is_old.load(Ordering::Relaxed) {
            call.head = ReadCall { more: Vec::new(), ..decode(&call.head).expect("a read") }.encode_to_vec();
        }
        let before = self.disks[0].fragments();
        let (answer, busy_answers) = (self.server.call(peer, call), Arc::clone(&self.busy_answers));
        // A disk in memory stores at once, but the put is in flight until its answer is polled.
        let (is_stored, mut is_stalled) = (self.disks[0].fragments() > before, self.is_stalled.subscribe());
        Box::pin(async move {
            let _ = is_stalled.wait_for(|is_stalled| !is_stalled || !is_stored).await;
            let answer = answer.await?;
            if answer.kind == kind::PUT && decode::<PutDone>(&answer.head).expect("an answer").is_busy {
                busy_answers.fetch_add(1, Ordering::Relaxed);
            }
            Ok(answer)
        })
    }
}

impl Agent {
    async fn start(cluster: &Cluster, limits: Limits) -> (Arc<Agent>, SocketAddr) {
        let (sessions, refusals) = (Arc::new(Counts::default()), Arc::new(Counts::default()));
        sessions.close(CLOSED);
        let (_, leader) = metadata_with(cluster, sessions).await;
        let (who, counted) = (cluster.credentials(Role::Agent, "a"), Arc::clone(&refusals));
        let disks = DISKS.map(|_| Arc::new(MemoryStore::new(64 << 20)));
        let stores =
            DISKS.into_iter().zip(disks.clone().map(|disk| disk as Arc<dyn FragmentStore>)).collect();
        let server = AgentServer::new(stores, who.clone(), limits.clone(), move |why| counted.rejected(why));
        let (listener, at) = listener().await;
        tokio::spawn(announce(
            cluster.link(leader, Role::Metadata, Role::Agent),
            at,
            server.clone(),
            Vec::new(),
        ));
        let (calls, busy_answers, is_old, is_stalled) = Default::default();
        let agent = Arc::new(Agent { server, disks, refusals, calls, busy_answers, is_old, is_stalled });
        tokio::spawn(rpc::serve(listener, who, limits.for_disks(), agent.clone()));
        (agent, at)
    }

    async fn store(&self, id: FragmentId, bytes: u32) {
        let (put, data) = put_of(id, bytes);
        self.disks[0].put(put, data).await.expect("stored");
    }
}

fn bytes(outcome: Result<Verified, ReadError>) -> Result<Vec<u8>, ReadError> {
    outcome.map(|read| read.into_bytes().expect("within its blocks").to_vec())
}

#[tokio::test]
async fn each_of_many_ranges_is_authorized_and_verified_alone_also_by_an_older_agent() {
    let cluster = Cluster::new();
    let (agent, at) = Agent::start(&cluster, Limits::default()).await;
    let [one, other, closed, rotten, absent] =
        [(1, 1), (2, 1), (CLOSED, 1), (1, 2), (1, 3)].map(|(volume, counter)| fragment(volume, counter));
    for id in [one, other, closed, rotten] {
        agent.store(id, 20_000).await;
    }
    agent.disks[0].rot(rotten, 5_000);
    let denied = ReadError::Io(IoError::Failed { op: "read", at: 0, len: 0, errno: Errno::EACCES });
    let mut cases = [
        ((one, 4_000..4_200), None),
        ((closed, 0..4_096), Some(denied)),
        ((other, 8_192..20_000), None),
        ((rotten, 4_096..4_097), Some(ReadError::Damaged { id: rotten, block: 2, at: 8_192 })),
        ((rotten, 0..4_096), None),
        ((absent, 0..1), Some(ReadError::NotFound(absent))),
        ((one, 7..7), None),
        ((one, 0..20_001), Some(ReadError::OutOfRange(one))),
    ];
    let disk = RemoteStore::new(DISKS[0], cluster.agent_link(at, Role::Client), Default::default());
    for (is_old, calls) in [(false, 1), (true, cases.len())] {
        agent.is_old.store(is_old, Ordering::Relaxed);
        // Rotate the cases so that each comes first once.
        for _ in 0..cases.len() {
            cases.rotate_left(1);
            let outcomes = disk.read_many(cases.iter().map(|(read, _)| read.clone()).collect()).await;
            let expected =
                cases.iter().map(|(read, error)| error.clone().map_or_else(|| Ok(content(read)), Err));
            assert!(outcomes.into_iter().map(bytes).eq(expected), "{cases:?}");
            assert_eq!(agent.calls.swap(0, Ordering::Relaxed), calls);
            assert_eq!(agent.refusals.take(), [(Rejection::NoSession, 1)]);
        }
    }
}

#[tokio::test]
async fn many_ranges_are_split_into_calls_that_fit_and_larger_calls_are_refused() {
    let cluster = Cluster::new();
    let (agent, at) = Agent::start(&cluster, Limits::default()).await;
    let (id, link) = (fragment(1, 1), cluster.agent_link(at, Role::Client));
    agent.store(id, MIB).await;
    let disk = RemoteStore::new(DISKS[0], Arc::clone(&link), Default::default());
    let small: Vec<Read> = (0..=RANGES_MAX as u32).map(|at| (id, at * 1_024..at * 1_024 + 100)).collect();
    let large = vec![(id, 0..MIB / 2), (id, MIB / 2..MIB), (id, 1..MIB)];
    for (reads, calls) in [(&small, 2), (&large, 2), (&Vec::new(), 0)] {
        let outcomes = disk.read_many(reads.clone()).await;
        assert!(outcomes.into_iter().map(bytes).eq(reads.iter().map(|read| Ok(content(read)))));
        assert_eq!(agent.calls.swap(0, Ordering::Relaxed), calls);
    }
    let outcomes = disk.read_many(vec![(id, 0..1), (id, 0..u32::MAX), (id, 1..2)]).await;
    assert_eq!(
        outcomes.into_iter().map(Result::err).collect::<Vec<_>>(),
        [None, Some(ReadError::OutOfRange(id)), None]
    );

    for reads in [small, large] {
        let head = ReadCall::new(DISKS[0], &reads[0], &reads[1..]).encode_to_vec();
        let answer = link.call(Message { kind: kind::READ, head, bulk: IoVec::new() }, false).await;
        assert!(matches!(answer, Err(CallError::Refused(Refused { code: RefusedCode::Malformed, .. }))));
    }
}

#[tokio::test]
async fn small_reads_that_wait_together_share_calls_and_fail_alone() {
    let cluster = Cluster::new();
    let (agent, at) = Agent::start(&cluster, Limits::default()).await;
    let (id, rotten) = (fragment(1, 1), 20_u32);
    agent.store(id, MIB).await;
    agent.disks[0].rot(id, rotten as usize * 16_384);
    let disk = RemoteStore::for_client(DISKS[0], cluster.agent_link(at, Role::Client), Default::default());
    // The first seven go at once. The others fill calls of a quarter of all, and of at most eight.
    let cases = [
        (7, 4_096, 1, false, 7),
        (16, 4_096, 1, false, 7 + 3),
        (63, 8_192, 1, false, 7 + 7),
        (31, 4_096, 12, false, 7 + 12),
        (32, 8_193, 1, false, 32),
        (32, 4_096, 1, true, 32),
    ];
    for (count, len, volumes, is_old, calls) in cases {
        agent.is_old.store(is_old, Ordering::Relaxed);
        let read = |number: u32| (id, number * 16_384..number * 16_384 + len);
        let start = |number: u32| {
            budget::with_volume(VolumeId(1 + number % volumes), || disk.read(id, read(number).1))
        };
        let outcomes = futures_util::future::join_all((0..count).map(start)).await;
        for (number, outcome) in (0..).zip(outcomes) {
            match bytes(outcome) {
                Ok(found) => assert!(number != rotten && found == content(&read(number)), "read {number}"),
                Err(error) => {
                    assert!(number == rotten && matches!(error, ReadError::Damaged { .. }), "{error}")
                }
            }
        }
        assert_eq!(agent.calls.swap(0, Ordering::Relaxed), calls, "{count} reads of {len} bytes");
    }

    // Abandoned reads are not sent, and no longer count as in flight.
    drop((0..32).map(|_| disk.read(id, 0..4_096)).collect::<Vec<_>>());
    disk.read(id, 0..4_096).await.expect("a block");
    assert_eq!(agent.calls.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn the_puts_of_a_slow_disk_leave_memory_for_the_other_disks() {
    let cluster = Cluster::new();
    // Six puts fit, and a slow disk gets two.
    let (agent, at) = Agent::start(&cluster, Limits { bytes_of_all: 9 << 20, ..Limits::default() }).await;
    let link = cluster.agent_link(at, Role::Client);
    let [slow, healthy] = DISKS.map(|disk| RemoteStore::new(disk, Arc::clone(&link), Default::default()));
    let put = |disk: &RemoteStore, counter| {
        let (put, data) = put_of(fragment(1, counter), MIB);
        tokio::spawn(disk.put(put, data))
    };
    put(&healthy, 0).await.expect("no panic").expect("stored");
    agent.is_stalled.send_replace(true);
    let mut waiting = vec![put(&slow, 0), put(&slow, 1)];
    until("both have arrived", || agent.disks[0].fragments() == 2).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    waiting.extend((2..10).map(|counter| put(&slow, counter)));
    until("the others are turned away", || agent.busy_answers.load(Ordering::Relaxed) >= 8).await;
    put(&healthy, 1).await.expect("no panic").expect("stored");

    // A caller of release 0.2 would take "busy" for success.
    let (old, bulk) = put_of(fragment(1, 10), MIB);
    let call = Message { kind: kind::PUT, head: PutCall::new(DISKS[0], old).encode_to_vec(), bulk };
    let old = tokio::spawn(link.call(call, false));
    until("it is accepted", || agent.disks[0].fragments() > 2).await;
    agent.is_stalled.send_replace(false);
    for put in waiting {
        put.await.expect("no panic").expect("stored");
    }
    old.await.expect("no panic").expect("answered");
    assert_eq!(agent.disks[0].fragments(), 11);
}

#[tokio::test]
async fn a_slow_disk_is_given_a_limited_number_of_reads_from_all_clients() {
    let cluster = Cluster::new();
    let (agent, at) = Agent::start(&cluster, Limits::default()).await;
    let (small, absent) = (fragment(1, 1), fragment(1, 2));
    agent.store(small, 4_096).await;
    let (given, (is_slow, watched)) = (Arc::new(AtomicUsize::new(0)), watch::channel(true));
    let counted = Arc::clone(&given);
    agent.disks[0].before_reads(move |bytes| -> store::StoreFuture<()> {
        let (is_large, mut is_slow) = (bytes == u64::from(MIB), watched.clone());
        counted.fetch_add(usize::from(is_large), Ordering::Relaxed);
        Box::pin(async move {
            let _ = is_slow.wait_for(|is_slow| !is_slow || !is_large).await;
        })
    });
    let clients = [(); 3]
        .map(|()| RemoteStore::new(DISKS[0], cluster.agent_link(at, Role::Client), Default::default()));
    clients[0].read(small, 0..4_096).await.expect("authorized");
    let reads: Vec<_> =
        (0..90).map(|number| tokio::spawn(clients[number % 3].read(absent, 0..MIB))).collect();
    until("all have arrived", || agent.calls.load(Ordering::Relaxed) > 90).await;
    until("the disk is busy", || given.load(Ordering::Relaxed) >= 32).await;
    clients[0].read(small, 0..4_096).await.expect("a small read passes them");
    assert_eq!(given.load(Ordering::Relaxed), 32);
    is_slow.send_replace(false);
    for read in reads {
        assert_eq!(read.await.expect("no panic").err(), Some(ReadError::NotFound(absent)));
    }
}

/// Forwards connections to `to`, and limits the answers of each to 20 MB/s. Returns its address, and their bytes.
async fn limited(to: SocketAddr) -> (SocketAddr, Arc<Mutex<Vec<usize>>>) {
    let ((listener, at), carried) = (listener().await, Arc::new(Mutex::new(Vec::new())));
    let counts = Arc::clone(&carried);
    tokio::spawn(async move {
        for number in 0.. {
            let (mut calls, mut client) = listener.accept().await.expect("a client").0.into_split();
            let (mut answers, mut agent) = TcpStream::connect(to).await.expect("the agent").into_split();
            tokio::spawn(async move { tokio::io::copy(&mut calls, &mut agent).await });
            let counts = Arc::clone(&counts);
            counts.lock().push(0);
            tokio::spawn(async move {
                let mut buffer = vec![0; 200_000];
                while let Ok(bytes @ 1..) = answers.read(&mut buffer).await {
                    let next = tokio::time::Instant::now() + Duration::from_nanos(50 * bytes as u64);
                    counts.lock()[number] += bytes;
                    if client.write_all(&buffer[..bytes]).await.is_err() {
                        return;
                    }
                    tokio::time::sleep_until(next).await;
                }
            });
        }
    });
    (at, carried)
}

/// With at most a fifth of the bytes on each connection, the agent delivers five times what one connection can.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_delivers_more_than_one_connection_can_carry() {
    let cluster = Cluster::new();
    let (agent, at) = Agent::start(&cluster, Limits::default()).await;
    let id = fragment(1, 1);
    agent.store(id, MIB / 4).await;
    let (at, carried) = limited(at).await;
    let limits = Limits { extra_lanes: ExtraLanes::at_most(8), ..Limits::default() };
    let link = AgentLink::new(at, cluster.credentials(Role::Client, "other"), limits);
    let disk = RemoteStore::new(DISKS[0], link, Default::default());
    for _ in 0..96 {
        let disk = Arc::clone(&disk);
        tokio::spawn(async move { while disk.read(id, 0..MIB / 4).await.is_ok() {} });
    }
    let counts = || carried.lock().clone();
    until("nine connections carry data", || counts().iter().filter(|bytes| **bytes > 200_000).count() == 9)
        .await;
    let (before, began) = (counts(), Instant::now());
    let since = || counts().iter().zip(&before).map(|(now, before)| now - before).collect::<Vec<_>>();
    until("64 MiB more", || since().iter().sum::<usize>() >= 64 << 20).await;
    let (bytes, seconds) = (since(), began.elapsed().as_secs_f64());
    let total: usize = bytes.iter().sum();
    println!("{:.0} MB/s; bytes of each connection: {bytes:?}", total as f64 / 1e6 / seconds);
    assert!(bytes.iter().all(|bytes| bytes * 5 <= total), "{bytes:?}");
    assert_eq!(counts().len(), 10, "one for small calls, one for large calls, and eight more");
}
