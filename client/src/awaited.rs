//! The mounts of a previous engine, while this one waits for a cluster's metadata service.
//!
//! Their requests are read from the start, so that killed programs can close their files. The leases of exclusive mounts run out
//! meanwhile, and their volumes may move, so this engine must also drop the kernel's caches in time.

use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::sync::Arc;

use anyhow::Context;
use daemon::tuning::Tuning;
use fuse::{Deferred, HeldMount, Session, SyncPath};
use tokio::runtime::Handle as Runtime;
use tokio::task::JoinHandle;
use vfs::Filesystem;

use crate::exclusive::drop_caches_while_expired;
use crate::holder_link::{Link, Name};
use crate::mounts::readers;
use crate::open_volume::blocking;
use crate::serve::reader_limits;

/// By mount number.
pub type AwaitedMounts = BTreeMap<u32, Awaited>;

/// A mount whose requests wait for its volume.
pub struct Awaited {
    kept: HeldMount,
    deferred: Arc<Deferred>,
    kernel: Arc<Session>,
    dropper: JoinHandle<()>,
}

/// Starts reading the requests of each mount that an earlier engine has served.
///
/// # Errors
/// The holder lacks a part of a mount, or its threads cannot be started.
pub async fn take_over(link: &Link, tuning: Tuning) -> anyhow::Result<AwaitedMounts> {
    let mut all = AwaitedMounts::new();
    for (number, name) in link.mounts() {
        if link.item(number, Name::of_arena()).is_none() {
            continue;
        }
        let kept = link.mount(number, true, tuning.slots == Some(1))?;
        let is_shared = kept.agreed.is_shared();
        let open_files = (!is_shared).then(|| link.open_files(number)).transpose();
        let open_files = open_files.context("cannot set up the table of open files")?;
        let limits = reader_limits(readers(tuning), &kept, budget::sizing().plan);
        let (deferred, runtime) = (Arc::new(Deferred::new(is_shared)), Runtime::current());
        let filesystem = Arc::clone(&deferred);
        let serve = move || (Session::resume_with(filesystem, &kept, open_files, limits, runtime), kept);
        let (kernel, kept) = blocking(serve).await?;
        let kernel = Arc::new(kernel.with_context(|| format!("cannot serve volume {name}"))?);
        let dropper = tokio::spawn(drop_caches_while_expired(Arc::clone(&kernel), name));
        all.insert(number, Awaited { kept, deferred, kernel, dropper });
    }
    Ok(all)
}

impl Awaited {
    /// Serves the mount with its volume.
    pub(crate) fn serve(self, filesystem: Arc<dyn Filesystem>) -> Arc<Session> {
        self.dropper.abort();
        self.deferred.open(filesystem);
        self.kernel
    }

    /// Fails all calls, and drops the kernel's caches. It would answer from those even without a connection.
    pub(crate) async fn fail(&self) {
        self.dropper.abort();
        self.deferred.fail();
        let mut caches = self.kernel.cache_dropper();
        while !caches.step().await {}
    }

    /// Like [`Awaited::fail`], and ends the connection, which shows that the mount must be replaced.
    pub(crate) async fn abandon(self) {
        self.fail().await;
        let HeldMount { device, place, sync, .. } = &self.kept;
        let sync_device = match sync {
            SyncPath::Device { device, .. } => Some(device.as_fd()),
            SyncPath::Request | SyncPath::AtClose => None,
        };
        if let Err(error) = fuse_mount::abort_connections(place, device.as_fd(), sync_device) {
            tracing::warn!(%error, "cannot end the connection of a mount that has lost its volume");
        }
    }
}
