//! The steps that exclusive and shared mounts have in common: opening a session, creating its arena, and replaying the intent log.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::Duration;

use arena::{Arena, Owner};
use extents::Extents;
use meta_client::{MetaService, OpenSessionError, Session, SessionError, WriteBackClient};
use namespace::{Answer, Query, SessionInfo, VolumeInfo};
use types::{Errno, VolumeId, VolumeOptions};
use vfs::{Parts, Vfs};

use crate::error::StartError;
use crate::keys::Keys;
use crate::options::SessionOptions;

/// The number of extent IDs reserved for each engine of a session.
const COUNTERS: u64 = 1 << 32;

/// The interval of retries while another node has the volume.
const RETRY: Duration = Duration::from_secs(1);

/// An open volume: exclusive or shared.
pub(crate) struct OpenVolume {
    pub(crate) vfs: Arc<Vfs>,
    pub(crate) arena: Arc<Arena>,
    pub(crate) session: Arc<WriteBackClient>,
    pub(crate) extents: Arc<Extents>,
    pub(crate) is_read_only: bool,
}

impl OpenVolume {
    /// Starts a volume on a newly opened session, and replays its intents.
    pub(crate) async fn start(
        options: &SessionOptions,
        volume_options: &VolumeOptions,
        arena: Arc<Arena>,
        client: Result<WriteBackClient, SessionError>,
    ) -> Result<OpenVolume, StartError> {
        let volume = || options.volume.clone();
        let session =
            Arc::new(client.map_err(|source| StartError::WriteBackClient { volume: volume(), source })?);
        let (parts, extents) = parts(options, &arena, &session, volume_options);
        let vfs = Vfs::start(parts).await.map_err(|errno| StartError::Replay { volume: volume(), errno })?;
        vfs.throttle().follow(volume_options);
        Ok(OpenVolume {
            vfs: Arc::new(vfs),
            arena,
            session,
            extents,
            is_read_only: volume_options.is_read_only,
        })
    }
}

/// Opens an exclusive session and replays the volume's intents.
pub(crate) async fn open_exclusive(
    options: &SessionOptions,
    volume: &VolumeInfo,
    patience: Duration,
    keep: impl FnOnce(BorrowedFd<'_>) -> io::Result<()>,
) -> Result<OpenVolume, StartError> {
    let opened = Arc::new(open_session(options, volume.id, patience, Session::open).await?);
    let started = async {
        options.unlock(volume, &opened).await?;
        let arena = create_arena(opened.info(), options, keep)?;
        let (clock, journal) = (Arc::clone(&options.clock), Arc::clone(arena.journal()));
        let client = WriteBackClient::new(Arc::clone(&opened), clock, options.rows(), journal).await;
        OpenVolume::start(options, &volume.options, arena, client).await
    };
    let started = started.await;
    if started.is_err() {
        tell_left_open(opened.close().await);
    }
    started
}

/// Commits the intents that a lost exclusive mount has left, in a session of its own. A shared mount cannot replay them.
pub(crate) async fn commit_intents(options: &SessionOptions, volume: &VolumeInfo) -> Result<(), StartError> {
    // No holder needs the arena: the intents stay in the log until they are committed.
    let OpenVolume { vfs, session, .. } = open_exclusive(options, volume, Duration::ZERO, |_| Ok(())).await?;
    session.only_finishes();
    let flushed = vfs.flush_everything().await;
    if session.close().await.is_err() {
        // No later engine will resume this session, so it must not stay open.
        tell_left_open(session.session().close().await);
    }
    flushed.map_err(|source| StartError::CommitIntents { volume: options.volume.clone(), source })
}

/// Opens a session with `open`; retries while another node has the volume, for up to `patience`.
pub(crate) async fn open_session<S, F: Future<Output = Result<S, OpenSessionError>>>(
    options: &SessionOptions,
    volume: VolumeId,
    patience: Duration,
    open: impl Fn(Arc<dyn MetaService>, VolumeId, u64, u64) -> F,
) -> Result<S, StartError> {
    let (began, mut is_told) = (options.clock.elapsed(), false);
    loop {
        let service = Arc::clone(&options.service);
        match open(service, volume, options.node, options.incarnation).await {
            Err(busy @ OpenSessionError::Busy { node })
                if node != options.node && options.clock.elapsed() - began < patience =>
            {
                if !std::mem::replace(&mut is_told, true) {
                    tracing::warn!(volume = options.volume, %busy, ?patience, "waiting for another node to release the volume");
                }
                options.clock.sleep(RETRY).await;
            }
            opened => {
                return opened
                    .map_err(|source| StartError::Session { volume: options.volume.clone(), source });
            }
        }
    }
}

/// Creates the arena of a new mount, for its accepted writes and its journal.
pub(crate) fn create_arena(
    info: SessionInfo,
    options: &SessionOptions,
    keep: impl FnOnce(BorrowedFd<'_>) -> io::Result<()>,
) -> Result<Arc<Arena>, StartError> {
    let owner = Owner { volume: info.volume, session: info.session, epoch: info.epoch };
    let sizes = arena::Options { capacity: options.arena_bytes, ..arena::Options::default() };
    let arena = Arc::new(Arena::create(owner, sizes)?);
    keep(arena.as_fd()).map_err(StartError::Keep)?;
    Ok(arena)
}

pub(crate) fn parts(
    options: &SessionOptions,
    arena: &Arc<Arena>,
    session: &Arc<WriteBackClient>,
    volume_options: &VolumeOptions,
) -> (Parts, Arc<Extents>) {
    let info = session.info();
    // Each engine uses its own range of extent IDs, so an earlier engine's uncommitted extents are garbage whose IDs
    // are never reused.
    let first = arena.engines_before() * COUNTERS + 1;
    let placement = Arc::clone(&options.placement);
    let extents = Extents::new(info.volume, info.session, first, placement, None).with_seal_threads();
    let extents = Arc::new(extents.with_cache(options.read_cache.as_ref()));
    extents.follow(volume_options);
    if let Some(key) = options.keys.as_ref().and_then(Keys::kept) {
        extents.unlock(key);
    }
    let parts = Parts {
        session: Arc::clone(session),
        arena: Arc::clone(arena),
        extents: Arc::clone(&extents),
        clock: Arc::clone(&options.clock),
        reservations: Arc::clone(&options.reservations),
        memory: Arc::clone(&options.memory),
    };
    (parts, extents)
}

pub(crate) fn tell_left_open(closed: Result<(), SessionError>) {
    if let Err(error) = closed {
        tracing::warn!(%error, "cannot close a session; it will be closed when this node restarts");
    }
}

pub(crate) async fn find_volume(service: &dyn MetaService, name: &str) -> Result<VolumeInfo, StartError> {
    match service.read(Query::VolumeByName { name: name.as_bytes().to_vec() }).await? {
        Answer::Volume(volume) => Ok(volume),
        Answer::Failed(Errno::ENOENT) => Err(StartError::NoVolume(name.to_string())),
        Answer::Failed(errno) => Err(StartError::Refused { volume: name.to_string(), errno }),
        other => Err(other.unexpected("a query for a volume").into()),
    }
}

/// Runs blocking work off the runtime's worker threads.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, StartError> {
    tokio::task::spawn_blocking(work).await.map_err(|_| StartError::Stopping)
}
