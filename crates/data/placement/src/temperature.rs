//! The temperature of extents on the disks.

use futures_util::future::join_all;
use heat::Temperature;
use namespace::{ExtentRow, PlacementQuery};
use status::bucket::HeatPage;
use types::{ExtentId, VolumeId};

use crate::driver::{Driver, DriverError};

/// Extent rows that are read per page.
const LOOK: u32 = 4_096;

/// Pairs the rows with their temperatures, in another order. An extent is as hot as its hottest fragment, and is not cold while one of
/// its disks cannot tell.
pub(crate) async fn of(driver: &Driver, mut rows: Vec<ExtentRow>) -> Vec<(ExtentRow, Temperature)> {
    rows.sort_by_key(|row| (row.group, row.id));
    let groups = rows.chunk_by(|a, b| a.group == b.group).map(|rows| of_group(driver, rows));
    join_all(groups).await.into_iter().flatten().collect()
}

async fn of_group(driver: &Driver, rows: &[ExtentRow]) -> Vec<(ExtentRow, Temperature)> {
    let mut found: Vec<_> = rows.iter().map(|row| (*row, Temperature::Cold)).collect();
    let Some(group) = driver.group(rows[0].group) else { return found };
    for (index, slot) in group.slots.iter().enumerate() {
        let ids = rows.iter().map(|row| group.fragment(row.id, row.layout, index)).collect();
        let told = match &slot.store {
            Some(store) => store.temperatures(ids).await.unwrap_or_default(),
            None => Vec::new(),
        };
        for ((_, hottest), told) in
            found.iter_mut().zip(told.into_iter().chain(std::iter::repeat(Temperature::Warm)))
        {
            *hottest = told.max(*hottest);
        }
    }
    found
}

/// Sums up the next extents of a volume.
pub(crate) async fn page(
    driver: &Driver,
    volume: VolumeId,
    after: Option<ExtentId>,
) -> Result<HeatPage, DriverError> {
    let (rows, next) =
        driver.ask(PlacementQuery::Extents { volume, after, look: LOOK }).await?.into_extents()?;
    let mut page = HeatPage { next: next.map(ExtentId::to_bytes), ..HeatPage::default() };
    for (row, temperature) in of(driver, rows).await {
        let sum = match temperature {
            _ if row.is_offloaded() => &mut page.offloaded_bytes,
            Temperature::Hot => &mut page.hot_bytes,
            Temperature::Warm => &mut page.warm_bytes,
            Temperature::Cold => &mut page.cold_bytes,
        };
        *sum += u64::from(row.stored_len);
        page.uploaded_bytes += row.blob.map_or(0, |_| u64::from(row.stored_len));
    }
    Ok(page)
}
