//! Erasure-coded, compressed and encrypted extents.

use std::sync::Arc;

use namespace::{ExtentRow, SlotState};
use store::{FragmentStore, Recode};
use types::{Compression, Encryption, GroupId, Redundancy, SessionId, VolumeId, VolumeOptions};

use crate::memory::MemoryStore;
use crate::{Extents, FixedPlacement, Group, ReadExtentError, SealError, VolumeKey};

/// Creates an erasure-coded group, and the replicated group that it falls back to.
fn groups(code: Redundancy) -> Vec<Group> {
    let stores: Vec<Arc<dyn FragmentStore>> =
        (0..code.width()).map(|_| Arc::new(MemoryStore::new(64 << 20)) as _).collect();
    let copies = Group::numbered(GroupId(2), stores[..code.as_copies().width()].to_vec());
    vec![Group { needed: code.needed() as u8, ..Group::numbered(GroupId(1), stores) }, copies]
}

fn over(groups: Vec<Group>, options: &VolumeOptions) -> Extents {
    let extents = Extents::new(VolumeId(1), SessionId(1), 1, FixedPlacement::of(groups), None);
    extents.follow(options);
    extents
}

fn with_code(text: &str) -> (Redundancy, VolumeOptions) {
    let code = text.parse().expect("a code");
    (code, VolumeOptions { redundancy: Some(code), ..VolumeOptions::default() })
}

fn without(groups: &[Group], lost: u32) -> Vec<Group> {
    let mut groups = groups.to_vec();
    for (_, slot) in groups[0].slots.iter_mut().enumerate().filter(|(index, _)| lost >> index & 1 == 1) {
        slot.store = Some(Arc::new(MemoryStore::new(1 << 20)));
    }
    groups
}

#[tokio::test]
async fn every_loss_of_m_shards_is_survived_and_one_more_is_an_error() {
    for text in ["ec:2+1", "ec:4+2", "ec:8+3"] {
        let (code, options) = with_code(text);
        let (groups, plain) = (groups(code), random::content(1, 131_072 + 4_097));
        let row = over(groups.clone(), &options).seal(&plain).await.expect("all disks work");
        assert_eq!(row.group, GroupId(1));
        let (len, shard) = (row.plain_len, code.fragment_len(row.stored_len));
        for lost in
            (0_u32..1 << code.width()).filter(|lost| lost.count_ones() as usize <= code.tolerated() + 1)
        {
            let (extents, is_too_many) =
                (over(without(&groups, lost), &options), lost.count_ones() as usize > code.tolerated());
            for range in [0..len, shard - 10..shard + 10, len - 1..len] {
                let is_hit =
                    (range.start / shard..range.end.div_ceil(shard)).any(|index| lost >> index & 1 == 1);
                match extents.read(&row, range.clone()).await {
                    Ok(bytes) => {
                        assert!(
                            !(is_too_many && is_hit)
                                && bytes == plain[range.start as usize..range.end as usize]
                        );
                    }
                    Err(error) => assert!(is_too_many && is_hit, "{text} without {lost:b}: {error}"),
                }
            }
        }
    }
}

#[tokio::test]
async fn small_extents_and_those_without_a_whole_group_are_copies() {
    let (code, options) = with_code("ec:4+2");
    let mut groups = groups(code);
    let group_of = async |groups, len| over(groups, &options).seal(&vec![1; len]).await.map(|row| row.group);
    assert_eq!(group_of(groups.clone(), 4_096).await, Ok(GroupId(2)));
    groups = self::groups(code);
    groups[0].slots[5].state = SlotState::Absent;
    assert_eq!(group_of(groups, 1 << 20).await, Ok(GroupId(2)));
}

/// Replaces a shard by that of another extent, whose blocks are intact.
async fn forge(group: &Group, row: &ExtentRow, other: &ExtentRow, index: usize) {
    let store = |index: usize| group.slots[index].store.clone().expect("a store");
    let from =
        (0..group.slots.len()).map(|at| (store(at), group.fragment(other.id, other.layout, at))).collect();
    let id = group.fragment(row.id, row.layout, index);
    let recode =
        Recode { id, epoch: group.epoch, stored_len: other.stored_len, content_crc: None, replaces: true };
    store(index).recode(recode, from).await.expect("it is replaced");
}

#[tokio::test]
async fn a_whole_read_passes_over_a_shard_with_wrong_content() {
    let (code, options) = with_code("ec:2+1");
    let (groups, plain) = (groups(code), random::content(1, 65_536));
    let extents = over(groups.clone(), &options);
    let row = extents.seal(&plain).await.expect("all disks work");
    let other = extents.seal(&random::content(2, 65_536)).await.expect("all disks work");
    forge(&groups[0], &row, &other, 1).await;
    assert!(extents.read(&row, 0..65_536).await == Ok(plain));
    forge(&groups[0], &row, &other, 2).await;
    assert!(matches!(extents.read(&row, 0..65_536).await, Err(ReadExtentError::Damaged { .. })));
}

#[tokio::test]
async fn a_compressed_and_encrypted_extent_needs_its_key_and_survives_a_loss() {
    let (code, options) = with_code("ec:2+1");
    let options =
        VolumeOptions { compression: Compression::Lz4, encryption: Encryption::Aes256Gcm, ..options };
    let (groups, key) = (groups(code), VolumeKey::generate());
    let plain: Vec<u8> =
        random::content(1, 128 << 10).into_iter().flat_map(|byte| [byte, 0, 0, 0, 0, 0, 0, 0]).collect();
    let (writer, reader) = (over(groups.clone(), &options), over(without(&groups, 1), &options));
    assert_eq!(writer.seal(&plain).await, Err(SealError::NoKey));
    writer.unlock(key.clone());
    let row = writer.seal(&plain).await.expect("it has the key");
    assert!(row.group == GroupId(1) && row.stored_len < row.plain_len / 4 * 3, "{row:?}");
    assert_eq!(reader.read(&row, 0..1).await, Err(ReadExtentError::NoKey { extent: row.id }));
    reader.unlock(key);
    for range in [0..1 << 20, 30_000..70_000] {
        assert!(
            reader.read(&row, range.clone()).await.as_deref()
                == Ok(&plain[range.start as usize..range.end as usize])
        );
    }
}
