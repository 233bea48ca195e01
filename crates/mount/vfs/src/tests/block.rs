//! Tests block volumes on an exclusive mount.

use std::cell::Cell;
use std::sync::atomic::Ordering;

use namespace::FallocateMode;
use random::Random;
use store::FragmentStore;
use test_support::settings::{histories, seed};
use types::{BLOCK, Errno, Ino};

use super::bench::{Bench, Sizes};
use super::compact::reclaim;
use super::discards::rows;
use crate::{Handle, Op, Outcome};

const MIB: u64 = 1 << 20;

/// A block volume, and its open file.
struct Device {
    bench: Bench,
    ino: Ino,
    handle: Handle,
}

impl Device {
    async fn new(size: u64, disk: u64) -> Device {
        let bench = Bench::block(Sizes { limit: size, disk, ..Sizes::default() }).await;
        let ino = bench.lookup(Ino::ROOT, types::block::FILE_NAME).await.expect("the file").ino;
        let handle = bench.open(ino).await;
        Device { bench, ino, handle }
    }

    async fn write(&self, offset: u64, len: u64, byte: u8) -> Result<u32, Errno> {
        self.bench.write(self.ino, self.handle, offset, &vec![byte; len as usize]).await
    }

    async fn read(&self, offset: u64, len: u64) -> Vec<u8> {
        self.bench.read(self.ino, self.handle, offset, len as u32).await.expect("read")
    }

    async fn flush(&self) {
        self.bench.fsync(self.ino, self.handle).await.expect("flush");
    }

    async fn fallocate(&self, mode: FallocateMode, offset: u64, len: u64) {
        let op = Op::Fallocate { ino: self.ino, handle: self.handle, mode, offset, len };
        assert_eq!(self.bench.run(op).await, Ok(Outcome::Done), "{mode:?} at {offset}");
    }
}

#[tokio::test]
async fn on_full_disks_a_write_fails_whole_and_the_device_can_be_zeroed_extended_and_discarded() {
    let device = Device::new(64 * MIB, 8 * MIB).await;
    let empty = device.bench.store.space().free;
    let mut end = 0;
    while let Ok(bytes) = device.write(end, 4 * MIB, 1).await {
        assert_eq!(u64::from(bytes), 4 * MIB, "a short write");
        end += 4 * MIB;
    }
    assert_eq!(device.read(end, 1).await, [1], "the write failed after its first piece");
    assert_eq!(device.write(32 * MIB, MIB, 1).await, Err(Errno::ENOSPC));

    device.fallocate(FallocateMode::ZeroKeepSize, 16 * MIB, 48 * MIB).await;
    assert!(device.bench.attr(device.ino).await.allocated < 8 * MIB, "zeroing is thin");
    for end in [128 * MIB, 96 * MIB, BLOCK] {
        device.fallocate(FallocateMode::Allocate, end - BLOCK, BLOCK).await;
    }
    assert_eq!((device.bench.attr(device.ino).await.size, device.read(0, 1).await), (128 * MIB, vec![1]));

    device.fallocate(FallocateMode::PunchHole, BLOCK + 512, 1024).await;
    assert_eq!(device.read(BLOCK, 2048).await, [[1; 512], [0; 512], [0; 512], [1; 512]].concat());
    device.fallocate(FallocateMode::PunchHole, 0, 128 * MIB).await;
    reclaim(&device.bench).await;
    assert_eq!((device.bench.store.space().free, rows(&device.bench, device.ino)), (empty, 0));
}

#[tokio::test]
async fn a_discard_frees_space_before_it_flushes_writes_that_found_none() {
    let device = Device::new(4 * MIB, 64 * MIB).await;
    device.write(0, MIB, 1).await.expect("write");
    device.flush().await;
    device.write(MIB - BLOCK, 2 * BLOCK, 2).await.expect("write");
    device.bench.store.set_longest(0);
    assert_eq!(device.bench.fsync(device.ino, device.handle).await, Err(Errno::ENOSPC));
    device.bench.service.slow.store(true, Ordering::Relaxed);
    let frees = async {
        while reclaim(&device.bench).await == 0 {
            tokio::task::yield_now().await;
        }
        device.bench.store.set_longest(u32::MAX);
    };
    tokio::join!(device.fallocate(FallocateMode::PunchHole, 0, MIB), frees);
    assert_eq!(device.read(MIB - 1, 2).await, [0, 2]);
}

#[tokio::test]
async fn a_full_device_is_overwritten_without_waiting_for_a_flush() {
    let device = Device::new(2 * MIB, 64 * MIB).await;
    device.write(0, 2 * MIB, 1).await.expect("write");
    device.flush().await;
    let flushes = device.bench.vfs.stats().flushes;
    for block in (0..512).rev().step_by(2) {
        device.write(block * BLOCK, BLOCK, 2).await.expect("write");
    }
    assert_eq!(device.bench.vfs.stats().flushes, flushes);
}

#[tokio::test]
async fn a_hot_window_is_compacted_while_it_is_written_and_discarded() {
    for seed in histories(1..2) {
        write_hot_window(seed, 100).await;
    }
}

#[tokio::test]
async fn commits_without_a_pause_do_not_hold_up_a_rewrite() {
    write_hot_window(seed(), u64::MAX).await;
}

async fn write_hot_window(seed: u64, discard_interval: u64) {
    let (device, mut random) = (Device::new(MIB, 1 << 30).await, Random::new(seed));
    let (bench, mut model) = (&device.bench, vec![1; MIB as usize]);
    device.write(0, MIB, 1).await.expect("write");
    device.flush().await;
    bench.service.slow.store(true, Ordering::Relaxed);
    let (is_done, mut most_rows) = (Cell::new(false), 0);
    let writes = async {
        for count in 1..=500_u64 {
            let (at, len, byte) = match count % discard_interval {
                0 => (random.below(2_000) * 512, 3 * 512, 0),
                _ => (random.below(256) * BLOCK, BLOCK, 1 + (count % 250) as u8),
            };
            match byte {
                0 => device.fallocate(FallocateMode::PunchHole, at, len).await,
                _ => _ = device.write(at, len, byte).await.expect("write"),
            }
            model[at as usize..][..len as usize].fill(byte);
            if count % 2 == 0 {
                device.flush().await;
                most_rows = most_rows.max(rows(bench, device.ino));
            }
        }
        is_done.set(true);
    };
    let compacts = async {
        while !is_done.get() {
            bench.vfs.compaction.compact_hottest().await.expect("compaction");
            tokio::task::yield_now().await;
        }
    };
    tokio::join!(writes, compacts);
    let stats = bench.vfs.stats().compaction;
    assert!((3..=6).contains(&stats.windows) && most_rows <= 170, "{most_rows} rows after {stats:?}");
    reclaim(bench).await;
    assert!(device.read(0, MIB).await == model);
    assert_eq!(bench.vfs.volume.extents.in_flight(), 0);
    bench.service.check(bench.volume);
}

#[tokio::test]
async fn the_next_mount_compacts_the_rows_that_an_earlier_one_has_left() {
    let Device { mut bench, ino, handle } = Device::new(2 * MIB, 64 * MIB).await;
    bench.write(ino, handle, 0, &[1; 2 << 20]).await.expect("write");
    bench.fsync(ino, handle).await.expect("flush");
    // The second window has fewer rows than a block volume tolerates.
    for block in (0..160).chain(256..316).step_by(2) {
        bench.write(ino, handle, block * BLOCK, &[2; BLOCK as usize]).await.expect("write");
    }
    bench.fsync(ino, handle).await.expect("flush");
    bench.power_cut().await;
    assert_eq!(rows(&bench, ino), 160 + 60);
    let one_walk = async {
        while bench.vfs.stats().compaction.walks == 0 {
            tokio::task::yield_now().await;
        }
    };
    bench.vfs.run_compactor(one_walk).await;
    assert_eq!(rows(&bench, ino), 1 + 60);
}

#[tokio::test]
async fn after_a_lost_write_all_io_fails_until_the_device_is_opened_again() {
    let device = Device::new(2 * MIB, 64 * MIB).await;
    let (bench, ino) = (&device.bench, device.ino);
    device.write(0, BLOCK, 1).await.expect("write");
    device.flush().await;
    assert!(!bench.vfs.stats().device_failed);
    // A new engine does this when it finds a buffered write corrupt.
    bench.arena.raise_late_error(ino, Errno::EIO).expect("room for an error");
    for _ in 0..2 {
        assert_eq!(bench.read(ino, device.handle, 0, 1).await, Err(Errno::EIO));
        assert_eq!(device.write(0, BLOCK, 2).await, Err(Errno::EIO));
        assert_eq!(bench.fsync(ino, device.handle).await, Err(Errno::EIO));
    }
    let handle = bench.open(ino).await;
    assert_eq!(bench.read(ino, handle, 0, 1).await, Ok(vec![1]));
    assert_eq!(bench.write(ino, handle, 0, &[3]).await, Ok(1));
    assert!(bench.vfs.stats().device_failed, "the old device is still attached");
    assert_eq!(bench.run(Op::Release { ino, handle: device.handle }).await, Ok(Outcome::Done));
    assert!(!bench.vfs.stats().device_failed);
}

#[tokio::test]
async fn a_discard_frees_the_extent_that_it_covers_mostly() {
    let device = Device::new(2 * MIB, 64 * MIB).await;
    let empty = device.bench.store.space().free;
    device.write(0, 2 * MIB, 1).await.expect("write");
    device.flush().await;
    device.fallocate(FallocateMode::PunchHole, 512, 2 * MIB - 1024).await;
    while device.bench.vfs.compaction.compact_hottest().await.expect("compaction") {}
    reclaim(&device.bench).await;
    assert!(empty - device.bench.store.space().free <= 4 * BLOCK);
    assert_eq!(device.read(511, 2).await, [1, 0]);
}

#[tokio::test]
async fn only_the_root_of_a_block_volume_has_the_marker() {
    let marker = |ino| Op::GetXattr { ino, name: types::block::MARKER_XATTR.into() };
    let Device { bench, ino, .. } = Device::new(MIB, 64 * MIB).await;
    assert_eq!(bench.run(marker(Ino::ROOT)).await, Ok(Outcome::Bytes(b"true".to_vec())));
    assert_eq!(bench.run(marker(ino)).await, Err(Errno::EOPNOTSUPP));
    assert_eq!(Bench::new().await.run(marker(Ino::ROOT)).await, Err(Errno::EOPNOTSUPP));
}

#[tokio::test]
async fn a_journal_that_is_overwritten_in_order_is_not_rewritten() {
    let device = Device::new(4 * MIB, 1 << 30).await;
    device.write(0, 4 * MIB, 1).await.expect("write");
    device.flush().await;
    for at in (0..4 * MIB).step_by(64 << 10) {
        device.write(at, 64 << 10, 2).await.expect("write");
        device.flush().await;
        while device.bench.vfs.compaction.compact_hottest().await.expect("compaction") {}
    }
    assert_eq!(device.bench.vfs.stats().compaction.bytes, 0);
}
