//! A shared mount: one of several of its volume.
//!
//! It has no write-back: everything that was answered is durable. So only the header of its arena is used, which has the session: all
//! that the next engine needs for a failover.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

use arena::{Arena, Owner};
use clock::Clock;
use extents::Extents;
use fuse::HeldMount;
use meta_client::{OpenSessionError, SessionError, SharedSession};
use namespace::{Answer, Query, SessionInfo, VolumeInfo};
use through::{AskKernel, DoneLater, EntryName, InodesLater, Parts, PruneKernel, Through};
use tokio::runtime::Handle as Runtime;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use types::{Ino, VolumeOptions};
use vfs::DiskRoom;

use crate::heartbeat;
use crate::mount::Mount;
use crate::start::{
    COUNTERS, MountOptions, StartError, blocking, commit_intents, open_session, tell_left_open,
};

/// An open shared mount that is not served yet.
pub(crate) struct OpenShared {
    through: Arc<Through>,
    session: Arc<SharedSession>,
    extents: Arc<Extents>,
    /// It lasts as long as the session.
    arena: Arena,
}

/// A shared mount that is served.
pub(crate) struct Shared {
    pub(crate) through: Arc<Through>,
    session: Arc<SharedSession>,
    _arena: Arena,
    /// Until it is stopped.
    beat: Mutex<Option<JoinHandle<()>>>,
}

/// Opens a shared session of a volume, which other mounts may have open too.
pub(crate) async fn open(
    options: &MountOptions,
    volume: &VolumeInfo,
    keep: impl FnOnce(BorrowedFd<'_>) -> io::Result<()>,
) -> Result<OpenShared, StartError> {
    let session = match open_session(options, volume.id, options.patience, SharedSession::open).await {
        Err(StartError::Session { source: OpenSessionError::HasIntents, .. }) => {
            match Box::pin(commit_intents(options, volume)).await {
                // Another node was first, and has the volume open by now. The second try waits for it.
                Ok(()) | Err(StartError::Session { source: OpenSessionError::Busy { .. }, .. }) => {}
                Err(error) => return Err(error),
            }
            open_session(options, volume.id, options.patience, SharedSession::open).await?
        }
        session => session?,
    };
    match arena_of(&session, keep).and_then(|arena| Ok((arena, device_of(options)?))) {
        Ok((arena, device)) => Ok(opened(options, &volume.options, session, arena, device, false)),
        Err(error) => {
            tell_left_open(session.session().close().await);
            Err(error)
        }
    }
}

fn arena_of(
    session: &SharedSession,
    keep: impl FnOnce(BorrowedFd<'_>) -> io::Result<()>,
) -> Result<Arena, StartError> {
    let SessionInfo { volume, session, epoch, .. } = session.session().info();
    let sizes = arena::Options { capacity: Arena::LEAST, ..arena::Options::default() };
    let arena = Arena::create(Owner { volume, session, epoch }, sizes)?;
    keep(arena.as_fd()).map_err(StartError::Keep)?;
    Ok(arena)
}

/// Failover: resumes the session of the engine that died and had this arena.
pub(crate) async fn resume(options: &MountOptions, arena: Arena) -> Result<OpenShared, StartError> {
    let Owner { volume, session, .. } = arena.owner();
    let resumed = SharedSession::resume(Arc::clone(&options.service), volume, session).await;
    let volume_name = || options.volume.clone();
    let resumed = resumed.map_err(|source| match source {
        // Nothing is lost: a shared mount has no accepted writes to store.
        SessionError::Fenced => StartError::Closed(volume_name()),
        source => StartError::ResumeShared { volume: volume_name(), source },
    })?;
    let Answer::Volume(stored) = options.service.read(Query::Volume { volume }).await? else {
        return Err(StartError::Protocol);
    };
    let device = device_of(options)?;
    tracing::info!(volume = options.volume, "resuming the mount from the previous engine");
    Ok(opened(options, &stored.options, resumed, arena, device, true))
}

fn device_of(options: &MountOptions) -> Result<Arc<OwnedFd>, StartError> {
    let device = options.kept.device.try_clone();
    Ok(Arc::new(device.map_err(|source| fuse::ResumeError::System { call: "fcntl(2)", source })?))
}

fn opened(
    options: &MountOptions,
    volume_options: &VolumeOptions,
    session: SharedSession,
    arena: Arena,
    device: Arc<OwnedFd>,
    was_served: bool,
) -> OpenShared {
    let (info, session) = (session.session().info(), Arc::new(session));
    // What an earlier engine has sealed and no row names is garbage, under ids that are never used again.
    let first = arena.engines_before() * COUNTERS + 1;
    let placement = Arc::clone(&options.placement);
    let extents = Arc::new(Extents::new(info.volume, info.session, first, placement, volume_options.copies));
    let parts = Parts {
        session: Arc::clone(&session),
        extents: Arc::clone(&extents),
        room: DiskRoom::beside(&options.reservations),
        clock: Arc::clone(&options.clock),
        before: was_served.then(|| ask_kernel(Arc::clone(&device))),
        prune_kernel: prune_kernel(device, options.kept.agreed.prunes()),
    };
    OpenShared { through: Arc::new(Through::new(parts)), session, extents, arena }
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

/// Drops unused dentries by their inodes or, where the kernel cannot do that, by their names: then beside the caller, for which the
/// kernel may have the directory locked.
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

impl OpenShared {
    pub(crate) fn session(&self) -> SessionInfo {
        self.session.session().info()
    }

    /// Serves it. After an error the session is closed, unless another engine can go on with it.
    pub(crate) async fn serve(
        self,
        kept: HeldMount,
        threads: usize,
        clock: Arc<dyn Clock>,
    ) -> Result<Mount, StartError> {
        let OpenShared { through, session, extents, arena } = self;
        let (served, runtime, is_new) = (Arc::clone(&through), Runtime::current(), !kept.was_served);
        let kernel = blocking(move || fuse::Session::resume(served, &kept, threads, runtime)).await;
        match kernel.and_then(|kernel| Ok(kernel?)) {
            Ok(kernel) => {
                let (tidied, client) = (Arc::clone(&through), Arc::clone(&session));
                let tidy = move || {
                    let through = Arc::clone(&tidied);
                    async move { through.tidy().await }
                };
                let beat = heartbeat::spawn((client, SharedSession::session), extents, clock, tidy);
                let beat = Mutex::new(Some(beat));
                Ok(Mount::of_shared(kernel, Shared { through, session, _arena: arena, beat }))
            }
            Err(error) => {
                if is_new {
                    tell_left_open(session.session().close().await);
                }
                Err(error)
            }
        }
    }
}

impl Shared {
    /// Closes the session once all requests in flight have their replies. Idempotent.
    pub(crate) async fn stop(&self) -> Result<(), SessionError> {
        let Some(beat) = self.beat.lock().await.take() else { return Ok(()) };
        // Safe between two steps and within one: the service has its result.
        beat.abort();
        self.session.session().close().await
    }
}
