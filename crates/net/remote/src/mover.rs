//! Access to the bucket through an agent: the messages, their client and their server.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use device::{Bytes, IoBuf, IoVec};
use prost::Message;
use rpc::{BoxFuture, CallError};
use store::{BucketError, BucketMover, Checksummed, MoverReport, Origin, Reader, STORED_MAX, StoreFuture};
use types::{BlobKey, BlobRef, ExtentId, ObjectId, VolumeId};

use crate::agent_link::AgentLink;
use crate::kind;
use crate::messages::{Malformed, decode};
use crate::others::PeerAgents;
use crate::recode::SourceHead;

/// The pause before a call fails that no bucket has delayed.
const PAUSE: Duration = Duration::from_millis(200);

const NO_BUCKET: &str =
    "an agent has no bucket; start all agents with the same --bucket as the metadata service";

/// An extent, with its place in the bucket or its fragments.
#[derive(Clone, PartialEq, Message)]
struct ExtentHead {
    #[prost(bytes = "vec", tag = "1")]
    id: Vec<u8>,
    #[prost(uint32, tag = "2")]
    stored_len: u32,
    #[prost(fixed32, tag = "3")]
    content_crc: u32,
    #[prost(uint64, optional, tag = "4")]
    object: Option<u64>,
    #[prost(uint32, tag = "5")]
    offset: u32,
    #[prost(message, repeated, tag = "6")]
    sources: Vec<SourceHead>,
}

/// The request of BUCKET_READ. The data is returned in the response's bulk.
#[derive(Clone, PartialEq, Message)]
struct ReadCall {
    #[prost(message, required, tag = "1")]
    extent: ExtentHead,
    #[prost(uint32, tag = "2")]
    start: u32,
    #[prost(uint32, tag = "3")]
    end: u32,
    #[prost(bool, tag = "4")]
    is_for_cluster: bool,
    /// An agent of release 0.2 ignores it, and fetches the extent alone.
    #[prost(message, optional, tag = "5")]
    run: Option<RunHead>,
    /// The volume whose turn the read takes, or 0 for that of the extent. Release 0.2 neither sends nor reads it.
    #[prost(uint32, tag = "6")]
    reader: u32,
}

/// As [`Reader::InRun`].
#[derive(Clone, PartialEq, Message)]
struct RunHead {
    #[prost(uint32, tag = "1")]
    start: u32,
    #[prost(uint32, tag = "2")]
    end: u32,
    #[prost(uint32, tag = "3")]
    reads: u32,
}

/// The request of UPLOAD.
#[derive(Clone, PartialEq, Message)]
struct UploadCall {
    #[prost(uint64, tag = "1")]
    object: u64,
    #[prost(message, repeated, tag = "2")]
    extents: Vec<ExtentHead>,
    /// The key that encrypts the blob. An agent of release 0.4 would ignore it.
    #[prost(bytes = "vec", optional, tag = "3")]
    key: Option<Vec<u8>>,
}

/// The request of BUCKET_REPORT. Release 0.4 sends an empty one, and reads none.
#[derive(Clone, PartialEq, Message)]
struct ReportCall {
    #[prost(bytes = "vec", repeated, tag = "1")]
    keys: Vec<Vec<u8>>,
}

/// The answer to all three calls.
#[derive(Clone, PartialEq, Message)]
struct Done {
    /// Why the call has failed.
    #[prost(string, optional, tag = "1")]
    failure: Option<String>,
    #[prost(bool, tag = "2")]
    is_lost: bool,
    /// Of UPLOAD: the extents that cannot be read now, and those that are lost.
    #[prost(bytes = "vec", repeated, tag = "3")]
    unavailable: Vec<Vec<u8>>,
    #[prost(bytes = "vec", repeated, tag = "4")]
    lost: Vec<Vec<u8>>,
    /// Of BUCKET_REPORT, as in [`MoverReport`].
    #[prost(bytes = "vec", repeated, tag = "5")]
    hot: Vec<Vec<u8>>,
    #[prost(uint64, repeated, tag = "6")]
    damaged: Vec<u64>,
    #[prost(uint64, tag = "7")]
    fetched: u64,
    #[prost(uint64, tag = "8")]
    cached: u64,
    #[prost(string, optional, tag = "9")]
    error: Option<String>,
    /// Of a failed UPLOAD: the bucket has no room. Release 0.2 never says so.
    #[prost(bool, tag = "10")]
    is_full: bool,
}

fn extent_id(bytes: &[u8]) -> Result<ExtentId, Malformed> {
    bytes
        .try_into()
        .map(ExtentId::from_bytes)
        .map_err(|_| Malformed("an extent ID must be 16 bytes long".into()))
}

fn blob_key(bytes: &[u8]) -> Result<BlobKey, Malformed> {
    bytes.try_into().map(BlobKey).map_err(|_| Malformed("the key of a blob must be 32 bytes long".into()))
}

fn extent_ids(all: &[Vec<u8>]) -> impl Iterator<Item = ExtentId> {
    all.iter().filter_map(|bytes| extent_id(bytes).ok())
}

impl ExtentHead {
    fn new(Checksummed { id, stored_len, content_crc }: Checksummed, origin: &Origin) -> ExtentHead {
        let head =
            ExtentHead { id: id.to_bytes().to_vec(), stored_len, content_crc, ..ExtentHead::default() };
        match origin {
            Origin::Bucket(at) => ExtentHead { object: Some(at.object.0), offset: at.offset, ..head },
            Origin::Disks(sources) => {
                ExtentHead { sources: sources.iter().filter_map(SourceHead::new).collect(), ..head }
            }
        }
    }

    fn read(&self, others: &PeerAgents) -> Result<(Checksummed, Origin), Malformed> {
        if !(1..=STORED_MAX).contains(&self.stored_len) {
            return Err(Malformed("the length of an extent is out of range".into()));
        }
        let source = |head: &SourceHead| head.read().map(|(place, id)| (others.store(place), id));
        let origin = match self.object {
            Some(object) => Origin::Bucket(BlobRef { object: ObjectId(object), offset: self.offset }),
            None => Origin::Disks(self.sources.iter().map(source).collect::<Result<_, Malformed>>()?),
        };
        Ok((
            Checksummed {
                id: extent_id(&self.id)?,
                stored_len: self.stored_len,
                content_crc: self.content_crc,
            },
            origin,
        ))
    }
}

/// The extent that a BUCKET_READ asks for.
pub(crate) fn extent_of(head: &[u8]) -> Result<ExtentId, Malformed> {
    extent_id(&decode::<ReadCall>(head)?.extent.id)
}

/// Starts one of the three calls on an agent. Returns the head and the bulk of its answer.
pub(crate) fn serve(
    mover: Option<&Arc<dyn BucketMover>>,
    others: &PeerAgents,
    kind: u16,
    head: &[u8],
) -> Result<BoxFuture<(Vec<u8>, IoVec)>, Malformed> {
    let ids = |ids: Vec<ExtentId>| ids.iter().map(|id| id.to_bytes().to_vec()).collect();
    let done: BoxFuture<Result<(Done, IoVec), BucketError>> = match (mover, kind) {
        (None, _) => Box::pin(async {
            tokio::time::sleep(PAUSE).await;
            Err(BucketError::Unavailable(NO_BUCKET.into()))
        }),
        (Some(mover), kind::BUCKET_READ) => {
            let call: ReadCall = decode(head)?;
            let (extent, Origin::Bucket(at)) =
                ExtentHead { sources: Vec::new(), ..call.extent }.read(others)?
            else {
                return Err(Malformed("a read from the bucket names no object".into()));
            };
            let reader = match call.run {
                _ if call.is_for_cluster => Reader::Cluster,
                Some(RunHead { start, end, reads }) => Reader::InRun { start, end, reads },
                None => Reader::Application,
            };
            let read = budget::with_volume(VolumeId(call.reader), || {
                mover.read(extent, at, call.start..call.end, reader)
            });
            let len = call.end.saturating_sub(call.start) as usize;
            Box::pin(async move {
                let bytes = rpc::with_answer_room(len, read).await?;
                Ok((
                    Done::default(),
                    (!bytes.is_empty()).then(|| IoBuf::from_bytes(&bytes)).into_iter().collect(),
                ))
            })
        }
        (Some(mover), kind::UPLOAD) => {
            let call: UploadCall = decode(head)?;
            let extents = call.extents.iter().map(|extent| extent.read(others)).collect::<Result<_, _>>()?;
            let key = call.key.as_deref().map(blob_key).transpose()?;
            let upload = mover.upload(ObjectId(call.object), key, extents);
            Box::pin(async move {
                let unread = upload.await?;
                let with = |may_return: bool| {
                    ids(unread.iter().filter(|one| one.1 == may_return).map(|one| one.0).collect())
                };
                Ok((Done { unavailable: with(true), lost: with(false), ..Done::default() }, IoVec::new()))
            })
        }
        (Some(mover), _) => {
            let call: ReportCall = decode(head)?;
            let keys = call.keys.iter().map(|key| blob_key(key)).collect::<Result<Vec<_>, _>>()?;
            let report = mover.report(&keys);
            Box::pin(async move {
                let MoverReport { hot, damaged, fetched, cached, error } = report.await?;
                let damaged = damaged.iter().map(|object| object.0).collect();
                Ok((Done { hot: ids(hot), damaged, fetched, cached, error, ..Done::default() }, IoVec::new()))
            })
        }
    };
    Ok(Box::pin(async move {
        let (done, bulk) = done.await.unwrap_or_else(|error| {
            let is_lost = matches!(error, BucketError::Lost(_));
            let is_full = matches!(error, BucketError::Full(_));
            (Done { failure: Some(error.to_string()), is_lost, is_full, ..Done::default() }, IoVec::new())
        });
        (done.encode_to_vec(), bulk)
    }))
}

/// The agent at the other end of a link.
pub(crate) struct RemoteMover(pub(crate) Arc<AgentLink>);

impl RemoteMover {
    fn ask(&self, kind: u16, head: Vec<u8>) -> StoreFuture<Result<(Done, IoVec), BucketError>> {
        // Slow answers must not hold up the small calls to the agent's disks.
        RemoteMover::answer(kind, self.0.call(rpc::Message { kind, head, bulk: IoVec::new() }, true))
    }

    /// Decodes the answer to a call of this kind.
    fn answer(
        kind: u16,
        asked: BoxFuture<Result<rpc::Message, CallError>>,
    ) -> StoreFuture<Result<(Done, IoVec), BucketError>> {
        Box::pin(async move {
            let answer = asked.await.ok().filter(|answer| answer.kind == kind);
            match answer.and_then(|answer| Some((decode::<Done>(&answer.head).ok()?, answer.bulk))) {
                Some((Done { failure: Some(why), is_lost: true, .. }, _)) => Err(BucketError::Lost(why)),
                Some((Done { failure: Some(why), is_full: true, .. }, _)) => Err(BucketError::Full(why)),
                Some((Done { failure: Some(why), .. }, _)) => Err(BucketError::Unavailable(why)),
                Some(done) => Ok(done),
                None => {
                    tokio::time::sleep(PAUSE).await;
                    Err(BucketError::Unavailable("an agent does not answer".into()))
                }
            }
        })
    }
}

impl BucketMover for RemoteMover {
    fn read(
        &self,
        extent: Checksummed,
        at: BlobRef,
        range: Range<u32>,
        reader: Reader,
    ) -> StoreFuture<Result<Bytes, BucketError>> {
        let (extent, is_for_cluster) =
            (ExtentHead::new(extent, &Origin::Bucket(at)), reader == Reader::Cluster);
        let run = match reader {
            Reader::InRun { start, end, reads } => Some(RunHead { start, end, reads }),
            Reader::Application | Reader::Cluster => None,
        };
        let reader = budget::current_volume().0;
        let call = ReadCall { extent, start: range.start, end: range.end, is_for_cluster, run, reader };
        let call = rpc::Message { kind: kind::BUCKET_READ, head: call.encode_to_vec(), bulk: IoVec::new() };
        let asked = RemoteMover::answer(call.kind, self.0.read_bucket(call, range.len()));
        Box::pin(async move {
            let bytes = match &asked.await?.1[..] {
                [buffer] => buffer.slice(0..range.len()),
                parts => {
                    let mut all = parts.iter().map(|part| &part[..]).collect::<Vec<_>>().concat();
                    all.truncate(range.len());
                    (all.len() == range.len()).then(|| all.into())
                }
            };
            bytes.ok_or_else(|| BucketError::Unavailable("an agent has sent too few bytes".into()))
        })
    }

    fn upload(
        &self,
        blob: ObjectId,
        key: Option<BlobKey>,
        extents: Vec<(Checksummed, Origin)>,
    ) -> StoreFuture<Result<Vec<(ExtentId, bool)>, BucketError>> {
        let extents = extents.iter().map(|(extent, origin)| ExtentHead::new(*extent, origin)).collect();
        let call = UploadCall { object: blob.0, extents, key: key.map(|key| key.0.to_vec()) };
        let asked = self.ask(kind::UPLOAD, call.encode_to_vec());
        Box::pin(async move {
            let (done, _) = asked.await?;
            Ok(extent_ids(&done.unavailable)
                .map(|id| (id, true))
                .chain(extent_ids(&done.lost).map(|id| (id, false)))
                .collect())
        })
    }

    fn report(&self, keys: &[BlobKey]) -> StoreFuture<Result<MoverReport, BucketError>> {
        let call = ReportCall { keys: keys.iter().map(|key| key.0.to_vec()).collect() };
        let asked = self.ask(kind::BUCKET_REPORT, call.encode_to_vec());
        Box::pin(async move {
            let (Done { hot, damaged, fetched, cached, error, .. }, _) = asked.await?;
            let (hot, damaged) = (extent_ids(&hot).collect(), damaged.into_iter().map(ObjectId).collect());
            Ok(MoverReport { hot, damaged, fetched, cached, error })
        })
    }
}
