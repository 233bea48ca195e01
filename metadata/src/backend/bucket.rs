//! Runs the bucket sync on the rows of the metadata service.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bucket::{Bucket, BucketSync, MetadataSource, Observer, Options, Parts, Settings, Writer};
use clock::Clock;
use daemon::data_dir::DataDir;
use daemon::tuning::Tuning;
use meta_client::MetaService;
use namespace::Batch;
use parking_lot::Mutex;
use placement::Driver;
use status::bucket::BucketReport;
use status::problem::{Code, Problem};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use types::Tier;

use super::Backend;
use crate::Service;
use crate::partitions::{Coordinator, Lags, Observed};

/// How long a shutdown waits for a last recovery point.
const LAST_POINT: Duration = Duration::from_secs(20);

/// The pause between two looks at the replicas of the partitions, and after an attempt to transfer the leadership.
const WATCH_EVERY: Duration = Duration::from_millis(500);
const YIELD_EVERY: Duration = Duration::from_secs(10);

struct Source {
    service: Arc<Service>,
    /// All partitions, on a cluster's leader.
    partitions: Option<Arc<Observed>>,
    cluster: [u8; 16],
    clock: Arc<dyn Clock>,
}

impl MetadataSource for Source {
    fn observe(&self, observer: Observer) {
        match &self.partitions {
            Some(partitions) => partitions.observe(observer),
            None => self.service.observe(observer),
        }
    }

    fn backup(&self) -> mpsc::Receiver<Vec<u8>> {
        let (sender, parts) = mpsc::channel(2);
        let (service, partitions) = (Arc::clone(&self.service), self.partitions.clone());
        let (cluster, made) = (self.cluster, self.clock.now());
        tokio::spawn(async move {
            let backup = match partitions {
                Some(partitions) => partitions.backup(cluster, made).await,
                None => service.backup_alone(cluster, made),
            };
            let Ok(backup) = backup else { return };
            tokio::task::spawn_blocking(move || {
                let send =
                    |part| sender.blocking_send(part).map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe));
                if backup.write(&mut |part| if part.is_empty() { Ok(()) } else { send(part) }).is_ok() {
                    // The bucket sync may have stopped.
                    let _ = send(Vec::new());
                }
            });
        });
        parts
    }

    fn changed_since(&self, cut: u64) -> mpsc::Receiver<Batch> {
        let (sender, batches) = mpsc::channel(2);
        let (service, partitions) = (Arc::clone(&self.service), self.partitions.clone());
        tokio::spawn(async move {
            let changed = match &partitions {
                Some(partitions) => partitions.changed_since(cut).await,
                None => service.changed_since(cut).map(|rows| vec![Observed::visit_of(rows)]),
            };
            let Some(changed) = changed else { return };
            let end = sender.clone();
            let visit_all = move || {
                (0..).zip(changed).all(|(partition, visit)| {
                    visit(&mut |batch| sender.blocking_send(Observed::in_point(partition, batch)).is_ok())
                })
            };
            let mut is_complete = tokio::task::spawn_blocking(visit_all).await.unwrap_or(false);
            if let Some(partitions) = partitions {
                is_complete = is_complete && partitions.await_feeds().await;
            }
            if is_complete {
                // The bucket sync may have stopped.
                let _ = end.send(Batch::new()).await;
            }
        });
        batches
    }
}

/// Starts a bucket sync on a service and its rows.
type Start = Box<dyn Fn(Arc<dyn MetaService>, Option<Arc<Observed>>) -> BucketSync + Send + Sync>;

/// The bucket sync of one leadership. It is replaced when the replicas of the partitions change.
pub(super) struct RunningSync {
    sync: Arc<Mutex<Arc<BucketSync>>>,
    lags: Arc<Lags>,
    watching: Option<JoinHandle<()>>,
}

/// What it takes to start a bucket sync for all partitions.
struct Starter {
    start: Start,
    coordinator: Arc<Coordinator>,
    driver: Arc<Driver>,
    lags: Arc<Lags>,
}

impl Starter {
    fn start(&self) -> (Arc<Observed>, Arc<BucketSync>) {
        let observed = Observed::new(&self.coordinator, &self.lags);
        let service = Arc::new(observed.service());
        let weak = Arc::downgrade(&service);
        // First, so that the new bucket sync starts after all deaths that have passed the old barrier.
        self.driver.offload().barrier = Some(Arc::new(move |ids| {
            let service = weak.upgrade();
            Box::pin(async move {
                match service {
                    Some(service) => service.seen_dead(ids).await,
                    None => Ok(BTreeSet::new()),
                }
            })
        }));
        let sync = (self.start)(service, Some(Arc::clone(&observed)));
        (observed, Arc::new(sync))
    }

    async fn watch(self, mut observed: Arc<Observed>, sync: Weak<Mutex<Arc<BucketSync>>>) {
        loop {
            clock::sleep_aligned(WATCH_EVERY).await;
            if observed.is_outdated() {
                let Some(sync) = sync.upgrade() else { return };
                tracing::info!("the metadata partitions have changed, so the bucket sync starts again");
                let started = self.start();
                observed = started.0;
                *sync.lock() = started.1;
            }
            observed.measure_lag();
            if observed.yield_if_incomplete().await {
                tokio::time::sleep(YIELD_EVERY).await;
            }
        }
    }
}

impl RunningSync {
    fn start(backend: &Backend, start: Start) -> RunningSync {
        let lags = Arc::<Lags>::default();
        let Some(coordinator) = backend.partitions.clone() else {
            let sync = Arc::new(Mutex::new(Arc::new(start(backend.service.clone(), None))));
            return RunningSync { sync, lags, watching: None };
        };
        let starter =
            Starter { start, coordinator, driver: Arc::clone(&backend.driver), lags: Arc::clone(&lags) };
        let (observed, sync) = starter.start();
        let sync = Arc::new(Mutex::new(sync));
        let watching = Some(tokio::spawn(starter.watch(observed, Arc::downgrade(&sync))));
        RunningSync { sync, lags, watching }
    }

    fn sync(&self) -> Arc<BucketSync> {
        Arc::clone(&self.sync.lock())
    }

    fn report(&self) -> BucketReport {
        let mut report = self.sync().report();
        self.lags.amend(&mut report, Instant::now());
        report
    }
}

impl Drop for RunningSync {
    fn drop(&mut self) {
        self.watching.iter().for_each(JoinHandle::abort);
    }
}

impl Backend {
    /// Keeps the bucket current, if there is one. `has_disks`: the disks are in this process, which is then their mover.
    /// `is_failover`: it has followed another leader before. A cluster's leader sets its partitions first.
    pub fn with_bucket(
        self,
        options: Option<&Options>,
        has_disks: bool,
        is_failover: bool,
        dir: &DataDir,
        clock: &Arc<dyn Clock>,
        tuning: &Tuning,
    ) -> Backend {
        let Some((options, (key, rpo))) =
            options.and_then(|options| Some((options, options.recovery.clone()?)))
        else {
            return self;
        };
        let (cluster, mut settings) = (dir.identity().cluster, Settings::with_rpo(rpo));
        if let Some(grace) = tuning.bucket_grace_ms.map(Duration::from_millis) {
            (settings.grace, settings.collect_every) = (grace, grace / 4);
        }
        settings.keep_deleted = settings.grace * u32::from(options.keep_deleted_days);
        let mover = has_disks.then(|| options.mover(cluster, dir.path(), Arc::clone(clock)));
        let (store, clock) = (Arc::clone(&options.store), Arc::clone(clock));
        let (driver, rows) = (Arc::clone(&self.driver), Arc::clone(&self.service));
        let writer = Writer::of_directory(dir.path(), is_failover);
        let start: Start = Box::new(move |service, partitions| {
            let source = Source {
                service: Arc::clone(&rows),
                partitions,
                cluster: *cluster.as_bytes(),
                clock: Arc::clone(&clock),
            };
            BucketSync::start(Parts {
                bucket: Bucket { store: Arc::clone(&store), cluster },
                key: key.clone(),
                driver: Arc::clone(&driver),
                mover: mover.clone(),
                service,
                source: Arc::new(source),
                clock: Arc::clone(&clock),
                settings,
                writer: writer.clone(),
            })
        });
        Backend { bucket: Some(RunningSync::start(&self, start)), ..self }
    }

    /// Makes a recovery point with every change, unless that takes long.
    #[border::boxed]
    pub async fn make_last_point(&self) {
        if let Some(sync) = self.bucket.as_ref().map(RunningSync::sync)
            && !sync.catch_up(LAST_POINT).await
        {
            tracing::warn!("the bucket lacks the latest changes; they are uploaded after the next start");
        }
    }

    /// The state of the bucket, and what needs attention.
    pub(super) fn bucket_report(&self) -> (Option<BucketReport>, Vec<Problem>) {
        if let Some(mut report) = self.bucket.as_ref().map(RunningSync::report) {
            report.note_volumes(self.driver.without_tier().values());
            let problems = report.problems();
            return (Some(report), problems);
        }
        let mut warning = None;
        // A service that has stopped has none to report.
        let _ = self.service.each_volume(|volume| {
            if volume.options.tier != Tier::Local && volume.holds_data() && warning.is_none() {
                let name = String::from_utf8_lossy(&volume.name);
                let message = format!("volume {name}: {}", Tier::NO_BUCKET);
                warning = Some(Problem::new(Code::NoBucket, message).about(name));
            }
        });
        (None, Vec::from_iter(warning))
    }
}
