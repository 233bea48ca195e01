//! Limits on how many items a query may request, so that its answer fits one message.
//!
//! Most answers without a `max` are bounded by the state machine's own limits: 8,192 groups, 4,096 disks, and 1 MiB of
//! extended attributes per inode. Two are unbounded, and have paged variants: `VolumesAfter` for `Volumes`, and
//! `PathEnd` for `Path`. Raw rows vary in length, so the service checks the size of its answer to `Rows`.

use crate::query::Query;

/// The most bytes of a query or an answer between two processes.
pub const MESSAGE_MAX: usize = 4 << 20;

/// The error for a query that requests more items than fit in one answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("requested {asked} items at once, but the limit is {most}")]
pub struct TooMany {
    /// The number of items requested.
    pub asked: usize,
    /// The limit for this kind of query.
    pub most: usize,
}

impl Query {
    /// Checks that the query may be sent by another process, which limits the size of its answer.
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
// The limit leaves room for all locks of the last file, which may exceed `max`.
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
            | Query::LockRows { .. }
            | Query::Groups
            | Query::Disks
            // The service refuses these two queries from other processes anyway.
                        | Query::Placement(_)
            | Query::Snapshots(_)

            | Query::Time => return Ok(()),
        };
        if asked > most { Err(TooMany { asked, most }) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests;
