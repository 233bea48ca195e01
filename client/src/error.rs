//! Why a volume cannot be opened or resumed.

use std::io;

use meta_client::{CallError, OpenSessionError, ResumeError, SessionError};
use namespace::AnswerError;
use types::Errno;

use crate::keys::UnlockError;

/// Why a volume cannot be served. Writes that were accepted earlier remain in its arena.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// There is no such volume.
    #[error("volume '{0}' does not exist")]
    NoVolume(String),
    /// A gateway was asked to export a block volume.
    #[error(
        "volume '{0}' is a block volume, which a gateway cannot export; export a filesystem volume instead"
    )]
    BlockVolume(String),
    /// The metadata service refused the request.
    #[error("cannot look up volume '{volume}' in the metadata service: {errno}")]
    Refused {
        /// The name of the volume.
        volume: String,
        /// The error that the service returned.
        errno: Errno,
    },
    /// The type of the metadata service's answer is not that of the query.
    #[error(transparent)]
    Answer(#[from] AnswerError),
    /// The metadata service did not answer.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The session was not opened.
    #[error("cannot open volume '{volume}'")]
    Session {
        /// The name of the volume.
        volume: String,
        /// The underlying error.
        #[source]
        source: OpenSessionError,
    },
    /// The session ended right after it was opened.
    #[error("cannot start metadata write-back for volume '{volume}'")]
    WriteBackClient {
        /// The name of the volume.
        volume: String,
        /// The underlying error.
        #[source]
        source: SessionError,
    },
    /// The arena, the memory that buffers accepted writes, could not be created.
    #[error("cannot create the write buffer (arena)")]
    Arena(#[from] arena::CreateError),
    /// The arena could not be handed to the holder process.
    #[error("cannot hand the write buffer (arena) to the holder process")]
    Keep(#[source] io::Error),
    /// The arena of an earlier engine cannot be read.
    #[error("cannot recover the previous engine's write buffer (arena)")]
    Recover(#[from] arena::RecoverError),
    /// The arena of a fenced session cannot be read.
    #[error("cannot determine which writes the fenced session has lost")]
    Loss(#[from] vfs::LossError),
    /// The previous engine flushed all data and closed the volume before it died.
    #[error("volume '{0}' is already closed")]
    Closed(String),
    /// The table of a mount's open or cached files cannot be read.
    #[error("cannot read the table of open files")]
    OpenFiles(#[source] io::Error),
    /// The session of an earlier engine cannot be resumed.
    #[error("cannot resume the session of volume '{volume}'")]
    Resume {
        /// The name of the volume.
        volume: String,
        /// The underlying error.
        #[source]
        source: ResumeError,
    },
    /// The accepted writes of an earlier engine cannot be applied.
    #[error("cannot replay the previous engine's buffered writes: {0}")]
    Adopt(Errno),
    /// The intent log cannot be read into the arena.
    #[error("cannot replay the synced writes of volume '{volume}': {errno}")]
    Replay {
        /// The name of the volume.
        volume: String,
        /// The underlying error.
        errno: Errno,
    },
    /// The intent log cannot be written to the disks, which a shared mount needs.
    #[error(
        "cannot store the last synced writes of volume '{volume}'; check the disks with `holdfast status`, or mount the \
         volume exclusively, which works without them"
    )]
    CommitIntents {
        /// The name of the volume.
        volume: String,
        /// The underlying error.
        #[source]
        source: vfs::FlushAllError,
    },
    /// The volume is encrypted, and its key is not available.
    #[error("cannot unlock the encrypted volume '{volume}'")]
    Locked {
        /// The name of the volume.
        volume: String,
        /// The underlying error.
        #[source]
        source: UnlockError,
    },
    /// A key was given for a volume that would not use it.
    #[error(
        "a key was given, but volume '{0}' is not encrypted, so its files would be stored in plaintext; only a new volume \
         can be encrypted, so copy the files to one, or add --allow-unencrypted to use this one as it is"
    )]
    NotEncrypted(String),
    /// The mount cannot be served.
    #[error(transparent)]
    Kernel(#[from] fuse::ResumeError),
    /// The runtime is shutting down.
    #[error("the process is shutting down")]
    Stopping,
}
