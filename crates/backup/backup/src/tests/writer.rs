//! A worker with its cluster and its client of the bucket, and the means to interleave two of them.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use backup_calendar::MIDNIGHT_UTC;
use backup_format::{ManifestName, Patience, Repository, WriteOptions};
use clock::SimClock;
use codec::RecoveryKey;
use futures_util::future::{MaybeDone, maybe_done, poll_immediate};
use memory_store::MemoryStore;
use namespace::backup_plans::{Action, Plan, PlanAnswer, PlanChange, PlanQuery};
use namespace::{Answer, Reply, SnapshotAnswer};
use site_fixture::Cluster;
use tokio::sync::watch;

use super::world::site;
use crate::take::{Tuning, Worker};
use crate::upkeep::{Live, Upkeep, Verification};
use crate::{Error, Job, Taken};

/// Sizes at which a few KiB make several pages, packs and levels of the index.
pub(super) const SMALL: Tuning = Tuning {
    page_records: 20,
    batch_bytes: 8 << 10,
    checkpoint_interval: Duration::from_secs(300),
    rebuild_min_bytes: 64 << 10,
    compared_min_bytes: 4 << 10,
    packs: WriteOptions { pack_bytes: 16 << 10, node_bytes: 512 },
};

#[derive(Clone)]
pub(super) struct Writer {
    pub(super) cluster: Arc<Cluster>,
    pub(super) store: MemoryStore,
    pub(super) repository: Repository,
    /// The clock of the bucket.
    pub(super) clock: SimClock,
    pub(super) job: Job,
    pub(super) tuning: Tuning,
    /// How many scheduled backups expiry keeps.
    pub(super) kept: usize,
    /// The backups that a test has damaged.
    pub(super) damaged: Vec<ManifestName>,
}

pub(super) async fn open(store: &MemoryStore) -> Repository {
    Repository::create(store.shared(), RecoveryKey::new(&"k".repeat(32)).unwrap(), None).await.unwrap()
}

impl Writer {
    /// Another worker of the same cluster.
    pub(super) async fn successor(&self) -> Writer {
        self.with_store(self.store.client()).await
    }

    /// The worker of a copy of the cluster.
    pub(super) async fn twin(&self) -> Writer {
        Writer { cluster: self.cluster.copy(), ..self.successor().await }
    }

    pub(super) async fn with_store(&self, store: MemoryStore) -> Writer {
        Writer { repository: open(&store).await, store, ..self.clone() }
    }

    pub(super) fn change(&self, action: Action) {
        let change = PlanChange { plan: self.job.plan.clone(), action };
        assert_eq!(self.cluster.metadata().send(None, change.into()), Reply::Done);
    }

    pub(super) fn plan(&self) -> Plan {
        match self.cluster.metadata().ask(PlanQuery::State(self.job.plan.clone()).into()) {
            Answer::Snapshots(SnapshotAnswer::BackupPlan(PlanAnswer::State(plan, _))) => *plan,
            other => panic!("{other:?}"),
        }
    }

    /// Whether the row names a manifest that is not confirmed yet.
    pub(super) fn is_publishing(&self) -> bool {
        serde_json::from_slice::<serde_json::Value>(&self.plan().manifest)
            .is_ok_and(|note| note["stage"]["publishing"].is_object())
    }

    pub(super) async fn newest(&self) -> Result<Option<ManifestName>, Error> {
        crate::newest(&*self.cluster, &self.job.plan).await
    }

    pub(super) async fn take(&self) -> Result<Taken, Error> {
        self.take_until(&watch::Sender::new(false)).await
    }

    pub(super) async fn take_until(&self, stop: &watch::Sender<bool>) -> Result<Taken, Error> {
        let Writer { repository, job, tuning, .. } = self;
        Worker { site: &site(&self.cluster), repository, job, report: &|_| {}, stop, tuning }.run().await
    }

    /// The same worker, whose store fails for `span` after so many requests, and who waits for it as the process does.
    pub(super) fn with_outage(&self, mut requests: u64, span: Duration) -> Writer {
        let store = self.store.clone();
        self.store.before_request(move |_| {
            if requests == 0 {
                store.fail_for(span);
            }
            requests = requests.wrapping_sub(1);
        });
        let patience = Patience::new(Arc::new(self.clock.clone()), Patience::LONG);
        Writer { repository: self.repository.clone().with_patience(patience), ..self.clone() }
    }

    /// The daily verification of the plan's series.
    pub(super) async fn verify(&self, last: Option<&Verification>) -> Verification {
        let newest = self.newest().await.unwrap().unwrap();
        self.upkeep().verify(newest.id.series, None, last).await.unwrap()
    }

    pub(super) fn upkeep(&self) -> Upkeep {
        Upkeep::new(self.repository.clone(), None, Arc::new(self.clock.clone()))
    }

    pub(super) async fn expire(&self) -> Result<(), Error> {
        let Some(newest) = self.newest().await? else { return Ok(()) };
        let schedule = format!("1h:{}", self.kept).parse().unwrap();
        let live = Live {
            newest: &newest,
            schedule: &schedule,
            calendar: &MIDNIGHT_UTC,
            in_use: &[],
            damaged: &self.damaged,
        };
        self.upkeep().expire(&live).await.map(drop)
    }

    /// Takes a backup and then expires others, as the process does.
    pub(super) async fn round(&self) -> Result<Taken, Error> {
        let taken = self.take().await?;
        // The backup is acknowledged even if expiry fails.
        _ = self.expire().await;
        Ok(taken)
    }
}

/// A future that runs only when the test says so. Dropping it is a kill.
pub(super) struct Stepped<F: Future>(Pin<Box<MaybeDone<F>>>);

impl<F: Future> Stepped<F> {
    pub(super) fn new(future: F) -> Stepped<F> {
        Stepped(Box::pin(maybe_done(future)))
    }

    /// Polls it this often, which is about once for each request, and returns whether it has ended.
    pub(super) async fn advance(&mut self, polls: u64) -> bool {
        for _ in 0..polls {
            if poll_immediate(self.0.as_mut()).await.is_some() {
                return true;
            }
            tokio::task::yield_now().await;
        }
        false
    }

    pub(super) async fn finish(mut self) -> F::Output {
        self.0.as_mut().await;
        self.0.as_mut().take_output().unwrap()
    }
}
