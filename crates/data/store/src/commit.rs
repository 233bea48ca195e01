//! Group commit: writes queued puts, deletes and epoch changes to the journal, with one flush for each batch.
//!
//! One task appends to the journal and so orders all changes. It uses no batching timer: each batch takes
//! whatever arrived while the previous one was being written.
//!
//! # One commit
//!
//! 1. Gather queued operations until the batch is full or the queue is empty. A batch of large puts stays
//!    open while their data is written, so that a stream needs fewer flushes.
//! 2. Append the batch. Callers have already submitted their data writes, which run concurrently with it.
//! 3. Wait for the data writes and the journal write, then flush once for both.
//! 4. Apply the operations to the index, free the blocks of removed fragments, and acknowledge.
//!
//! # Invariants
//!
//! - The index contains only durable changes, and nothing is acknowledged before the flush.
//! - Blocks are freed only after their fragment's removal is durable. Otherwise a crash could bring back an
//!   index entry whose blocks were overwritten.
//! - Step 4 has no await, and the checkpointer runs in the same task, so a checkpoint never copies a shard
//!   with half of a batch applied.
//!
//! # Hard cases
//!
//! A crash can keep a put's journal record but lose its data. Recovery therefore verifies each put above the
//! journal's flushed mark. To shrink that set, an idle store appends an empty batch that records the mark.
//!
//! If the journal is full, the commit waits for a checkpoint to free segments. Any write or flush error
//! poisons the store, which then rejects all I/O.

use std::collections::HashSet;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use device::{Durability, IoError};
use journal::{AppendError, Batch, Log, Room};
use planted_bugs::Bug;
use tokio::sync::{mpsc, oneshot};
use types::FragmentId;

use crate::checkpointer::{Beat, Checkpointer};
use crate::error::CloseError;
use crate::freshener::Freshener;
use crate::index::Run;
use crate::record::Record;
use crate::shared::{Op, Shared};
use crate::superblock::{OpenState, Superblock};

/// After being idle for this long, the store appends an empty journal batch that records the flushed mark.
const IDLE: Duration = Duration::from_millis(10);

/// A put of at least this many bytes is treated as part of a sequential stream.
const STREAM_PUT: u32 = 256 << 10;

/// A batch of large puts accepts more puts until their data reaches this many bytes.
const STREAM_BATCH: u64 = 8 << 20;

/// The background task of a store. Puts and deletes make progress only while it runs.
pub struct Driver {
    ends: ShutdownGuard,
    /// The journal, or `None` if the disk is open read-only.
    log: Option<Log>,
    superblock: Superblock,
}

/// Fails all waiting callers when the driver ends, whether it was closed, failed or was dropped.
struct ShutdownGuard {
    shared: Arc<Shared>,
    queue: Option<mpsc::UnboundedReceiver<Op>>,
}

impl Drop for ShutdownGuard {
    fn drop(&mut self) {
        self.shared.closed.store(true, Ordering::Release);
        self.shared.admission.close();
        // Drop the queue before clearing the puts in flight, so that a put admitted later fails to enqueue
        // instead of waiting forever.
        self.queue = None;
        self.shared.in_flight().clear();
    }
}

impl Driver {
    pub(crate) fn new(
        shared: Arc<Shared>,
        queue: mpsc::UnboundedReceiver<Op>,
        log: Option<Log>,
        superblock: Superblock,
    ) -> Driver {
        Driver { ends: ShutdownGuard { shared, queue: Some(queue) }, log, superblock }
    }

    /// Runs until [`crate::Store::close`] is called or the disk fails. Spawn this future, or poll it
    /// alongside the callers.
    ///
    /// Dropping it stops the store as a crash would: unacknowledged changes may or may not survive.
    pub async fn run(mut self) -> Result<(), CloseError> {
        let shared = Arc::clone(&self.ends.shared);
        let Some(queue) = self.ends.queue.as_mut() else { return Err(IoError::Gone.into()) };
        let Some(log) = &self.log else {
            if let Some(Op::Close { answer }) = queue.recv().await {
                // The receiver may have been dropped.
                let _ = answer.send(Ok(()));
            }
            return Ok(());
        };
        let beat = Beat::new(log.end(), &self.superblock.checkpoint);
        let mut roots = Checkpointer { shared: &shared, log, beat: &beat, superblock: self.superblock };
        let commits = Committer { shared: &shared, log, beat: &beat, stamped: true };
        let fresh = Freshener { shared: &shared, beat: &beat };
        let (closing, (checkpoints, filled)) = both(commits.run(queue), both(roots.run(), fresh.run())).await;
        let mut done = checkpoints.and(filled);
        let closing = match closing {
            Ok(closing) => closing,
            Err(error) => {
                done = Err(error);
                None
            }
        };
        if done.is_ok() && closing.is_some() {
            done = roots.take(OpenState::Closed).await;
        }
        if let Err(error) = &done {
            shared.poison(error);
        }
        if let Some(answer) = closing {
            // The receiver may have been dropped.
            let _ = answer.send(done.clone());
        }
        done.map_err(CloseError::from)
    }
}

/// Runs two futures concurrently until both have completed.
async fn both<A, B>(a: impl Future<Output = A>, b: impl Future<Output = B>) -> (A, B) {
    let (mut a, mut b) = (pin!(a), pin!(b));
    let (mut of_a, mut of_b) = (None, None);
    poll_fn(|cx| {
        if of_a.is_none()
            && let Poll::Ready(done) = a.as_mut().poll(cx)
        {
            of_a = Some(done);
        }
        if of_b.is_none()
            && let Poll::Ready(done) = b.as_mut().poll(cx)
        {
            of_b = Some(done);
        }
        match (of_a.take(), of_b.take()) {
            (Some(a), Some(b)) => Poll::Ready((a, b)),
            (a, b) => {
                (of_a, of_b) = (a, b);
                Poll::Pending
            }
        }
    })
    .await
}

struct Committer<'a> {
    shared: &'a Arc<Shared>,
    log: &'a Log,
    beat: &'a Beat,
    /// Whether the current flushed mark has been written to the journal, so that no empty batch is needed.
    stamped: bool,
}

enum Next {
    Op(Op),
    Idle,
    Ended,
}

/// The operations that will be committed in one journal batch.
struct PendingBatch {
    ops: Vec<Op>,
    batch: Batch,
    /// The IDs of the fragments that this batch puts.
    fresh: HashSet<FragmentId>,
    /// The number of leading operations whose data writes have completed.
    written: usize,
    /// An operation that did not fit, and will start the next batch.
    carried: Option<Op>,
    closing: Option<oneshot::Sender<Result<(), IoError>>>,
}

impl PendingBatch {
    fn new(batch: Batch) -> PendingBatch {
        PendingBatch {
            ops: Vec::new(),
            batch,
            fresh: HashSet::new(),
            written: 0,
            carried: None,
            closing: None,
        }
    }

    /// Returns whether the batch contains only large puts and can accept more.
    fn is_open_stream(&self) -> bool {
        let large = |op: &Op| match op {
            Op::Put { entry, .. } if entry.stored_len >= STREAM_PUT => Some(u64::from(entry.stored_len)),
            _ => None,
        };
        let bytes: Option<u64> = self.ops.iter().map(large).sum();
        self.carried.is_none() && self.closing.is_none() && bytes.is_some_and(|bytes| bytes < STREAM_BATCH)
    }
}

/// Waits until the data of these puts is written.
async fn wait_for_data(ops: &mut [Op]) -> Result<(), IoError> {
    for op in ops {
        if let Op::Put { write, .. } = op {
            write.await?;
        }
    }
    Ok(())
}

impl Committer<'_> {
    /// Commits operations until the store is closed, and returns the reply channel of the close request.
    async fn run(
        mut self,
        queue: &mut mpsc::UnboundedReceiver<Op>,
    ) -> Result<Option<oneshot::Sender<Result<(), IoError>>>, IoError> {
        let done = self.serve(queue).await;
        if let Err(error) = &done {
            self.shared.poison(error);
        }
        self.beat.stop.store(true, Ordering::Release);
        self.beat.wanted.notify_one();
        self.beat.claimed.notify_one();
        done
    }

    async fn serve(
        &mut self,
        queue: &mut mpsc::UnboundedReceiver<Op>,
    ) -> Result<Option<oneshot::Sender<Result<(), IoError>>>, IoError> {
        self.want_checkpoint();
        let mut carried = None;
        loop {
            let first = match carried.take() {
                Some(op) => op,
                None => match self.next(queue).await {
                    Next::Op(op) => op,
                    Next::Idle => {
                        self.stamp().await?;
                        continue;
                    }
                    Next::Ended => return Ok(None),
                },
            };
            let mut gathered = PendingBatch::new(self.log.batch());
            self.gather(&mut gathered, first, queue);
            while gathered.is_open_stream() {
                wait_for_data(&mut gathered.ops[gathered.written..]).await?;
                gathered.written = gathered.ops.len();
                let Ok(next) = queue.try_recv() else { break };
                self.gather(&mut gathered, next, queue);
            }
            carried = gathered.carried.take();
            let closing = self.commit(gathered).await?;
            if closing.is_some() {
                return Ok(closing);
            }
        }
    }

    /// Waits for the next operation. Times out if the flushed mark still has to be written to the journal.
    async fn next(&self, queue: &mut mpsc::UnboundedReceiver<Op>) -> Next {
        let mut idle: Option<Pin<Box<dyn Future<Output = ()> + Send>>> = None;
        poll_fn(|cx| {
            match queue.poll_recv(cx) {
                Poll::Ready(Some(op)) => return Poll::Ready(Next::Op(op)),
                Poll::Ready(None) => return Poll::Ready(Next::Ended),
                Poll::Pending if self.stamped => return Poll::Pending,
                Poll::Pending => {}
            }
            let idle = idle.get_or_insert_with(|| self.shared.clock.sleep(IDLE));
            idle.as_mut().poll(cx).map(|()| Next::Idle)
        })
        .await
    }

    /// Adds `first` and further queued operations to the batch, until it is full or the queue is empty.
    fn gather(&self, gathered: &mut PendingBatch, first: Op, queue: &mut mpsc::UnboundedReceiver<Op>) {
        let mut next = Some(first);
        while let Some(op) = next {
            let op = match op {
                Op::Close { answer } => {
                    gathered.closing = Some(answer);
                    break;
                }
                // This message only wakes the driver. Each commit checks for a poisoned disk before it
                // starts.
                Op::Poisoned => break,
                op => op,
            };
            let records = self.records_of(&op, &mut gathered.fresh);
            // Any operation fits an empty batch: deletes are split to fit, and other operations have at most
            // two records.
            let needed: usize = records.iter().map(|(_, body)| body.len().next_multiple_of(8) + 8).sum();
            if gathered.batch.room() + 8 < needed && !gathered.batch.is_empty() {
                gathered.carried = Some(op);
                break;
            }
            for (kind, body) in records {
                gathered.batch.push(kind, 0, &body).expect("an op fits an empty batch");
            }
            gathered.ops.push(op);
            next = queue.try_recv().ok();
        }
    }

    fn records_of(&self, op: &Op, fresh: &mut HashSet<FragmentId>) -> Vec<(u16, Vec<u8>)> {
        match op {
            Op::Put { id, entry, .. } => {
                fresh.insert(*id);
                let put = Record::Put { id: *id, entry: *entry };
                self.withheld(id).chain([put.encode()]).collect()
            }
            Op::Delete { ids, .. } => ids
                .iter()
                .filter(|id| fresh.contains(id) || self.shared.index.get(id).is_some())
                .flat_map(|id| self.withheld(id).chain([Record::Delete { id: *id }.encode()]))
                .collect(),
            Op::Group { id, group, .. } if group.epoch > self.shared.epoch_of(*id) => {
                vec![Record::GroupEpoch { group: *id, epoch: group.epoch, state: group.state }.encode()]
            }
            Op::Group { .. } | Op::Close { .. } | Op::Poisoned => Vec::new(),
        }
    }

    /// Returns a bad-block record if the fragment that is being removed lies on blocks that must not be
    /// reused.
    fn withheld(&self, id: &FragmentId) -> impl Iterator<Item = (u16, Vec<u8>)> + use<> {
        let run = self.shared.index.get(id).map(|entry| entry.run());
        let bad = run.filter(|run| self.shared.withhold(*run)).map(|run| {
            let Run { block, blocks } = run;
            tracing::warn!(disk = %self.shared.disk, block, blocks, "marked blocks as bad; they will not be reused");
            Record::BadBlocks { run }.encode()
        });
        bad.into_iter()
    }

    async fn commit(
        &mut self,
        mut gathered: PendingBatch,
    ) -> Result<Option<oneshot::Sender<Result<(), IoError>>>, IoError> {
        self.shared.check_not_poisoned()?;
        self.shared.free_cancelled();
        let early = self.reuse_early(&gathered.ops);
        if !gathered.batch.is_empty() {
            self.wait_for_room().await?;
            let append = self
                .log
                .append(gathered.batch, Durability::Buffered, Room::Ordinary)
                .map_err(|error| self.cannot_append(error))?;
            wait_for_data(&mut gathered.ops[gathered.written..]).await?;
            append.written.await?;
            if planted_bugs::is(Bug::AckBeforeFlush) {
                for op in gathered.ops.drain(..) {
                    self.apply(op, &early);
                }
            }
            self.shared.dev.flush().await?;
            self.log.flushed(append.end);
            self.stamped = false;
            // There is no await from here to the end of the function, so a checkpoint sees either all of the
            // batch in the index or none of it.
            debug_assert!(
                self.beat.applied.load(Ordering::Acquire) <= append.lsn.0,
                "batches apply in order"
            );
            self.beat.applied.store(append.end.0, Ordering::Release);
        }
        for op in gathered.ops {
            self.apply(op, &early);
        }
        self.want_checkpoint();
        self.beat.claimed.notify_one();
        Ok(gathered.closing)
    }

    /// Waits until the journal has space for a batch, requesting checkpoints to free segments.
    async fn wait_for_room(&self) -> Result<(), IoError> {
        loop {
            let usage = self.log.usage();
            if usage.used < usage.capacity {
                return Ok(());
            }
            self.beat.wanted.notify_one();
            self.beat.freed.notified().await;
            self.shared.check_not_poisoned()?;
            let usage = self.log.usage();
            if usage.used >= usage.capacity {
                self.append_durable_stamp().await?;
            }
        }
    }

    /// Appends and flushes an empty batch. The journal frees a segment only after a durable batch records
    /// that it was flushed, and the last batch cannot record that about itself.
    async fn append_durable_stamp(&self) -> Result<(), IoError> {
        let stamp = self.log.append(self.log.batch(), Durability::Buffered, Room::Reserve);
        let stamp = stamp.map_err(|error| self.cannot_append(error))?;
        stamp.written.await?;
        self.shared.dev.flush().await?;
        self.log.flushed(stamp.end);
        // An empty batch changes no index entry, so it counts as applied, and the next checkpoint can free
        // the segments before it.
        self.beat.applied.store(stamp.end.0, Ordering::Release);
        Ok(())
    }

    fn cannot_append(&self, error: AppendError) -> IoError {
        tracing::error!(disk = %self.shared.disk, %error, "cannot append a batch to the journal");
        IoError::Gone
    }

    fn want_checkpoint(&self) {
        if self.beat.checkpoint_is_due(self.log) {
            self.beat.wanted.notify_one();
        }
    }

    /// Appends an empty batch that records the flushed mark, because no other batch has arrived to carry it.
    async fn stamp(&mut self) -> Result<(), IoError> {
        self.stamped = true;
        let usage = self.log.usage();
        if usage.used < usage.capacity {
            let append = self.log.append(self.log.batch(), Durability::Buffered, Room::Ordinary);
            append.map_err(|error| self.cannot_append(error))?.written.await?;
        }
        Ok(())
    }

    /// Applies a durable operation to the index, and acknowledges it.
    fn apply(&self, op: Op, early: &HashSet<FragmentId>) {
        let shared = self.shared;
        match op {
            Op::Put { id, entry, .. } => {
                shared.left(shared.index.insert(&id, entry));
                let waiting = shared.in_flight().remove(&id).map_or(Vec::new(), |flight| flight.waiting);
                for answer in waiting {
                    // The receiver may have been dropped. The put takes effect regardless.
                    let _ = answer.send(Ok(()));
                }
            }
            Op::Delete { ids, answer, .. } => {
                for id in ids {
                    let left = shared.index.remove(&id);
                    if !early.contains(&id) {
                        shared.left(left);
                    }
                }
                let _ = answer.send(Ok(()));
            }
            Op::Group { id, group, answer, .. } => {
                // Take the lock that `admit` holds, so that the epoch cannot rise between a put's epoch check
                // and its enqueueing.
                let admission = shared.in_flight();
                if group.epoch > shared.epoch_of(id) {
                    shared.groups().insert(id, group);
                }
                drop(admission);
                let _ = answer.send(Ok(()));
            }
            Op::Close { .. } | Op::Poisoned => {}
        }
    }

    /// Implements the planted bug that frees a deleted fragment's blocks before the delete is flushed.
    /// Returns the affected IDs, and does nothing unless a test enables the bug.
    fn reuse_early(&self, ops: &[Op]) -> HashSet<FragmentId> {
        let mut early = HashSet::new();
        if !planted_bugs::is(Bug::ReuseBeforeDeleteFlush) {
            return early;
        }
        let deleted =
            ops.iter().filter_map(|op| if let Op::Delete { ids, .. } = op { Some(ids) } else { None });
        for id in deleted.flatten() {
            if let Some(entry) = self.shared.index.get(id)
                && early.insert(*id)
            {
                self.shared.release(entry.run());
            }
        }
        early
    }
}
