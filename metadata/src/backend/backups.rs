//! Backups that a caller requests, and the protection of all backups.

use std::path::Path;
use std::sync::Arc;

use anyhow::anyhow;
use clock::{Clock, SystemClock};
use daemon::data_dir::DataDir;
use daemon::stream::{Parts, Streamed, streamed};
use meta_client::MetaService;
use placement::Driver;
use placement::check::Monitor;
use status::backup::PROTECTED_DAYS;
use status::damage::DamagedBackup;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinSet;

use super::Backend;
use crate::partitions::Coordinator;
use crate::partitions::source::Need;
use crate::protection::record::DAY;
use crate::protection::{Installation, Protector};
use crate::{Backup, Service};

struct Components {
    service: Arc<Service>,
    driver: Arc<Driver>,
    monitor: Arc<Monitor>,
    partitions: Option<Arc<Coordinator>>,
}

impl Installation for Components {
    fn partitions(&self) -> Vec<Arc<dyn MetaService>> {
        let others = self.partitions.iter().flat_map(|partitions| partitions.services());
        std::iter::once(Arc::clone(&self.service) as Arc<dyn MetaService>).chain(others).collect()
    }

    fn level(&self) -> u32 {
        self.driver.level()
    }

    fn space(&self) -> store::Space {
        self.driver.usable_space().available
    }

    fn damaged_backups(&self) -> Option<Vec<DamagedBackup>> {
        let checked = self.monitor.report();
        checked.gap().is_none().then_some(checked.backups)
    }
}

/// The protector of a backend, with its task. Dropping it stops the task.
pub(super) struct Protection {
    pub(super) protector: Arc<Protector>,
    _upkeep: JoinSet<()>,
}

impl Backend {
    /// Begins to protect backups. Call it before mounts are served, and once it has its partitions.
    #[border::boxed]
    pub async fn with_protection(self, data: &Path, clock: &Arc<dyn Clock>) -> Backend {
        let (service, driver) = (Arc::clone(&self.service), Arc::clone(&self.driver));
        let monitor = Arc::clone(&self.readability.monitor);
        let components = Components { service, driver, monitor, partitions: self.partitions.clone() };
        let (protector, mut upkeep) = (Protector::new(components, Arc::clone(clock)), JoinSet::new());
        protector.adopt_deferred(data).await;
        upkeep.spawn(Arc::clone(&protector).run());
        Backend { protection: Some(Protection { protector, _upkeep: upkeep }), ..self }
    }

    pub(super) fn protector(&self) -> Option<Arc<Protector>> {
        self.protection.as_ref().map(|protection| Arc::clone(&protection.protector))
    }

    /// Begins a backup of the metadata. The future does not borrow the backend, so it delays no change of leader.
    ///
    /// The backup is protected for the default period, since the caller may not know about protection. One that cannot be
    /// protected is taken all the same.
    pub fn backup(
        &self,
        dir: &DataDir,
        turn: OwnedSemaphorePermit,
    ) -> impl Future<Output = anyhow::Result<Streamed>> + Send + use<> {
        let (cluster, service) = (*dir.identity().cluster.as_bytes(), Arc::clone(&self.service));
        let (partitions, protector) = (self.partitions.clone(), self.protector());
        async move {
            let made = SystemClock::new().now();
            let begun = Begun::new(protector, crate::backup::taken_at(made)).await;
            let frozen = async {
                let indexes = match partitions {
                    Some(partitions) => partitions.catch_up().await.map_err(|why| anyhow!(why))?,
                    None => Vec::new(),
                };
                let needs: Vec<Need> = indexes.into_iter().map(Need::index).collect();
                anyhow::Ok(service.backup_of_all(&needs, cluster, made).await?)
            };
            let frozen = frozen.await;
            begun.keep(if frozen.is_ok() { PROTECTED_DAYS } else { 0 }).await;
            let (backup, (parts, body)) = (frozen?, streamed());
            // It reads rows from the disk, which blocks.
            tokio::task::spawn_blocking(move || send(backup, parts, &begun, turn));
            Ok(body)
        }
    }
}

/// A backup, with its protector if the protection has begun.
struct Begun {
    protector: Option<Arc<Protector>>,
    taken: u64,
}

impl Begun {
    async fn new(mut protector: Option<Arc<Protector>>, taken: u64) -> Begun {
        if let Some(asked) = &protector
            && let Err(error) = asked.begin(taken).await
        {
            tracing::warn!(%error, "a metadata backup is not protected from compaction");
            protector = None;
        }
        Begun { protector, taken }
    }

    async fn keep(&self, days: u16) {
        if let Some(protector) = &self.protector
            && let Err(error) = protector.keep(self.taken, "", protector.now() + u64::from(days) * DAY).await
        {
            tracing::warn!(%error, "cannot change the protection of a metadata backup");
        }
    }
}

/// Streams a backup to the caller.
fn send(backup: Backup, parts: Parts, begun: &Begun, turn: OwnedSemaphorePermit) {
    let runtime = tokio::runtime::Handle::current();
    let written = backup.write(&mut |part| runtime.block_on(parts.send(part)));
    drop(turn);
    if let Err(error) = written {
        let error = anyhow::Error::new(error);
        tracing::warn!(error = format!("{error:#}"), "a metadata backup was interrupted");
        runtime.block_on(parts.fail(std::io::Error::other(format!("{error:#}"))));
        runtime.block_on(begun.keep(0));
    }
}
