//! Tests that damaged fragments yield all their good blocks, and that a fragment with gaps never costs one.

use std::sync::Arc;

use device::{Fault, SimDisk};
use store::{
    Examined, Expected, FragmentStore, Put, PutError, ReadError, Salvaged, Source, Store, fragments_of,
};
use types::{BlockSet, ByteOffset, Epoch, FragmentId, FragmentKind};

use crate::bench::{content, formatted, get, id, open, put, put_of};

const BLOCK: u64 = 4096;
const LEN: usize = 40_000;

fn place(store: &Store, id: FragmentId, block: u64) -> ByteOffset {
    ByteOffset((store.entry(&id).expect("there").block + 1 + block) * BLOCK)
}

fn expected() -> Expected {
    let (put, _) = put_of(id(1), &content(1, 0, LEN));
    Expected { stored_len: put.stored_len, content_crc: Some(put.content_crc) }
}

async fn examine(store: &Store, id: FragmentId) -> Examined {
    let source: Source = (Arc::new(store.clone()), id);
    Examined::read(&source, expected()).await.expect("it answers")
}

async fn write(store: &Store, (put, bytes): (Put, device::IoBuf)) -> Result<(), PutError> {
    store.replace(put, vec![bytes]).await
}

fn blocks<const N: usize>(blocks: [u32; N]) -> BlockSet {
    BlockSet::from_iter(blocks)
}

#[tokio::test]
async fn a_copy_with_gaps_reads_like_its_source_and_blames_no_disk() {
    let disk = formatted(4 << 20).await;
    let store = open(&disk).await.store;
    put(&store, 1, &content(1, 0, LEN)).await.expect("put");
    disk.inject(Fault::Rot(place(&store, id(1), 2), 1));
    [5, 9].into_iter().for_each(|block| disk.inject(Fault::Unreadable(place(&store, id(1), block))));
    let found = [examine(&store, id(1)).await];
    assert_eq!((found[0].flaws.corrupt, found[0].flaws.unreadable), (blocks([2]), blocks([5, 9])));
    let salvaged = Salvaged::of(&found, expected()).expect("one copy is enough");
    assert_eq!(salvaged.lost, blocks([2, 5, 9]));

    let (gaps, bytes) = salvaged.put_of(id(2), Epoch(1));
    assert_eq!(store.put(gaps, vec![bytes]).await, Err(PutError::Damaged(id(2))), "no writer makes gaps");
    write(&store, salvaged.put_of(id(2), Epoch(1))).await.expect("stored");
    assert_eq!(examine(&store, id(2)).await.flaws.corrupt, salvaged.lost);
    let read = store.read(id(2), 12_288..20_480).await.expect("good blocks");
    assert_eq!(read.to_vec().as_deref(), Some(&content(1, 0, LEN)[12_288..20_480]));
    assert!(matches!(store.check(id(2)).await, Err(ReadError::Damaged { block: 3, .. })));

    put(&store, 2, &content(1, 0, LEN)).await.expect("a whole copy takes its place");
    assert_eq!((get(&store, 2).await, store.withheld()), (Ok(content(1, 0, LEN)), 0));
    for whole_or_unreadable in [id(2), id(1)] {
        let refused = write(&store, salvaged.put_of(whole_or_unreadable, Epoch(1))).await;
        assert_eq!(refused, Err(PutError::Conflict(whole_or_unreadable)));
    }
}

#[tokio::test]
async fn shards_are_joined_block_by_block() {
    let disk: SimDisk = formatted(4 << 20).await;
    let (store, kind) = (open(&disk).await.store, FragmentKind::Shard(2));
    let shard = |index: u8| FragmentId { index, kind, ..id(1) };
    for (index, bytes) in (0..).zip(fragments_of(&content(1, 0, LEN), kind, &[0, 1, 2, 3])) {
        let (put, data) = put_of(shard(index), &bytes);
        store.put(put, data).await.expect("put");
    }
    // Every shard is damaged, but only in their last blocks are there too few.
    let mut found = Vec::new();
    for (index, bad) in [(0, &[0, 4][..]), (1, &[0, 1, 4]), (2, &[1, 4]), (3, &[3])] {
        bad.iter().for_each(|block| disk.inject(Fault::Rot(place(&store, shard(index), *block), 1)));
        found.push(examine(&store, shard(index)).await);
    }
    let salvaged = Salvaged::of(&found, expected()).expect("enough shards");
    let mut survives = content(1, 0, LEN);
    [4, 9].into_iter().for_each(|block| survives.chunks_mut(4096).nth(block).expect("a block").fill(0));
    assert!(salvaged.lost == blocks([4, 9]) && salvaged.stored == survives);
    for (index, gaps) in [(0, blocks([4])), (2, blocks([4])), (3, BlockSet::EMPTY)] {
        write(&store, salvaged.put_of(shard(index), Epoch(1))).await.expect("stored");
        assert_eq!(examine(&store, shard(index)).await.flaws.all(), gaps, "shard {index}");
    }
    assert!(Salvaged::of(&found[..1], expected()).is_none());
}

#[tokio::test]
async fn a_bad_header_costs_no_data_unless_a_block_is_bad_too() {
    for is_sector in [false, true] {
        let disk = formatted(4 << 20).await;
        let running = open(&disk).await;
        put(&running.store, 1, &content(1, 0, LEN)).await.expect("put");
        let first = place(&running.store, id(1), 0);
        running.close().await;
        let header = ByteOffset(first.0 - BLOCK);
        let damage =
            || disk.inject(if is_sector { Fault::Unreadable(header) } else { Fault::Rot(header, 1) });
        damage();
        let running = open(&disk).await;
        assert!(running.store.check(id(1)).await.is_err(), "the scrub must notice it");
        assert_eq!(get(&running.store, 1).await, Ok(content(1, 0, LEN)));
        assert!(running.store.check(id(1)).await.is_ok(), "the read has rewritten it");
        running.close().await;

        damage();
        disk.inject(Fault::Rot(first, 1));
        let flaws = examine(&open(&disk).await.store, id(1)).await.flaws;
        assert_eq!((flaws.all(), flaws.unreadable.is_empty()), (BlockSet::whole(LEN as u32), !is_sector));
    }
}
