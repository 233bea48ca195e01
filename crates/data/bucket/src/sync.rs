//! The tasks of the metadata leader that keep the bucket current.
//!
//! | module | has |
//! |---|---|
//! | `ownership` | one writer for the prefix, and the names of new objects |
//! | `inherit` | the objects that a restored backup does not know |
//! | `keys` | the keys that encrypt blobs |
//! | `mirrors` | which volumes are mirrored, and the search for their existing extents |
//! | `uploads` | blobs of waiting extents |
//! | `points` | recovery points |
//! | `collect` | garbage collection and compaction |
//! | `verify` | the search for lost objects, and their replacement |
//! | `drill` | an installation that only reads the bucket |
//! | `report` | what movers have seen, and the status |

mod collect;
mod drill;
mod inherit;
mod keys;
mod mirrors;
mod ownership;
mod points;
mod report;
mod uploads;
mod verify;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use clock::Clock;
use codec::RecoveryKey;
use meta_client::{CallError, MetaService};
use namespace::{
    AnswerError, Batch, BucketChange, Command, Envelope, Lookup, ObjectRow, PlacementAnswer, PlacementChange,
    PlacementQuery, Query, Reply,
};
use object::ObjectError;
use parking_lot::{Mutex, MutexGuard};
use placement::{Driver, Ownership};
use status::bucket::BucketReport;
use store::BucketMover;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use types::{ObjectId, VolumeId};

pub use self::ownership::{OrderError, require_probe};
use crate::feed::Feed;
use crate::objects::Bucket;

/// The pause of a task that has nothing to do, and the pause after a failure.
const IDLE: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_secs(2);

/// Objects per query.
const PAGE: u32 = 1_024;

/// Sees each batch of rows before it becomes visible.
pub type Observer = Box<dyn Fn(&Batch) + Send + Sync>;

/// The rows of the metadata service.
pub trait MetadataSource: Send + Sync + 'static {
    /// Passes every later batch to `observer`.
    fn observe(&self, observer: Observer);

    /// Streams a backup of the current rows. An empty part marks its end; if the channel closes before that, the backup has failed.
    fn backup(&self) -> mpsc::Receiver<Vec<u8>>;

    /// The present values of all rows that were written from the batch of this cut on. An empty batch ends them; without one
    /// they are unknown, and the bucket sync takes a backup instead.
    fn changed_since(&self, _cut: u64) -> mpsc::Receiver<Batch> {
        mpsc::channel(1).1
    }
}

/// Times and sizes.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The recovery point objective.
    pub rpo: Duration,
    /// How long a dead object stays, and how old a blob must be to be compacted. No PUT is assumed to arrive later than this.
    pub grace: Duration,
    /// How long a dead blob stays, so that older metadata backups can read it. A value below `grace` has no effect.
    pub keep_deleted: Duration,
    /// The time between two garbage collections.
    pub collect_every: Duration,
    /// The size at which a blob is full.
    pub blob_bytes: u64,
}

impl Settings {
    /// The default settings for a recovery point objective.
    pub fn with_rpo(rpo: Duration) -> Settings {
        Settings {
            rpo,
            grace: Duration::from_secs(24 * 3_600),
            keep_deleted: Duration::ZERO,
            collect_every: Duration::from_secs(600),
            blob_bytes: 32 << 20,
        }
    }
}

/// What a bucket sync works with.
pub struct Parts {
    /// The cluster's objects.
    pub bucket: Bucket,
    /// The key of its metadata, from which that of new blobs is derived.
    pub key: RecoveryKey,
    /// The placement driver.
    pub driver: Arc<Driver>,
    /// The mover of this process, on one machine.
    pub mover: Option<Arc<dyn BucketMover>>,
    /// The metadata service, for as long as this process leads.
    pub service: Arc<dyn MetaService>,
    /// Its rows.
    pub source: Arc<dyn MetadataSource>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// Times and sizes.
    pub settings: Settings,
    /// This process.
    pub writer: crate::Writer,
}

/// Why a step has failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
enum Trouble {
    /// A transient failure, after which the step is retried.
    #[error("{0}")]
    Passing(String),
    /// The bucket is full. The step is retried too.
    #[error("{0}")]
    Full(String),
    /// The prefix must not be written.
    #[error("{0}")]
    Refused(String),
}

/// Why the prefix must not be written. It ends all tasks.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct MustNotWrite(String);

impl From<MustNotWrite> for Trouble {
    fn from(MustNotWrite(why): MustNotWrite) -> Trouble {
        Trouble::Refused(why)
    }
}

impl From<ObjectError> for Trouble {
    fn from(error: ObjectError) -> Trouble {
        match error {
            ObjectError::Full(why) => Trouble::Full(why),
            error => Trouble::Passing(error.to_string()),
        }
    }
}

impl From<AnswerError> for Trouble {
    fn from(error: AnswerError) -> Trouble {
        Trouble::Passing(error.to_string())
    }
}

impl From<CallError> for Trouble {
    fn from(error: CallError) -> Trouble {
        Trouble::Passing(error.to_string())
    }
}

/// Identifies a task, so that the status can show its last failure.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Task {
    Claim,
    Upload,
    Changes,
    Backup,
    Point,
    Mirror,
    Read,
    Collect,
    Verify,
}

/// The state of the tasks.
struct Shared {
    parts: Parts,
    feed: Arc<Mutex<Feed>>,
    ownership: ownership::Tenure,
    /// The open objects that are in use. Garbage collection abandons all others.
    held: Arc<Mutex<BTreeSet<ObjectId>>>,
    /// The volumes for whose data recovery points wait; `None` until they are known.
    covered: Mutex<Option<BTreeSet<VolumeId>>>,
    stats: Mutex<report::SyncStats>,
    points: points::Points,
}

/// Keeps the bucket current until it is dropped.
pub struct BucketSync {
    shared: Arc<Shared>,
    task: JoinHandle<Infallible>,
}

impl BucketSync {
    /// Starts the tasks in the current tokio runtime.
    pub fn start(parts: Parts) -> BucketSync {
        let parts = drill::restrict(parts);
        let feed = Arc::new(Mutex::new(Feed::default()));
        let (observed, asked) = (Arc::downgrade(&feed), Arc::downgrade(&feed));
        parts.source.observe(Box::new(move |batch| {
            observed.upgrade().into_iter().for_each(|feed| feed.lock().observe(batch))
        }));
        {
            let mut offload = parts.driver.offload();
            (offload.is_configured, offload.mover) = (true, parts.mover.clone());
            offload.is_needed = Some(Arc::new(move |id| {
                !planted_bugs::is(planted_bugs::Bug::CutSparesNothing)
                    && asked.upgrade().is_some_and(|feed| feed.lock().needs(id))
            }));
        }
        let stats = Mutex::new(report::SyncStats::new(parts.clock.elapsed()));
        let shared = Arc::new(Shared {
            parts,
            feed,
            ownership: ownership::Tenure::default(),
            held: Arc::default(),
            covered: Mutex::default(),
            stats,
            points: points::Points::default(),
        });
        verify::offer_search(&shared);
        let running = Arc::clone(&shared);
        let task = tokio::spawn(async move {
            tokio::select! {
                biased;
                never = running.keep(), if !running.parts.driver.is_drill() => never,
                never = running.watch_movers() => never,
            }
        });
        BucketSync { shared, task }
    }

    /// The state of the bucket.
    pub fn report(&self) -> BucketReport {
        self.shared.report()
    }

    /// Waits up to `patience` for a recovery point that has every change. Returns whether there is one.
    pub async fn catch_up(&self, patience: Duration) -> bool {
        let (shared, began) = (&self.shared, self.shared.elapsed());
        while !shared.is_current() && !shared.parts.driver.is_drill() {
            let has_failed = {
                let mut stats = shared.stats();
                stats.is_hurried = true;
                stats.refusal.is_some() || stats.errors.keys().any(|task| *task != Task::Verify)
            };
            if has_failed || shared.elapsed() >= began + patience {
                return false;
            }
            shared.sleep(IDLE).await;
        }
        true
    }
}

impl Drop for BucketSync {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Shared {
    /// Claims the prefix and runs all tasks that write. If one finds another writer, all stop, and the claim is repeated.
    async fn keep(&self) -> Infallible {
        loop {
            let claimed = self.claim().await;
            let refusal = match self.judge(Task::Claim, claimed) {
                Ok(Some(())) => {
                    self.parts.driver.offload().ownership = Ownership::Owned;
                    tokio::select! {
                        biased;
                        Err(why) = self.answer_probes() => Some(why),
                        Err(why) = self.follow_mirrors() => Some(why),
                        Err(why) = self.upload_all() => Some(why),
                        Err(why) = self.keep_points() => Some(why),
                    }
                }
                Ok(None) => None,
                Err(why) => Some(why),
            };
            if let Some(MustNotWrite(why)) = refusal {
                self.parts.driver.offload().ownership = Ownership::Refused;
                (*self.feed(), *self.covered.lock()) = (Feed::default(), None);
                if self.stats().refusal.replace(why.clone()).as_ref() != Some(&why) {
                    tracing::error!(why, "the bucket is not used");
                }
            }
            self.sleep(RETRY).await;
        }
    }

    /// Runs the tasks that need the last recovery point to be held. That takes every metadata partition, so uploads do not wait for it.
    async fn keep_points(&self) -> Result<Infallible, MustNotWrite> {
        while self.judge(Task::Point, self.hold_last_point().await)?.is_none() {
            self.sleep(RETRY).await;
        }
        tokio::select! {
            biased;
            refused = self.make_points() => refused,
            refused = self.collect_all() => refused,
            refused = self.verify_all() => refused,
        }
    }

    /// Records the outcome of a step for the status. Returns `None` if it must be retried, and an error if the prefix must not be written.
    fn judge<T>(&self, task: Task, outcome: Result<T, Trouble>) -> Result<Option<T>, MustNotWrite> {
        let mut stats = self.stats();
        stats.is_full.insert(task, matches!(outcome, Err(Trouble::Full(_))));
        match outcome {
            Ok(done) => {
                stats.errors.remove(&task);
                Ok(Some(done))
            }
            Err(Trouble::Passing(why) | Trouble::Full(why)) => {
                stats.failures += 1;
                if stats.errors.insert(task, why.clone()).as_ref() != Some(&why) {
                    tracing::warn!(?task, error = why, "a request to the bucket failed; retrying");
                }
                Ok(None)
            }
            Err(Trouble::Refused(why)) => Err(MustNotWrite(why)),
        }
    }

    fn feed(&self) -> MutexGuard<'_, Feed> {
        self.feed.lock()
    }

    fn stats(&self) -> MutexGuard<'_, report::SyncStats> {
        self.stats.lock()
    }

    fn elapsed(&self) -> Duration {
        self.parts.clock.elapsed()
    }

    async fn sleep(&self, time: Duration) {
        self.parts.clock.sleep(time).await;
    }

    async fn change(&self, change: BucketChange) -> Result<(), Trouble> {
        let command = Command::Placement(PlacementChange::Bucket(change));
        match self.parts.service.call(Envelope { slot: None, command }).await? {
            Reply::Done => Ok(()),
            other => Err(Trouble::Passing(format!("the metadata service refused a change: {other:?}"))),
        }
    }

    /// Commits an empty change. On return, all earlier batches are visible to queries. It fails on a deposed leader.
    async fn barrier(&self) -> Result<(), Trouble> {
        self.change(BucketChange::Abandon { objects: Vec::new() }).await
    }

    /// The next page of objects from `first` on, which is moved past them; `None` at the end.
    async fn next_objects(
        &self,
        first: &mut ObjectId,
    ) -> Result<Option<Vec<(ObjectId, ObjectRow)>>, Trouble> {
        let page = self.look_up(namespace::objects_from(*first, PAGE)).await?;
        let Some((last, _)) = page.last() else { return Ok(None) };
        *first = ObjectId(last.0 + 1);
        Ok(Some(page))
    }

    async fn look_up<T>(&self, (query, parse): Lookup<T>) -> Result<T, Trouble> {
        let rows = self.parts.service.read(query).await?.into_rows()?;
        parse(&rows).map_err(|error| Trouble::Passing(error.to_string()))
    }

    async fn ask_placement(&self, query: PlacementQuery) -> Result<PlacementAnswer, Trouble> {
        Ok(self.parts.service.read(Query::Placement(query)).await?.into_placement()?)
    }
}
