//! The calls by which the main leader has the leader of a partition copy data for repacking. Only descriptions cross this
//! connection; the data goes from the agents to that leader and back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use identity::Credentials;
use namespace::wire::{Reader, Wire};
use namespace::{Candidate, Moved};
use parking_lot::Mutex;
use placement::{CandidateRead, CandidatesRead, CarrierWrite, Copier, HeldFrames, Remains, Written};
use prost::Message;
use rpc::{BoxFuture, Limits, Refused, RefusedCode};
use store::{STORED_MAX, Source, StoreFuture};
use types::{Epoch, FragmentKind, SHARDS_MAX};

use crate::messages::{Malformed, decode};
use crate::others::PeerAgents;
use crate::recode::SourceHead;

/// Frames for which no write has come by then are freed.
const HELD_FOR: Duration = Duration::from_secs(60);

/// The most links to agents. One step can involve far more agents than a rebuild does at a time.
const AGENTS_MAX: usize = 128;

/// A read, or with a ticket a write.
#[derive(Clone, PartialEq, Message)]
struct CopyCall {
    #[prost(message, repeated, tag = "1")]
    reads: Vec<ReadHead>,
    #[prost(fixed64, optional, tag = "2")]
    ticket: Option<u64>,
    #[prost(message, repeated, tag = "3")]
    writes: Vec<WriteHead>,
}

#[derive(Clone, PartialEq, Message)]
struct ReadHead {
    /// In the encoding of the metadata protocol.
    #[prost(bytes = "vec", tag = "1")]
    candidate: Vec<u8>,
    #[prost(message, repeated, tag = "2")]
    sources: Vec<SourceHead>,
}

#[derive(Clone, PartialEq, Message)]
struct WriteHead {
    #[prost(uint32, repeated, tag = "1")]
    parts: Vec<u32>,
    #[prost(uint32, tag = "2")]
    epoch: u32,
    #[prost(message, repeated, tag = "3")]
    targets: Vec<SourceHead>,
}

#[derive(Clone, PartialEq, Message)]
struct CopyDone {
    #[prost(message, repeated, tag = "1")]
    remains: Vec<RemainsHead>,
    /// Names the frames of this read. A read that is sent again gets another one.
    #[prost(fixed64, tag = "2")]
    ticket: u64,
    #[prost(message, repeated, tag = "3")]
    written: Vec<WrittenHead>,
}

#[derive(Clone, PartialEq, Message)]
struct RemainsHead {
    /// Absent if the candidate could not be read.
    #[prost(uint32, optional, tag = "1")]
    len: Option<u32>,
    /// In the encoding of the metadata protocol.
    #[prost(bytes = "vec", tag = "2")]
    members: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct WrittenHead {
    /// Absent if the carrier was not stored.
    #[prost(fixed32, optional, tag = "1")]
    content_crc: Option<u32>,
    #[prost(bool, tag = "2")]
    lacks_space: bool,
}

fn encoded(value: &impl Wire) -> Vec<u8> {
    let mut bytes = Vec::new();
    value.write(&mut bytes);
    bytes
}

/// `None` if other nodes cannot reach one of them.
fn heads(sources: &[Source]) -> Option<Vec<SourceHead>> {
    sources.iter().map(SourceHead::new).collect()
}

impl RemainsHead {
    fn new(remains: Option<Remains>) -> RemainsHead {
        remains.map_or_else(RemainsHead::default, |remains| RemainsHead {
            len: Some(remains.len),
            members: encoded(&remains.members),
        })
    }

    fn read(&self) -> Option<Remains> {
        let members: Vec<Moved> = Reader::new(&self.members).whole().ok()?;
        Some(Remains { len: self.len?, members })
    }
}

impl WrittenHead {
    fn new(written: Written) -> WrittenHead {
        let content_crc = if let Written::Stored(crc) = written { Some(crc) } else { None };
        WrittenHead { content_crc, lacks_space: written == Written::NoSpace }
    }

    fn read(&self) -> Written {
        match self.content_crc {
            Some(crc) => Written::Stored(crc),
            None if self.lacks_space => Written::NoSpace,
            None => Written::Failed,
        }
    }
}

type Ask = Arc<dyn Fn(Vec<u8>) -> BoxFuture<Option<Vec<u8>>> + Send + Sync>;

/// The client of a [`CopyServer`].
pub struct RemoteCopier {
    address: String,
    ask: Ask,
}

impl RemoteCopier {
    /// `ask` sends a request to the server at `address`, and returns its answer, or `None` after any failure.
    pub fn new(
        address: String,
        ask: impl Fn(Vec<u8>) -> BoxFuture<Option<Vec<u8>>> + Send + Sync + 'static,
    ) -> RemoteCopier {
        RemoteCopier { address, ask: Arc::new(ask) }
    }
}

impl Copier for RemoteCopier {
    fn address(&self) -> &str {
        &self.address
    }

    fn read(&self, reads: Vec<CandidateRead>) -> StoreFuture<Option<CandidatesRead>> {
        let head = |read: &CandidateRead| {
            Some(ReadHead { candidate: encoded(&read.candidate), sources: heads(&read.sources)? })
        };
        let (ask, count) = (Arc::clone(&self.ask), reads.len());
        let reads: Option<Vec<ReadHead>> = reads.iter().map(head).collect();
        let call = reads.map(|reads| CopyCall { reads, ..CopyCall::default() });
        Box::pin(async move {
            let done = send(&ask, call).await.filter(|done| done.remains.len() == count)?;
            let remains = done.remains.iter().map(RemainsHead::read).collect();
            Some(CandidatesRead { remains, frames: Box::new(RemoteFrames { ask, ticket: done.ticket }) })
        })
    }
}

async fn send(ask: &Ask, call: Option<CopyCall>) -> Option<CopyDone> {
    let request = call?.encode_to_vec();
    let answer = ask(request).await?;
    decode(&answer).ok()
}

struct RemoteFrames {
    ask: Ask,
    ticket: u64,
}

impl HeldFrames for RemoteFrames {
    fn write(self: Box<Self>, carriers: Vec<CarrierWrite>) -> StoreFuture<Vec<Written>> {
        let (RemoteFrames { ask, ticket }, count) = (*self, carriers.len());
        let head = |CarrierWrite { parts, epoch, targets }: CarrierWrite| {
            Some(WriteHead { parts, epoch: epoch.0, targets: heads(&targets)? })
        };
        let writes: Option<Vec<WriteHead>> = carriers.into_iter().map(head).collect();
        let call = writes.map(|writes| CopyCall { reads: Vec::new(), ticket: Some(ticket), writes });
        Box::pin(async move {
            match send(&ask, call).await {
                Some(done) if done.written.len() == count => {
                    done.written.iter().map(WrittenHead::read).collect()
                }
                _ => vec![Written::Failed; count],
            }
        })
    }
}

/// The frames of a read, with their ticket.
type Held = (u64, Box<dyn HeldFrames>);

/// Copies data for the partitions that this process leads.
pub struct CopyServer {
    agents: PeerAgents,
    /// The last read of each partition.
    held: Mutex<BTreeMap<u8, Held>>,
}

fn failed(why: impl Into<String>) -> Refused {
    Refused { code: RefusedCode::Failed, why: why.into() }
}

impl CopyServer {
    /// It reaches the agents with the certificate `who`.
    pub fn new(who: Arc<Credentials>) -> Arc<CopyServer> {
        let agents = PeerAgents::new(who, Limits::default()).keeping(AGENTS_MAX);
        Arc::new(CopyServer { agents, held: Mutex::default() })
    }

    /// Answers a request of a [`RemoteCopier`]. The caller has checked that it comes from the main leader.
    pub fn answer(self: Arc<Self>, partition: u8, request: Vec<u8>) -> BoxFuture<Result<Vec<u8>, Refused>> {
        Box::pin(async move {
            let call: CopyCall = decode(&request)?;
            let done = match call.ticket {
                None => self.read(partition, call.reads).await?,
                Some(ticket) => self.write(partition, ticket, call.writes).await?,
            };
            Ok(done.encode_to_vec())
        })
    }

    async fn read(self: Arc<Self>, partition: u8, heads: Vec<ReadHead>) -> Result<CopyDone, Refused> {
        let mut reads = Vec::new();
        for head in heads {
            let candidate = Reader::new(&head.candidate).whole::<Candidate>().ok();
            let candidate = candidate.filter(|one| (1..=STORED_MAX).contains(&one.row.stored_len));
            let candidate =
                candidate.ok_or_else(|| Malformed("a candidate for repacking is invalid".into()))?;
            reads.push(CandidateRead { candidate, sources: self.sources(&head.sources)? });
        }
        let mut random = [0; 8];
        getrandom::fill(&mut random).map_err(|error| failed(format!("cannot draw a ticket: {error}")))?;
        let ticket = u64::from_le_bytes(random);
        let CandidatesRead { remains, frames } = placement::read_candidates(reads).await;
        self.held.lock().insert(partition, (ticket, frames));
        tokio::spawn(async move {
            tokio::time::sleep(HELD_FOR).await;
            drop(self.take(partition, ticket));
        });
        Ok(CopyDone {
            remains: remains.into_iter().map(RemainsHead::new).collect(),
            ticket,
            written: Vec::new(),
        })
    }

    async fn write(&self, partition: u8, ticket: u64, heads: Vec<WriteHead>) -> Result<CopyDone, Refused> {
        let mut carriers = Vec::new();
        for WriteHead { parts, epoch, targets } in heads {
            carriers.push(CarrierWrite { parts, epoch: Epoch(epoch), targets: self.sources(&targets)? });
        }
        let frames =
            self.take(partition, ticket).ok_or_else(|| failed("the data of this read has been freed"))?;
        let written = frames.write(carriers).await;
        Ok(CopyDone { written: written.into_iter().map(WrittenHead::new).collect(), ..CopyDone::default() })
    }

    fn take(&self, partition: u8, ticket: u64) -> Option<Box<dyn HeldFrames>> {
        let mut held = self.held.lock();
        if held.get(&partition)?.0 != ticket {
            return None;
        }
        held.remove(&partition).map(|(_, frames)| frames)
    }

    fn sources(&self, heads: &[SourceHead]) -> Result<Vec<Source>, Malformed> {
        let mut sources: Vec<Source> = Vec::new();
        for head in heads {
            let (place, id) = head.read()?;
            let is_alike = sources.first().is_none_or(|(_, first)| first.kind == id.kind);
            if !is_alike || (id.kind != FragmentKind::Data && id.index >= SHARDS_MAX) {
                return Err(Malformed("the fragments of an extent do not fit one code".into()));
            }
            sources.push((self.agents.store(place), id));
        }
        Ok(sources)
    }
}
