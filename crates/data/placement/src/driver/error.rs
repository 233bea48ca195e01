//! The errors of the placement driver.

use meta_client::CallError;
use namespace::{AnswerError, RowsError};
use store::DiskId;
use types::Errno;

/// Why the groups could not be changed. Earlier changes stay; the operation can be retried.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DriverError {
    /// The metadata service did not answer.
    #[error(transparent)]
    Ask(#[from] CallError),
    /// The disk is retired: other disks have taken over its slots.
    #[error(
        "disk {0} was retired, so it stores nothing new; it may still hold a last good copy, so \
         erase it for reuse only after `holdfast scrub start --wait` and `holdfast fsck` find no problem"
    )]
    Retired(DiskId),
    /// Groups have all of their data on disks that are missing.
    #[error("{}", away(.0))]
    Away(Vec<DiskId>),
    /// The disk has the last complete copy of some files.
    #[error(
        "disk {0} holds the only complete copy of some files; wait for re-replication to finish, or use \
         `holdfast disk remove` to move its data first"
    )]
    LastCopy(DiskId),
    /// The disk has data of other metadata, which this one would delete.
    #[error(
        "disk {0} has data that this metadata has not written, so the metadata may have started in an empty or outdated \
         directory; stop it, and put its data directory back or use `holdfast metadata restore`; see \
         docs/troubleshooting.md#disks-refuse-the-metadata"
    )]
    Foreign(DiskId),
    /// There is no such disk.
    #[error("disk {0} is not in the cluster")]
    NoDisk(DiskId),
    /// Some member of the cluster runs an older release.
    #[error(
        "this needs a higher feature level, which the cluster reaches once all metadata replicas and agents are \
         upgraded; `holdfast status` shows which are not"
    )]
    LevelTooLow,
    /// The metadata service refused a change of the groups.
    #[error("the metadata service refused to change the placement groups: {0}")]
    Refused(Errno),
    /// The type of the metadata service's answer is not that of the request.
    #[error(transparent)]
    Answer(#[from] AnswerError),
    /// A row in the answer is corrupt.
    #[error(transparent)]
    Rows(#[from] RowsError),
    /// The position at which a check continues cannot be encoded.
    #[error("cannot encode the cursor of the check; report a bug")]
    Cursor,
}

fn away(disks: &[DiskId]) -> String {
    let names: Vec<String> = disks.iter().map(DiskId::to_string).collect();
    format!(
        "the only complete copy of some files is on disk {}; add each missing disk and try again, or use \
         --allow-missing-disks if it is lost",
        names.join(" and on disk ")
    )
}
