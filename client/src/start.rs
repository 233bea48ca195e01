//! Start of a mount: opens a session of the volume, or resumes that of an engine that died (failover).

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

use arena::{Arena, Owner, Recovery};
use meta_client::{CallError, ResumeError, SessionError, WriteBackClient, find_fence_record};
use namespace::{Answer, Query, SessionInfo};
use types::{Errno, VolumeId, VolumeOptions};
use vfs::{Loss, Vfs};

use crate::awaited::Awaited;
use crate::error::StartError;
use crate::open_volume::{OpenVolume, blocking, find_volume, open_exclusive, parts};
use crate::options::MountOptions;
use crate::recovery::{KeepArena, may_pass_at_start, retry};
use crate::shared;

/// An open volume that is not served yet.
pub struct Opened {
    pub(crate) options: MountOptions,
    pub(crate) volume: OpenVolume,
    /// What the previous engine's session has lost, if it was fenced.
    pub(crate) loss: Option<Loss>,
    pub(crate) keep: KeepArena,
    /// The mount, if its requests are being read already.
    pub(crate) awaited: Option<Awaited>,
}

impl Opened {
    fn new(options: MountOptions, volume: OpenVolume, loss: Option<Loss>) -> Opened {
        Opened { options, volume, loss, keep: Arc::new(|_| Ok(())), awaited: None }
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

/// Opens a volume for a mount that has never been served.
///
/// `keep` receives the arena's descriptor, which is all that another engine needs to [`resume`] after this one dies.
/// Needs a tokio runtime. Not cancel safe: dropping the future or the volume leaves a session open until the node's
/// next start.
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

/// The arena of an engine that died, with its accepted writes and its journal.
pub struct RecoveredArena {
    arena: Arena,
    recovery: Recovery,
}

impl RecoveredArena {
    /// The volume of its session.
    pub(crate) fn volume(&self) -> VolumeId {
        self.arena.owner().volume
    }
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
        // Another node has the volume, it was replaced, or this node may no longer use it.
        Err(refusal @ (StartError::Session { .. } | StartError::Call(CallError::Refused(_)))) => {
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
        // Open handles of the file get the error, and so do the next syncs.
        let file = lost.record.map(|(ino, _)| ino);
        let raised = file.map(|ino| arena.raise_late_error(ino, Errno::EIO)).transpose();
        raised
            .and_then(|_| arena.mark_unreported(file))
            .map_err(|error| StartError::Recover(error.into()))?;
    }
    let commands = journal.entries.len();
    let is_acked = journal.entries.last().is_none_or(|last| last.jseq <= journal.acked);
    let volume_options = match options.service.read(Query::Volume { volume: info.volume }).await {
        Ok(Answer::Volume(stored)) => stored.options,
        // The volume is deleted, or no longer this node's. So the session is closed, which the next step reports.
        Ok(Answer::Failed(Errno::ENOENT)) | Err(CallError::Refused(_)) => VolumeOptions::default(),
        Ok(other) => return Err(other.unexpected("a query for a volume").into()),
        Err(error) => return Err(error.into()),
    };
    let resumed = match mount.kept.agreed.is_shared() {
        true => shared::resume(options, &volume_options, &arena, journal).await,
        false => {
            let (clock, left) = (Arc::clone(&options.clock), (Arc::clone(arena.journal()), journal));
            WriteBackClient::resume(Arc::clone(&options.service), info, clock, options.rows(), left).await
        }
    };
    let session = resumed.map_err(|source| match source {
        // A session is closed only after all its data is stored.
        ResumeError::Session(SessionError::Fenced) if is_acked && arena.record_count() == 0 => {
            StartError::Closed(options.volume.clone())
        }
        source => StartError::Resume { volume: options.volume.clone(), source },
    })?;
    let session = Arc::new(session);
    let (parts, extents) = parts(options, &arena, &session, &volume_options);
    let vfs = Arc::new(Vfs::resume(parts).await.map_err(StartError::Adopt)?);
    tracing::info!(volume = options.volume, records, commands, "resuming the mount from the previous engine");
    vfs.throttle().follow(&volume_options);
    let is_read_only = volume_options.is_read_only;
    Ok(OpenVolume { vfs, arena, session, extents, is_read_only })
}
