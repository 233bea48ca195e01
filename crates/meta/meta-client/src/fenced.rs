//! The commands that close a session by force, and the query with which a shared mount finds out whether it may resume.

use clock::SystemClock;
use namespace::{Answer, Command, FenceRecord, SessionInfo};
use types::{Feature, SessionId, VolumeId};

use crate::retry::until_answered;
use crate::{CallError, MetaService};

/// The command that closes a session which blocks other mounts, but lets its mount resume in a new session.
/// Below feature level 2 it only closes the session.
///
/// # Errors
/// If the service does not answer.
pub async fn fence_command(
    service: &dyn MetaService,
    volume: VolumeId,
    session: SessionId,
) -> Result<Command, CallError> {
    let level = service.read(namespace::row_of_level()).await?;
    Ok(match namespace::shows_feature(&level, Feature::FenceRecords) {
        true => Command::FenceSession { volume, session },
        false => Command::CloseSession { volume, session },
    })
}

/// The command that closes a session for good, without the help of its mount.
///
/// # Errors
/// If the service does not answer.
pub async fn evict_command(
    service: &dyn MetaService,
    volume: VolumeId,
    session: SessionId,
) -> Result<Command, CallError> {
    let open = match service.read(namespace::sessions_of(volume)).await? {
        Answer::Rows(rows) => namespace::open_sessions(volume, &rows).unwrap_or_default(),
        _ => Vec::new(),
    };
    // An exclusive mount never resumes, and fencing it skips the inode numbers that it has used.
    match open.iter().any(|open| open.info.session == session && !open.is_shared) {
        true => fence_command(service, volume, session).await,
        false => Ok(Command::CloseSession { volume, session }),
    }
}

/// The record of a session that has ended; `None` if its mount may not resume. Waits until the service answers.
pub async fn find_fence_record(service: &dyn MetaService, session: SessionInfo) -> Option<FenceRecord> {
    let ask = || service.read(namespace::row_of_fence_record(&session));
    // A service of release 0.2 refuses the query.
    let Ok(Answer::Rows(rows)) = until_answered(&SystemClock::new(), || false, ask).await else {
        return None;
    };
    namespace::fence_record(&rows)
        .inspect_err(|error| tracing::error!(%error, "cannot read the record of a fenced session"))
        .ok()?
}
