//! Merges the small reads that wait to be sent to a busy disk into calls with several ranges.
//!
//! No read waits for another to arrive or to end. A task takes whatever has gathered by the time it runs, so calls grow only
//! while the client's processors are the limit. A call ends with its slowest range, so it holds at most a quarter of the
//! reads in flight, and the disk's queue stays filled.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use device::IoError;
use futures_util::future::join_all;
use parking_lot::Mutex;
use request_id::RequestId;
use store::StoreFuture;
use tokio::sync::oneshot;
use types::VolumeId;

use super::calls::DiskLink;
use super::reads::Outcome;
use crate::agent_link::DiskShare;
use crate::messages::reads::{Read, answer_bytes};

/// The most bytes of blocks in a read that is merged, and the most such reads in a call, which is then still a small one.
const READ_MAX: usize = 8 << 10;
const MERGED_MAX: usize = 8;

/// The reads in flight are spread over at least this many calls.
const CALLS_MIN: usize = 4;

/// The small reads of one disk.
#[derive(Default)]
pub(crate) struct SmallReads {
    in_flight: AtomicUsize,
    /// While this is not empty, a task is about to take it.
    waiting: Mutex<Vec<Waiting>>,
}

struct Waiting {
    read: Read,
    volume: VolumeId,
    request_id: RequestId,
    answer: oneshot::Sender<Outcome>,
}

/// Counts a read as in flight, until it is dropped.
struct InFlight(Arc<DiskShare>);

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.small_reads.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

/// How many reads may share a call.
fn call_size(in_flight: usize) -> usize {
    (in_flight / CALLS_MIN).clamp(1, MERGED_MAX)
}

impl DiskLink {
    /// Reads a range for an application, possibly in one call with others of the same volume.
    pub(super) fn read_merging(&self, read: Read) -> StoreFuture<Outcome> {
        if answer_bytes(&read.1) > READ_MAX {
            return Box::pin(self.read(read, false));
        }
        let reads = &self.share.small_reads;
        let is_alone = call_size(reads.in_flight.fetch_add(1, Ordering::Relaxed) + 1) == 1;
        let in_flight = InFlight(Arc::clone(&self.share));
        if is_alone {
            let asked = self.read(read, false);
            return Box::pin(async move {
                let _in_flight = in_flight;
                asked.await
            });
        }
        let (answer, answered) = oneshot::channel();
        let (volume, request_id) = (budget::current_volume(), RequestId::current_or_new());
        let is_first = {
            let mut waiting = reads.waiting.lock();
            waiting.push(Waiting { read, volume, request_id, answer });
            waiting.len() == 1
        };
        if is_first {
            self.link.spawn(self.clone().send_waiting());
        }
        Box::pin(async move {
            let _in_flight = in_flight;
            answered.await.unwrap_or_else(|_| Err(IoError::Gone.into()))
        })
    }

    async fn send_waiting(self) {
        // The tasks that are ready to run may add reads.
        tokio::task::yield_now().await;
        let reads = &self.share.small_reads;
        let mut waiting = std::mem::take(&mut *reads.waiting.lock());
        let most = call_size(reads.in_flight.load(Ordering::Relaxed));
        // A call takes the turn of one volume.
        waiting.sort_by_key(|one| one.volume);
        let mut calls: Vec<Vec<Waiting>> = Vec::new();
        for one in waiting {
            match calls.last_mut().filter(|call| call.len() < most && call[0].volume == one.volume) {
                Some(call) => call.push(one),
                None => calls.push(vec![one]),
            }
        }
        let calls: Vec<_> = calls.into_iter().map(|call| self.send_merged(call)).collect();
        join_all(calls).await;
    }

    /// Sends one call with the request ID of its first read. It is abandoned when all its reads are.
    async fn send_merged(&self, mut call: Vec<Waiting>) {
        let reads = call.iter().map(|one| one.read.clone()).collect();
        let asked =
            call[0].request_id.during(|| budget::with_volume(call[0].volume, || self.read_batch(reads)));
        let abandoned = async {
            for one in &mut call {
                one.answer.closed().await;
            }
        };
        // Neither branch changes anything.
        let outcomes = tokio::select! {
            biased;
            () = abandoned => return,
            outcomes = asked => outcomes,
        };
        for (one, outcome) in call.into_iter().zip(outcomes) {
            // Its caller may have gone.
            let _ = one.answer.send(outcome);
        }
    }
}
