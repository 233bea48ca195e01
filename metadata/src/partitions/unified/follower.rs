//! Follows one partition by polling the [rings](crate::partitions::ring) of its replicas, and orders reads against that feed.
//!
//! A replica in this process shows the bucket sync each batch just before it becomes visible. Two rules give the same guarantees
//! from afar. A read asks for at least the entries that the feed has begun to deliver, and it returns only when the feed has passed
//! every entry that its answer may contain.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::{join, join_all};
use meta_client::{CallError, MetaFuture};
use namespace::Batch;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use types::Backoff;

use crate::partitions::ring::{Poll, Polled, REPLY_MAX, take_batches};

/// The pause between two polls while batches arrive, so that they come in bulk. It grows to `IDLE` without any.
const BULK: Duration = Duration::from_millis(25);
const IDLE: Duration = Duration::from_millis(400);

/// How often every replica is polled, so that it records and can take over.
const GREET_EVERY: Duration = Duration::from_secs(1);

/// How long a read waits for the feed, how long a missing entry is searched for, and after how long without an answer a partition
/// counts as unreachable. It is longer than an election, and than a poll of a replica that hangs.
const PATIENCE: Duration = Duration::from_secs(5);

/// The replicas of a partition, wherever they are.
pub(super) trait Upstream: Send + Sync + 'static {
    /// Their addresses. During a move these include both sets.
    fn members(&self) -> Vec<String>;

    /// Sends a [`Poll`] once. It fails within a few seconds.
    fn poll(&self, address: &str, poll: Vec<u8>) -> MetaFuture<Vec<u8>>;

    /// An index that covers everything that was acknowledged before the call. It waits while the partition has no leader.
    fn acknowledged(&self) -> MetaFuture<u64>;
}

/// The log entries that the bucket sync has seen.
#[derive(Clone, Copy, Default)]
struct Progress {
    /// It may have seen all entries up to this one. `None` until the feed has started.
    begun: Option<u64>,
    /// It has seen, or will get from reads, all entries up to this one.
    passed: Option<u64>,
    /// No replica has the next entry any more.
    has_gap: bool,
}

/// The replica that is being polled, and the incomplete record that it has sent.
#[derive(Default)]
struct Cursor {
    address: String,
    partial: Vec<u8>,
}

/// The result of asking the replicas for the next entry.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Round {
    /// Records have arrived, and the reply had room for no more.
    Full,
    Delivered,
    Nothing,
    /// None has sent the entry, and one has applied it but no longer has its batch.
    Missing,
}

/// See the module.
pub(super) struct Follower {
    partition: u8,
    upstream: Arc<dyn Upstream>,
    progress: watch::Sender<Progress>,
    /// Some replica has applied this entry.
    known: AtomicU64,
    /// Ends the pause between two polls.
    hurry: Notify,
    /// When a replica that is not behind the feed has last answered.
    heard: Mutex<Instant>,
}

impl Follower {
    pub(super) fn new(partition: u8, upstream: Arc<dyn Upstream>) -> Arc<Follower> {
        let (progress, known, hurry) = Default::default();
        Arc::new(Follower { partition, upstream, progress, known, hurry, heard: Mutex::new(Instant::now()) })
    }

    /// Gives `deliver` the batches in the order of the log, each once, until there is a gap. It starts no earlier than the entries
    /// that are acknowledged now, so it starts after every death that reclaim has acted on.
    pub(super) async fn run(self: Arc<Self>, deliver: impl Fn(Batch) + Send + Sync) {
        // Dropping the greetings loses nothing.
        tokio::select! {
            biased;
            () = self.follow(&deliver) => self.progress.send_modify(|progress| progress.has_gap = true),
            () = self.keep_greeting() => {}
        }
    }

    /// The last entry that the bucket sync has seen.
    pub(super) fn passed(&self) -> Option<u64> {
        self.progress.borrow().passed
    }

    /// Whether the feed has ended, because it has missed an entry.
    pub(super) fn has_gap(&self) -> bool {
        self.progress.borrow().has_gap
    }

    /// Whether the feed could not start, or no replica answers any more.
    pub(super) fn is_cut_off(&self) -> bool {
        self.heard.lock().elapsed() > PATIENCE
    }

    /// Runs `read`, which is given the least index that it needs and returns an index that covers its result.
    pub(super) async fn read<T, F>(&self, read: impl FnOnce(u64) -> F) -> Result<T, CallError>
    where
        F: Future<Output = Result<(u64, T), CallError>>,
    {
        let (index, value) = read(self.least().await?).await?;
        self.pass(index).await.map(|()| value)
    }

    /// The least index that a read needs.
    pub(super) async fn least(&self) -> Result<u64, CallError> {
        Ok(self.wait_for(|progress| progress.begun.is_some()).await?.begun.unwrap_or(0))
    }

    /// Notes that some replica has applied an entry.
    pub(super) fn note_applied(&self, index: u64) {
        self.known.fetch_max(index, Ordering::AcqRel);
        if self.passed() < Some(index) {
            self.hurry.notify_one();
        }
    }

    /// Waits until the bucket sync has seen all entries that were noted.
    pub(super) async fn pass_known(&self) -> Result<(), CallError> {
        self.pass(self.known.load(Ordering::Acquire)).await
    }

    /// Waits until it has seen an entry that some replica has applied.
    async fn pass(&self, index: u64) -> Result<(), CallError> {
        self.note_applied(index);
        self.wait_for(|progress| progress.passed >= Some(index)).await.map(drop)
    }

    /// Waits until it has seen all that was acknowledged before the call.
    pub(super) async fn catch_up(&self) -> Result<(), CallError> {
        let index = timeout(PATIENCE, self.upstream.acknowledged()).await.map_err(|_| self.unread())??;
        self.pass(index).await
    }

    async fn wait_for(&self, is_reached: impl Fn(&Progress) -> bool) -> Result<Progress, CallError> {
        if self.is_cut_off() {
            return Err(self.unread());
        }
        let mut progress = self.progress.subscribe();
        let reached = timeout(PATIENCE, progress.wait_for(|now| now.has_gap || is_reached(now))).await;
        let reached = reached.ok().and_then(Result::ok).map(|now| *now);
        reached.filter(|now| !now.has_gap).ok_or_else(|| self.unread())
    }

    fn unread(&self) -> CallError {
        CallError::Lost(super::unreadable(self.partition))
    }

    /// Returns at a gap.
    async fn follow(&self, deliver: &(dyn Fn(Batch) + Sync)) {
        let mut cursor = Cursor { address: self.start().await, partial: Vec::new() };
        let (mut backoff, mut missing_since) = (Backoff::new(BULK, IDLE), None);
        loop {
            let round = self.poll_members(&mut cursor, deliver).await;
            missing_since = (round == Round::Missing).then(|| missing_since.unwrap_or_else(Instant::now));
            match round {
                Round::Full => continue,
                Round::Delivered => backoff.reset(),
                Round::Missing if missing_since.is_some_and(|since| since.elapsed() > PATIENCE) => {
                    tracing::warn!(
                        partition = self.partition,
                        "the bucket sync has missed changes of a partition"
                    );
                    return;
                }
                Round::Missing | Round::Nothing => {}
            }
            // A read that begins to wait ends the pause.
            let _ = timeout(backoff.next_pause(), self.hurry.notified()).await;
        }
    }

    /// Starts the feed at a replica that is up to date, and returns its address.
    async fn start(&self) -> String {
        let mut acknowledged = None;
        loop {
            if acknowledged.is_none() {
                acknowledged = self.upstream.acknowledged().await.ok();
            }
            for address in self.upstream.members() {
                let last = self.poll(&address, 0, 0).await.and_then(|polled| polled.end.checked_sub(1));
                if acknowledged.is_some() && last >= acknowledged {
                    *self.heard.lock() = Instant::now();
                    self.progress.send_replace(Progress { begun: last, passed: last, has_gap: false });
                    return address;
                }
            }
            sleep(IDLE).await;
        }
    }

    /// Asks the cursor's replica for the next entries, and the others if that fails or is known to lag.
    async fn poll_members(&self, cursor: &mut Cursor, deliver: &(dyn Fn(Batch) + Sync)) -> Round {
        let (known, from, mut round) = (self.known.load(Ordering::Acquire), self.next(), Round::Nothing);
        let mut members = self.upstream.members();
        let current = members.iter().position(|address| *address == cursor.address);
        members.rotate_left(current.unwrap_or(0));
        for address in members {
            // Only one replica's bytes make up a record, and only while that replica answers.
            let mut bytes = std::mem::take(&mut cursor.partial);
            if address != cursor.address {
                bytes.clear();
            }
            let Some(polled) = self.poll(&address, bytes.len() as u32, REPLY_MAX).await else { continue };
            if polled.first > from {
                round = Round::Missing;
            } else if !polled.records.is_empty() {
                bytes.extend_from_slice(&polled.records);
                let Some(batches) = take_batches(&mut bytes) else { continue };
                *cursor = Cursor { address, partial: bytes };
                let last = Some(from + batches.len() as u64 - 1);
                self.progress.send_modify(|progress| progress.begun = last);
                batches.into_iter().filter(|batch| !batch.is_empty()).for_each(deliver);
                self.progress.send_modify(|progress| progress.passed = last);
                return if last < polled.end.checked_sub(1) { Round::Full } else { Round::Delivered };
            } else if polled.end == from && known < from && round == Round::Nothing {
                cursor.address = address;
                break;
            }
        }
        round
    }

    async fn keep_greeting(&self) {
        loop {
            let members = self.upstream.members();
            join(sleep(GREET_EVERY), join_all(members.iter().map(|address| self.greet(address)))).await;
        }
    }

    /// Also finds out whether the cursor's replica has fallen behind.
    async fn greet(&self, address: &str) {
        if let Some(polled) = self.poll(address, 0, 0).await {
            self.note_applied(polled.end.saturating_sub(1));
        }
    }

    /// The entry that the feed needs next; 0 before its start.
    fn next(&self) -> u64 {
        self.passed().map_or(0, |passed| passed + 1)
    }

    async fn poll(&self, address: &str, skip: u32, max: u32) -> Option<Polled> {
        let from = self.next();
        let reply = self.upstream.poll(address, Poll { from, skip, max }.to_bytes()).await.ok()?;
        let polled = Polled::parse(&reply)?;
        if (1..=polled.end).contains(&from) {
            *self.heard.lock() = Instant::now();
        }
        Some(polled)
    }
}
