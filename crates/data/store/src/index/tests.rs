use super::{Entry, Index, Left, Run, decode_entry, encode_entry};
use crate::digest::{DIGESTS_MAX, Digest, DigestRequest, ExtentKey, RangeEnds, SlotKey};
use crate::fragments::GroupUsage;
use proptest::collection::vec;
use proptest::prelude::{any, proptest};
use std::collections::BTreeMap;
use types::{Epoch, ExtentId, FragmentId, FragmentKind, GroupId, LayoutId, SessionId, VolumeId};

fn id(group: u32, counter: u64) -> FragmentId {
    FragmentId {
        group: GroupId(group),
        extent: ExtentId { volume: VolumeId(1), session: SessionId(2), counter },
        layout: LayoutId(0),
        index: 0,
        kind: FragmentKind::Data,
    }
}

fn entry(block: u64) -> Entry {
    Entry { block, stored_len: 4096, header_crc: 7, epoch: Epoch(1), heat: 0 }
}

proptest! {
    #[test]
    fn usage_equals_the_sum_of_the_entries(ops in vec((0..4_u32, 0..6_u64, 0..4_usize), 0..100)) {
        // Stored bytes, and the space that they take with their header.
        const SIZES: [(u32, u64); 3] = [(100, 4096), (4096, 8192), (8193, 16_384)];
        let index = Index::new();
        let mut model: BTreeMap<u32, BTreeMap<u64, u64>> = BTreeMap::new();
        for (group, counter, size) in ops {
            let of_group = model.entry(group).or_default();
            if let Some(&(stored_len, bytes)) = SIZES.get(size) {
                let _ = index.insert(&id(group, counter), Entry { stored_len, ..entry(1) });
                of_group.insert(counter, bytes);
            } else {
                let _ = index.remove(&id(group, counter));
                of_group.remove(&counter);
            }
            let expect = model.iter().filter(|(_, all)| !all.is_empty()).map(|(group, all)| {
                GroupUsage { group: GroupId(*group), fragments: all.len() as u64, bytes: all.values().sum() }
            });
            assert_eq!(index.usage(), expect.collect::<Vec<_>>());
        }
    }

    #[test]
    fn lists_are_those_of_one_ordered_map(
        ops in vec((0..4_u32, 0..40_u64, 0..3_u8, any::<bool>()), 0..300),
        group in 0..4_u32,
        after in (0..40_u64, 0..4_u8),
        max in 0..40_usize,
    ) {
        let index = Index::new();
        let mut model = BTreeMap::new();
        for (n, (group, counter, slot, insert)) in ops.into_iter().enumerate() {
            let id = FragmentId { index: slot, ..id(group, counter) };
            if insert {
                let _ = index.insert(&id, entry(n as u64));
                model.insert(id, entry(n as u64));
            } else {
                let had = model.remove(&id).map_or(Left::Nothing, |old| Left::Free(old.run()));
                assert_eq!(index.remove(&id), had);
            }
        }
        assert_eq!(index.len(), model.len() as u64);
        let after = FragmentId { index: after.1, ..id(group, after.0) };
        for after in [None, Some(after), Some(id(group + 1, 0)), Some(id(0, 0))] {
            let expect: Vec<_> = model.keys()
                .filter(|id| id.group == GroupId(group) && after.is_none_or(|after| **id > after))
                .take(max).copied().collect();
            let listed: Vec<_> =
                index.list(GroupId(group), after.as_ref(), max).iter().map(|info| info.id).collect();
            assert_eq!(listed, expect);
        }
        let mut copied: Vec<_> = index.entries().collect();
        copied.sort_by_key(|(id, _)| *id);
        assert_eq!(copied, model.into_iter().collect::<Vec<_>>());
    }
}

#[test]
fn an_entry_survives_its_bytes() {
    let entry = Entry {
        block: 0xffff_ffff_fffe,
        stored_len: 1 << 20,
        header_crc: 0xdead_beef,
        epoch: Epoch(9),
        heat: 3,
    };
    let bytes = encode_entry(&id(1, 4), &entry);
    let hex = hex::encode(bytes);
    let expect = "00000001 00000001000000000002000000000004 00000000 00 00 \
        feffffffffff 00001000 efbeadde 09000000 03000000";
    assert_eq!(hex, expect.replace(' ', ""));
    assert_eq!(decode_entry(&bytes), Some((id(1, 4), entry)));
    let mut long = bytes;
    long[34] = 0xff;
    assert_eq!(decode_entry(&long), None, "a length out of range");
}

#[test]
fn blocks_that_are_read_are_freed_by_the_last_reader() {
    let index = Index::new();
    let (id, entry) = (id(1, 1), entry(10));
    assert_eq!(index.insert(&id, entry), Left::Nothing);
    assert_eq!(index.pin(&id), Some(entry));
    assert_eq!(index.pin(&id), Some(entry));
    assert_eq!(index.remove(&id), Left::Pinned);
    assert_eq!(index.pin(&id), None);
    assert_eq!(index.unpin(&entry), None);
    assert_eq!(index.unpin(&entry), Some(Run { block: 10, blocks: 2 }));
}

#[test]
fn a_fragment_that_is_replaced_frees_its_old_blocks() {
    let index = Index::new();
    assert_eq!(index.insert(&id(1, 1), entry(10)), Left::Nothing);
    assert_eq!(index.insert(&id(1, 1), entry(20)), Left::Free(Run { block: 10, blocks: 2 }));
    assert_eq!(index.len(), 1);
}

/// Compares an index with its model: its entries, a listing, and the digests of a range and of its parts.
fn check(index: &Index, model: &BTreeMap<FragmentId, Entry>, from: u64, to: u64) {
    let own = model.iter().filter(|(id, _)| id.index == 0).map(|(id, entry)| (*id, *entry));
    assert!(index.entries().filter(|(id, _)| id.index == 0).eq(own));
    let listed = index.list(GroupId(1), Some(&id(1, from)), 500);
    assert!(listed.iter().map(|info| &info.id).eq(model.keys().filter(|one| **one > id(1, from)).take(500)));
    let key = |counter| ExtentKey::of(&id(1, counter));
    for (after, ends) in [
        (None, RangeEnds::Split(ExtentKey::MAX)),
        (Some(key(from)), RangeEnds::Split(key(to))),
        (Some(key(from)), RangeEnds::At(vec![key((from + to) / 2), key(to)])),
    ] {
        let request = DigestRequest { slot: SlotKey::of(&id(1, 0)), after, ends };
        let digests = index.digests(&request);
        assert_eq!(digests, request.answer_by_scan(&mut model.keys().copied()));
        assert!(digests.ranges.len() <= DIGESTS_MAX);
        let last = digests.ranges.last().expect("a range").0;
        let keys = model.keys().filter(|id| id.index == 0).map(ExtentKey::of);
        let whole: Digest = keys.filter(|key| Some(*key) > after && *key <= last).map(Digest::of).sum();
        assert_eq!(digests.ranges.iter().map(|(_, digest)| *digest).sum::<Digest>(), whole);
    }
}

#[test]
fn a_deep_tree_agrees_with_an_ordered_map_while_it_grows_and_shrinks() {
    const KEYS: u64 = 20_011;
    let (index, mut model) = (Index::new(), BTreeMap::new());
    let stray = FragmentId { index: 1, ..id(1, 77) };
    let _ = index.insert(&stray, entry(0));
    model.insert(stray, entry(0));
    // The number of keys is prime, so each stride visits all of them. The last one descends.
    for (stride, inserts, count) in [
        (7_919, true, KEYS),
        (1, false, 15_000),
        (KEYS - 1, true, 18_000),
        (104_729, false, 19_900),
        (1, true, KEYS),
        (KEYS - 1, false, KEYS),
    ] {
        for n in 0..count {
            let id = id(1, n * stride % KEYS);
            let (left, old) = match inserts {
                true => (index.insert(&id, entry(n)), model.insert(id, entry(n))),
                false => (index.remove(&id), model.remove(&id)),
            };
            assert_eq!(left, old.map_or(Left::Nothing, |old| Left::Free(old.run())));
            if n % 5_000 == 4_999 || n + 1 == count {
                check(&index, &model, n / 3, n / 3 + 6_000);
            }
        }
    }
    assert_eq!(index.len(), 1);
}

#[test]
fn a_fragment_takes_little_more_memory_than_its_entry_also_after_deletions() {
    let index = Index::new();
    let bytes = || index.slots.read().all.values().map(|slot| slot.tree.allocated()).sum::<usize>() as u64;
    for counter in 0..50_000 {
        let _ = index.insert(&id(1, counter), entry(counter));
    }
    assert!(bytes() <= 48 * index.len(), "{} bytes", bytes());
    for counter in (0..50_000).filter(|counter| counter % 10 != 0) {
        let _ = index.remove(&id(1, counter));
    }
    assert!(bytes() <= 64 * index.len(), "{} bytes", bytes());
}

#[test]
fn entries_that_are_removed_during_a_checkpoint_keep_their_room_in_it() {
    let index = Index::new();
    let _ = index.insert(&id(1, 1), entry(1));
    index.set_being_copied(true);
    let mut entries = index.entries();
    assert_eq!(entries.next(), Some((id(1, 1), entry(1))));
    let _ = (index.remove(&id(1, 1)), index.insert(&id(2, 1), entry(1)));
    assert_eq!((entries.count(), index.len(), index.checkpoint_len()), (1, 1, 2));
    index.set_being_copied(false);
    assert_eq!(index.checkpoint_len(), 1);
}

#[test]
fn the_digest_of_a_key_is_that_of_the_protocol() {
    let key = ExtentKey::of(&id(1, 4));
    assert_eq!(key.to_bytes(), id(1, 4).to_bytes()[4..24]);
    assert_eq!(Digest::of(key), Digest { count: 1, sum: 0x95adda89_d28f1426_7824cb54_febe51cf });
}
