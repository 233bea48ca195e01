//! Serves READ. Each range of a call is authorized by its own volume, verified, and can fail alone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use budget::{FairSemaphore, NO_VOLUME, Permit, with_volume};
use device::IoVec;
use futures_util::future::join_all;
use identity::{Name, Role};
use prost::Message as _;
use request_id::{RequestId, warn_limited};
use rpc::{Refused, RefusedCode, Share, with_answer_room};
use store::{FragmentStore, METADATA_COPY, StoreFuture, Verified};
use types::VolumeId;

use super::{AgentServer, Call, Done};
use crate::failure::Failure;
use crate::kind;
use crate::messages::decode;
use crate::messages::reads::{RangeDone, Read, ReadCall, ReadDone, answer_bytes};

/// Reads of at most this many bytes do not wait behind larger ones.
const SMALL: usize = 64 << 10;

/// The memory budget of one disk's reads. A read holds its buffer while it waits for the disk, so without this limit a
/// slow disk would hold a full [`Share`] for each client. Each part of the budget is enough to keep the disk busy, and volumes take
/// turns in it.
pub(super) struct ReadRoom {
    small: FairSemaphore,
    large: FairSemaphore,
    background: FairSemaphore,
}

impl ReadRoom {
    pub(super) fn new() -> ReadRoom {
        let part = |bytes: usize| FairSemaphore::new(bytes as u64, clock::stopwatch());
        ReadRoom {
            small: part(Share::CALLS * SMALL),
            large: part(Share::BYTES),
            background: part(Share::BYTES / 2),
        }
    }

    /// Starts a read of `bytes` once it fits. Its buffer counts here until it counts as an answer of the server. `reader` is `None`
    /// for background I/O.
    async fn run<T>(
        &self,
        bytes: usize,
        reader: Option<VolumeId>,
        start: impl FnOnce() -> StoreFuture<T>,
    ) -> T {
        let read =
            async { (self.take(bytes, reader).await, with_volume(reader.unwrap_or(NO_VOLUME), start).await) };
        with_answer_room(bytes, read).await.1
    }

    /// Waits in turn until a read of `bytes` fits.
    async fn take(&self, bytes: usize, reader: Option<VolumeId>) -> Permit {
        let part = match (reader.is_none(), bytes <= SMALL) {
            (true, _) => &self.background,
            (false, true) => &self.small,
            (false, false) => &self.large,
        };
        // A longer range is beyond the end of any fragment, and fails without a buffer.
        part.acquire(reader.unwrap_or(NO_VOLUME), bytes.min(rpc::BULK_MAX) as u64)
            .await
            .expect("a room is never closed")
    }
}

/// A copy of the metadata has the names and small files of all volumes, so it is read only on its own node.
fn must_be_file_data(peer: &Name, (id, _): &Read) -> Result<(), Refused> {
    if id.group == METADATA_COPY {
        let why = format!("{peer} is not authorized to read the copy of the metadata");
        return Err(Refused { code: RefusedCode::NotAllowed, why });
    }
    Ok(())
}

impl AgentServer {
    pub(super) async fn read(&self, peer: &Arc<Name>, head: &[u8]) -> Result<Done, Refused> {
        let call: ReadCall = decode(head)?;
        let served = self.served_disk(&call.disk)?;
        let (disk, room) = (&*served.store, &served.read_room);
        let first = call.first()?;
        let reader = call.reader_or(first.0.extent.volume);
        // Agents read only for rebuilds, but those of release 0.2 do not mark their reads as background I/O.
        let is_background = call.is_background || peer.role == Role::Agent;
        if call.more.is_empty() {
            must_be_file_data(peer, &first)?;
            return Ok(self.read_one(peer, disk, room, first, (!is_background).then_some(reader)).await);
        }
        let reads = call.all()?;
        reads.iter().try_for_each(|read| must_be_file_data(peer, read))?;
        Ok(Ok(self.read_many(peer, disk, room, reads, reader).await))
    }

    async fn may_read(&self, peer: &Arc<Name>, volume: VolumeId) -> Result<(), Failure> {
        match Call::Read.claim(peer, Some(volume)) {
            Some(claim) if !self.is_granted(&claim) => self.ask_leader(claim, kind::READ).await,
            _ => Ok(()),
        }
    }

    async fn read_one(
        &self,
        peer: &Arc<Name>,
        disk: &dyn FragmentStore,
        room: &ReadRoom,
        read: Read,
        reader: Option<VolumeId>,
    ) -> Done {
        let (id, range) = read;
        self.may_read(peer, id.extent.volume).await?;
        if peer.role == Role::Client {
            disk.note_read(id);
        }
        let bytes = answer_bytes(&range);
        let start = || match reader {
            Some(_) => disk.read(id, range),
            None => disk.read_background(id, range),
        };
        let Verified { blocks, range, content_crc } = room.run(bytes, reader, start).await?;
        let done =
            ReadDone { start: range.start as u32, end: range.end as u32, content_crc, results: Vec::new() };
        Ok((done.encode_to_vec(), blocks))
    }

    async fn read_many(
        &self,
        peer: &Arc<Name>,
        disk: &dyn FragmentStore,
        room: &ReadRoom,
        reads: Vec<Read>,
        reader: VolumeId,
    ) -> (Vec<u8>, IoVec) {
        let volumes: BTreeSet<_> = reads.iter().map(|(id, _)| id.extent.volume).collect();
        let verdicts = join_all(volumes.iter().map(|volume| self.may_read(peer, *volume))).await;
        let verdicts: BTreeMap<_, _> = volumes.into_iter().zip(verdicts).collect();
        let verdict = |(id, _): &Read| &verdicts[&id.extent.volume];

        let allowed: Vec<Read> = reads.iter().filter(|read| verdict(read).is_ok()).cloned().collect();
        if peer.role == Role::Client {
            // Many ranges of a fragment are one read of it.
            let fragments: BTreeSet<_> = allowed.iter().map(|(id, _)| *id).collect();
            fragments.into_iter().for_each(|id| disk.note_read(id));
        }
        let bytes: usize = allowed.iter().map(|(_, range)| answer_bytes(range)).sum();
        let mut outcomes = room.run(bytes, Some(reader), || disk.read_many(allowed)).await.into_iter();

        let (mut results, mut bulk, mut bulk_bytes) = (Vec::with_capacity(reads.len()), IoVec::new(), 0);
        for read in &reads {
            let outcome = verdict(read)
                .clone()
                .and_then(|()| Ok(outcomes.next().unwrap_or(Err(device::IoError::Gone.into()))?));
            results.push(match outcome {
                Ok(Verified { blocks, range, content_crc }) => {
                    let (start, end) = ((bulk_bytes + range.start) as u32, (bulk_bytes + range.end) as u32);
                    bulk_bytes += blocks.iter().map(|block| block.len()).sum::<usize>();
                    bulk.extend(blocks);
                    RangeDone { start, end, content_crc, failure: None }
                }
                Err(failure) => RangeDone { failure: Some(failure), ..RangeDone::default() },
            });
        }
        if let Some(failure) = results.iter().find_map(|result| result.failure.as_ref()) {
            let request_id = RequestId::current_or_new();
            warn_limited!(%request_id, call = "read", error = failure.describe(), "a disk request failed");
        }
        (ReadDone { results, ..ReadDone::default() }.encode_to_vec(), bulk)
    }
}
