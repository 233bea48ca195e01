//! Adds index entries without payload to the checkpoint of a stopped disk, by docs/FORMATS/disk.md.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, ensure};
use checksum::crc32c;
use namespace::{ExtentRow, GroupRow};
use store::{CheckpointRecord, Entry, OpenState, Superblock, describe};
use types::{BLOCK, ExtentId, FragmentId, FragmentKind};

/// The size of a chunk's header, and the entries that fit the rest.
const CHUNK_HEADER: usize = 64;
const PER_CHUNK: u64 = 20_000;

/// Replicated extents with consecutive IDs.
pub struct Fragments {
    pub group: GroupRow,
    pub first: ExtentRow,
    pub count: u64,
}

impl Fragments {
    /// Makes a disk list its copy of each extent.
    pub fn add_to(&self, device: &Path) -> anyhow::Result<()> {
        let (mut superblock, mut blocks) = inspect(device)?;
        let slot = self.group.slots.iter().position(|slot| slot.disk == superblock.disk.0);
        let index = u8::try_from(slot.context("the disk is not in the extents' group")?)?;
        let disk = File::options().read(true).write(true).open(device)?;
        let area = superblock.layout.checkpoints[superblock.checkpoint.slot as usize];

        // New chunks get the header of an old one, with its disk and sequence number.
        let (mut header, mut crcs, mut at) = ([0; CHUNK_HEADER], Vec::new(), 0);
        while at < superblock.checkpoint.len {
            disk.read_exact_at(&mut header, area.at + at)?;
            crcs.extend(&header[4..8]);
            at += u64::from(u32::from_le_bytes(header[40..44].try_into()?)).next_multiple_of(BLOCK);
        }
        for start in (0..self.count).step_by(PER_CHUNK as usize) {
            let mut entries = Vec::new();
            let numbers = start..self.count.min(start + PER_CHUNK);
            for number in numbers.clone() {
                self.encode_entry(number, index, &mut blocks, &mut entries);
            }
            let count = u32::try_from(numbers.end - numbers.start)?;
            let chunk = chunk(header, at, superblock.checkpoint.journal_from, count, &entries)?;
            ensure!(at + chunk.len() as u64 <= area.len, "the disk is too small for the index");
            disk.write_all_at(&chunk, area.at + at)?;
            crcs.extend(&chunk[4..8]);
            at += chunk.len() as u64;
        }
        ensure!(
            blocks.next * BLOCK <= superblock.layout.data.end(),
            "the disk is too small for the fragments"
        );

        superblock.checkpoint.crc = crc32c(&crcs);
        superblock.checkpoint.len = at;
        superblock.checkpoint.entries += self.count;
        for (copy, place) in (0..).zip(Superblock::places(superblock.disk_bytes)) {
            disk.write_all_at(&superblock.encode(copy), place)?;
        }
        Ok(disk.sync_all()?)
    }

    fn encode_entry(&self, number: u64, index: u8, blocks: &mut Blocks, out: &mut Vec<u8>) {
        let ExtentRow { id, group, layout, stored_len, .. } = self.first;
        let extent = ExtentId { counter: id.counter + number, ..id };
        let id = FragmentId { group, extent, layout, index, kind: FragmentKind::Data };
        let entry = Entry { block: 0, stored_len, header_crc: 0, epoch: self.group.epoch, heat: 0 };
        out.extend_from_slice(&id.to_bytes()[..26]);
        out.extend_from_slice(&blocks.take(entry.run().blocks.into()).to_le_bytes()[..6]);
        for field in [entry.stored_len, entry.header_crc, entry.epoch.0, entry.heat] {
            out.extend_from_slice(&field.to_le_bytes());
        }
    }
}

/// A padded chunk at offset `at` of its area, with one record of `count` entries.
fn chunk(
    header: [u8; CHUNK_HEADER],
    at: u64,
    lsn: u64,
    count: u32,
    entries: &[u8],
) -> anyhow::Result<Vec<u8>> {
    const PART_OF_SHARD: u32 = 1;
    let body = [&0_u32.to_le_bytes()[..], &count.to_le_bytes(), &lsn.to_le_bytes(), entries].concat();
    let body_len = u32::try_from(body.len())?;
    let mut chunk = [&header[..], &PART_OF_SHARD.to_le_bytes(), &body_len.to_le_bytes(), &body].concat();
    let len = u32::try_from(chunk.len())?;
    chunk[32..40].copy_from_slice(&at.to_le_bytes());
    chunk[40..44].copy_from_slice(&len.to_le_bytes());
    chunk[44..48].copy_from_slice(&1_u32.to_le_bytes());
    let crc = crc32c(&chunk[8..]);
    chunk[4..8].copy_from_slice(&crc.to_le_bytes());
    chunk.resize(chunk.len().next_multiple_of(BLOCK as usize), 0);
    Ok(chunk)
}

/// Hands out the free blocks of a disk in ascending order.
struct Blocks {
    next: u64,
    /// The start and the end of each real fragment that `next` has not passed.
    used: BTreeMap<u64, u64>,
}

impl Blocks {
    fn take(&mut self, count: u64) -> u64 {
        while let Some(used) = self.used.first_entry().filter(|used| *used.key() < self.next + count) {
            self.next = used.remove();
        }
        self.next += count;
        self.next - count
    }
}

fn inspect(device: &Path) -> anyhow::Result<(Superblock, Blocks)> {
    let disk = device::open_disk(device, device::OpenOptions::default())?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let superblock = describe::superblocks(&disk).await.1?;
        ensure!(
            superblock.state == OpenState::Closed && superblock.checkpoint.len > 0,
            "the disk was not closed"
        );
        let mut used = BTreeMap::new();
        let note = |record| {
            if let CheckpointRecord::Shard(part) = record {
                let runs = part.entries.iter().map(|(_, entry)| entry.run());
                used.extend(runs.map(|run| (run.block, run.block + u64::from(run.blocks))));
            }
        };
        describe::checkpoint(&disk, &superblock, note).await?;
        let next = superblock.layout.data.at / BLOCK;
        Ok((superblock, Blocks { next, used }))
    })
}
