//! One client's connection: reads calls, runs them concurrently, and writes the replies as they become ready.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::time::timeout;
use xdr::Encoder;

use crate::limits::{Reservation, SMALL};
use crate::message::{self, Call, Peer, Rejection};
use crate::program::{self, NULL};
use crate::record::{self, Mark};
use crate::server::{Refusal, Server};

/// Only root can bind a port below this one.
const FIRST_UNPRIVILEGED_PORT: u16 = 1024;

/// How long a peer outside the allowed networks may take for each step of a call.
const OUTSIDER_TIMEOUT: Duration = Duration::from_secs(10);

/// The largest call of such a peer, in bytes.
const OUTSIDER_RECORD_MAX: usize = 64 << 10;

/// How long a stopping server waits for a client to close its side.
const LINGER: Duration = Duration::from_secs(1);

type Reply = (Encoder, Reservation);

/// Returns when the connection is closed and all of its calls have ended.
pub(crate) async fn serve(server: &Arc<Server>, mut stream: TcpStream, peer: Peer) {
    // A call reserves its place in this queue before it is read, which limits the calls in flight.
    let (sender, mut replies) = mpsc::channel(server.limits.calls_per_connection);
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
    loop {
        let mark = Mark(timeout(OUTSIDER_TIMEOUT, stream.read_u32()).await??);
        let record =
            timeout(OUTSIDER_TIMEOUT, record::read(&mut stream, mark, OUTSIDER_RECORD_MAX)).await??;
        let xid = xid_of(&record)?;
        let outcome = run_for_outsider(server, record, peer).await;
        let is_rejected = outcome.is_err();
        timeout(OUTSIDER_TIMEOUT, record::write(&mut stream, message::encode_reply(xid, outcome))).await??;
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
    replies: Sender<Reply>,
) -> io::Result<()> {
    let mut input = BufReader::new(input);
    while let Ok(place) = replies.clone().reserve_owned().await {
        let mark = Mark(timeout(server.limits.idle_timeout, input.read_u32()).await??);
        let size = mark.record_max();
        let memory = server.call_memory.reserve(size).await;
        let record = timeout(server.limits.transfer_timeout, record::read(&mut input, mark, size)).await??;
        let (xid, server) = (xid_of(&record)?, server.clone());
        start(async move {
            let (outcome, reply_memory) = match run(&server, record, peer).await {
                Ok((results, reply_memory)) => (Ok(results), reply_memory),
                Err(rejection) => (Err(rejection), None),
            };
            drop(memory);
            place.send((message::encode_reply(xid, outcome), reply_memory));
        });
    }
    Ok(())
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

async fn run(server: &Server, record: Vec<u8>, peer: Peer) -> Result<Reply, Rejection> {
    let call = Call::parse(record, peer)?;
    let program = program::find(&server.programs, &call.header)?;
    // Before the check of the port, because mount(8) probes from any port.
    if call.header.procedure == NULL {
        return Ok((Encoder::new(), None));
    }
    let is_privileged = peer.address.port() < FIRST_UNPRIVILEGED_PORT;
    if !(is_privileged || server.admission.allows_unprivileged_ports() || program.authenticates_calls()) {
        server.note_refusal(peer, Refusal::Port);
        return Err(Rejection::Denied);
    }
    let reserved = server.reply_memory.reserve(program.reply_max(&call)).await;
    let results = program.call(&call).await?;
    let needed = reserved.filter(|_| results.len() > SMALL);
    Ok((results, needed))
}

async fn write_replies(
    server: &Server,
    mut output: WriteHalf<'_>,
    replies: &mut Receiver<Reply>,
) -> io::Result<()> {
    while let Some((message, _memory)) = replies.recv().await {
        timeout(server.limits.transfer_timeout, record::write(&mut output, message)).await??;
    }
    Ok(())
}
