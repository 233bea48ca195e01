//! Reads with a stale row or stale groups.

use std::future::ready;
use std::sync::Arc;

use device::IoBuf;
use futures_util::future::poll_immediate;
use namespace::ExtentRow;
use parking_lot::Mutex;
use store::{DiskId, FragmentStore, Put, ReadError, StoreFuture};
use types::{Epoch, GroupId, LayoutId, SessionId, VolumeId};

use super::{fragment, group, moving};
use crate::memory::{MemoryPlacement, MemoryStore};
use crate::{BadCopy, CurrentRow, Extents, Group, Placement, ReadExtentError, Slot};

const BYTES: &[u8] = b"hold fast";

fn disk() -> Arc<MemoryStore> {
    Arc::new(MemoryStore::new(1 << 20))
}

/// Stores the only copy of an extent with this row.
async fn store(disk: &MemoryStore, row: &ExtentRow) {
    let (stored_len, content_crc) = (row.stored_len, row.content_crc);
    let block_crcs = checksum::block_crcs(BYTES);
    let put = Put { id: fragment(row, 0), epoch: Epoch(1), stored_len, block_crcs, content_crc };
    disk.put(put, vec![IoBuf::from_bytes(BYTES)]).await.expect("stored");
}

/// Reads an extent while the metadata service reports `current` for it. The read must not block.
async fn read(extents: &Extents, row: &ExtentRow, current: CurrentRow) -> Result<Vec<u8>, ReadExtentError> {
    poll_immediate(extents.read_following(row, 0..9, || ready(current)))
        .await
        .expect("the read does not wait")
        .map(Vec::from)
}

/// A client's map, which learns of changes only by a refresh.
struct Stale {
    known: Arc<MemoryPlacement>,
    next: Mutex<Option<Vec<Group>>>,
}

impl Placement for Stale {
    fn groups(&self) -> Arc<Vec<Group>> {
        self.known.groups()
    }
    fn changed(&self, seen: &Arc<Vec<Group>>) -> StoreFuture<bool> {
        self.known.changed(seen)
    }
    fn lost(&self, disks: Vec<DiskId>) -> StoreFuture<()> {
        self.known.lost(disks)
    }
    fn bad_copy(&self, _: BadCopy) {}
    fn refresh(&self) -> StoreFuture<()> {
        if let Some(groups) = self.next.lock().take() {
            self.known.set(groups);
        }
        Box::pin(ready(()))
    }
}

#[tokio::test]
async fn a_read_follows_a_relocated_extent() {
    let (old, new) = (disk(), disk());
    let (extents, placement) = moving(vec![group(1, &[&old])]);
    let row = extents.seal(BYTES).await.expect("sealed");
    let moved = ExtentRow { group: GroupId(2), layout: LayoutId(1), ..row };
    store(&new, &moved).await;
    old.delete(vec![fragment(&row, 0)]).await.expect("deleted");
    let mut unreachable = group(1, &[&old]);
    unreachable.slots[0].store = None;
    // The old copy is deleted, the old group is removed, or its disk is gone.
    for old_group in [Some(group(1, &[&old])), None, Some(unreachable)] {
        placement.set(old_group.into_iter().chain([group(2, &[&new])]).collect());
        assert_eq!(read(&extents, &row, CurrentRow::Live(moved)).await, Ok(BYTES.to_vec()));
        assert_eq!(
            read(&extents, &row, CurrentRow::Freed).await,
            Err(ReadExtentError::Freed { extent: row.id })
        );
    }

    // A read that is already waiting for the old disk also notices the move.
    let current = Mutex::new(row);
    let current_row = || ready(CurrentRow::Live(*current.lock()));
    let mut waiting = Box::pin(extents.read_following(&row, 0..9, current_row));
    assert!(poll_immediate(&mut waiting).await.is_none());
    *current.lock() = moved;
    placement.set(placement.groups().to_vec());
    assert_eq!(waiting.await.map(Vec::from), Ok(BYTES.to_vec()));
}

#[tokio::test]
async fn a_read_fetches_current_groups_before_it_gives_up() {
    let (old, new) = (disk(), disk());
    let stale =
        Arc::new(Stale { known: MemoryPlacement::of(vec![group(1, &[&old])]), next: Mutex::default() });
    let extents = Extents::new(VolumeId(3), SessionId(9), 1, stale.clone(), None);
    let row = extents.seal(BYTES).await.expect("sealed");
    let changes_to = |groups| *stale.next.lock() = Some(groups);

    // The slot has moved to another disk.
    store(&new, &row).await;
    old.delete(vec![fragment(&row, 0)]).await.expect("deleted");
    let swapped = Group { slots: vec![Slot::held(DiskId([7; 16]), new.clone())], ..group(1, &[]) };
    changes_to(vec![swapped.clone()]);
    assert_eq!(read(&extents, &row, CurrentRow::Live(row)).await, Ok(BYTES.to_vec()));

    // The group is new.
    let moved = ExtentRow { group: GroupId(2), layout: LayoutId(1), ..row };
    store(&old, &moved).await;
    changes_to(vec![swapped, group(2, &[&old])]);
    assert_eq!(read(&extents, &moved, CurrentRow::Live(moved)).await, Ok(BYTES.to_vec()));
}

#[tokio::test]
async fn a_lost_extent_is_an_error_at_once() {
    let only = disk();
    let (extents, _placement) = moving(vec![group(1, &[&only])]);
    let row = extents.seal(BYTES).await.expect("sealed");
    only.delete(vec![fragment(&row, 0)]).await.expect("deleted");
    let source = Some(ReadError::NotFound(fragment(&row, 0)));
    let lost = ReadExtentError::Damaged { extent: row.id, at: 0, source };
    assert_eq!(read(&extents, &row, CurrentRow::Live(row)).await, Err(lost));
    let nowhere = ExtentRow { group: GroupId(5), ..row };
    let unknown = ReadExtentError::UnknownGroup { extent: row.id, group: GroupId(5) };
    assert_eq!(read(&extents, &nowhere, CurrentRow::Live(nowhere)).await, Err(unknown));
}
