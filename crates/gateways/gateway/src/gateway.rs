//! The volumes that one process exports.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use meta_client::MetaService;
use shared_mount::SharedMount;
use types::VolumeId;

use crate::failover::{self, ExportError};
use crate::metrics::Metrics;
use crate::volume::Volume;

/// How often the sessions are checked for having ended.
const END_CHECK: Duration = Duration::from_millis(100);

/// What all volumes of a gateway have in common.
pub struct Options {
    /// The gateway's name, which is the same after a restart.
    pub name: String,
    /// The cluster's ID.
    pub cluster: [u8; 16],
    /// The metadata service.
    pub service: Arc<dyn MetaService>,
    /// Whether this process fences its predecessor and inherits its locks. Otherwise it may have peers of the same name.
    pub fails_over: bool,
    /// Whether every change is refused with `EROFS`.
    pub is_read_only: bool,
}

/// Why a gateway cannot continue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ended {
    /// A newer process of the same name has taken over. This one must not start again.
    Superseded,
    /// A session was fenced or evicted. The process can start again.
    SessionLost,
}

/// The volumes that one process exports.
pub struct Gateway {
    pub(crate) options: Options,
    volumes: Vec<Volume>,
    boot: u64,
    metrics: Metrics,
}

impl Gateway {
    /// A gateway without volumes.
    pub fn new(options: Options) -> Gateway {
        Gateway {
            options,
            volumes: Vec::new(),
            boot: RandomState::new().hash_one(0),
            metrics: Metrics::default(),
        }
    }

    /// Exports a mount under `name`. Its session must have the incarnation [`namespace::GATEWAY_INCARNATION`].
    #[border::boxed]
    pub async fn export(&mut self, name: &str, mount: Arc<SharedMount>) -> Result<(), ExportError> {
        let volume = Volume::start(self, name, mount).await?;
        let at = self.volumes.partition_point(|other| other.name() < name);
        self.volumes.insert(at, volume);
        Ok(())
    }

    /// The gateway's name, which is the same after a restart.
    pub fn name(&self) -> &str {
        &self.options.name
    }

    /// The cluster's ID.
    pub fn cluster(&self) -> [u8; 16] {
        self.options.cluster
    }

    /// All volumes, sorted by their exported names.
    pub fn volumes(&self) -> &[Volume] {
        &self.volumes
    }

    /// The volume that is exported under this name.
    pub fn volume(&self, name: &str) -> Option<&Volume> {
        self.volumes.iter().find(|volume| volume.name() == name)
    }

    /// The volume with this ID, if it is exported.
    pub fn volume_by_id(&self, id: VolumeId) -> Option<&Volume> {
        self.volumes.iter().find(|volume| volume.id() == id)
    }

    /// A random number that is new at each start.
    pub fn boot(&self) -> u64 {
        self.boot
    }

    /// The counters.
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Resolves when a session has ended. Cancel safe.
    #[border::boxed]
    pub async fn ended(&self) -> Ended {
        while !self.volumes.iter().any(Volume::is_over) {
            tokio::time::sleep(END_CHECK).await;
        }
        for volume in self.volumes.iter().filter(|_| self.options.fails_over) {
            if failover::has_successor(self.options.service.as_ref(), volume.session().info()).await {
                return Ended::Superseded;
            }
        }
        Ended::SessionLost
    }

    /// Refuses further requests, so that the mounts can be stopped. Locks stay for a successor.
    #[border::boxed]
    pub async fn stop(&self) {
        for volume in &self.volumes {
            volume.stop().await;
        }
    }
}
