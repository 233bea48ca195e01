//! Reads through the read cache.

use std::future::ready;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use extent_cache::Config;
use futures_util::future::join;
use namespace::ExtentRow;
use random::{Random, content};
use store::FragmentStore;
use tempfile::TempDir;
use test_support::settings::vary;
use types::{Compression, Encryption, GroupId, VolumeOptions};

use super::{MIB, over};
use crate::memory::MemoryStore;
use crate::{Access, Caching, CurrentRow, ExtentCache, Extents, Group, VolumeKey, WarmOutcome};

struct Rig {
    extents: Arc<Extents>,
    cache: ExtentCache,
    /// The bytes that were read from the stores.
    fetched: Arc<AtomicU64>,
    dir: TempDir,
}

impl Rig {
    /// A volume on three stores, with a cache of 8 MiB.
    async fn new(options: &VolumeOptions) -> Rig {
        let (dir, fetched) = (tempfile::tempdir().expect("a directory"), Arc::new(AtomicU64::new(0)));
        let store = |_| {
            let (store, fetched) = (MemoryStore::new(64 << 20), Arc::clone(&fetched));
            store.before_reads(move |bytes| {
                fetched.fetch_add(bytes, Ordering::Relaxed);
                Box::pin(ready(()))
            });
            Arc::new(store) as Arc<dyn FragmentStore>
        };
        let stores: Vec<_> = (0..3).map(store).collect();
        let coded = Group { needed: 2, ..Group::numbered(GroupId(1), stores.clone()) };
        let groups = vec![coded, Group::numbered(GroupId(2), stores[..2].to_vec())];
        let config = Config { free_percent: 0, ..Config::new(dir.path().join("cache"), 8 << 20, [1; 16]) };
        let cache = ExtentCache::open(config).expect("threads");
        let extents = over(groups).with_cache(Some(&cache));
        extents.follow(options);
        if options.is_encrypted() {
            extents.unlock(VolumeKey::generate());
        }
        assert!(cache.settle().await);
        Rig { extents: Arc::new(extents), cache, fetched, dir }
    }

    async fn read(&self, row: &ExtentRow, range: Range<u32>, caching: Caching) -> Vec<u8> {
        let read = self.extents.read_cached(row, range, caching, || ready(CurrentRow::Live(*row)));
        read.await.expect("read").into()
    }

    /// Waits for background fetches and fills, and returns the bytes that were fetched since the last call.
    async fn fetched(&self) -> u64 {
        tokio::task::yield_now().await;
        assert!(self.cache.settle().await);
        self.fetched.swap(0, Ordering::Relaxed)
    }
}

fn coded_and_encrypted() -> VolumeOptions {
    let redundancy = Some("ec:2+1".parse().expect("a code"));
    let (compression, encryption) = (Compression::Lz4, Encryption::Aes256Gcm);
    VolumeOptions { redundancy, compression, encryption, ..VolumeOptions::default() }
}

#[tokio::test]
async fn a_whole_read_fills_the_cache_with_stored_bytes() {
    for options in [VolumeOptions::default(), coded_and_encrypted()] {
        let (rig, plain) = (Rig::new(&options).await, content(1, MIB - 5));
        let (row, len) = (rig.extents.seal(&plain).await.expect("sealed"), plain.len() as u32);
        for caching in [Caching::Bypass, Caching::HitsOnly, Caching::Use] {
            assert!(rig.read(&row, 0..len, caching).await == plain);
            assert!(rig.fetched().await >= u64::from(row.stored_len), "{caching:?}");
        }
        let other = rig.extents.seal(b"not cached").await.expect("sealed");
        let ranges = [(row, 70_000..300_001), (other, 4..10), (row, len - 1..len), (row, 0..len + 1)];
        let read = rig.extents.read_ranges_cached(&ranges, Access::Stream, Caching::HitsOnly).await;
        let read: Vec<_> = read.iter().map(|read| read.as_deref().ok()).collect();
        assert!(read == [Some(&plain[70_000..300_001]), Some(&b"cached"[..]), Some(&plain[MIB - 6..]), None]);
        assert!(rig.read(&row, 0..len, Caching::Use).await == plain);
        assert!(rig.fetched().await < 100);
        rig.read(&row, 0..9, Caching::Bypass).await;
        assert!(rig.fetched().await > 0);

        let files = std::fs::read_dir(rig.dir.path().join("cache")).expect("a listing").flatten();
        let on_disk: Vec<u8> = files.flat_map(|file| std::fs::read(file.path()).expect("a file")).collect();
        assert_eq!(on_disk.windows(32).any(|bytes| *bytes == plain[..32]), !options.is_encrypted());
    }
}

#[tokio::test]
async fn the_second_partial_miss_fetches_the_extent() {
    let (rig, plain) = (Rig::new(&VolumeOptions::default()).await, content(1, MIB));
    let row = rig.extents.seal(&plain).await.expect("sealed");
    for (at, expected) in [(0, 4_096), (8_192, 4_096 + MIB as u64), (500_000, 0)] {
        assert!(rig.read(&row, at..at + 4_096, Caching::Use).await == plain[at as usize..][..4_096]);
        assert_eq!(rig.fetched().await, expected);
    }
    let stats = rig.extents.cache_stats().expect("a cache");
    assert_eq!((stats.hits, stats.hit_bytes, stats.misses), (1, 4_096, 2));
    assert_eq!(stats.miss_bytes, 8_192 + MIB as u64, "the fill is counted");
}

#[tokio::test]
async fn shuffled_epochs_over_small_files_keep_half_of_twice_the_cache() {
    const FILE: u32 = 50 << 10;
    let (rig, mut random, mut files) =
        (Rig::new(&VolumeOptions::default()).await, Random::new(vary(7)), Vec::new());
    for seed in 0..32 {
        let row = rig.extents.seal(&content(seed, 10 * FILE as usize)).await.expect("sealed");
        files.extend((0..10).map(|at| (row, at * FILE..(at + 1) * FILE)));
    }
    for epoch in 0..3 {
        for last in (1..files.len()).rev() {
            files.swap(last, random.below(last as u64 + 1) as usize);
        }
        for (row, range) in &files {
            rig.read(row, range.clone(), Caching::Use).await;
            tokio::task::yield_now().await;
        }
        let percent = rig.fetched().await * 100 / (320 * u64::from(FILE));
        assert!(epoch == 0 || percent <= 55, "{percent} % fetched in epoch {epoch}");
    }
}

#[tokio::test]
async fn warm_up_stores_an_extent_until_the_volume_is_kept_out() {
    let mut options = coded_and_encrypted();
    let (rig, plain) = (Rig::new(&options).await, content(1, 300_000));
    let row = rig.extents.seal(&plain).await.expect("sealed");
    let warm = || rig.extents.warm(&row, Instant::now(), || ready(CurrentRow::Live(row)));
    assert_eq!(join(warm(), warm()).await, (Ok(WarmOutcome::Stored), Ok(WarmOutcome::AlreadyCached)));
    rig.fetched().await;
    assert!(rig.read(&row, 5..300_000, Caching::Use).await == plain[5..]);
    assert_eq!(rig.fetched().await, 0);

    options.set(VolumeOptions::READ_CACHE, "false").expect("an option");
    rig.extents.follow(&options);
    assert_eq!(warm().await, Ok(WarmOutcome::Disabled));
    assert!(rig.read(&row, 0..300_000, Caching::Use).await == plain);
    assert!(rig.fetched().await > 0);
    assert_eq!(rig.cache.stats().cached_bytes, 0);
}
