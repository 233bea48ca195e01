//! The cache on a real filesystem.

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use checksum::{block_crcs, content_crc, crc32c};
use random::{Random, content};
use rustix::fs::{CWD, FileType, Mode};
use tempfile::{TempDir, tempdir};
use test_support::settings::histories;
use types::{ExtentId, SessionId, VolumeId};

use crate::directory::Directory;
use crate::{Config, ExtentCache, Key, VolumeCache, WarmOutcome};

const A: VolumeId = VolumeId(1);
const B: VolumeId = VolumeId(2);
const LENGTHS: [usize; 6] = [1, 4096, 32 << 10, (32 << 10) + 1, 100 << 10, 1 << 20];

fn config(dir: &TempDir) -> Config {
    Config { free_percent: 0, ..Config::new(dir.path().join("cache"), 8 << 20, [1; 16]) }
}

async fn open(config: Config) -> ExtentCache {
    let cache = ExtentCache::open(config).expect("threads");
    assert!(cache.settle().await);
    cache
}

fn key_of(counter: u64, bytes: &[u8]) -> Key {
    let id = ExtentId { volume: A, session: SessionId(1), counter };
    Key { id, len: bytes.len() as u32, content_crc: content_crc(&block_crcs(bytes)) }
}

fn extent(counter: u64) -> (Key, Vec<u8>) {
    let bytes = content(counter, LENGTHS[counter as usize % LENGTHS.len()]);
    (key_of(counter, &bytes), bytes)
}

async fn fill(cache: &ExtentCache, volume: VolumeId, counters: Range<u64>) {
    let volume = cache.mount(volume);
    counters.map(extent).for_each(|(key, bytes)| volume.offer(&key, &bytes));
    assert!(cache.settle().await);
}

async fn read(volume: &VolumeCache, key: &Key, range: Range<u32>) -> Option<Vec<u8>> {
    Some(volume.read(key, range)?.finish().await?.into())
}

/// Reads random ranges of these extents and then each one whole. Returns how many of the latter hit.
async fn hits(cache: &ExtentCache, counters: Range<u64>) -> usize {
    let (volume, mut random, mut hits) = (cache.mount(A), Random::new(counters.end), 0);
    for (key, bytes) in counters.map(extent) {
        for is_whole in [false, false, false, true] {
            let start = random.below(key.len.into()) as u32;
            let end = start + 1 + random.below((key.len - start).into()) as u32;
            let range = if is_whole { 0..key.len } else { start..end };
            if let Some(found) = read(&volume, &key, range.clone()).await {
                assert!(found == bytes[range.start as usize..range.end as usize], "{key:?} {range:?}");
                hits += usize::from(is_whole);
            }
        }
    }
    hits
}

fn files(dir: &TempDir, extension: &str) -> Vec<PathBuf> {
    let paths =
        fs::read_dir(dir.path().join("cache")).expect("a listing").map(|entry| entry.expect("a name").path());
    paths.filter(|path| path.extension().is_some_and(|own| own == extension)).collect()
}

fn edit(path: &Path) -> File {
    File::options().read(true).write(true).open(path).expect("a file")
}

#[tokio::test]
async fn entries_survive_their_process_and_two_may_overlap() {
    let dir = tempdir().expect("a directory");
    let old = open(config(&dir)).await;
    fill(&old, A, 0..8).await;
    assert_eq!(hits(&old, 0..8).await, 8);
    // The first cache is not closed, as if its process had been killed.
    let new = open(config(&dir)).await;
    assert_eq!(hits(&new, 0..8).await, 8);
    fill(&old, A, 8..12).await;
    fill(&new, A, 12..18).await;
    // A drop scans the directory first.
    assert_eq!(new.drop_volume(Some(B)).await.expect("dropped"), 0);
    assert_eq!(hits(&new, 0..18).await, 18);
    let on_disk: u64 = files(&dir, "data").iter().map(|path| path.metadata().expect("a size").len()).sum();
    assert_eq!((new.stats().cached_bytes, new.stats().totals.rejected), (on_disk, 0));
    assert_eq!(new.drop_volume(None).await.expect("dropped"), on_disk);
    old.drop_volume(Some(B)).await.expect("dropped");
    assert_eq!((hits(&old, 0..18).await, old.stats().cached_bytes), (0, 0));
}

#[tokio::test]
async fn flipped_bits_and_truncated_files_cause_only_misses() {
    let dir = tempdir().expect("a directory");
    for seed in histories(0..4) {
        fill(&open(config(&dir)).await, A, 0..12).await;
        let (mut random, paths) = (Random::new(seed), [files(&dir, "data"), files(&dir, "index")].concat());
        for _ in 0..12 {
            let (file, mut byte) = (edit(&paths[random.below(paths.len() as u64) as usize]), [0]);
            let len = file.metadata().expect("a size").len();
            // Half of them hit the last block, which is often a CRC table.
            let span = if random.percent(50) { len } else { len.min(4096) };
            let at = len - span + random.below(span) / random.pick(&[1, 8]);
            file.read_exact_at(&mut byte, at).expect("read");
            file.write_all_at(&[byte[0] ^ (1 << random.below(8))], at).expect("written");
        }
        let torn = edit(&files(&dir, "data")[0]);
        torn.set_len(torn.metadata().expect("a size").len() / 2).expect("truncated");
        let cache = open(config(&dir)).await;
        assert!(hits(&cache, 0..12).await < 12);
        fill(&cache, A, 0..12).await;
        assert_eq!(hits(&cache, 0..12).await, 12, "stored again");
        cache.drop_volume(None).await.expect("dropped");
    }
}

#[tokio::test]
async fn a_partial_hit_checks_its_blocks_and_the_table() {
    let (dir, (key, _)) = (tempdir().expect("a directory"), extent(5));
    for (damaged, is_hit) in [(100, true), (5_000, false), (key.len + 900, false)] {
        fill(&open(config(&dir)).await, A, 5..6).await;
        edit(&files(&dir, "data")[0]).write_all_at(b"wrong", damaged.into()).expect("written");
        let cache = open(config(&dir)).await;
        assert_eq!(read(&cache.mount(A), &key, 4_096..8_192).await.is_some(), is_hit, "{damaged}");
        assert_eq!(cache.stats().volumes[&A].rejected, u64::from(!is_hit));
        cache.drop_volume(None).await.expect("dropped");
    }
}

#[tokio::test]
async fn a_hit_is_verified_whatever_the_cache_remembers_of_its_entry() {
    // The first entry has no table, and the second has one.
    for (counter, is_reopened) in [(2, false), (2, true), (4, false), (4, true)] {
        let (key, bytes) = extent(counter);
        let ranges = [4_096..8_192, 100..13_000, 0..key.len];
        for (earlier, later) in ranges.iter().flat_map(|one| ranges.iter().map(move |other| (one, other))) {
            let case = format!("{later:?} after {earlier:?} of {} bytes, reopened: {is_reopened}", key.len);
            let dir = tempdir().expect("a directory");
            let mut cache = open(config(&dir)).await;
            fill(&cache, A, counter..counter + 1).await;
            if is_reopened {
                cache = open(config(&dir)).await;
            }
            let volume = cache.mount(A);
            assert!(read(&volume, &key, earlier.clone()).await.is_some(), "{case}");
            edit(&files(&dir, "data")[0]).write_all_at(&[!bytes[5_000]], 5_000).expect("written");
            assert!(read(&volume, &key, later.clone()).await.is_none(), "{case}");
            assert_eq!(volume.stats().rejected, 1, "{case}");
        }
    }
}

#[tokio::test]
async fn an_id_that_names_other_bytes_misses() {
    let dir = tempdir().expect("a directory");
    let page = |seed| {
        let body = content(seed, 4092);
        [&body[..], &crc32c(&body).to_le_bytes()].concat()
    };
    let (before, after, page_key) = (content(1, 5_000), content(2, 5_000), key_of(2, &page(1)));
    assert_eq!(page_key, key_of(2, &page(2)));
    let cache = open(config(&dir)).await;
    cache.mount(A).offer(&key_of(1, &before), &before);
    cache.mount(A).offer(&page_key, &page(1));
    assert!(cache.settle().await);
    assert_eq!(read(&cache.mount(A), &page_key, 0..4096).await, Some(page(1)));

    let cache = open(config(&dir)).await;
    let volume = cache.mount(A);
    assert_eq!(read(&volume, &page_key, 0..4096).await, None);
    assert_eq!(read(&volume, &key_of(1, &after), 0..10).await, None);
    volume.offer(&key_of(1, &after), &after);
    assert!(cache.settle().await);
    assert_eq!(read(&volume, &key_of(1, &after), 0..5_000).await, Some(after));

    let other = open(Config { cluster: [2; 16], ..config(&dir) }).await;
    assert_eq!((other.stats().entries, files(&dir, "data").len()), (0, 0));
}

#[tokio::test]
async fn a_smaller_size_a_full_filesystem_and_age_delete_segments() {
    let dir = tempdir().expect("a directory");
    fill(&open(config(&dir)).await, A, 0..36).await;
    let before = files(&dir, "data").len();
    let (index, week) = (files(&dir, "index").remove(0), Duration::from_secs(7 * 86_400 + 60));
    for path in [index.with_extension("data"), index.clone()] {
        edit(&path).set_modified(SystemTime::now() - week).expect("a time");
    }
    open(config(&dir)).await;
    assert!(!index.exists() && files(&dir, "data").len() == before - 1);
    let smaller = open(Config { size: 4 << 20, ..config(&dir) }).await;
    assert!((2 << 20..=4 << 20).contains(&smaller.stats().cached_bytes));

    fs::write(dir.path().join("cache/other.data"), "kept").expect("written");
    let starved = open(Config { free_percent: 100, ..config(&dir) }).await;
    fill(&starved, A, 0..6).await;
    assert_eq!((starved.stats().capacity, files(&dir, "data").len()), (0, 1));
}

#[tokio::test]
async fn a_warm_up_reports_what_does_not_fit() {
    let dir = tempdir().expect("a directory");
    let cache = open(Config { size: 4 << 20, ..config(&dir) }).await;
    let (volume, began) = (cache.mount(A), Instant::now());
    for (key, bytes) in [5, 11, 17].map(extent) {
        assert_eq!(volume.check_warm(&key, began).await, None);
        assert_eq!(volume.warm(&key, &bytes, began).await, WarmOutcome::Stored);
    }
    let (key, bytes) = extent(23);
    assert_eq!(volume.check_warm(&key, began).await, Some(WarmOutcome::NoRoom));
    assert_eq!(volume.warm(&key, &bytes, began).await, WarmOutcome::NoRoom);

    std::thread::sleep(Duration::from_millis(5));
    let began = Instant::now();
    assert_eq!(volume.check_warm(&extent(5).0, began).await, Some(WarmOutcome::AlreadyCached));
    assert_eq!(volume.warm(&key, &bytes, began).await, WarmOutcome::Stored);
    assert_eq!((hits(&cache, 5..6).await, hits(&cache, 11..12).await), (1, 0));
}

#[tokio::test]
async fn a_warm_up_notices_that_the_directory_was_deleted() {
    let dir = tempdir().expect("a directory");
    let cache = open(config(&dir)).await;
    fill(&cache, A, 0..4).await;
    let (volume, (key, bytes)) = (cache.mount(A), extent(2));
    assert_eq!(volume.check_warm(&key, Instant::now()).await, Some(WarmOutcome::AlreadyCached));
    fs::remove_dir_all(dir.path().join("cache")).expect("deleted");
    let began = Instant::now();
    assert_eq!(volume.check_warm(&key, began).await, None);
    assert_eq!(volume.warm(&key, &bytes, began).await, WarmOutcome::Stored);
    assert_eq!((hits(&cache, 0..4).await, files(&dir, "data").len()), (1, 1));
}

#[tokio::test]
async fn the_cache_in_use_is_not_removed_under_another_path() {
    let dir = tempdir().expect("a directory");
    fill(&open(config(&dir)).await, A, 0..4).await;
    std::os::unix::fs::symlink(".", dir.path().join("alias")).expect("a link");
    for (live, stays) in [("alias/cache", true), ("alias", false)] {
        let (unused, live) = (dir.path().join("cache"), dir.path().join(live));
        let removal = std::thread::spawn(move || Directory::enter(unused).delete_all(Some(&live)));
        removal.join().expect("no panic").expect("no error");
        assert_eq!(dir.path().join("cache").exists(), stays);
    }
}

#[tokio::test]
async fn a_drop_deletes_one_volume_and_clones_share_entries() {
    let dir = tempdir().expect("a directory");
    let cache = open(config(&dir)).await;
    fill(&cache, A, 0..4).await;
    fill(&cache, B, 2..8).await;
    assert_eq!(hits(&cache, 0..8).await, 8);
    let bytes = cache.stats().volumes[&B].cached_bytes;
    assert_eq!(cache.drop_volume(Some(B)).await.expect("dropped"), bytes);
    assert_eq!(hits(&cache, 0..8).await, 4);
}

#[tokio::test]
async fn a_directory_that_cannot_be_created_is_reported() {
    let dir = tempdir().expect("a directory");
    let cache = open(Config { dir: dir.path().join("missing/cache"), ..config(&dir) }).await;
    fill(&cache, A, 0..3).await;
    assert!(cache.stats().error.is_some());
    assert_eq!((hits(&cache, 0..3).await, cache.stats().totals.dropped_fills), (0, 3));
}

#[tokio::test]
async fn a_directory_that_others_may_write_to_is_not_used() {
    let dir = tempdir().expect("a directory");
    fill(&open(config(&dir)).await, A, 0..3).await;
    fs::set_permissions(dir.path().join("cache"), fs::Permissions::from_mode(0o777)).expect("a mode");
    let cache = open(config(&dir)).await;
    fill(&cache, A, 0..3).await;
    assert!(cache.stats().error.is_some());
    assert_eq!(hits(&cache, 0..3).await, 0);
}

/// Opening a FIFO blocks as a hung disk does. The runtime waits in epoll, so a wake-up from an I/O thread would be lost.
#[tokio::test]
async fn a_hung_read_times_out_and_keeps_no_file_of_the_process() {
    let dir = tempdir().expect("a directory");
    let own = File::create(dir.path().join("own")).expect("a file");
    let cache = open(config(&dir)).await;
    fill(&cache, A, 0..2).await;
    let data = files(&dir, "data").remove(0);
    fs::remove_file(&data).expect("removed");
    rustix::fs::mknodat(CWD, &data, FileType::Fifo, Mode::RWXU, 0).expect("a FIFO");
    let volume = cache.mount(A);
    assert_eq!(read(&volume, &extent(0).0, 0..1).await, None);
    assert!(cache.stats().is_stalled && volume.read(&extent(1).0, 0..1).is_none());
    assert_eq!(volume.check_warm(&extent(2).0, Instant::now()).await, Some(WarmOutcome::Unavailable));
    assert_eq!(volume.stats().timeouts, 2);

    let mut readers = 0;
    for task in fs::read_dir("/proc/self/task").expect("threads").flatten() {
        if fs::read_to_string(task.path().join("comm")).is_ok_and(|name| name.trim() == "cache-read") {
            let open = fs::read_dir(task.path().join("fd")).into_iter().flatten().flatten();
            assert!(
                open.filter_map(|fd| fs::read_link(fd.path()).ok())
                    .all(|path| path != dir.path().join("own"))
            );
            readers += 1;
        }
    }
    assert!(readers > 0);
    drop((own, edit(&data)));
}
