//! Asks the metadata service where an extent is now.

use namespace::{Answer, ExtentRow, Located, Query, locate, row_of_extent};
use types::ExtentId;

/// How often a member is looked up while its carriers vanish between the two queries.
const TRIES: u32 = 8;

/// The current state of an extent according to the metadata service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(clippy::large_enum_variant)] // it is only returned, and nearly always live
pub enum CurrentRow {
    /// The extent is still in use, and this is its current row.
    Live(ExtentRow),
    /// No file refers to the extent any more.
    Freed,
    /// The metadata service can no longer be queried.
    Unknown,
}

impl CurrentRow {
    /// Looks an extent up. `read` must ask the service and no cache, and gives `None` for a failure.
    pub async fn ask<F: Future<Output = Option<Answer>>>(
        id: ExtentId,
        read: impl Fn(Query) -> F,
    ) -> CurrentRow {
        let read = &read;
        let located = |id| async move {
            let Answer::Rows(rows) = read(row_of_extent(id)).await? else { return None };
            locate(id, &rows).ok()
        };
        for _ in 0..TRIES {
            let (member, packed) = match located(id).await {
                Some(Located::InCarrier(member, packed)) => (member, packed),
                Some(Located::At(row)) => return CurrentRow::Live(row),
                Some(Located::Freed) => return CurrentRow::Freed,
                None => break,
            };
            match located(packed.carrier).await {
                Some(Located::At(carrier)) => return CurrentRow::Live(member.packed_into(packed, &carrier)),
                Some(_) => {}
                None => break,
            }
        }
        CurrentRow::Unknown
    }
}
