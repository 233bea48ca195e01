//! One client's connection: reads calls, runs them concurrently, and writes the replies as they become ready.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::time::{sleep, timeout};

use crate::limits::SMALL;
use crate::limits::pool::{Account, Memory, Place, Places, Reservation};
use crate::message::{self, Call, Peer, Rejection};
use crate::program::{self, NULL};
use crate::record::{self, Mark, Progress};
use crate::server::{Refusal, Server};
use crate::xdr::Encoder;

/// Only root can bind a port below this one.
const FIRST_UNPRIVILEGED_PORT: u16 = 1024;

/// How long a peer outside the allowed networks may take for each step of a call.
const OUTSIDER_TIMEOUT: Duration = Duration::from_secs(10);

/// The largest call of such a peer, in bytes.
const OUTSIDER_RECORD_MAX: usize = 64 << 10;

/// How long a stopping server waits for a client to close its side.
const LINGER: Duration = Duration::from_secs(1);

/// A reply, and what its call holds until the reply is sent.
type Reply = (Encoder, Reservation, Place);

/// Returns when the connection is closed and all of its calls have ended.
pub(crate) async fn serve(server: &Arc<Server>, mut stream: TcpStream, peer: Peer) {
    // The places of the calls bound this queue.
    let (sender, mut replies) = mpsc::unbounded_channel();
    let ended = async {
        stream.set_nodelay(true)?;
        let (input, output) = stream.split();
        let reading = server.until_stop(read_calls(server, input, peer, sender));
        tokio::try_join!(reading, write_replies(server, output, &mut replies))?;
        // Closing a socket with unread input would reset it, and discard the last replies.
        stream.shutdown().await?;
        timeout(LINGER, tokio::io::copy(&mut stream, &mut tokio::io::sink())).await?
    };
    match ended.await {
        Err(error) if error.kind() == ErrorKind::InvalidData => server.note_refusal(peer, Refusal::Malformed),
        Err(error) => tracing::debug!(client = %peer.address, %error, "a connection ended"),
        Ok(_) => {}
    }
    drop(stream);
    // The connection counts until here. Otherwise a client could start any number of calls by reconnecting.
    while replies.recv().await.is_some() {}
}

/// Serves a peer outside the allowed networks until a call is rejected, without using the memory of the clients.
///
/// The rejection is sent because mount(8) would retry for minutes if the connection were just closed.
pub(crate) async fn serve_outsider(server: &Server, mut stream: TcpStream, peer: Peer) -> io::Result<()> {
    let progress = &Progress::default();
    loop {
        let mark = Mark(timeout(OUTSIDER_TIMEOUT, stream.read_u32()).await??);
        let record =
            timeout(OUTSIDER_TIMEOUT, record::read(&mut stream, mark, OUTSIDER_RECORD_MAX, progress))
                .await??;
        let xid = xid_of(&record)?;
        let outcome = run_for_outsider(server, record, peer).await;
        let is_rejected = outcome.is_err();
        timeout(OUTSIDER_TIMEOUT, record::write(&mut stream, message::encode_reply(xid, outcome), progress))
            .await??;
        if is_rejected {
            return Ok(());
        }
    }
}

async fn run_for_outsider(server: &Server, record: Vec<u8>, peer: Peer) -> Result<Encoder, Rejection> {
    let call = Call::parse(record, peer)?;
    match program::find(&server.programs, &call.header) {
        Ok(program) if program.authenticates_calls() && call.header.procedure != NULL => {
            program.call(&call).await
        }
        _ => {
            server.note_refusal(peer, Refusal::Network);
            Err(Rejection::Denied)
        }
    }
}

async fn read_calls(
    server: &Arc<Server>,
    input: ReadHalf<'_>,
    peer: Peer,
    replies: UnboundedSender<Reply>,
) -> io::Result<()> {
    let (mut input, progress) = (BufReader::new(input), Progress::default());
    let places = Places::new(&server.limits, &server.shared_calls);
    let (call_account, reply_account) =
        (server.call_memory.account(), Arc::new(server.reply_memory.account()));
    loop {
        let place = places.take().await;
        let mark = Mark(timeout(server.limits.idle_timeout, input.read_u32()).await??);
        let size = mark.record_max();
        let memory = call_account.reserve(size).await;
        let reading = record::read(&mut input, mark, size, &progress);
        let record = transfer(server, &server.call_memory, &progress, reading).await?;
        let (xid, server) = (xid_of(&record)?, server.clone());
        let (replies, reply_account) = (replies.clone(), reply_account.clone());
        start(async move {
            let (outcome, reply_memory) = match run(&server, record, peer, reply_account).await {
                Ok((results, reply_memory)) => (Ok(results), reply_memory),
                Err(rejection) => (Err(rejection), None),
            };
            drop(memory);
            // This fails only if the server was dropped.
            let _ = replies.send((message::encode_reply(xid, outcome), reply_memory, place));
        });
    }
}

/// Reads or writes one message. It fails if that takes too long, or stalls while `memory` is short. The client then reconnects,
/// and sends its calls again.
async fn transfer<T>(
    server: &Server,
    memory: &Memory,
    progress: &Progress,
    io: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let stalled = async {
        loop {
            sleep(server.limits.stall_timeout).await;
            if !progress.take() && memory.is_short() {
                return io::Error::new(
                    ErrorKind::TimedOut,
                    "the client has stalled, and its memory is needed",
                );
            }
        }
    };
    tokio::select! {
        biased;
        outcome = timeout(server.limits.transfer_timeout, io) => outcome?,
        error = stalled => Err(error),
    }
}

/// Runs a call until it has to wait, and only then gives it a task. Calls thus start in the order of their arrival,
/// which lets the filesystem recognize sequential reads and writes.
fn start(call: impl Future<Output = ()> + Send + 'static) {
    let mut call = Box::pin(call);
    if call.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
        tokio::spawn(call);
    }
}

fn xid_of(record: &[u8]) -> io::Result<u32> {
    message::xid_of_call(record)
        .ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "a message is not an RPC call"))
}

async fn run(
    server: &Server,
    record: Vec<u8>,
    peer: Peer,
    reply_account: Arc<Account>,
) -> Result<(Encoder, Reservation), Rejection> {
    let mut call = Call::parse(record, peer)?;
    call.reply_account = Some(reply_account);
    let program = program::find(&server.programs, &call.header)?;
    // Before the check of the port, because mount(8) probes from any port.
    if call.header.procedure == NULL {
        return Ok((Encoder::new(), None));
    }
    let is_privileged = peer.address.port() < FIRST_UNPRIVILEGED_PORT;
    let ignores_port = program.authenticates_calls() || program.allows_any_port(&call);
    if !(is_privileged || ignores_port || server.admission.allows_unprivileged_ports()) {
        server.note_refusal(peer, Refusal::Port);
        return Err(Rejection::Denied);
    }
    call.reserve_reply(program.reply_max(&call)).await;
    let results = program.call(&call).await?;
    let needed = call.into_reply_memory().filter(|_| results.len() > SMALL);
    Ok((results, needed))
}

async fn write_replies(
    server: &Server,
    mut output: WriteHalf<'_>,
    replies: &mut UnboundedReceiver<Reply>,
) -> io::Result<()> {
    let progress = Progress::default();
    while let Some((message, _memory, _place)) = replies.recv().await {
        transfer(server, &server.reply_memory, &progress, record::write(&mut output, message, &progress))
            .await?;
    }
    Ok(())
}
