//! Reads of a remote disk: one range, or many in as few calls as fit.

use device::{IoError, IoVec};
use futures_util::future::join_all;
use prost::Message as _;
use request_id::{RequestId, warn_limited};
use rpc::Message;
use store::{ReadError, Verified};

use super::calls::{DiskLink, Wrong};
use crate::kind;
use crate::messages::reads::{RANGES_MAX, RangeDone, Read, ReadCall, ReadDone, answer_bytes};

pub(super) type Outcome = Result<Verified, ReadError>;

impl DiskLink {
    pub(super) fn read(
        &self,
        read: Read,
        is_background: bool,
    ) -> impl Future<Output = Outcome> + Send + use<> {
        let call = ReadCall { is_background, ..ReadCall::new(self.disk, &read, &[]) };
        let asked = self.send(message(&call), answer_bytes(&read.1));
        async move { only_range(&read, asked.await) }
    }

    pub(super) fn read_many(&self, reads: &[Read]) -> impl Future<Output = Vec<Outcome>> + Send + use<> {
        let calls = join_all(batches(reads).map(|batch| self.read_batch(batch.to_vec())));
        async move { calls.await.into_iter().flatten().collect() }
    }

    /// Reads at least one range, and no more than fit one call.
    pub(super) fn read_batch(&self, reads: Vec<Read>) -> impl Future<Output = Vec<Outcome>> + Send + use<> {
        let (from, request_id, volume) =
            (self.clone(), RequestId::current_or_new(), budget::current_volume());
        let bytes = reads.iter().map(|(_, range)| answer_bytes(range)).sum();
        let asked = self.send::<ReadDone>(message(&ReadCall::new(self.disk, &reads[0], &reads[1..])), bytes);
        async move {
            match asked.await {
                Ok((ReadDone { results, .. }, bulk)) if results.len() == reads.len() => {
                    if let Some(failure) = results.iter().find_map(|result| result.failure.as_ref()) {
                        let (disk, error) = (from.disk, failure.describe());
                        warn_limited!(%request_id, call = "read", %disk, error, "a remote disk returned an error");
                    }
                    reads
                        .iter()
                        .zip(results)
                        .map(|(read, result)| outcome(read, result, bulk.clone()))
                        .collect()
                }
                Ok((done, _)) if !done.results.is_empty() => all_gone(&reads),
                Err(Wrong::Silent) => all_gone(&reads),
                // The call had one range, or the agent is of release 0.2 and saw only the first.
                first => {
                    let others = reads[1..].iter().map(|read| from.read(read.clone(), false));
                    let others = request_id.during(|| budget::with_volume(volume, || join_all(others)));
                    std::iter::once(only_range(&reads[0], first)).chain(others.await).collect()
                }
            }
        }
    }
}

fn message(call: &ReadCall) -> Message {
    Message { kind: kind::READ, head: call.encode_to_vec(), bulk: IoVec::new() }
}

/// Splits reads into runs that fit one call. A range that is too large goes alone, and fails alone.
fn batches(mut reads: &[Read]) -> impl Iterator<Item = &[Read]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fitting = reads.iter().take(RANGES_MAX).take_while(|(_, range)| {
            bytes += answer_bytes(range);
            bytes <= rpc::BULK_MAX
        });
        let (batch, rest) = reads.split_at_checked(fitting.count().max(1))?;
        reads = rest;
        Some(batch)
    })
}

fn all_gone(reads: &[Read]) -> Vec<Outcome> {
    reads.iter().map(|_| Err(IoError::Gone.into())).collect()
}

fn only_range(read: &Read, answer: Result<(ReadDone, IoVec), Wrong>) -> Outcome {
    let (ReadDone { start, end, content_crc, .. }, bulk) = answer.map_err(|wrong| wrong.read(read.0))?;
    outcome(read, RangeDone { start, end, content_crc, failure: None }, bulk)
}

fn outcome((id, asked): &Read, done: RangeDone, blocks: IoVec) -> Outcome {
    if let Some(failure) = done.failure {
        return Err(failure.read(*id));
    }
    let (range, bytes) =
        (done.start as usize..done.end as usize, blocks.iter().map(|block| block.len()).sum());
    if range.start > range.end || range.end > bytes || range.len() != asked.len() {
        return Err(IoError::Gone.into());
    }
    Ok(Verified { blocks, range, content_crc: done.content_crc })
}
