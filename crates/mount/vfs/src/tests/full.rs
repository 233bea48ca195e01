//! Tests a volume that is nearly always full. A write that does not fit must fail at once, and a write that
//! was accepted must never fail later.

use random::Random;
use std::sync::atomic::Ordering;
use std::time::Duration;
use test_support::settings::{by_tier, histories};

use clock::Clock;
use extents::memory::MemoryStore;
use futures_util::future::join_all;
use namespace::{Answer, Command, FallocateMode, Query, Reply};
use store::FragmentStore;
use types::{BLOCK, Errno, FragmentId, FragmentKind, Ino};

use super::bench::{Bench, Sizes};
use crate::space::Charge;
use crate::{Handle, Op, Outcome};

const FILES: usize = 4;
const ROUNDS: usize = 120;

/// A refusal is slow, because the write first waits for space. The gate therefore ends a history after this many
/// rounds, or as soon afterwards as it has had [`GATE_REFUSALS`]. The higher tiers play a tenth of theirs to the end.
const GATE_ROUNDS: usize = 24;
const GATE_REFUSALS: u32 = 40;

/// A file and its expected content.
struct Model {
    name: String,
    ino: Ino,
    handle: Handle,
    bytes: Vec<u8>,
    /// How many of its operations were refused for lack of space.
    refused: u32,
}

impl Model {
    async fn step(&mut self, bench: &Bench, random: &mut Random) {
        let (ino, handle) = (self.ino, self.handle);
        match random.below(10) {
            0 => {
                let size = random.below(self.bytes.len() as u64 + 1);
                bench.truncate(ino, size).await.expect("a smaller file takes no space");
                self.bytes.truncate(size as usize);
            }
            1 => bench.fsync(ino, handle).await.expect("what was accepted fits"),
            2 => {
                let (offset, len) = (random.below(200_000), 1 + random.below(100_000));
                let op = Op::Fallocate { ino, handle, mode: FallocateMode::Allocate, offset, len };
                match bench.run(op).await {
                    Ok(_) => self.bytes.resize(self.bytes.len().max((offset + len) as usize), 0),
                    Err(errno) => self.refuse(errno),
                }
            }
            // Many small writes to the same blocks, which make many records and commits.
            3 | 4 => {
                let base = random.below(5) * 4096;
                for _ in 0..random.below(60) {
                    let len = 1 + random.below(300) as usize;
                    self.write(bench, base + random.below(20_000), len, random).await;
                }
            }
            // Writes that are far apart, so that each needs its own header block.
            5 | 6 => {
                let base = random.below(4) * 4096;
                for at in 0..random.below(60) {
                    self.write(bench, base + at * 8192, 1 + random.below(300) as usize, random).await;
                }
            }
            7 => self.write(bench, self.bytes.len() as u64, 1 + random.below(5_000) as usize, random).await,
            _ => {
                let (offset, len) = (random.below(300_000), 1 + random.below(100_000) as usize);
                self.write(bench, offset, len, random).await;
            }
        }
    }

    async fn write(&mut self, bench: &Bench, offset: u64, len: usize, random: &mut Random) {
        let data = vec![1 + random.below(255) as u8; len];
        match bench.write(self.ino, self.handle, offset, &data).await {
            Ok(written) => {
                let end = offset as usize + written as usize;
                self.bytes.resize(self.bytes.len().max(end), 0);
                self.bytes[offset as usize..end].copy_from_slice(&data[..written as usize]);
            }
            Err(errno) => self.refuse(errno),
        }
    }

    fn refuse(&mut self, errno: Errno) {
        assert_eq!(errno, Errno::ENOSPC, "{}", self.name);
        self.refused += 1;
    }

    async fn check(&self, bench: &Bench, when: &str) {
        let found = bench.read(self.ino, self.handle, 0, 1 << 20).await.expect("read");
        assert!(found == self.bytes, "{} is not what was written, {when}", self.name);
    }
}

/// Reclaims as the agent does: deletes the fragments of dead extents, then their rows.
async fn reclaim(bench: &Bench) {
    bench.vfs.wait_durable().await.expect("a service that answers");
    while let Reply::Left(1..) = bench.service.order(Command::Reclaim { volume: bench.volume, steps: 1000 }) {
    }
    loop {
        let query = Query::DeadExtents { volume: bench.volume, max: 512 };
        let Answer::Extents(dead) = bench.service.query(&query) else { panic!("no list of dead extents") };
        if dead.is_empty() {
            return;
        }
        let fragments = dead.iter().map(|row| FragmentId {
            group: row.group,
            extent: row.id,
            layout: row.layout,
            index: 0,
            kind: FragmentKind::Data,
        });
        let store: &MemoryStore = &bench.store;
        store.delete(fragments.collect()).await.expect("delete");
        let ids = dead.iter().map(|row| row.id).collect();
        assert_eq!(bench.service.order(Command::DropExtents { ids }), Reply::Done);
    }
}

/// The free space that statfs(2) reports, in blocks.
async fn free(bench: &Bench) -> u64 {
    match bench.run(Op::StatFs { ino: Ino::ROOT }).await {
        Ok(Outcome::StatFs(space)) => space.free,
        other => panic!("{other:?}"),
    }
}

async fn play(seed: u64) {
    let mut random = Random::new(seed);
    // The limit is either the volume's size or the disk.
    let (limit, disk) = if seed.is_multiple_of(2) { (600_000, 64 << 20) } else { (1 << 30, 2 << 20) };
    let sizes = Sizes { limit, disk, arena: 2 << 20 };
    // The disk either has its full size or grows. In some runs another program fills the filesystem under a
    // growing disk.
    let (grows, has_rival) = (seed % 4 >= 2, seed % 8 == 7);
    let mut bench = if grows { Bench::growing(sizes).await } else { Bench::sized(sizes).await };
    bench.service.slow.store(true, Ordering::Relaxed);
    let before = free(&bench).await;
    let mut files = Vec::new();
    for at in 0..FILES {
        let name = format!("file-{at}");
        let (ino, handle) = bench.create(&name).await;
        files.push(Model { name, ino, handle, bytes: Vec::new(), refused: 0 });
    }
    let refusals = |files: &[Model]| files.iter().map(|file| file.refused).sum::<u32>();
    let is_long = by_tier(false, seed % 80 < 8);
    for round in 0..ROUNDS {
        if !is_long && round >= GATE_ROUNDS && refusals(&files) >= GATE_REFUSALS {
            break;
        }
        if has_rival && round == 1 {
            bench.store.leave(200_000);
        }
        let steps = files.iter_mut().map(|file| {
            let mut random = Random::new(random.below(1 << 30));
            let bench = &bench;
            async move { file.step(bench, &mut random).await }
        });
        join_all(steps).await;
        if random.below(4) == 0 {
            reclaim(&bench).await;
        }
    }
    println!("{} refusals", refusals(&files));
    assert!(refusals(&files) > 10, "it was never full");
    bench.vfs.flush_everything().await.expect("what was accepted fits");
    assert_eq!(bench.vfs.space.charged(), Charge::default());
    for file in &files {
        file.check(&bench, "before the power cut").await;
    }
    bench.power_cut().await;
    for file in &mut files {
        file.handle = bench.open(file.ino).await;
        file.check(&bench, "after the power cut").await;
        bench.unlink(Ino::ROOT, &file.name).await.expect("unlink");
        bench.release(file.ino, file.handle).await;
        bench.forget(file.ino, 1).await;
    }
    reclaim(&bench).await;
    let expected = if has_rival { 0 } else { before };
    assert!(free(&bench).await * 100 >= expected * 99, "deleting brings the space back");
}

#[tokio::test]
async fn a_disk_that_grows_refuses_nothing_before_it_is_full_and_keeps_what_it_accepted() {
    const MIB: usize = 1 << 20;
    let bench = Bench::growing(Sizes { limit: 1 << 30, disk: 64 << 20, arena: 32 << 20 }).await;
    let said = free(&bench).await * BLOCK;
    assert!(said > 60 << 20, "statfs tells what it may become: {said}");
    let (ino, handle) = bench.create("file").await;
    for at in 0..20 {
        let written = bench.write(ino, handle, at * MIB as u64, &vec![at as u8; MIB]).await;
        assert_eq!(written, Ok(MIB as u32), "{at} MiB are there");
    }
    // Another program fills the filesystem. The accepted writes already have their space.
    bench.store.leave(0);
    let mut accepted = 20;
    loop {
        match bench.write(ino, handle, accepted * MIB as u64, &vec![accepted as u8; MIB]).await {
            Ok(_) => accepted += 1,
            Err(errno) => break assert_eq!(errno, Errno::ENOSPC),
        }
    }
    let left = free(&bench).await * BLOCK;
    assert!(accepted < 60 && left < 3 << 20, "{left} bytes are free after {accepted} MiB");
    bench.fsync(ino, handle).await.expect("what was accepted fits");
    for at in 0..accepted {
        let read = bench.read(ino, handle, at * MIB as u64, MIB as u32).await.expect("read");
        assert!(read == vec![at as u8; MIB], "MiB {at}");
    }
}

#[tokio::test]
async fn what_was_accepted_fits_and_what_does_not_fit_is_refused() {
    for seed in histories(0..8) {
        play(seed).await;
    }
}

#[tokio::test]
async fn only_the_first_of_several_refusals_waits_for_the_next_report_of_the_disks() {
    const DISK: u64 = 64 << 20;
    let bench = Bench::sized(Sizes { limit: 1 << 30, disk: DISK, arena: 32 << 20 }).await;
    let (ino, handle) = bench.create("file").await;
    bench.store.set_used_by_others(DISK);
    let mut seconds = Vec::new();
    for pause in [0, 4, 4, 6] {
        bench.clock.advance(Duration::from_secs(pause));
        let began = bench.clock.elapsed();
        assert_eq!(bench.write(ino, handle, 0, &[1; 10_000]).await, Err(Errno::ENOSPC));
        seconds.push((bench.clock.elapsed() - began).as_secs());
    }
    assert_eq!(seconds, [2, 0, 0, 2]);
}
