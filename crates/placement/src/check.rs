//! Checks, a page at a time, that the files of a running cluster have their copies. It reads only the disks' indexes.

use std::collections::{BTreeMap, BTreeSet};

use namespace::{Answer, ExtentRow, FilePart, PlacementAnswer, PlacementQuery, Query, SlotState, VolumeInfo};
use status::admin::{CheckPage, FaultyFile, FileFault};
use types::{ExtentId, Ino, VolumeId};

use crate::copies;
use crate::driver::{Driver, DriverError};

/// Map rows that are read per page.
const LOOK: u32 = 4_096;

/// A page ends once its paths have this many bytes, so that it fits into a message.
const PATH_BYTES_MAX: usize = 128 << 10;

/// Where a check goes on.
#[derive(Clone, Copy, Default)]
pub(crate) struct Cursor {
    volume: u32,
    ino: u64,
    offset: u64,
}

impl Cursor {
    pub(crate) fn parse(text: &str) -> Option<Cursor> {
        let mut numbers = text.split(':');
        let (volume, ino, offset) =
            (numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?);
        numbers.next().is_none().then_some(Cursor { volume, ino, offset })
    }

    fn text(volume: VolumeId, (ino, offset): (Ino, u64)) -> String {
        format!("{}:{}:{offset}", volume.0, ino.0)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Health {
    Whole,
    Degraded,
    Faulty(FileFault),
}

/// Checks the next files.
pub(crate) async fn page(driver: &Driver, cursor: Cursor) -> Result<CheckPage, DriverError> {
    let volume = driver.volume_after(VolumeId(cursor.volume.saturating_sub(1))).await?;
    let Some(volume) = volume else { return Ok(CheckPage::default()) };
    let from = if volume.id.0 == cursor.volume { (Ino(cursor.ino), cursor.offset) } else { (Ino(0), 0) };
    let query = PlacementQuery::Parts { volume: volume.id, from, look: LOOK };
    let PlacementAnswer::Parts { parts, next } = driver.ask(query).await? else {
        return Err(DriverError::Protocol);
    };
    let next = match next {
        Some(next) => Some(Cursor::text(volume.id, next)),
        None => driver.volume_after(volume.id).await?.map(|volume| Cursor::text(volume.id, (Ino(0), 0))),
    };
    let mut health = of_extents(driver, parts.iter().map(|part| part.extent).collect()).await;
    // An extent may have been deleted or moved since its row was read.
    let doubtful: Vec<ExtentId> =
        health.iter().filter(|(_, health)| **health != Health::Whole).map(|(id, _)| *id).collect();
    health = of_extents(
        driver,
        copies::live_rows(driver.service(), doubtful.into_iter()).await?.into_values().collect(),
    )
    .await;
    let (mut page, mut path_bytes) = (CheckPage { next, ..CheckPage::default() }, 0);
    let files: Vec<&[FilePart]> = parts.chunk_by(|a, b| a.ino == b.ino).collect();
    for parts in files {
        if path_bytes > PATH_BYTES_MAX {
            page.next = Some(Cursor::text(volume.id, (parts[0].ino, 0)));
            break;
        }
        let with = |wanted: Health| {
            parts.iter().filter(|part| health.get(&part.extent.id) == Some(&wanted)).collect::<Vec<_>>()
        };
        page.extents += parts.len() as u64;
        page.degraded += with(Health::Degraded).len() as u64;
        for fault in [FileFault::Lost, FileFault::Unavailable] {
            let bytes = with(Health::Faulty(fault)).iter().map(|part| part.len).sum();
            if bytes > 0 {
                let file = describe(driver, &volume, parts[0].ino, fault, bytes).await?;
                path_bytes +=
                    size_of::<FaultyFile>() + file.volume.len() + file.path.as_ref().map_or(0, String::len);
                page.files.push(file);
            }
        }
    }
    Ok(page)
}

async fn describe(
    driver: &Driver,
    volume: &VolumeInfo,
    ino: Ino,
    fault: FileFault,
    bytes: u64,
) -> Result<FaultyFile, DriverError> {
    let path = match driver.service().read(Query::Path { volume: volume.id, ino }).await? {
        Answer::Bytes(path) => Some(String::from_utf8_lossy(&path).into_owned()),
        _ => None,
    };
    Ok(FaultyFile {
        volume: String::from_utf8_lossy(&volume.name).into_owned(),
        ino: ino.0,
        path,
        fault,
        bytes,
    })
}

async fn of_extents(driver: &Driver, mut rows: Vec<ExtentRow>) -> BTreeMap<ExtentId, Health> {
    rows.sort_by_key(|row| (row.group, row.id));
    rows.dedup();
    let groups: Vec<&[ExtentRow]> = rows.chunk_by(|a, b| a.group == b.group).collect();
    let checked = futures_util::future::join_all(groups.into_iter().map(|rows| of_group(driver, rows))).await;
    let mut health: BTreeMap<ExtentId, Health> = checked.into_iter().flatten().collect();
    for row in rows.iter().filter(|row| row.blob.is_some()) {
        if let Some(health @ Health::Faulty(_)) = health.get_mut(&row.id) {
            *health = in_bucket(driver, row).await;
        }
    }
    health
}

/// The health of an extent that no disk can serve. The bucket is read only where it is known to have damage.
async fn in_bucket(driver: &Driver, row: &ExtentRow) -> Health {
    let is_suspect = {
        let offload = driver.offload();
        !offload.is_configured || row.blob.is_some_and(|blob| offload.damaged.contains(&blob.object))
    };
    match if is_suspect { driver.read_blob(row, 1).await.err() } else { None } {
        None if row.is_offloaded() => Health::Whole,
        None => Health::Degraded,
        Some(store::BucketError::Lost(_)) => Health::Faulty(FileFault::Lost),
        Some(store::BucketError::Unavailable(_)) => Health::Faulty(FileFault::Unavailable),
    }
}

/// The health of extents of one group.
async fn of_group(driver: &Driver, rows: &[ExtentRow]) -> Vec<(ExtentId, Health)> {
    let Some(group) = driver.group(rows[0].group) else {
        return rows.iter().map(|row| (row.id, Health::Faulty(FileFault::Lost))).collect();
    };
    let (mut copies, mut silent) = (vec![0; rows.len()], BTreeSet::new());
    for (index, slot) in group.present() {
        let ids = rows.iter().map(|row| group.fragment(row.id, row.layout, index)).collect();
        let there = match slot.store.as_ref().filter(|store| !store.has_failed()) {
            Some(store) => store.have(ids).await.ok(),
            None => None,
        };
        match there {
            Some(there) => {
                copies.iter_mut().zip(there).for_each(|(copies, there)| *copies += usize::from(there))
            }
            None if slot.state == SlotState::In => _ = silent.insert(index),
            None => {}
        }
    }
    let health = |copies: usize| match copies {
        copies if copies + silent.len() < group.needed.into() => Health::Faulty(FileFault::Lost),
        copies if copies < group.needed.into() => Health::Faulty(FileFault::Unavailable),
        copies if copies < group.slots.len() => Health::Degraded,
        _ => Health::Whole,
    };
    rows.iter().zip(copies).map(|(row, copies)| (row.id, health(copies))).collect()
}
