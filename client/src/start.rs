//! Start of a mount: opens a session of the volume, or resumes that of an engine that died (failover).

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use arena::{Arena, Owner, Recovery};
use clock::Clock;
use extents::{Extents, Placement};
use file_cache::FileCache;
use fuse::HeldMount;
use meta_client::{
    CallError, MetaService, OpenSessionError, ResumeError, Session, SessionError, WriteBackClient,
    WriteBackOptions, find_fence_record,
};
use namespace::{Answer, Query, SessionInfo, VolumeInfo};
use types::{Consistency, Errno, VolumeId, VolumeOptions};
use vfs::{DiskReservations, Loss, Memory, Parts, Vfs};

use crate::keys::{Keys, UnlockError};
use crate::recovery::{KeepArena, may_pass_at_start, retry};
use crate::shared;

/// Extents that one engine may number.
const COUNTERS: u64 = 1 << 32;

/// The interval of retries while another node has the volume.
const RETRY: Duration = Duration::from_secs(1);

/// The device, the services and the limits of a mount.
pub struct MountOptions {
    /// The mount, whose device the holder keeps.
    pub kept: HeldMount,
    /// Memory for the table of open files, which the holder keeps, on a shared mount that caches pages.
    pub open_files: Option<OwnedFd>,
    /// On a mount with passthrough: the file cache, and memory for the table of its files there, which the holder keeps.
    pub file_cache: Option<(Arc<FileCache>, OwnedFd)>,
    /// Threads that always read requests from the kernel; 2 is a good number. More are added under load.
    pub threads: usize,
    /// The rest, which does not concern the kernel.
    pub session: SessionOptions,
}

/// The services and the limits of an open volume.
pub struct SessionOptions {
    /// The keys, if the volume is encrypted.
    pub keys: Option<Keys>,
    /// The volume's name.
    pub volume: String,
    /// The most bytes of memory that accepted writes of this mount may take, at least 2 MiB and whole pages. How much they can
    /// take depends on the other mounts.
    pub arena_bytes: u64,
    /// The memory of all mounts of this process.
    pub memory: Arc<Memory>,
    /// The metadata service of the volume's partition.
    pub service: Arc<dyn MetaService>,
    /// The placement groups that file data goes to, with their stores.
    pub placement: Arc<dyn Placement>,
    /// Disk space that all mounts of this process have reserved.
    pub reservations: Arc<DiskReservations>,
    /// This node.
    pub node: u64,
    /// The incarnation of this node's data directory: larger than at every start before.
    pub incarnation: u64,
    /// The timeout while another node has the volume: until it closes the session, or is fenced.
    pub patience: Duration,
    /// The time that writes are stamped with.
    pub clock: Arc<dyn Clock>,
    /// The mode of a shared mount, or `None` for the volume's option. An exclusive mount ignores it.
    pub consistency: Option<Consistency>,
}

/// Why a volume is not served. What was accepted of it before stays in its arena.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// There is no such volume.
    #[error("volume '{0}' does not exist")]
    NoVolume(String),
    /// The metadata service did not answer as it should.
    #[error("cannot look up volume '{volume}' in the metadata service: {errno}")]
    Refused {
        /// Which volume.
        volume: String,
        /// What it answered.
        errno: Errno,
    },
    /// The type of the metadata service's answer is not that of the query.
    #[error("unexpected response from the metadata service")]
    Protocol,
    /// The metadata service did not answer.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The session was not opened.
    #[error("cannot open volume '{volume}'")]
    Session {
        /// Which volume.
        volume: String,
        /// Why.
        #[source]
        source: OpenSessionError,
    },
    /// The session ended right after it was opened.
    #[error("cannot start metadata write-back for volume '{volume}'")]
    WriteBackClient {
        /// Which volume.
        volume: String,
        /// Why.
        #[source]
        source: SessionError,
    },
    /// There is no memory for accepted writes.
    #[error("cannot create the write buffer (arena)")]
    Arena(#[from] arena::CreateError),
    /// No holder keeps that memory.
    #[error("cannot hand the write buffer (arena) to the holder process")]
    Keep(#[source] io::Error),
    /// The arena of an earlier engine cannot be read.
    #[error("cannot recover the previous engine's write buffer (arena)")]
    Recover(#[from] arena::RecoverError),
    /// The arena of a fenced session cannot be read.
    #[error("cannot determine which writes the fenced session has lost")]
    Loss(#[from] vfs::LossError),
    /// Everything was stored and the volume closed before the engine that did it died.
    #[error("volume '{0}' is already closed")]
    Closed(String),
    /// The table of a mount's open or cached files cannot be read.
    #[error("cannot read the table of open files")]
    OpenFiles(#[source] io::Error),
    /// The session of an earlier engine cannot be resumed.
    #[error("cannot resume the session of volume '{volume}'")]
    Resume {
        /// Which volume.
        volume: String,
        /// Why.
        #[source]
        source: ResumeError,
    },
    /// The accepted writes of an earlier engine cannot be applied.
    #[error("cannot replay the previous engine's buffered writes: {0}")]
    Adopt(Errno),
    /// The intent log cannot be read into the arena.
    #[error("cannot replay the synced writes of volume '{volume}': {errno}")]
    Replay {
        /// Which volume.
        volume: String,
        /// Why.
        errno: Errno,
    },
    /// The intent log cannot be written to the disks, which a shared mount needs.
    #[error(
        "cannot store the last synced writes of volume '{volume}'; check the disks with `holdfast status`, or mount the \
         volume exclusively, which works without them"
    )]
    CommitIntents {
        /// Which volume.
        volume: String,
        /// Why.
        #[source]
        source: vfs::FlushAllError,
    },
    /// The volume is encrypted, and its key is not available.
    #[error("cannot unlock the encrypted volume '{volume}'")]
    Locked {
        /// Which volume.
        volume: String,
        /// Why.
        #[source]
        source: UnlockError,
    },
    /// The mount cannot be served.
    #[error(transparent)]
    Kernel(#[from] fuse::ResumeError),
    /// The runtime is shutting down.
    #[error("the process is shutting down")]
    Stopping,
}

impl SessionOptions {
    /// Gets the key of an encrypted volume. This must precede the arena, with which the next engine would resume the mount.
    pub(crate) async fn unlock(&self, volume: &VolumeInfo, session: &Session) -> Result<(), StartError> {
        let unlocked = match &self.keys {
            _ if !volume.options.is_encrypted() => Ok(()),
            // A mount that resumes has no master key.
            Some(keys) if keys.master.is_none() && keys.kept().is_some() => Ok(()),
            Some(keys) => keys.unlock(session).await,
            None => Err(UnlockError::NoMasterKey),
        };
        unlocked.map_err(|source| StartError::Locked { volume: self.volume.clone(), source })
    }

    pub(crate) fn rows(&self) -> WriteBackOptions {
        WriteBackOptions { budget: Arc::clone(&self.memory.rows) }
    }
}

/// An open volume that is not served yet.
pub struct Opened {
    pub(crate) options: MountOptions,
    pub(crate) volume: OpenVolume,
    /// What the previous engine's session has lost, if it was fenced.
    pub(crate) loss: Option<Loss>,
    pub(crate) keep: KeepArena,
}

/// An open volume: exclusive or shared.
pub(crate) struct OpenVolume {
    pub(crate) vfs: Arc<Vfs>,
    pub(crate) arena: Arc<Arena>,
    pub(crate) session: Arc<WriteBackClient>,
    pub(crate) extents: Arc<Extents>,
    pub(crate) is_read_only: bool,
}

impl OpenVolume {
    /// Over a session that was just opened. Replays the volume's intents.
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
        Ok(OpenVolume {
            vfs: Arc::new(vfs),
            arena,
            session,
            extents,
            is_read_only: volume_options.is_read_only,
        })
    }
}

impl Opened {
    fn new(options: MountOptions, volume: OpenVolume, loss: Option<Loss>) -> Opened {
        Opened { options, volume, loss, keep: Arc::new(|_| Ok(())) }
    }

    /// `keep` is given the arena of each session that replaces a fenced one; see [`open`].
    pub fn keeping_arenas(self, keep: KeepArena) -> Opened {
        Opened { keep, ..self }
    }

    /// Its session.
    pub fn session(&self) -> SessionInfo {
        self.volume.session.info()
    }
}

/// Opens a volume for a mount that was never served.
///
/// `keep` is given the arena: a process with a copy of it has all that an engine needs to [`resume`] after this one's
/// death.
/// Must be called in a tokio runtime; not cancel safe: a dropped future, or volume, leaves a session behind that only the
/// next start of the node closes.
pub async fn open(
    options: MountOptions,
    keep: impl FnOnce(BorrowedFd<'_>) -> io::Result<()>,
) -> Result<Opened, StartError> {
    let session = &options.session;
    let volume = find_volume(session.service.as_ref(), &session.volume).await?;
    let volume = match options.kept.agreed.is_shared() {
        true => shared::open(session, &volume, keep).await?,
        false => open_exclusive(session, &volume, session.patience, keep).await?,
    };
    Ok(Opened::new(options, volume, None))
}

/// Opens an exclusive session and replays the volume's intents.
async fn open_exclusive(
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

/// The arena of an engine that died, with its accepted writes and its journal.
pub struct RecoveredArena {
    arena: Arena,
    recovery: Recovery,
}

/// Recovers accepted writes and commands from the arena of an engine that died. Blocks.
pub fn recover(arena: OwnedFd) -> Result<RecoveredArena, StartError> {
    let (arena, recovery) = Arena::recover(arena)?;
    Ok(RecoveredArena { arena, recovery })
}

/// Failover: resumes the session of an engine that died. When the mount is served again it has everything that was accepted, and
/// each request in flight takes effect once. A shared mount whose session was fenced gets a new one, without its unsynced writes.
///
/// After an error, or a dropped future, the next engine does the same.
pub async fn resume(mount: MountOptions, left: RecoveredArena) -> Result<Opened, StartError> {
    let (arena, options) = (Arc::new(left.arena), &mount.session);
    let Owner { volume, session, epoch } = arena.owner();
    let info = SessionInfo { volume, session, epoch, node: options.node };
    let error = match resume_session(&mount, info, Arc::clone(&arena), left.recovery).await {
        Ok(volume) => return Ok(Opened::new(mount, volume, None)),
        Err(error) if mount.kept.agreed.is_shared() => error,
        Err(error) => return Err(error),
    };
    let Some(record) = find_fence_record(options.service.as_ref(), info).await else { return Err(error) };
    let loss = blocking(move || Loss::of_arena(arena.as_fd(), record)).await??;
    let reopen = || shared::reopen(options, info, &loss);
    match Box::pin(retry(options.clock.as_ref(), &options.volume, may_pass_at_start, reopen)).await {
        Ok(volume) => Ok(Opened::new(mount, volume, Some(loss))),
        // Another node has the volume, or it was replaced.
        Err(refusal @ StartError::Session { .. }) => {
            tracing::error!(volume = options.volume, error = ?refusal, "cannot resume a fenced mount");
            Err(error)
        }
        Err(other) => Err(other),
    }
}

async fn resume_session(
    mount: &MountOptions,
    info: SessionInfo,
    arena: Arc<Arena>,
    Recovery { records, damaged, journal }: Recovery,
) -> Result<OpenVolume, StartError> {
    let options = &mount.session;
    for lost in damaged {
        let (ino, dseq) = lost.record.map(|(ino, dseq)| (ino.0, dseq.0)).unzip();
        tracing::error!(at = lost.at, ino, dseq, "a buffered write is corrupt and was lost");
        if let Some((ino, _)) = lost.record {
            // Open handles of the file get the error.
            let told = arena.raise_late_error(ino, Errno::EIO);
            told.map_err(|error| StartError::Recover(error.into()))?;
        }
    }
    let commands = journal.entries.len();
    let is_acked = journal.entries.last().is_none_or(|last| last.jseq <= journal.acked);
    let volume_options = match options.service.read(Query::Volume { volume: info.volume }).await? {
        Answer::Volume(stored) => stored.options,
        // The volume is deleted, so the session is closed, which the next step reports.
        Answer::Failed(Errno::ENOENT) => VolumeOptions::default(),
        _ => return Err(StartError::Protocol),
    };
    let resumed = match mount.kept.agreed.is_shared() {
        true => shared::resume(options, &volume_options, &arena, journal).await,
        false => {
            let (clock, left) = (Arc::clone(&options.clock), (Arc::clone(arena.journal()), journal));
            WriteBackClient::resume(Arc::clone(&options.service), info, clock, options.rows(), left).await
        }
    };
    let session = resumed.map_err(|source| match source {
        // Before a session is closed everything is stored.
        ResumeError::Session(SessionError::Fenced) if is_acked && arena.record_count() == 0 => {
            StartError::Closed(options.volume.clone())
        }
        source => StartError::Resume { volume: options.volume.clone(), source },
    })?;
    let session = Arc::new(session);
    let (parts, extents) = parts(options, &arena, &session, &volume_options);
    let vfs = Arc::new(Vfs::resume(parts).await.map_err(StartError::Adopt)?);
    tracing::info!(volume = options.volume, records, commands, "resuming the mount from the previous engine");
    let is_read_only = volume_options.is_read_only;
    Ok(OpenVolume { vfs, arena, session, extents, is_read_only })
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

fn parts(
    options: &SessionOptions,
    arena: &Arc<Arena>,
    session: &Arc<WriteBackClient>,
    volume_options: &VolumeOptions,
) -> (Parts, Arc<Extents>) {
    let info = session.info();
    // What an earlier engine has sealed and nothing names is garbage, under numbers that are never used again.
    let first = arena.engines_before() * COUNTERS + 1;
    let placement = Arc::clone(&options.placement);
    let extents =
        Arc::new(Extents::new(info.volume, info.session, first, placement, None).with_seal_threads());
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
        _ => Err(StartError::Protocol),
    }
}

/// Runs what blocks beside the runtime's own threads.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, StartError> {
    tokio::task::spawn_blocking(work).await.map_err(|_| StartError::Stopping)
}
