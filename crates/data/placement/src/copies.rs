//! Stored copies and shards: writing them, comparing one with the row of its extent, and finding them on any disk.

use std::collections::BTreeSet;
use std::sync::Arc;

use checksum::{block_crcs, content_crc};
use extents::{Group, Slot};
use futures_util::future::join_all;
use meta_client::MetaService;
use namespace::{ExtentRow, Query, SlotState};
use store::{Checked, DiskId, FetchError, FragmentInfo, Put, PutError, ReadError, Recode, Source};
use types::{Epoch, ExtentId, FragmentId, FragmentKind, LayoutId, Redundancy, SHARDS_MAX};

use crate::driver::{Driver, DriverError};

/// Whether a fragment of `group` fits its extent's row. A copy has the row's length and checksum. Of a shard only the length is known,
/// and [`wrong_shards`] checks its content.
pub(crate) fn is_of(fragment: &Checked, group: &Group, row: &ExtentRow) -> bool {
    let redundancy = group.redundancy();
    fragment.stored_len == redundancy.fragment_len(row.stored_len)
        && (redundancy.is_coded() || fragment.content_crc == row.content_crc)
}

/// The fragments of a redundancy in words, such as `3 copies`.
pub(crate) fn fragments(redundancy: Redundancy) -> String {
    format!("{} {}", redundancy.width(), if redundancy.is_coded() { "shards" } else { "copies" })
}

/// The fragments of an extent in the present slots of a group that can be reached: complete slots first, and data before parity.
pub(crate) fn sources_in(group: &Group, extent: ExtentId, layout: LayoutId) -> Vec<Source> {
    let mut slots: Vec<_> = group.present().collect();
    slots.sort_by_key(|(_, slot)| {
        (slot.store.as_ref().is_none_or(|store| store.has_failed()), slot.state != SlotState::In)
    });
    let source =
        |(index, slot): (usize, &Slot)| Some((slot.store.clone()?, group.fragment(extent, layout, index)));
    slots.into_iter().filter_map(source).collect()
}

/// Checksums a fragment for its put.
pub(crate) fn put_of(id: FragmentId, epoch: Epoch, stored_len: u32, bytes: &[u8]) -> Put {
    let block_crcs = block_crcs(bytes);
    Put { id, epoch, stored_len, content_crc: content_crc(&block_crcs), block_crcs }
}

/// The request to compute the missing fragment `id` of the extent of `sibling`. Without a row, the extent's checksum is unknown, and
/// its length includes the padding of the shards.
pub(crate) fn recode_of(
    id: FragmentId,
    group: &Group,
    sibling: &FragmentInfo,
    row: Option<&ExtentRow>,
) -> Recode {
    let stored_len = row.map_or(sibling.stored_len * u32::from(group.needed), |row| row.stored_len);
    Recode {
        id,
        epoch: group.epoch,
        stored_len,
        content_crc: row.map(|row| row.content_crc),
        replaces: false,
    }
}

/// Writes the fragments of some slots of a group from an extent's stored bytes, in place of any that are there.
pub(crate) async fn put(
    extent: ExtentId,
    layout: LayoutId,
    stored: &[u8],
    to: &Group,
    slots: &[usize],
) -> Result<(), (DiskId, PutError)> {
    let fragments = store::fragments_of(stored, FragmentKind::needing(to.needed), slots);
    let stored_len = to.redundancy().fragment_len(stored.len() as u32);
    let puts = slots.iter().zip(fragments).map(|(index, bytes)| async move {
        let slot = &to.slots[*index];
        let put = put_of(to.fragment(extent, layout, *index), to.epoch, stored_len, &bytes);
        let put = async { slot.store.as_ref().ok_or(device::IoError::Gone)?.replace(put, vec![bytes]).await };
        put.await.map_err(|error| (slot.disk, error))
    });
    join_all(puts).await.into_iter().collect()
}

/// The slots whose shard of an extent can be read, but is not what the row's checksum and the other shards say. All of them if no
/// shards give that checksum, and none if the group holds whole copies.
pub(crate) async fn wrong_shards(group: &Group, row: &ExtentRow) -> Vec<usize> {
    let sources = if group.redundancy().is_coded() {
        sources_in(group, row.id, row.layout)
    } else {
        return Vec::new();
    };
    let stored = match store::assemble_in_background(&sources, row.stored_len, Some(row.content_crc)).await {
        Ok(stored) => stored,
        Err(FetchError::OtherContent(_)) => return sources.iter().map(|(_, id)| id.index.into()).collect(),
        Err(_) => return Vec::new(),
    };
    let indexes: Vec<usize> = sources.iter().map(|(_, id)| id.index.into()).collect();
    let shards = store::fragments_of(&stored, FragmentKind::needing(group.needed), &indexes);
    let found = join_all(sources.iter().map(|(store, id)| store.check(*id))).await;
    let is_wrong = |at: &usize| {
        found[*at].as_ref().is_ok_and(|found| found.content_crc != content_crc(&block_crcs(&shards[*at])))
    };
    (0..indexes.len()).filter(is_wrong).map(|at| indexes[at]).collect()
}

/// Whether every slot of an extent's group has its fragment intact. `None` while the group is incomplete, or a disk does not answer.
pub(crate) async fn is_intact(driver: &Driver, row: &ExtentRow) -> Option<bool> {
    let group = driver.group(row.group).filter(|group| group.held() == group.slots.len())?;
    let mut is_intact = true;
    for (store, id) in sources_in(&group, row.id, row.layout) {
        is_intact &= match store.check(id).await {
            Err(ReadError::Io(device::IoError::Gone)) => return None,
            checked => checked.is_ok_and(|fragment| is_of(&fragment, &group, row)),
        };
    }
    Some(is_intact && wrong_shards(&group, row).await.is_empty())
}

/// For each slot, which of these extents it has a fragment of, or `None` if its disk does not answer.
async fn ask_slots(group: &Group, extents: Vec<(ExtentId, LayoutId)>) -> Vec<Option<Vec<bool>>> {
    let asked = group.slots.iter().enumerate().map(|(index, slot)| {
        let ids = extents.iter().map(|(extent, layout)| group.fragment(*extent, *layout, index)).collect();
        async move { slot.store.as_ref()?.have(ids).await.ok() }
    });
    join_all(asked).await
}

/// The extents that cannot be read from their group, even if all of its silent disks have their fragments.
pub(crate) async fn missing(driver: &Driver, mut rows: Vec<ExtentRow>) -> BTreeSet<ExtentId> {
    rows.sort_by_key(|row| row.group);
    let groups: Vec<&[ExtentRow]> = rows.chunk_by(|a, b| a.group == b.group).collect();
    let mut missing = BTreeSet::new();
    for rows in groups {
        let Some(group) = driver.group(rows[0].group) else {
            missing.extend(rows.iter().map(|row| row.id));
            continue;
        };
        let answers = ask_slots(&group, rows.iter().map(|row| (row.id, row.layout)).collect()).await;
        let absent = |at: usize| answers.iter().flatten().filter(|has| !has[at]).count();
        let is_unreadable = |at: &usize| answers.len() - absent(*at) < usize::from(group.needed);
        missing.extend((0..rows.len()).filter(is_unreadable).map(|at| rows[at].id));
    }
    missing
}

/// Those extents of which every slot of `group` says that it has a fragment under `layout`.
pub(crate) async fn in_all_slots(rows: Vec<ExtentRow>, layout: LayoutId, group: &Group) -> Vec<ExtentRow> {
    if rows.is_empty() {
        return rows;
    }
    let answers = ask_slots(group, rows.iter().map(|row| (row.id, layout)).collect()).await;
    let is_everywhere = |at: usize| answers.iter().all(|has| has.as_ref().is_some_and(|has| has[at]));
    rows.into_iter().enumerate().filter(|(at, _)| is_everywhere(*at)).map(|(_, row)| row).collect()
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
    let rows = service.read(Query::ExtentRows { ids: ids.collect() }).await?.into_extents()?;
    Ok(rows.into_iter().map(|row| (row.id, row)).collect())
}

/// All fragments of one location of an extent on disks that can be reached, of whatever slot, and whether or not the disk still has
/// one. `like` is any of them; its group need not exist any more.
pub(crate) async fn anywhere(driver: &Driver, like: FragmentId) -> Vec<Source> {
    locate(driver, like).await.into_iter().map(|(_, source)| source).collect()
}

/// As [`anywhere`], with the disk of each fragment.
pub(crate) async fn locate(driver: &Driver, like: FragmentId) -> Vec<(DiskId, Source)> {
    let names: Vec<FragmentId> = (0..SHARDS_MAX).map(|index| FragmentId { index, ..like }).collect();
    let asked = driver.stores().into_iter().map(|(disk, store)| {
        let names = names.clone();
        async move {
            let there = store.have(names.clone()).await.unwrap_or_default();
            let found = names.into_iter().zip(there).filter(|(_, there)| *there);
            found.map(|(name, _)| (disk, (Arc::clone(&store), name))).collect::<Vec<_>>()
        }
    });
    join_all(asked).await.into_iter().flatten().collect()
}
