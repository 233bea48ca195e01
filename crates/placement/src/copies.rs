//! Stored copies: comparing one with the row of its extent, and finding them on any disk.

use std::sync::Arc;

use extents::Group;
use futures_util::future::join_all;
use meta_client::MetaService;
use namespace::{Answer, ExtentRow, Query};
use store::{Checked, FragmentStore};
use types::{ExtentId, FragmentId, LayoutId};

use crate::driver::{Driver, DriverError};

/// Whether length and checksum of a copy are those of its extent's row.
pub(crate) fn is_of(copy: &Checked, row: &ExtentRow) -> bool {
    (copy.stored_len, copy.content_crc) == (row.stored_len, row.content_crc)
}

/// Whether a fragment is of the location that a row names.
pub(crate) fn is_at(fragment: FragmentId, row: &ExtentRow) -> bool {
    (fragment.group, fragment.layout) == (row.group, row.layout)
}

/// The current rows of those extents that are alive.
pub(crate) async fn live_rows(
    service: &dyn MetaService,
    ids: impl Iterator<Item = ExtentId>,
) -> Result<std::collections::BTreeMap<ExtentId, ExtentRow>, DriverError> {
    match service.read(Query::ExtentRows { ids: ids.collect() }).await? {
        Answer::Extents(rows) => Ok(rows.into_iter().map(|row| (row.id, row)).collect()),
        _ => Err(DriverError::Protocol),
    }
}

/// All copies of an extent on disks that can be reached, of whatever slot, and whether or not the disk still has one.
pub(crate) async fn copies_anywhere(
    driver: &Driver,
    group: &Group,
    extent: ExtentId,
    layout: LayoutId,
) -> Vec<(Arc<dyn FragmentStore>, FragmentId)> {
    let names: Vec<FragmentId> =
        (0..group.slots.len()).map(|index| group.fragment(extent, layout, index)).collect();
    let asked = driver.stores().into_values().map(|store| {
        let names = names.clone();
        async move {
            let there = store.have(names.clone()).await.unwrap_or_default();
            let found = names.into_iter().zip(there).filter(|(_, there)| *there);
            found.map(|(name, _)| (Arc::clone(&store), name)).collect::<Vec<_>>()
        }
    });
    join_all(asked).await.into_iter().flatten().collect()
}
