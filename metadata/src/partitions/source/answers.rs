//! Answers Peek, Freeze and Changed from a replica in this process, whether or not it leads.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use namespace::Write;
use parking_lot::Mutex;
use remote::{Channel, PartitionCall, ServerCall};
use rpc::{BoxFuture, Refused, RefusedCode};
use tokio::sync::{mpsc, oneshot};

use super::messages::{End, Part, Request, put_row};
use super::{Indexed, Need};
use crate::Replica;

/// A stream that nobody asks for ends after this time, since frozen rows keep their files on the disk.
pub(super) const EXPIRY: Duration = Duration::from_secs(60);

/// A part ends with the row that reaches this size.
const PART_BYTES: usize = 512 << 10;

/// Each stream takes a thread. Five servers may each back up all partitions while the bucket sync reads them.
const STREAMS_MAX: usize = 128;

/// Asks a stream for the part with a number. `None` only keeps it open.
type Ask = Option<(u64, oneshot::Sender<Part>)>;

/// The open streams of one process.
pub(crate) struct Answers {
    streams: Mutex<BTreeMap<u64, mpsc::Sender<Ask>>>,
    pub(super) expiry: Duration,
    pub(super) part_bytes: usize,
}

impl Default for Answers {
    fn default() -> Answers {
        Answers { streams: Mutex::default(), expiry: EXPIRY, part_bytes: PART_BYTES }
    }
}

/// Cuts an answer into parts, on a thread that may block.
struct Output {
    parts: mpsc::Sender<(u64, End, Vec<u8>)>,
    part_bytes: usize,
    index: u64,
    bytes: Vec<u8>,
}

impl Output {
    /// Returns whether the stream is still open.
    fn flush(&mut self, end: End) -> bool {
        self.parts.blocking_send((self.index, end, std::mem::take(&mut self.bytes))).is_ok()
    }

    fn row(&mut self, key: &[u8], write: &Write) -> bool {
        put_row(&mut self.bytes, key, write);
        self.bytes.len() < self.part_bytes || self.flush(End::More)
    }
}

fn busy(why: &str) -> Refused {
    Refused { code: RefusedCode::Busy, why: why.into() }
}

fn malformed() -> Refused {
    Refused { code: RefusedCode::Malformed, why: "the request for rows cannot be decoded".into() }
}

fn unreadable() -> Refused {
    busy("its replica cannot be read")
}

fn ended() -> Refused {
    Refused { code: RefusedCode::Failed, why: "the stream of rows has expired or failed".into() }
}

impl Answers {
    /// `replica` is this process's replica of the call's partition.
    pub(crate) fn answer(
        self: &Arc<Self>,
        replica: Option<Arc<Replica>>,
        call: PartitionCall,
    ) -> BoxFuture<Result<Vec<u8>, Refused>> {
        let answers = Arc::clone(self);
        Box::pin(async move {
            let (Channel::Server { call: kind, .. }, Some(request)) =
                (call.channel, Request::parse(&call.body))
            else {
                return Err(malformed());
            };
            match request {
                Request::Open { need, subject } => {
                    let replica = ready(replica, call.partition, need).await?;
                    Ok(answers.open(replica, kind, &subject).await?.to_bytes())
                }
                Request::Next { stream, number } => {
                    let (reply, part) = oneshot::channel();
                    answers.ask(stream, Some((number, reply))).await?;
                    Ok(part.await.map_err(|_| ended())?.to_bytes())
                }
                Request::Keep { stream } => answers.ask(stream, None).await.map(|()| Vec::new()),
                Request::Close { stream } => {
                    answers.streams.lock().remove(&stream);
                    Ok(Vec::new())
                }
            }
        })
    }

    /// The number of open streams.
    pub(super) fn count(&self) -> usize {
        self.streams.lock().len()
    }

    async fn ask(&self, stream: u64, ask: Ask) -> Result<(), Refused> {
        let asks = self.streams.lock().get(&stream).cloned().ok_or_else(ended)?;
        asks.send(ask).await.map_err(|_| ended())
    }

    async fn open(
        self: &Arc<Self>,
        replica: Arc<Replica>,
        kind: ServerCall,
        subject: &[u8],
    ) -> Result<Part, Refused> {
        let (index, last_change) = (replica.visible(), replica.last_change());
        let first = Part { stream: 0, number: 0, index, last_change, end: End::More, bytes: Vec::new() };
        let read = Arc::clone(&replica);
        match kind {
            ServerCall::Peek => {
                let query = namespace::decode_query(subject).map_err(|_| malformed())?;
                let answer = blocking(move || super::look(&read, &query)).await?.ok_or_else(unreadable)?;
                let (index, bytes) = (replica.visible(), namespace::encode_answer(&answer));
                if bytes.len() <= self.part_bytes {
                    return Ok(Part { index, end: End::Last, bytes, ..first });
                }
                self.begin(&replica, Part { index, ..first }, move |output| {
                    bytes.chunks(output.part_bytes).all(|chunk| {
                        output.bytes = chunk.to_vec();
                        output.flush(End::More)
                    })
                })
            }
            ServerCall::Freeze => {
                let Indexed { index, value: mut rows } =
                    blocking(move || super::freeze(&read)).await?.ok_or_else(unreadable)?;
                self.begin(&replica, Part { index, ..first }, move |output| {
                    rows.all(|row| row.is_ok_and(|(key, value)| output.row(&key, &Write::Put(value))))
                })
            }
            ServerCall::Changed => {
                let cut = u64::from_le_bytes(subject.try_into().map_err(|_| malformed())?);
                let Some(changes) = blocking(move || super::changed_since(&read, cut)).await? else {
                    return Ok(Part { end: End::Unknown, ..first });
                };
                // A part is a batch, which has each key once and in order. So it must not span two of these.
                self.begin(&replica, first, move |output| {
                    changes.visit(&mut |index, batch| {
                        output.index = index;
                        batch.iter().all(|(key, write)| output.row(key, write)) && output.flush(End::More)
                    })
                })
            }
            _ => Err(malformed()),
        }
    }

    /// Opens a stream of what `write` produces. That returns whether it has written everything.
    fn begin(
        self: &Arc<Self>,
        replica: &Replica,
        first: Part,
        write: impl FnOnce(&mut Output) -> bool + Send + 'static,
    ) -> Result<Part, Refused> {
        if self.count() >= STREAMS_MAX {
            return Err(busy("it has too many streams of rows open"));
        }
        // Random, so that a stream from before a restart is unknown.
        let stream = RandomState::new().hash_one(0) | 1;
        let ((asker, mut asks), (sender, mut parts)) = (mpsc::channel::<Ask>(1), mpsc::channel(1));
        self.streams.lock().insert(stream, asker);
        let mut output =
            Output { parts: sender, part_bytes: self.part_bytes, index: first.index, bytes: Vec::new() };
        tokio::task::spawn_blocking(move || write(&mut output) && output.flush(End::Last));
        let (answers, stopped, expiry) = (Arc::clone(self), replica.stopped(), self.expiry);
        let serve = async move {
            let mut next = 1;
            while let Ok(Some(ask)) = tokio::time::timeout(expiry, asks.recv()).await {
                let Some((number, reply)) = ask else { continue };
                let Some((index, end, bytes)) = parts.recv().await.filter(|_| number == next) else { return };
                if reply.send(Part { stream, number, index, last_change: 0, end, bytes }).is_err()
                    || end == End::Last
                {
                    return;
                }
                next += 1;
            }
        };
        tokio::spawn(async move {
            // Dropping `serve` ends the thread, and fails the caller's next request.
            tokio::select! {
                () = serve => {}
                _ = stopped => {}
            }
            answers.streams.lock().remove(&stream);
        });
        Ok(Part { stream, ..first })
    }
}

async fn ready(replica: Option<Arc<Replica>>, partition: u8, need: Need) -> Result<Arc<Replica>, Refused> {
    let is_filled = |replica: &Arc<Replica>| replica.partitions().is_some_and(|row| row.own == partition);
    let replica = replica.filter(is_filled).ok_or_else(|| busy("it has no working replica"))?;
    match need.is_met_by(&replica).await {
        true => Ok(replica),
        false if need.is_led && !replica.has_leader() => Err(busy("its replica has no leader")),
        false => Err(busy("its replica is not up to date")),
    }
}

async fn blocking<T: Send + 'static>(read: impl FnOnce() -> T + Send + 'static) -> Result<T, Refused> {
    tokio::task::spawn_blocking(read).await.map_err(|_| unreadable())
}
