//! Finds the fragments in the data region by their headers, without an index.
//!
//! A deletion leaves the header on the disk, and users can store any bytes. So a valid header counts only if:
//!
//! - it names this disk and its own block;
//! - no header before it has the checksum of that block, which would make it the data of that fragment;
//! - no header that counts lies among its own blocks, which would have been reused then.
//!
//! A fragment with bad data blocks counts too, because its other blocks may exist nowhere else.

use std::time::Duration;

use checksum::crc32c;
use device::{BlockDev, IoBuf, IoClass, IoError};
use types::{BLOCK, ByteOffset, FragmentId};

use crate::header::{Header, header_crc};
use crate::index::{Entry, Run};
use crate::layout::DiskId;
use crate::shared::Shared;

/// The blocks of one read.
const READ_BLOCKS: u64 = 256;

/// More unreadable blocks than this are no bad sectors, but a part of the device that is missing and may return.
const UNREADABLE_MAX: usize = 4_096;

const PROGRESS_EVERY: Duration = Duration::from_secs(30);

/// A fragment that was on the disk at some time, and whose header is still there.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Found {
    pub(crate) id: FragmentId,
    pub(crate) entry: Entry,
    pub(crate) bad_blocks: u32,
}

/// A header whose blocks the scan has not passed yet.
struct Begun {
    found: Found,
    crcs: Vec<u32>,
    is_overwritten: bool,
}

/// Applies the rules of the module to consecutive blocks.
struct Finder {
    disk: DiskId,
    begun: Vec<Begun>,
}

impl Finder {
    /// Takes the next block, or `None` if it is unreadable. Returns the fragment that ends with it.
    fn feed(&mut self, number: u64, block: Option<&[u8]>) -> Option<Found> {
        let (crc, mut is_data) = (block.filter(|_| !self.begun.is_empty()).map(crc32c), false);
        for Begun { found, crcs, .. } in &mut self.begun {
            let is_intact = crc == Some(crcs[(number - found.entry.block - 1) as usize]);
            found.bad_blocks += u32::from(!is_intact);
            is_data |= is_intact;
        }
        if let Some(block) = block.filter(|_| !is_data)
            && let Ok(Header { epoch, id, disk, block: at, stored_len, crcs, .. }) = Header::decode(block)
            && (disk, at) == (self.disk, number)
        {
            self.begun.iter_mut().for_each(|earlier| earlier.is_overwritten = true);
            let entry = Entry { block: number, stored_len, header_crc: header_crc(block), epoch, heat: 0 };
            let found = Found { id, entry, bad_blocks: 0 };
            self.begun.push(Begun { found, crcs, is_overwritten: false });
        }
        let ends = |begun: &Begun| {
            let Run { block, blocks } = begun.found.entry.run();
            block + u64::from(blocks) == number + 1
        };
        let ended =
            self.begun.last().filter(|last| ends(last) && !last.is_overwritten).map(|last| last.found);
        self.begun.retain(|begun| !ends(begun));
        ended
    }
}

/// A pass over the data region. It skips holes, and the blocks that are allocated already.
pub(crate) struct Scan<'a> {
    shared: &'a Shared,
    finder: Finder,
    /// The next block to read.
    next: u64,
    reported: Duration,
    /// The blocks that could not be read.
    pub(crate) unreadable: Vec<u64>,
}

impl<'a> Scan<'a> {
    pub(crate) fn new(shared: &'a Shared) -> Scan<'a> {
        let (finder, next) = (Finder { disk: shared.disk, begun: Vec::new() }, shared.first_block());
        Scan { shared, finder, next, reported: shared.clock.elapsed(), unreadable: Vec::new() }
    }

    /// Reads on, and returns the fragments that it has passed, or `None` at the end. No two fragments overlap.
    pub(crate) async fn advance(&mut self) -> Result<Option<Vec<Found>>, IoError> {
        let (dev, data) = (&*self.shared.dev, self.shared.layout.data);
        let is_between = self.finder.begun.is_empty();
        if is_between && self.next * BLOCK < data.end() {
            self.next = dev.hole_end(self.next * BLOCK..data.end())? / BLOCK;
        }
        let (first, blocks) = (self.next, (data.end() / BLOCK - self.next).min(READ_BLOCKS));
        if blocks == 0 {
            return Ok(None);
        }
        self.next += blocks;
        self.report_progress();
        let mut found = Vec::new();
        if is_between && self.shared.is_taken(Run { block: first, blocks: blocks as u32 }) {
            return Ok(Some(found));
        }
        if let Ok(all) = read(dev, first, blocks).await {
            let numbered = (first..).zip(all.chunks(BLOCK as usize));
            found.extend(numbered.filter_map(|(number, block)| self.finder.feed(number, Some(block))));
            return Ok(Some(found));
        }
        for number in first..first + blocks {
            let block = self.read_block(number).await?;
            found.extend(self.finder.feed(number, block.as_deref()));
        }
        Ok(Some(found))
    }

    /// Reads one block; `None` for a bad sector. An outage of the whole disk is an error, because it must not empty the index.
    async fn read_block(&mut self, number: u64) -> Result<Option<IoBuf>, IoError> {
        let dev = &*self.shared.dev;
        for _ in 0..2 {
            let error = match read(dev, number, 1).await {
                Ok(block) => return Ok(Some(block)),
                Err(error) => error,
            };
            let answers = crate::roots::read_copies(dev).await.iter().any(|copy| copy.found.is_ok());
            if !answers || self.unreadable.len() == UNREADABLE_MAX {
                return Err(error);
            }
        }
        self.unreadable.push(number);
        Ok(None)
    }

    fn report_progress(&mut self) {
        let (now, data) = (self.shared.clock.elapsed(), self.shared.layout.data);
        if now >= self.reported + PROGRESS_EVERY {
            self.reported = now;
            let percent = (self.next - data.at / BLOCK) * 100 / (data.len / BLOCK);
            tracing::info!(disk = %self.shared.disk, percent, "rebuilding the index of a disk");
        }
    }
}

async fn read(dev: &dyn BlockDev, first: u64, blocks: u64) -> Result<IoBuf, IoError> {
    dev.read(ByteOffset(first * BLOCK), IoBuf::for_overwrite((blocks * BLOCK) as usize), IoClass::Read).await
}
