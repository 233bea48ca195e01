//! Maintains the cached file maps: prefetches them for sequential readers, and corrects them when an extent
//! was moved or freed.

use std::ops::Range;
use std::sync::Arc;

use device::Bytes;
use extents::{Caching, CurrentRow, Extents, ReadExtentError};
use meta_client::{Session, WriteBackClient};
use namespace::ExtentRow;
use types::{ExtentId, Ino};

use crate::volume::Volume;

impl Volume {
    /// Starts prefetching the file map for a sequential reader at `offset`, unless enough of it is cached.
    /// Does not wait.
    pub(crate) fn prefetch_map(&self, ino: Ino, offset: u64) {
        if let Ok(runtime) = tokio::runtime::Handle::try_current()
            && let Some(prefetch) = self.session.begin_map_prefetch(ino, offset)
        {
            let client = Arc::clone(&self.session);
            runtime.spawn(async move { client.prefetch_map(prefetch).await });
        }
    }
}

/// Reads a range of an extent, wherever it is stored by now. After [`ReadExtentError::Freed`], the caller must read the file's
/// map again, which then bypasses the outdated segment. Dropping the future is safe.
pub(crate) async fn read_extent(
    extents: &Arc<Extents>,
    client: &WriteBackClient,
    row: &ExtentRow,
    range: Range<u32>,
    caching: Caching,
) -> Result<Bytes, ReadExtentError> {
    // Boxed to keep the future small, because few reads need to follow a moved extent.
    extents.read_cached(row, range, caching, || Box::pin(follow(client, row))).await
}

/// The extent's current row. If `row` is outdated, the cached maps stop using it.
pub(crate) async fn follow(client: &WriteBackClient, row: &ExtentRow) -> CurrentRow {
    let now = current_row(client.session(), row.id).await;
    if now != CurrentRow::Live(*row) && now != CurrentRow::Unknown {
        client.note_outdated_extent(row);
    }
    now
}

pub(crate) async fn current_row(session: &Session, id: ExtentId) -> CurrentRow {
    CurrentRow::ask(id, |query| async { session.read(query).await.ok() }).await
}
