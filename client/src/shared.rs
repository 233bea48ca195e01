//! Starts a mount of a shared volume, and connects it to the invalidation of the kernel's caches.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use arena::{Arena, FoundCommandJournal, Owner};
use clock::Clock;
use fuse::HeldMount;
use meta_client::{OpenSessionError, ResumeError, SharedSession, WriteBackClient, find_fence_record};
use namespace::{Answer, Query, SessionInfo, VolumeInfo};
use shared_mount::{
    AskKernel, DoneLater, EntryName, InodesLater, Notify, OpenFiles, Parts, PruneKernel, SharedMount,
};
use types::{Consistency, Ino, VolumeOptions};
use vfs::{Loss, Notice, Vfs};

use crate::error::StartError;
use crate::open_volume::{
    OpenVolume, blocking, commit_intents, create_arena, find_volume, open_session, tell_left_open,
};
use crate::options::SessionOptions;
use crate::running::RunningVolume;

/// The pause before notices are sent again for which no thread could be started.
const RETRY: Duration = Duration::from_millis(100);

fn consistency(options: &SessionOptions, volume: &VolumeOptions) -> Consistency {
    if volume.is_block() {
        return types::block::CONSISTENCY;
    }
    options.consistency.or(volume.consistency).unwrap_or_default()
}

/// Opens a shared session of a volume, which other mounts may have open too.
pub(crate) async fn open(
    options: &SessionOptions,
    volume: &VolumeInfo,
    keep: impl FnOnce(BorrowedFd<'_>) -> io::Result<()>,
) -> Result<OpenVolume, StartError> {
    let session = open_shared_session(options, volume).await?;
    let unlocked = options.unlock(volume, session.session()).await;
    let arena = unlocked.and_then(|()| create_arena(session.session().info(), options, keep));
    start(options, volume, session, arena).await
}

/// Opens the next session of a mount whose session `fenced` has ended with this loss.
pub(crate) async fn reopen(
    options: &SessionOptions,
    fenced: SessionInfo,
    loss: &Loss,
) -> Result<OpenVolume, StartError> {
    let volume = match options.service.read(Query::Volume { volume: fenced.volume }).await? {
        Answer::Volume(volume) => volume,
        _ => return Err(StartError::NoVolume(options.volume.clone())),
    };
    let session = open_shared_session(options, &volume).await?;
    session.inherit_replies(loss.replies());
    // A rollback may have happened between the two sessions. The new session prevents any further one.
    let arena = match find_fence_record(options.service.as_ref(), fenced).await {
        Some(_) => loss.next_arena(session.session().info()).map(Arc::new).map_err(StartError::Arena),
        None => {
            Err(StartError::Session { volume: options.volume.clone(), source: OpenSessionError::RollingBack })
        }
    };
    start(options, &volume, session, arena).await
}

async fn open_shared_session(
    options: &SessionOptions,
    volume: &VolumeInfo,
) -> Result<SharedSession, StartError> {
    match open_session(options, volume.id, options.patience, SharedSession::open).await {
        Err(StartError::Session { source: OpenSessionError::HasIntents, .. }) => {
            match Box::pin(commit_intents(options, volume)).await {
                // Another node opened the volume first. The second attempt waits for it.
                Ok(()) | Err(StartError::Session { source: OpenSessionError::Busy { .. }, .. }) => {}
                Err(error) => return Err(error),
            }
            open_session(options, volume.id, options.patience, SharedSession::open).await
        }
        session => session,
    }
}

/// Starts a volume over a session that was just opened, which is closed after an error.
async fn start(
    options: &SessionOptions,
    volume: &VolumeInfo,
    session: SharedSession,
    arena: Result<Arc<Arena>, StartError>,
) -> Result<OpenVolume, StartError> {
    let opened = Arc::clone(session.session());
    let started = async {
        let arena = arena?;
        let (clock, journal) = (Arc::clone(&options.clock), Arc::clone(arena.journal()));
        let client = WriteBackClient::new_shared(
            session,
            consistency(options, &volume.options),
            clock,
            options.rows(),
            journal,
        )
        .await;
        OpenVolume::start(options, &volume.options, arena, client).await
    };
    let started = started.await;
    if started.is_err() {
        tell_left_open(opened.close().await);
    }
    started
}

/// Opens a volume for a gateway: a shared mount without a kernel or a holder. Its mode is `cached`, unless the volume is
/// `uncached`.
#[border::boxed]
pub async fn open_for_gateway(mut options: SessionOptions) -> Result<RunningVolume, StartError> {
    let info = find_volume(options.service.as_ref(), &options.volume).await?;
    if info.options.is_block() {
        return Err(StartError::BlockVolume(options.volume));
    }
    if info.options.consistency != Some(Consistency::Uncached) {
        options.consistency = Some(Consistency::Cached);
    }
    let volume = open(&options, &info, |_| Ok(())).await?;
    let shared = Arc::new(SharedMount::without_kernel(Arc::clone(&volume.vfs), Arc::clone(&options.clock)));
    let poll = tokio::spawn(Arc::clone(&shared).run_leases());
    Ok(RunningVolume::start(volume, Some(shared), options.clock, poll))
}

/// Failover: resumes the session of the engine that died and had this arena, and sends its journal.
pub(crate) async fn resume(
    options: &SessionOptions,
    volume: &VolumeOptions,
    arena: &Arena,
    journal: FoundCommandJournal,
) -> Result<WriteBackClient, ResumeError> {
    let Owner { volume: id, session, .. } = arena.owner();
    let session = SharedSession::resume(Arc::clone(&options.service), id, session).await?;
    let (clock, left) = (Arc::clone(&options.clock), (Arc::clone(arena.journal()), journal));
    WriteBackClient::resume_shared(session, consistency(options, volume), clock, options.rows(), left).await
}

/// The kernel's side of a shared mount, which outlasts its sessions.
pub(crate) struct Kernel {
    device: Arc<OwnedFd>,
    /// The memory of the table of open files.
    table: Option<OwnedFd>,
    prunes: bool,
    expires_names: bool,
}

impl Kernel {
    pub(crate) fn of(kept: &HeldMount, table: Option<OwnedFd>) -> Result<Kernel, StartError> {
        let failed = |source| fuse::ResumeError::System { call: "fcntl(2)", source };
        let device = Arc::new(kept.device.try_clone().map_err(failed)?);
        Ok(Kernel { device, table, prunes: kept.agreed.prunes(), expires_names: kept.agreed.expires() })
    }

    /// Reads the table of open files.
    pub(crate) fn open_files(&self) -> Result<Option<OpenFiles>, StartError> {
        let open = |memory: &OwnedFd| OpenFiles::open(File::from(memory.try_clone()?), uptime());
        self.table.as_ref().map(open).transpose().map_err(StartError::OpenFiles)
    }

    pub(crate) fn notify(&self) -> Notify {
        notify(Arc::clone(&self.device))
    }

    /// The mount of one session. `was_served`: the kernel may have replies from another one, or from another engine.
    pub(crate) fn mount(
        &self,
        vfs: Arc<Vfs>,
        clock: Arc<dyn Clock>,
        was_served: bool,
    ) -> Result<Arc<SharedMount>, StartError> {
        let parts = Parts {
            vfs,
            clock,
            before: was_served.then(|| ask_kernel(Arc::clone(&self.device))),
            prune_kernel: prune_kernel(Arc::clone(&self.device), self.prunes),
            notify: self.notify(),
            expires_names: self.expires_names,
            open_files: self.open_files()?,
        };
        Ok(Arc::new(SharedMount::new(parts).with_threads(Arc::new(shared_mount::ProcThreads))))
    }
}

/// The machine's monotonic clock, by which the kernel counts the lifetimes of names and attributes.
fn uptime() -> Duration {
    rustix::time::clock_gettime(rustix::time::ClockId::Monotonic).try_into().unwrap_or_default()
}

/// Sends notices on a thread for each call, because some wait for requests that in turn wait for other notices.
fn notify(device: Arc<OwnedFd>) -> Notify {
    Arc::new(move |notices: Vec<Notice>| -> InodesLater {
        let device = Arc::clone(&device);
        let sent = tokio::task::spawn_blocking(move || {
            loop {
                match fuse::send_notices(device.as_fd(), &notices) {
                    Ok(unknown) => return unknown,
                    Err(error) => tracing::warn!(%error, "cannot invalidate the kernel's caches; retrying"),
                }
                std::thread::sleep(RETRY);
            }
        });
        // It fails only while the runtime shuts down, and no lease may be returned then.
        Box::pin(async move {
            match sent.await {
                Ok(unknown) => unknown,
                Err(_) => std::future::pending().await,
            }
        })
    })
}

/// Asks the kernel which of these inodes it still refers to. After an error it counts as all of them.
fn ask_kernel(device: Arc<OwnedFd>) -> AskKernel {
    Arc::new(move |inos: Vec<Ino>| -> InodesLater {
        let device = Arc::clone(&device);
        Box::pin(async move {
            let all = inos.clone();
            let asked = blocking(move || fuse::still_known(device.as_fd(), inos)).await;
            asked.ok().and_then(Result::ok).unwrap_or(all)
        })
    })
}

/// Drops unused dentries by inode or, if the kernel cannot do that, by name. Pruning by name runs asynchronously,
/// because the kernel may hold the directory's lock for the caller.
fn prune_kernel(device: Arc<OwnedFd>, by_inode: bool) -> PruneKernel {
    Arc::new(move |unused: Vec<(Ino, Option<EntryName>)>| -> DoneLater {
        let device = Arc::clone(&device);
        if by_inode {
            let inos: Vec<Ino> = unused.into_iter().map(|(ino, _)| ino).collect();
            return Box::pin(async move { _ = blocking(move || fuse::prune(device.as_fd(), &inos)).await });
        }
        let names: Vec<EntryName> = unused.into_iter().filter_map(|(_, place)| place).collect();
        if !names.is_empty() {
            tokio::spawn(blocking(move || fuse::drop_names(device.as_fd(), &names)));
        }
        Box::pin(std::future::ready(()))
    })
}
