//! A wrapper of the metadata service that creates placement groups for the redundancy of new volumes.
//!
//! It also keeps options that release 0.1 cannot read out of the log while that release is in use.

use std::collections::BTreeSet;
use std::sync::Arc;

use meta_client::{CallError, MetaFuture, MetaService};
use namespace::{Answer, Command, Envelope, PolicyChange, Query, Reply, SnapshotChange, VolumeInfo};
use types::{Errno, Redundancy};

use crate::Driver;

/// Wraps the metadata service so that a new volume has placement groups for its redundancy, and is writable at once.
pub struct GroupProvisioner {
    service: Arc<dyn MetaService>,
    driver: Arc<Driver>,
}

impl GroupProvisioner {
    /// Wraps `service`. `volumes` are the existing ones.
    pub async fn start(
        service: Arc<dyn MetaService>,
        driver: Arc<Driver>,
        volumes: &[VolumeInfo],
    ) -> Arc<GroupProvisioner> {
        let schemes: BTreeSet<Redundancy> =
            volumes.iter().flat_map(|volume| volume.options.redundancies().flatten()).collect();
        for redundancy in schemes {
            provide(&driver, redundancy).await;
        }
        Arc::new(GroupProvisioner::new(service, driver))
    }

    /// Wraps a service whose existing volumes have their groups.
    pub fn new(service: Arc<dyn MetaService>, driver: Arc<Driver>) -> GroupProvisioner {
        GroupProvisioner { service, driver }
    }

    /// Whether the command would create a volume with a tier, although there is no bucket.
    fn lacks_bucket(&self, command: &Command) -> bool {
        match command {
            Command::CreateWithOptions { options, .. }
            | Command::Snapshot(SnapshotChange::Clone { options, .. }) => {
                options.tier != types::Tier::Local && !self.driver.offload().is_configured
            }
            _ => false,
        }
    }

    /// Replies `EOPNOTSUPP` while an old replica could not decode the command, or an old client could not mount the clone.
    fn snapshot(&self, change: SnapshotChange, is_promised: bool) -> MetaFuture<Reply> {
        let (service, driver) = (Arc::clone(&self.service), Arc::clone(&self.driver));
        Box::pin(async move {
            let is_supported = match &change {
                // Deleting a volume must not raise the feature level, which would prevent rolling back an upgrade.
                SnapshotChange::Trash { .. } => driver.level() > 0,
                SnapshotChange::Clone { options, .. } if !options.extensions().is_empty() => {
                    options_blocker(&driver, options.level()).await.is_none()
                }
                _ => driver.require_level_of(change.level()).await.is_ok(),
            };
            let rolls_back = match &change {
                SnapshotChange::Rollback { to, .. } => Some(to.volume),
                _ => None,
            };
            let envelope = Envelope { slot: None, command: Command::Snapshot(change) };
            let reply = match (is_supported, is_promised) {
                (false, _) => Ok(Reply::Failed(Errno::EOPNOTSUPP)),
                (true, false) => service.call(envelope).await,
                (true, true) => service.call_promised(envelope).await,
            };
            driver.hints().to_review.extend(rolls_back);
            reply
        })
    }
}

async fn provide(driver: &Driver, redundancy: Redundancy) {
    if let Err(error) = driver.provide(redundancy).await {
        tracing::warn!(%redundancy, %error, "cannot create placement groups for this redundancy yet");
    }
}

async fn make(
    service: MetaFuture<Reply>,
    driver: Arc<Driver>,
    redundancy: Redundancy,
) -> Result<Reply, CallError> {
    let reply = service.await?;
    if matches!(reply, Reply::Volume(_)) {
        provide(&driver, redundancy).await;
    }
    Ok(reply)
}

/// Why a volume cannot have options of this feature level yet. An old replica could not decode the log entry, and an old
/// client could not mount the volume. On one machine, this raises the feature level.
pub(crate) async fn options_blocker(driver: &Driver, level: u32) -> Option<String> {
    if let Err(error) = driver.require_level_of(level).await {
        return Some(error.to_string());
    }
    let old_clients = driver.old_clients().await.join(", ");
    if !old_clients.is_empty() {
        return Some(format!("the clients on {old_clients} run an older release"));
    }
    // Clients do not hold back the cluster's level, but they reject a volume with an option that they do not know.
    debug_assert!(level <= 2, "the driver does not track which clients support level {level}");
    (level >= 2 && driver.hints().has_clients_below_level_2)
        .then(|| "some clients run an older release".to_owned())
}

impl MetaService for GroupProvisioner {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        if self.lacks_bucket(&envelope.command) {
            return Box::pin(std::future::ready(Ok(Reply::Failed(Errno::ENODEV))));
        }
        let (redundancy, level) = match &envelope.command {
            Command::CreateWithOptions { options, .. } => (options.redundancy, options.level()),
            Command::CreateVolume { .. } => (None, 0),
            Command::Snapshot(change) => return self.snapshot(change.clone(), false),
            Command::Policy(_, _, PolicyChange::CheckOptions) => (None, 1),
            // The state machine would raise the generation of the policies, which restarts a running review.
            Command::Policy(volume, _, PolicyChange::ReviewPaths) => {
                self.driver.hints().to_review.insert(*volume);
                return Box::pin(std::future::ready(Ok(Reply::Done)));
            }
            _ => return self.service.call(envelope),
        };
        let (service, driver) = (Arc::clone(&self.service), Arc::clone(&self.driver));
        let redundancy = redundancy.unwrap_or_else(|| Redundancy::copies(driver.default_copies()));
        if level == 0 {
            return Box::pin(make(service.call(envelope), driver, redundancy));
        }
        Box::pin(async move {
            if let Some(why) = options_blocker(&driver, level).await {
                tracing::warn!(why, "cannot give a volume new options yet");
                return Ok(Reply::Failed(Errno::EOPNOTSUPP));
            }
            make(service.call(envelope), driver, redundancy).await
        })
    }

    fn call_promised(&self, envelope: Envelope) -> MetaFuture<Reply> {
        match envelope.command {
            Command::CreateWithOptions { .. } | Command::CreateVolume { .. } => self.call(envelope),
            Command::Snapshot(change) => self.snapshot(change, true),
            _ => self.service.call_promised(envelope),
        }
    }

    fn read_only(&self) -> Option<String> {
        self.service.read_only()
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        self.service.read(query)
    }
}
