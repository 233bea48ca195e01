//! How much can be asked for at once, so that an answer fits one message of a connection.
//!
//! What grows with what is stored and has no `max` is bounded by the state machine: 8,192 groups, 4,096 disks, 1 MiB of
//! extended attributes of an inode. Two have no such bound, and a way to be asked for in parts: `Volumes` has
//! `VolumesAfter`, `Path` has `PathEnd`. Stored rows can be of any length: the service checks the length of its
//! answer to `Rows`.

use crate::query::Query;

/// The most bytes of a query or an answer between two processes.
pub const MESSAGE_MAX: usize = 4 << 20;

/// A query that asks for more than an answer holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("requested {asked} items at once, but the limit is {most}")]
pub struct TooMany {
    /// How many.
    pub asked: usize,
    /// The most that can be.
    pub most: usize,
}

impl Query {
    /// Whether it can be asked from another process.
    ///
    /// # Errors
    /// If its answer may be larger than [`MESSAGE_MAX`].
    pub fn check_size(&self) -> Result<(), TooMany> {
        let (asked, most) = match self {
            Query::ReadDir { max, .. } | Query::PathEnd { max, .. } | Query::Rows { max, .. } => {
                (*max as usize, 8_192)
            }
            Query::RowsAt { keys } => (keys.len(), 8_192),
            Query::LookupMany { names, .. } => (names.len(), 8_192),
            Query::VolumesAfter { max, .. } | Query::Scattered { look: max, .. } => (*max as usize, 16_384),
            Query::Quotas { max, .. } | Query::Pinned { max, .. } => (*max as usize, 65_536),
Query::Map { max, .. } | Query::DeadExtents { max, .. } => (*max as usize, 32_768),
// And all of one file.
            Query::Locks { max, .. } => (*max as usize, 32_768),
            Query::Garbage { ids } => (ids.len(), 65_536),
Query::ExtentRows { ids } => (ids.len(), 32_768),
            Query::Lookup { .. }
            | Query::GetAttr { .. }
            | Query::Parent { .. }
            | Query::ReadLink { .. }
            | Query::GetXattr { .. }
            | Query::ListXattr { .. }
            | Query::Path { .. }
            | Query::QuotasOf { .. }
            | Query::VolumeByName { .. }
            | Query::Volume { .. }
            | Query::Volumes
            | Query::Sessions { .. }
            | Query::NextSession { .. }
            | Query::TestLock { .. }
            | Query::Groups
            | Query::Disks
            // Refused for every other process.
                        | Query::Placement(_)
            | Query::Snapshots(_)

            | Query::Time => return Ok(()),
        };
        if asked > most { Err(TooMany { asked, most }) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests;
