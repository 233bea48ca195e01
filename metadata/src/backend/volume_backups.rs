//! Runs the leader's part of volume backups, in a cluster and on one machine.

use std::sync::Arc;

use backup_plans::Registry;
use clock::Clock;
use meta_client::MetaService;
use tokio::task::JoinSet;
use volumes::{FixedSizes, InstallationInfo};

use super::Backend;
use crate::partitions::Access;

/// The registry, and its background work, which ends when this is dropped.
pub(super) struct VolumeBackups {
    registry: Arc<Registry>,
    _task: JoinSet<()>,
}

impl Backend {
    /// Starts the leader's part of volume backups. `service` must include the lease server. `fixed_sizes` is `None` in a cluster.
    pub fn with_volume_backups(
        self,
        service: Arc<dyn MetaService>,
        fixed_sizes: Option<FixedSizes>,
        clock: &Arc<dyn Clock>,
    ) -> Backend {
        let installation = InstallationInfo {
            fixed_sizes,
            is_kubernetes: false,
            lacks_master_key: false,
            node_name: Box::new(|_| None),
        };
        let service = self.route(service, Access::Inspection);
        let registry = Registry::new(service, Arc::clone(&self.driver), installation, Arc::clone(clock));
        let (running, mut task) = (Arc::clone(&registry), JoinSet::new());
        task.spawn(async move { running.run().await });
        Backend { volume_backups: Some(VolumeBackups { registry, _task: task }), ..self }
    }

    /// The targets, plans and restores of volume backups, once they are started.
    pub fn volume_backups(&self) -> Option<Arc<Registry>> {
        self.volume_backups.as_ref().map(|backups| Arc::clone(&backups.registry))
    }
}
