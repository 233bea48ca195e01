//! Connects an open volume to the kernel.

use std::sync::{Arc, Weak};
use std::time::Duration;

use budget::MemoryPlan;
use file_cache::CachedMount;
use shared_mount::Resumable;
use tokio::runtime::Handle as Runtime;
use vfs::Filesystem;

use crate::error::StartError;
use crate::exclusive::Poller;
use crate::mount::Mount;
use crate::open_volume::{blocking, tell_left_open};
use crate::options::MountOptions;
use crate::recovery::{Current, Recovery};
use crate::running::RunningVolume;
use crate::shared::Kernel;
use crate::start::Opened;

/// The limits for a mount with at least `min` threads that read requests.
pub(crate) fn reader_limits(min: usize, mount: &fuse::HeldMount, plan: MemoryPlan) -> fuse::ReaderLimits {
    let of_process = (plan.requests / u64::from(mount.agreed.max_write.max(1))) as usize;
    fuse::ReaderLimits { min, max: budget::sizing().threads, of_process }
}

impl Opened {
    /// Starts serving the volume. The mount is usable when this returns.
    ///
    /// After an error the session is closed, unless another engine can resume from the arena.
    #[border::boxed]
    pub async fn serve(self) -> Result<Mount, StartError> {
        let is_new = !self.options.kept.was_served || self.loss.is_some();
        let client = Arc::clone(&self.volume.session);
        let served = self.connect().await;
        if served.is_err() && is_new {
            tell_left_open(client.close().await);
        }
        served
    }

    async fn connect(self) -> Result<Mount, StartError> {
        let Opened { options, volume, loss, keep, awaited } = self;
        let MountOptions { kept, mut open_files, lease_term, file_cache, threads, session } = options;
        let readers = reader_limits(threads, &kept, session.memory.plan);
        let (clock, service) = (Arc::clone(&session.clock), Arc::clone(&session.service));
        // The files of a read-only volume never change.
        let term = lease_term.filter(|_| !kept.agreed.is_shared() && !volume.is_read_only);
        if term.is_some() && volume.vfs.may_take_leases() {
            volume.vfs.set_lease(Duration::ZERO);
        }
        let (mut shared, mut recovery) = (None, None);
        if kept.agreed.is_shared() {
            let kernel = Kernel::of(&kept, open_files.take())?;
            if loss.is_none() {
                shared = Some(kernel.mount(Arc::clone(&volume.vfs), Arc::clone(&clock), kept.was_served)?);
            }
            let filesystem = shared.clone().map_or_else(Resumable::without_session, Resumable::new);
            recovery = Some(Arc::new(Recovery::new(filesystem, session, kernel, keep)));
        }
        let filesystem = match &recovery {
            Some(recovery) => Arc::clone(&recovery.filesystem) as Arc<dyn Filesystem>,
            None => Arc::clone(&volume.vfs) as Arc<dyn Filesystem>,
        };
        let cached = file_cache.filter(|_| volume.is_read_only && !volume.extents.is_encrypted()).map(
            |(cache, table)| {
                let device = Box::new(kept.device.try_clone()?);
                CachedMount::new(Arc::clone(&filesystem), device, &cache, table.into())
            },
        );
        let cached = cached.transpose().map_err(StartError::OpenFiles)?;
        let filesystem = cached.clone().map_or(filesystem, |cached| cached);
        // The file cache layer is dropped with the threads that serve the mount.
        let cached = cached.as_ref().map_or_else(Weak::new, Arc::downgrade);
        let kernel = match awaited {
            Some(awaited) => awaited.serve(filesystem),
            None => {
                let runtime = Runtime::current();
                let serve =
                    move || fuse::Session::resume_with(filesystem, &kept, open_files, readers, runtime);
                Arc::new(blocking(serve).await??)
            }
        };

        let current = match (&recovery, loss) {
            // Dropping pages needs the kernel's requests to be read.
            (Some(recovery), Some(loss)) => {
                let lost = loss.files() as u64;
                let resumed = async {
                    recovery.drop_pages(&kernel.background_room()).await?;
                    recovery.resume(volume, loss).await
                };
                let current =
                    Current::new(resumed.await.inspect_err(|_| recovery.filesystem.stop_resuming())?);
                current.note_resume(lost);
                current
            }
            _ => {
                let poll = match shared.clone() {
                    Some(shared) => tokio::spawn(shared.run_leases()),
                    None => {
                        let (kernel, vfs) = (Arc::clone(&kernel), Arc::clone(&volume.vfs));
                        tokio::spawn(Poller { kernel, vfs, service, term }.run())
                    }
                };
                Current::new(RunningVolume::start(volume, shared, clock, poll))
            }
        };
        Ok(Mount::new(kernel, current, recovery, cached))
    }
}
