//! Typed access to answers and replies, for callers to which any other variant is an error.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt::Debug;
use types::{Errno, ExtentId, Ino, LayoutId, Nanos, SessionId};

use crate::replication::ReplicationAnswer;
use crate::{
    Answer, Catalog, DeletedPath, DiskRow, ExtentRow, ExtentUse, FilePart, GroupRow, LockInfo, MapPosition,
    OldReference, PlacementAnswer, PlacementState, QuotaInfo, Reply, RowsError, SessionInfo, SnapshotAnswer,
    SnapshotId, VolumeChanges, VolumeInfo, Waste,
};

/// The metadata service has answered a request, but not with its result.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AnswerError {
    /// The request failed, for example with `ENOENT` for a volume that does not exist.
    #[error("the metadata service answered {request} with {errno}")]
    Failed {
        /// The request in words, such as "a query for rows".
        request: &'static str,
        /// Why it failed.
        errno: Errno,
    },
    /// The answer belongs to another kind of request.
    #[error(
        "the metadata service answered {request} with {found}; \
         compare the versions in `holdfast status`, or report a bug"
    )]
    Mismatch {
        /// The request in words.
        request: &'static str,
        /// The variant that arrived, without its content, which may be file data.
        found: String,
    },
}

impl AnswerError {
    /// The error for a variant of any enum of answers that does not belong to `request`.
    pub fn mismatch(request: &'static str, answer: &dyn Debug) -> AnswerError {
        let found = format!("{answer:?}").chars().take_while(char::is_ascii_alphanumeric).collect();
        AnswerError::Mismatch { request, found }
    }
}

impl RowsError {
    /// The error for a wrong answer from local rows, which is a sign of corruption.
    pub fn of_answer(error: AnswerError) -> RowsError {
        RowsError(error.to_string())
    }
}

impl Answer {
    /// The error for this answer, which is not the result of `request`.
    pub fn unexpected(&self, request: &'static str) -> AnswerError {
        match self {
            Answer::Failed(errno) => AnswerError::Failed { request, errno: *errno },
            other => AnswerError::mismatch(request, other),
        }
    }
}

impl PlacementAnswer {
    fn unexpected(&self, request: &'static str) -> AnswerError {
        AnswerError::mismatch(request, self)
    }
}

impl Reply {
    /// The error for this reply, which is not the result of `request`.
    pub fn unexpected(&self, request: &'static str) -> AnswerError {
        match self {
            Reply::Failed(errno) => AnswerError::Failed { request, errno: *errno },
            other => AnswerError::mismatch(request, other),
        }
    }

    /// Fails unless this reply to `request` is `Done`.
    pub fn ensure_done(&self, request: &'static str) -> Result<(), AnswerError> {
        if matches!(self, Reply::Done) { Ok(()) } else { Err(self.unexpected(request)) }
    }
}

macro_rules! accessors {
    ($answer:ident: $($method:ident($what:literal) -> $result:ty { $pattern:pat => $value:expr })*) => {
        impl $answer {
            $(
                #[doc = concat!("The result of a query for ", $what, ".")]
                pub fn $method(self) -> Result<$result, AnswerError> {
                    match self {
                        $pattern => Ok($value),
                        other => Err(other.unexpected(concat!("a query for ", $what))),
                    }
                }
            )*
        }
    };
}

type RawRows = Vec<(Vec<u8>, Vec<u8>)>;

/// Items, and where the next page starts unless this is the last.
type Page<T, Next> = (Vec<T>, Option<Next>);

accessors! {
    Answer:
    into_catalog("snapshots") -> Catalog { Answer::Snapshots(SnapshotAnswer::Catalog(catalog)) => catalog }
    into_changed_volumes("changed volumes") -> Vec<VolumeChanges> {
        Answer::Placement(PlacementAnswer::ChangedVolumes(changes)) => changes
    }
    into_deleted_paths("deleted paths") -> Vec<DeletedPath> {
        Answer::Snapshots(SnapshotAnswer::DeletedPaths(paths)) => paths
    }
    into_disks("disks") -> Vec<DiskRow> { Answer::Disks(disks) => disks }
    into_extents("extents") -> Vec<ExtentRow> { Answer::Extents(rows) => rows }
    into_garbage("garbage") -> Vec<ExtentId> { Answer::Garbage(ids) => ids }
    into_groups("placement groups") -> Vec<GroupRow> { Answer::Groups(groups) => groups }
    into_held("the space of snapshots") -> Page<OldReference, Vec<u8>> {
        Answer::Snapshots(SnapshotAnswer::Held { references, next }) => (references, next)
    }
    into_inodes("inodes") -> Vec<Ino> { Answer::Inodes(inodes) => inodes }
    into_last_complete("the last complete snapshot") -> Option<SnapshotId> {
        Answer::Snapshots(SnapshotAnswer::Replication(ReplicationAnswer::LastComplete(id))) => id
    }
    into_locks("locks") -> Vec<LockInfo> { Answer::Locks(locks) => locks }
    into_next_session("the next session") -> SessionId { Answer::NextSession(session) => session }
    into_placement("placement") -> PlacementAnswer { Answer::Placement(answer) => answer }
    into_quotas("quotas") -> Vec<QuotaInfo> { Answer::Quotas(quotas) => quotas }
    into_rows("rows") -> RawRows { Answer::Rows(rows) => rows }
    into_sessions("sessions") -> Vec<SessionInfo> { Answer::Sessions(sessions) => sessions }
    into_time("the time") -> Nanos { Answer::Time(time) => time }
    into_volume("a volume") -> VolumeInfo { Answer::Volume(volume) => volume }
    into_volumes("volumes") -> Vec<VolumeInfo> { Answer::Volumes(volumes) => volumes }
}

accessors! {
    PlacementAnswer:
    into_backups("affected backups") -> Vec<u64> { PlacementAnswer::Backups(ids) => ids }
    into_extents("the extents of a volume") -> Page<ExtentRow, ExtentId> {
        PlacementAnswer::Extents { rows, next } => (rows, next)
    }
    into_layout("the open layout") -> LayoutId { PlacementAnswer::Layout(layout) => layout }
    into_parts("the parts of files") -> Page<FilePart, (Ino, u64)> {
        PlacementAnswer::Parts { parts, next } => (parts, next)
    }
    into_path("a path") -> Option<Vec<u8>> { PlacementAnswer::Path(path) => path }
    into_records("placement records") -> RawRows { PlacementAnswer::Records(records) => records }
    into_state("groups and disks") -> PlacementState { PlacementAnswer::State(state) => state }
    into_uses("the uses of extents") -> Page<ExtentUse, MapPosition> {
        PlacementAnswer::Uses { uses, next } => (uses, next)
    }
    into_waste("wasted space") -> Waste { PlacementAnswer::Waste(waste) => waste }
}
