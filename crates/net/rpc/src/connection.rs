//! A connection of a server: reads calls while there is memory for them (backpressure), and writes the answers.

use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use identity::{Credentials, Name, volumes_of};
use request_id::RequestId;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_rustls::server::TlsStream;

use crate::answer_room::{self, AnswerRoom};
use crate::call_log::CallLog;
use crate::fabric::Fabric;
use crate::frame::{LEVEL_2, SHORT_HEAD_MAX, What, code_to_wire};
use crate::limits::Limits;
use crate::liveness::{Liveness, Pings};
use crate::message::{Message, Refused, RefusedCode, SMALL_MAX, Serve};
use crate::rejected::Rejection;
use crate::room::{Held, Room};
use crate::socket::Socket;
use crate::transports::{self, Accepted, Transport};
use crate::upgrade::server::{self, Offers, Requests};
use crate::wire::{Broken, Reader, Writer};

/// At most this many small responses are sent ahead of a waiting large response.
const SMALL_IN_A_ROW: u32 = 16;

/// State that a server's connections share.
pub(crate) struct Shared {
    pub limits: Limits,
    pub what: Arc<dyn Serve>,
    /// The memory budget for the messages of all connections.
    pub room: Room,
    pub who: Arc<Credentials>,
    pub fabric: Arc<dyn Fabric>,
}

/// What the calls of one connection need.
pub(crate) struct Caller {
    pub shared: Arc<Shared>,
    what: Arc<dyn Serve>,
    peer: Arc<Name>,
    pub room: Room,
    small: mpsc::Sender<Outgoing>,
    large: mpsc::Sender<Outgoing>,
}

/// A response waiting to be written, with the resources that its call holds until then.
struct Outgoing {
    what: What,
    call: u64,
    message: Message,
    bytes: usize,
    _held: AnswerRoom,
    _place: OwnedSemaphorePermit,
}

impl Outgoing {
    fn is_small(&self) -> bool {
        self.bytes <= SMALL_MAX
    }
}

/// A peer, and what serves it over both transports.
#[derive(Clone)]
pub(crate) struct Session {
    pub shared: Arc<Shared>,
    pub what: Arc<dyn Serve>,
    pub peer: Arc<Name>,
}

/// Serves a peer until its TCP connection breaks, which also ends its RDMA connection.
pub(crate) async fn run(stream: TlsStream<Socket>, peer: Arc<Name>, shared: Arc<Shared>) -> Broken {
    let volumes = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first()).map(volumes_of);
    let what =
        shared.what.begins(&peer, volumes.unwrap_or_default()).unwrap_or_else(|| Arc::clone(&shared.what));
    let session = Session { shared, what, peer };
    let local = stream.get_ref().0.get_ref().local_addr().ok().map(|at| at.ip().to_canonical());
    let (control, upgrades) = server::start(session.clone(), local);
    tokio::select! {
        biased;
        why = serve(stream, session, Some(control)) => why,
        never = upgrades => match never {},
    }
}

/// Serves the calls of one transport. Only TCP has `control`.
///
/// Each transport has its own limit of calls: after a fallback, the calls that are sent again must not wait for their
/// first attempts.
pub(crate) async fn serve<S: AsyncRead + AsyncWrite>(
    stream: S,
    Session { shared, what, peer }: Session,
    control: Option<(Requests, Offers)>,
) -> Broken {
    let _accepted = Accepted::new(Transport::with_control(control.is_some()));
    let (requests, offers) = control.unzip();
    let (from, to) = tokio::io::split(stream);
    let pulse = Liveness::default();
    pulse.beat();
    let Limits { calls, bytes, silence, .. } = shared.limits;
    let ping_every = shared.limits.ping_every();
    let calls = calls.clamp(1, Semaphore::MAX_PERMITS);
    // Sending to these queues never blocks: they have one slot for each call in flight.
    let (small, small_answers) = mpsc::channel(calls);
    let (large, large_answers) = mpsc::channel(calls);
    let caller = Arc::new(Caller { shared, what, peer, room: Room::new(bytes), small, large });
    let places = Arc::new(Semaphore::new(calls));
    let in_flight = || calls - places.available_permits();
    // Canceling any branch is safe, because the whole connection ends with the first one to finish.
    let Err(why) = tokio::select! {
        end = take_calls(Reader::new(from, &pulse, silence), &pulse, caller, &places, requests) => end,
        end = answer(Writer::new(to), small_answers, large_answers, in_flight, ping_every, offers) => end,
        () = pulse.stops(silence) => Err(Broken::Silent),
    };
    why
}

async fn take_calls<R: AsyncRead + Unpin>(
    mut reader: Reader<'_, R>,
    pulse: &Liveness,
    caller: Arc<Caller>,
    places: &Arc<Semaphore>,
    requests: Option<Requests>,
) -> Result<Infallible, Broken> {
    let transport = Transport::with_control(requests.is_some());
    let is_old = reader.hello().await? & LEVEL_2 == 0;
    loop {
        let begun = reader.begin().await?;
        let header = begun.header;
        if let Some(requests) = requests.as_ref().filter(|_| header.what == What::RdmaRequest) {
            requests.send_replace((header.call, reader.finish(begun).await?.kind));
            continue;
        }
        if header.what != What::Call {
            return Err(Broken::Unexpected);
        }
        let request_id = begun.request_id.unwrap_or_else(RequestId::generate);
        let log = CallLog { request_id, kind: header.kind, began: Instant::now() };
        // Backpressure: an overloaded server stops reading here. It cannot hear pings meanwhile, so the keepalive
        // timeout is paused.
        pulse.pause();
        let place = places.clone().acquire_owned().await.map_err(|_| Broken::Closed)?;
        let held = caller.hold(header.head + header.bulk).await;
        pulse.beat();
        let message = reader.finish(begun).await?;
        transports::count(transport, 0, header.head + header.bulk);
        tokio::spawn(caller.clone().call(header.call, log, message, is_old, held, place));
    }
}

impl Caller {
    /// Reserves memory for a message in both the connection's budget and the server's.
    async fn hold(&self, bytes: usize) -> [Held; 2] {
        [self.room.take(bytes).await, self.shared.room.take(bytes).await]
    }

    /// Executes a call, and queues its response if the connection is still open.
    async fn call(
        self: Arc<Self>,
        call: u64,
        log: CallLog,
        message: Message,
        is_old: bool,
        held: [Held; 2],
        place: OwnedSemaphorePermit,
    ) {
        let handling = log.request_id.during(|| match is_old {
            true => self.what.call_from_old_release(&self.peer, message),
            false => self.what.call(&self.peer, message),
        });
        let (answer, reserved) =
            answer_room::handle(Arc::clone(&self), held, log.request_id.scope(handling)).await;
        log.served(&self.peer, &answer);
        if let Some(why) = answer.as_ref().err().and_then(|refused| Rejection::of_call(refused.code)) {
            self.what.rejected(why);
        }
        let checked = answer.and_then(|message| match message.lengths() {
            Ok((head, bulk)) => Ok((message, head + bulk)),
            Err(why) => {
                Err(Refused { code: RefusedCode::Failed, why: format!("cannot send the response: {why}") })
            }
        });
        let (what, message, bytes) = match checked {
            Ok((message, bytes)) => (What::Answer, message, bytes),
            Err(refused) => {
                let message = refusal(refused);
                let bytes = message.head.len();
                (What::Refused, message, bytes)
            }
        };
        let to = if bytes <= SMALL_MAX { &self.small } else { &self.large };
        if !to.is_closed() {
            let held = match reserved {
                Some(reserved) => reserved,
                None => {
                    let [of_connection, of_all] = self.hold(bytes).await;
                    (Some(of_connection), of_all)
                }
            };
            let _ = to.send(Outgoing { what, call, message, bytes, _held: held, _place: place }).await;
        }
    }
}

fn refusal(Refused { code, mut why }: Refused) -> Message {
    why.truncate(why.floor_char_boundary(SHORT_HEAD_MAX));
    Message { kind: code_to_wire(code), head: why.into_bytes(), bulk: Vec::new() }
}

async fn answer<W: AsyncWrite + Unpin>(
    mut writer: Writer<W>,
    mut small: mpsc::Receiver<Outgoing>,
    mut large: mpsc::Receiver<Outgoing>,
    calls_in_flight: impl Fn() -> usize,
    ping_every: Duration,
    mut offers: Option<Offers>,
) -> Result<Infallible, Broken> {
    let transport = Transport::with_control(offers.is_some());
    let mut pings = Pings::new(ping_every);
    let mut in_a_row = 0;
    writer.hello().await?;
    loop {
        if small.is_empty() && large.is_empty() {
            if writer.waits_for_more(calls_in_flight()).await {
                continue;
            }
            writer.flush().await?;
        }
        // The senders live as long as the reading half, so there is always something to wait for.
        let next = poll_fn(|cx| {
            let order = match in_a_row < SMALL_IN_A_ROW {
                true => [&mut small, &mut large],
                false => [&mut large, &mut small],
            };
            for answers in order {
                if let Poll::Ready(Some(answer)) = answers.poll_recv(cx) {
                    return Poll::Ready(answer);
                }
            }
            Poll::Pending
        });
        let answer = tokio::select! {
            biased;
            () = pings.due() => {
                writer.ping().await?;
                continue;
            }
            Some((number, offer)) = async { offers.as_mut()?.recv().await } => {
                writer.message(What::RdmaOffer, number, None, &offer).await?;
                continue;
            }
            answer = next => answer,
        };
        in_a_row = if answer.is_small() { in_a_row + 1 } else { 0 };
        transports::count(transport, answer.bytes, 0);
        writer.push(answer.what, answer.call, None, &answer.message).await?;
        pings.postpone();
    }
}
