//! Runs the keeper of the bucket on the rows of the metadata service.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bucket::{Bucket, Keeper, MetadataSource, Observer, Options, Parts, Settings};
use clock::Clock;
use daemon::data_dir::DataDir;
use daemon::tuning::Tuning;
use status::bucket::BucketReport;
use tokio::sync::mpsc;
use types::Tier;

use super::Backend;
use crate::Service;

/// How long a shutdown waits for a last recovery point.
const LAST_POINT: Duration = Duration::from_secs(20);

struct Source {
    service: Arc<Service>,
    cluster: [u8; 16],
    clock: Arc<dyn Clock>,
}

impl MetadataSource for Source {
    fn observe(&self, observer: Observer) {
        self.service.observe(observer);
    }

    fn backup(&self) -> mpsc::Receiver<Vec<u8>> {
        let (sender, parts) = mpsc::channel(2);
        let Ok(backup) = self.service.backup_alone(self.cluster, self.clock.now()) else { return parts };
        tokio::task::spawn_blocking(move || {
            let send =
                |part| sender.blocking_send(part).map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe));
            if backup.write(&mut |part| if part.is_empty() { Ok(()) } else { send(part) }).is_ok() {
                // The keeper may have stopped.
                let _ = send(Vec::new());
            }
        });
        parts
    }
}

impl Backend {
    /// Keeps the bucket current, if there is one. `has_disks`: the disks are in this process, which is then their gateway.
    pub fn with_bucket(
        self,
        options: Option<&Options>,
        has_disks: bool,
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
        let keeper = Keeper::start(Parts {
            bucket: Bucket { store: Arc::clone(&options.store), cluster },
            key,
            driver: Arc::clone(&self.driver),
            gateway: has_disks.then(|| options.gateway(cluster, dir.path(), Arc::clone(clock))),
            service: self.service.clone(),
            source: Arc::new(Source {
                service: Arc::clone(&self.service),
                cluster: *cluster.as_bytes(),
                clock: Arc::clone(clock),
            }),
            clock: Arc::clone(clock),
            settings,
        });
        Backend { bucket: Some(keeper), ..self }
    }

    /// Makes a recovery point with every change, unless that takes long.
    pub async fn make_last_point(&self) {
        if let Some(keeper) = &self.bucket
            && !keeper.catch_up(LAST_POINT).await
        {
            tracing::warn!("the bucket lacks the latest changes; they are uploaded after the next start");
        }
    }

    /// The state of the bucket, and what needs attention.
    pub(super) fn bucket_report(&self) -> (Option<BucketReport>, Option<String>) {
        if let Some(report) = self.bucket.as_ref().map(Keeper::report) {
            let warning = report.warning();
            return (Some(report), warning);
        }
        let mut warning = None;
        // A service that has stopped has none to report.
        let _ = self.service.each_volume(|volume| {
            if volume.options.tier != Tier::Local && volume.holds_data() && warning.is_none() {
                warning =
                    Some(format!("volume {}: {}", String::from_utf8_lossy(&volume.name), Tier::NO_BUCKET));
            }
        });
        (None, warning)
    }
}
