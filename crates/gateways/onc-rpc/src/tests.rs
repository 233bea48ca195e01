mod hung;

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use test_support::settings::seed;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::{Notify, Semaphore};

use crate::record::{self, Mark, Progress};
use crate::xdr::{Encoder, fuzz};
use crate::{
    Admission, AuthSys, Call, Client, ClientError, Header, Limits, PAYLOAD_MAX, Peer, Program, RECORD_MAX,
    Refusal, Rejection, ReplyFuture, Server,
};

const PROGRAM: u32 = 77;
const VERSION: u32 = 3;
const ECHO: u32 = 1;
/// Like `ECHO`, but waits for a permit first.
const WAIT: u32 = 2;
/// Returns the largest payload.
const READ: u32 = 3;
const WAIT_AND_READ: u32 = 4;

struct Echo {
    allows_network: bool,
    allows_port: bool,
    authenticates: bool,
    permits: Semaphore,
    waiting: AtomicUsize,
    /// The reads that have asked for memory, and those that have got it.
    reads_asked: AtomicUsize,
    reads: AtomicUsize,
    refusals: Mutex<Vec<Refusal>>,
}

fn echo() -> Echo {
    Echo {
        allows_network: true,
        allows_port: true,
        authenticates: false,
        permits: Semaphore::new(0),
        waiting: AtomicUsize::new(0),
        reads_asked: AtomicUsize::new(0),
        reads: AtomicUsize::new(0),
        refusals: Mutex::default(),
    }
}

impl Program for Echo {
    fn id(&self) -> (u32, u32) {
        (PROGRAM, VERSION)
    }

    fn reply_max(&self, call: &Call) -> usize {
        call.size()
    }

    fn authenticates_calls(&self) -> bool {
        self.authenticates
    }

    fn call<'a>(&'a self, call: &'a Call) -> ReplyFuture<'a> {
        Box::pin(async move {
            if matches!(call.header.procedure, WAIT | WAIT_AND_READ) {
                self.waiting.fetch_add(1, SeqCst);
                self.permits.acquire().await.unwrap().forget();
            }
            if matches!(call.header.procedure, READ | WAIT_AND_READ) {
                self.reads_asked.fetch_add(1, SeqCst);
                call.reserve_reply(PAYLOAD_MAX + crate::xdr::UNIT).await;
                self.reads.fetch_add(1, SeqCst);
                return Ok(Encoder::new().attach(vec![0; PAYLOAD_MAX]).clone());
            }
            Ok(data(call.args().opaque(PAYLOAD_MAX)?))
        })
    }
}

impl Admission for Echo {
    fn allows(&self, _: IpAddr) -> bool {
        self.allows_network
    }

    fn allows_unprivileged_ports(&self) -> bool {
        self.allows_port
    }

    fn connected(&self) -> Box<dyn Send> {
        Box::new(())
    }

    fn refused(&self, refusal: Refusal) {
        self.refusals.lock().push(refusal);
    }
}

struct Rig {
    echo: Arc<Echo>,
    server: Arc<Server>,
    address: SocketAddr,
    stop: Arc<Notify>,
    _runtime: Runtime,
}

impl Rig {
    fn start(echo: Echo, limits: Limits) -> Rig {
        let (runtime, echo) = (Runtime::new().unwrap(), Arc::new(echo));
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let address = listener.local_addr().unwrap();
        let stop = Arc::new(Notify::new());
        let server = Server::new(vec![echo.clone()], echo.clone(), limits);
        runtime.spawn(server.clone().serve(listener, stop.clone().notified_owned()));
        Rig { echo, server, address, stop, _runtime: runtime }
    }

    fn client(&self) -> Client {
        Client::connect(self.address, PROGRAM, VERSION).unwrap()
    }

    /// Checks that this many calls start, and that no more do while another client is served.
    fn expect_waiting(&self, calls: usize) {
        until(|| self.echo.waiting.load(SeqCst) >= calls);
        let mut other = self.client();
        (0..50).for_each(|_| drop(other.call(ECHO, &data(b"small")).unwrap()));
        assert_eq!(self.echo.waiting.load(SeqCst), calls);
    }
}

fn until(condition: impl Fn() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < Duration::from_secs(60), "the condition never held");
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn data(bytes: &[u8]) -> Encoder {
    Encoder::new().attach(bytes.to_vec()).clone()
}

fn rejection<T>(outcome: Result<T, ClientError>) -> Option<Rejection> {
    outcome.err().map(|error| match error {
        ClientError::Rejected(rejection) => rejection,
        other => panic!("{other}"),
    })
}

fn is_closed(client: &mut Client) -> bool {
    let closed = [ErrorKind::UnexpectedEof, ErrorKind::ConnectionReset];
    matches!(client.receive(), Err(ClientError::Io(error)) if closed.contains(&error.kind()))
}

fn echo_call() -> Vec<u8> {
    let auth = Some(AuthSys { uid: 1, gid: 2, groups: vec![3, 4] });
    Header { xid: 9, program: PROGRAM, version: VERSION, procedure: ECHO, auth }
        .encode()
        .opaque(b"hello")
        .to_vec()
}

#[test]
fn a_large_call_overtakes_a_slow_one() {
    let rig = Rig::start(echo(), Limits::default());
    let (mut client, large) = (rig.client(), data(&vec![7; PAYLOAD_MAX - 1]));
    let slow = client.send(WAIT, &data(b"")).unwrap();
    assert!(client.call(ECHO, &large).unwrap() == large.to_vec());
    rig.echo.permits.add_permits(1);
    assert_eq!(client.receive().unwrap().0, slow);
}

#[test]
fn fragments_are_joined() {
    let rig = Rig::start(echo(), Limits::default());
    let mut client = rig.client();
    echo_call().into_iter().for_each(|byte| client.send_raw(&[0, 0, 0, 1, byte]).unwrap());
    client.send_raw(&[0x80, 0, 0, 0]).unwrap();
    assert_eq!(client.receive().unwrap(), (9, data(b"hello").to_vec()));
}

#[test]
fn a_wrong_field_is_rejected_and_the_connection_stays_open() {
    let rig = Rig::start(echo(), Limits::default());
    let mut client = rig.client();
    for (word, expected) in [
        (2, Rejection::RpcVersion),
        (3, Rejection::UnknownProgram),
        (4, Rejection::UnknownVersion { low: VERSION, high: VERSION }),
        (6, Rejection::BadCredentials),
        (12, Rejection::BadCredentials),
        (17, Rejection::GarbageArgs),
    ] {
        let mut call = echo_call();
        call[word * crate::xdr::UNIT] = 0xff;
        client.send_raw(&record::frame(Encoder::new().fixed(&call).clone()).to_vec()).unwrap();
        assert_eq!(rejection(client.receive()), Some(expected), "word {word}");
    }
}

#[test]
fn oversized_records_and_other_protocols_close_the_connection() {
    let rig = Rig::start(echo(), Limits::default());
    let in_fragments = data(&vec![0; PAYLOAD_MAX]).length(PAYLOAD_MAX).to_vec();
    for bytes in [&[0xff; 4][..], &[0x80, 0, 0, 0], b"GET / HTTP/1.1\r\n", &in_fragments] {
        let mut client = rig.client();
        client.send_raw(bytes).unwrap();
        assert!(is_closed(&mut client));
        assert_eq!(rig.echo.refusals.lock().pop(), Some(Refusal::Malformed));
    }
}

#[test]
fn stalled_and_idle_connections_are_closed() {
    let short = Duration::from_millis(20);
    let rig = Rig::start(echo(), Limits { transfer_timeout: short, ..Limits::default() });
    let mut stalled = rig.client();
    stalled.send_raw(&[0x80, 1, 0, 0, 1]).unwrap();
    assert!(is_closed(&mut stalled));
    let rig = Rig::start(echo(), Limits { idle_timeout: short, ..Limits::default() });
    assert!(is_closed(&mut rig.client()));
}

#[test]
fn other_networks_and_ports_reach_only_programs_that_authenticate() {
    for (allows_network, refusal) in [(false, Refusal::Network), (true, Refusal::Port)] {
        let strict = || Echo { allows_network, allows_port: !allows_network, ..echo() };
        let rig = Rig::start(strict(), Limits::default());
        assert_eq!(rejection(rig.client().call(ECHO, &data(b""))), Some(Rejection::Denied));
        assert_eq!(*rig.echo.refusals.lock(), [refusal]);
        let rig = Rig::start(Echo { authenticates: true, ..strict() }, Limits::default());
        assert_eq!(rejection(rig.client().call(ECHO, &data(b""))), None);
    }
}

#[test]
fn calls_wait_for_their_turn_and_for_memory_without_blocking_small_calls_of_others() {
    let few_calls = Limits { calls_per_connection: 2, shared_calls: 0, ..Limits::default() };
    let little_memory = Limits { memory: 2 * RECORD_MAX, ..Limits::default() };
    for limits in [few_calls, little_memory] {
        let rig = Rig::start(echo(), limits);
        let mut client = rig.client();
        for size in [PAYLOAD_MAX, PAYLOAD_MAX, 20 << 10] {
            client.send(WAIT, &data(&vec![0; size])).unwrap();
        }
        rig.expect_waiting(2);
        rig.echo.permits.add_permits(3);
        (0..3).for_each(|_| drop(client.receive().unwrap()));
    }
}

#[test]
fn a_closed_connection_counts_until_its_calls_have_ended() {
    let rig = Rig::start(echo(), Limits { connections: 1, ..Limits::default() });
    rig.client().send(WAIT, &data(b"")).unwrap();
    until(|| rig.echo.waiting.load(SeqCst) == 1);
    assert!(is_closed(&mut rig.client()));
    rig.echo.permits.add_permits(1);
    until(|| rig.client().call(ECHO, &data(b"")).is_ok());
}

#[test]
fn a_stop_answers_the_running_calls_and_starts_no_others() {
    let rig = Rig::start(echo(), Limits { calls_per_connection: 1, shared_calls: 0, ..Limits::default() });
    let (mut busy, mut idle) = (rig.client(), rig.client());
    let running = busy.send(WAIT, &data(b"")).unwrap();
    busy.send(ECHO, &data(&[0; 20_000])).unwrap();
    rig.expect_waiting(1);
    rig.stop.notify_one();
    assert!(is_closed(&mut idle));
    rig.echo.permits.add_permits(1);
    assert_eq!(busy.receive().unwrap().0, running);
    assert!(is_closed(&mut busy));
}

#[tokio::test]
async fn fuzzed_records_are_parsed_or_rejected() {
    let valid = record::frame(Encoder::new().fixed(&echo_call()).clone()).to_vec();
    let peer = Peer { address: ([127, 0, 0, 1], 1).into(), connection: 1 };
    let mut parsed = 0;
    for stream in fuzz::mutations(&valid, seed()).take(50_000) {
        let Some((mark, mut rest)) = stream.split_first_chunk() else { continue };
        let mark = Mark(u32::from_be_bytes(*mark));
        let Ok(record) = record::read(&mut rest, mark, mark.record_max(), &Progress::default()).await else {
            continue;
        };
        assert!(record.capacity() <= mark.record_max(), "{stream:?}");
        parsed += usize::from(Call::parse(record, peer).is_ok());
    }
    assert!((5_000..45_000).contains(&parsed), "{parsed} were parsed");
}
