//! The worker of volume backups, as a part of `up` on one machine.

use std::path::PathBuf;
use std::sync::Arc;

use backup_runner::Runner;
use metadata::backend::Survey;
use replicator::{KeySource, LocalStorage};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::up::parts::Parts;

/// How many backups run at once. They share the memory and the threads with the mounts.
const SLOTS: usize = 2;

/// The running worker. It stops when this is dropped.
pub struct BackupWorker {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl BackupWorker {
    /// `None` on a client of a cluster, whose replicator has the worker. `key_file` has the master keys.
    pub fn start(parts: &Parts, key_file: Option<PathBuf>) -> Option<BackupWorker> {
        let (registry, identity) = (parts.backend.as_ref()?.volume_backups()?, parts.dir.identity());
        let keys = key_file.map(|path| Arc::new(move || client::read_key_file(&path)) as KeySource);
        let has_master_key = keys.is_some();
        let storage = LocalStorage {
            service: Arc::clone(&parts.service),
            key_client: None,
            placement: Arc::clone(&parts.placement),
            keys,
        };
        let site = storage.into_site(identity.node, identity.starts);
        let mut runner = Runner::new(site, identity.cluster.to_string(), SLOTS, has_master_key);
        let check_in = move |report| {
            let registry = Arc::clone(&registry);
            async move { Some(registry.check_in(Survey::THIS_MACHINE, report).await) }
        };
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(async move {
            tokio::select! {
                () = runner.run(check_in) => {}
                _ = stopped => {}
            }
            runner.stop().await;
        });
        Some(BackupWorker { stop, task })
    }

    /// Returns when no task uses the metadata or the disks any more. The next start resumes their work.
    pub async fn stop(self) {
        drop(self.stop);
        // A panic aborts the process.
        let _ = self.task.await;
    }
}
