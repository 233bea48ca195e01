//! The choice of a group for new extents, and the space that it makes usable.

use std::sync::Arc;

use futures_util::future::poll_immediate;
use random::Random;
use store::{DiskId, FragmentStore, Space};
use test_support::settings::histories;
use types::{Epoch, GroupId, SessionId, VolumeId};

use super::{group, moving, over};
use crate::memory::{MemoryPlacement, MemoryStore};
use crate::{Extents, FixedPlacement, Group, SealError, Slot};

/// The bytes that a one-byte extent occupies on each disk.
const UNIT: u64 = 8192;

/// Creates disks whose capacities are the given numbers of one-byte extents.
fn disks(units: &[u64]) -> Vec<Arc<MemoryStore>> {
    units.iter().map(|units| Arc::new(MemoryStore::new(units * UNIT))).collect()
}

/// Groups of the disks with these indexes.
fn groups(disks: &[Arc<MemoryStore>], members: impl IntoIterator<Item = Vec<usize>>) -> Vec<Group> {
    let slot = |at: usize| Slot::held(DiskId((at as u128).to_be_bytes()), disks[at].clone());
    let group = |(members, id): (Vec<usize>, u32)| Group {
        needed: 1,
        place: Default::default(),
        id: GroupId(id),
        epoch: Epoch(1),
        slots: members.into_iter().map(slot).collect(),
    };
    members.into_iter().zip(1..).map(group).collect()
}

#[tokio::test]
async fn closed_groups_take_nothing_and_offer_no_space() {
    let disks = disks(&[1000, 10]);
    let (open, small) = (group(1, &[&disks[0]]), group(2, &[&disks[1]]));
    let closed = Group { epoch: Epoch(0), ..open.clone() };
    let (extents, placement) = moving(vec![closed.clone(), small]);
    assert_eq!(extents.space(), Space { total: 10 * UNIT, free: 10 * UNIT });
    for _ in 0..10 {
        assert_eq!(extents.seal(b"x").await.map(|row| row.group), Ok(GroupId(2)));
    }
    assert_eq!(extents.seal(b"x").await, Err(SealError::NoSpace(1)));
    placement.set(vec![closed]);
    let mut seal = Box::pin(extents.seal(b"x"));
    assert!(poll_immediate(&mut seal).await.is_none());
    placement.set(vec![open]);
    assert_eq!(seal.await.map(|row| row.group), Ok(GroupId(1)));
}

#[tokio::test]
async fn degraded_groups_are_written_only_while_the_whole_ones_are_full() {
    let disks = disks(&[100, 100, 100, 10]);
    let mut groups = groups(&disks, [vec![0, 1, 2], vec![0, 1, 3]]);
    groups[0].slots[2].state = namespace::SlotState::Absent;
    let (extents, _placement) = moving(groups);
    let mut rows = Vec::new();
    for _ in 0..30 {
        rows.push(extents.seal(b"x").await.expect("there is room"));
    }
    assert!(rows.iter().map(|row| row.group.0).eq([2; 10].into_iter().chain([1; 20])));
    assert_eq!(extents.space().free, 70 * UNIT);
    let freed = crate::find_group(&extents.placement.groups(), GroupId(2)).expect("it is there").fragment(
        rows[0].id,
        rows[0].layout,
        2,
    );
    disks[3].delete(vec![freed]).await.expect("deleted");
    assert_eq!(extents.seal(b"x").await.map(|row| row.group), Ok(GroupId(2)));
}

#[tokio::test]
async fn a_new_number_of_copies_applies_to_a_write_that_waits() {
    let disks = disks(&[100, 100, 100]);
    let mut groups = groups(&disks, [vec![0], vec![0, 1, 2]]);
    let placement = MemoryPlacement::of(groups.clone());
    let extents = Extents::new(VolumeId(3), SessionId(9), 1, placement.clone(), Some(1));
    assert_eq!(extents.seal(b"x").await.map(|row| row.group), Ok(GroupId(1)));
    groups[0].epoch = Epoch(0);
    placement.set(groups);
    let mut seal = Box::pin(extents.seal(b"x"));
    assert!(poll_immediate(&mut seal).await.is_none());
    extents.follow(&types::VolumeOptions::with_copies(Some(3)));
    assert_eq!(poll_immediate(seal).await.expect("it is woken").map(|row| row.group), Ok(GroupId(2)));
    assert_eq!(extents.space().free, 98 * UNIT);
}

#[tokio::test]
async fn writers_choose_groups_in_proportion_to_free_space() {
    let disks = disks(&[200_000, 100_000, 100_000, 2_000]);
    let placement = FixedPlacement::of(groups(&disks, (0..4).map(|disk| vec![disk])));
    for session in 1..=1000 {
        let extents = Extents::new(VolumeId(3), SessionId(session), 1, placement.clone(), None);
        extents.seal(b"x").await.expect("sealed");
    }
    let got: Vec<usize> = disks.iter().map(|disk| disk.fragments()).collect();
    assert!((450..550).contains(&got[0]) && (200..300).contains(&got[1]) && got[3] < 15, "{got:?}");
}

#[tokio::test]
async fn room_to_grow_counts_but_is_not_measured_for_each_write() {
    let disks = [90_000, 10_000].map(|units| Arc::new(MemoryStore::growing(1000 * UNIT, units * UNIT)));
    let extents = over(groups(&disks, [vec![0], vec![1]]));
    for _ in 0..200 {
        extents.seal(b"x").await.expect("sealed");
    }
    assert!(disks[0].fragments() > 150, "{}", disks[0].fragments());
    assert!((2..=4).contains(&disks[0].measurements()), "{}", disks[0].measurements());
}

#[tokio::test]
async fn the_free_space_can_be_written_whatever_the_groups() {
    for seed in histories(0..12) {
        let mut random = Random::new(seed);
        let (count, width) = (5 + random.below(8) as usize, 2 + random.below(2) as usize);
        let disks = disks(&(0..count).map(|_| 100 + random.below(500)).collect::<Vec<_>>());
        let members = (0..=random.below(2 * count as u64)).map(|_| {
            let mut left: Vec<usize> = (0..count).collect();
            (0..width).map(|_| left.swap_remove(random.below(left.len() as u64) as usize)).collect()
        });
        let extents = over(groups(&disks, members));
        let (promised, mut stored) = (extents.grown_space().free, 0);
        while extents.seal(b"x").await.is_ok() {
            stored += UNIT;
        }
        let percent = stored * 100 / promised;
        assert!((96..=104).contains(&percent), "seed {seed}: {stored} of {promised}");
        assert_eq!(extents.space().free, 0, "seed {seed}");
        let fragments: usize = disks.iter().map(|disk| disk.fragments()).sum();
        assert_eq!(fragments as u64, stored / UNIT * width as u64, "seed {seed}: no garbage");
    }
}

#[tokio::test]
async fn a_put_that_meets_a_full_disk_leaves_no_garbage() {
    let disks = disks(&[1000, 1000, 10]);
    // This disk reports free space but rejects every put.
    disks[1].set_longest(0);
    let extents = over(groups(&disks, [vec![0, 1], vec![0, 2]]));
    for _ in 0..5 {
        let row = extents.seal(b"x").await.expect("sealed");
        assert_eq!(extents.read(&row, 0..1).await, Ok(b"x".to_vec()));
        extents.committed(row.id);
    }
    assert!(extents.settled() > 6, "some puts were repeated under a new ID");
    assert_eq!((disks[0].fragments(), extents.in_flight()), (5, 0));
}

#[tokio::test]
async fn thousands_of_groups_fill_all_disks_evenly() {
    let disks = disks(&(0..400).map(|disk| 1000 + disk % 2 * 2000).collect::<Vec<_>>());
    let members = (0..8192).map(|n| [0, 1 + n / 400, 50 + n / 400 * 8].map(|step| (n + step) % 400).to_vec());
    let extents = over(groups(&disks, members));
    for _ in 0..2000 {
        extents.seal(b"x").await.expect("sealed");
    }
    let used =
        |odd| disks.iter().skip(odd).step_by(2).map(|disk| 3000 * UNIT - disk.space().free).sum::<u64>();
    let (small, large) = (used(0) - 200 * 2000 * UNIT, used(1));
    assert!(
        (25..=35).contains(&(large * 10 / small)),
        "{small} on the small disks, {large} on the large ones"
    );
}
