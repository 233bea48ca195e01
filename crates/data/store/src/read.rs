//! Verified fragment reads. The index entry holds the header's checksum, and the header holds the checksum of
//! each data block. A bad header costs nothing: it is computed again from the data, verified by the index, and rewritten.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use checksum::crc32c;
use device::{Durability, IoBuf, IoClass, IoError, IoVec};
use types::{BLOCK, BlockSet, ByteOffset, FragmentId, VolumeId};

use crate::fragments::{Checked, Put, ReadError, Verified};
use crate::header::{Header, INLINE_AT, INLINE_MAX, header_crc};
use crate::index::Entry;
use crate::layout::DiskId;
use crate::salvage::GAP_CRC;
use crate::shared::{Pinned, Shared};

/// A range of a fragment whose blocks are being read. The numbers are indexes into the disk reads of its [`Batch`].
struct Planned {
    id: FragmentId,
    pinned: Pinned,
    range: Range<usize>,
    blocks: Blocks,
}

enum Blocks {
    /// The range is empty.
    None,
    /// The data lies in the header's block.
    Inline(usize),
    WithCachedHeader(Arc<Header>, usize),
    WithHeader {
        header: usize,
        data: usize,
    },
}

/// Disk reads that are submitted together.
#[derive(Default)]
struct Batch {
    reads: Vec<(ByteOffset, IoBuf)>,
    /// Maps a header's disk block to the index of its read, so that each header is read only once.
    headers: HashMap<u64, usize>,
}

impl Batch {
    fn add(&mut self, block: u64, blocks: usize) -> usize {
        self.reads.push((ByteOffset(block * BLOCK), IoBuf::for_overwrite(blocks * BLOCK as usize)));
        self.reads.len() - 1
    }

    fn add_header(&mut self, block: u64) -> usize {
        let index = self.headers.get(&block).copied().unwrap_or_else(|| self.add(block, 1));
        self.headers.insert(block, index);
        index
    }
}

/// Decodes a header block, and verifies it against the fragment's ID, its index entry and the disk's ID.
pub(crate) fn verify_header(block: &[u8], id: &FragmentId, entry: &Entry, disk: DiskId) -> Option<Header> {
    if header_crc(block) != entry.header_crc && !planted_bugs::is(planted_bugs::Bug::NoCrc) {
        return None;
    }
    let header = Header::decode(block).ok()?;
    let expected = header.id == *id && header.block == entry.block && header.stored_len == entry.stored_len;
    (expected && header.disk == disk && header.epoch == entry.epoch).then_some(header)
}

/// The first of `blocks` whose checksum is not the one in `crcs`.
pub(crate) fn first_damaged(blocks: &[u8], crcs: &[u32]) -> Option<usize> {
    if planted_bugs::is(planted_bugs::Bug::NoCrc) {
        return None;
    }
    blocks.chunks(BLOCK as usize).zip(crcs).position(|(block, crc)| crc32c(block) != *crc)
}

impl Shared {
    /// Reads a fragment's header and verifies it against the index.
    pub(crate) async fn read_header(&self, id: FragmentId, entry: Entry) -> Result<Arc<Header>, ReadError> {
        if let Some(header) = self.headers.get(&id, &entry) {
            return Ok(header);
        }
        let at = entry.block * BLOCK;
        let block = self.dev.read(ByteOffset(at), IoBuf::zeroed(BLOCK as usize), IoClass::Read).await?;
        self.checked(&block, id, entry)
    }

    fn checked(&self, block: &[u8], id: FragmentId, entry: Entry) -> Result<Arc<Header>, ReadError> {
        let at = entry.block * BLOCK;
        let header = verify_header(block, &id, &entry, self.disk);
        let header = Arc::new(header.ok_or(ReadError::Damaged { id, block: 0, at })?);
        self.headers.keep(&entry, Arc::clone(&header));
        Ok(header)
    }

    /// Reads ranges of fragments in one submission, and returns a result for each.
    pub(crate) async fn read_ranges(
        self: Arc<Self>,
        ranges: impl IntoIterator<Item = (FragmentId, Range<u32>)>,
        class: IoClass,
        reader: VolumeId,
    ) -> Vec<Result<Verified, ReadError>> {
        let mut batch = Batch::default();
        let planned: Vec<_> =
            ranges.into_iter().map(|(id, range)| self.plan(id, range, &mut batch)).collect();
        let mut done = Vec::with_capacity(batch.reads.len());
        for read in budget::with_volume(reader, || self.dev.read_many(batch.reads, class)) {
            done.push(read.await);
        }
        let mut results = Vec::with_capacity(planned.len());
        for planned in planned {
            results.push(match planned {
                Ok(planned) => match self.judged(&planned.pinned.entry, self.verify_range(&planned, &done)) {
                    Err(error) => Box::pin(self.verify_without_header(planned, &done, class))
                        .await
                        .ok_or(error)
                        .flatten(),
                    read => read,
                },
                Err(error) => Err(error),
            });
        }
        results
    }

    /// Verifies a range whose header could not be read, and rewrites the header. `None` if the header is not the cause, or the data is bad too.
    async fn verify_without_header(
        &self,
        planned: Planned,
        done: &[Result<IoBuf, IoError>],
        class: IoClass,
    ) -> Option<Result<Verified, ReadError>> {
        let Planned { id, blocks: Blocks::WithHeader { header, data }, .. } = planned else { return None };
        let entry = planned.pinned.entry;
        if done[header].as_ref().is_ok_and(|block| verify_header(block, &id, &entry, self.disk).is_some()) {
            return None;
        }
        let (at, buffer) =
            (ByteOffset((entry.block + 1) * BLOCK), IoBuf::for_overwrite(entry.stored_len as usize));
        let crcs = checksum::block_crcs(&self.dev.read(at, buffer, class).await.ok()?);
        let Entry { epoch, block, stored_len, .. } = entry;
        let content_crc = checksum::content_crc(&crcs);
        let header = Header { epoch, id, disk: self.disk, block, stored_len, crcs, content_crc };
        let (encoded, _) = header.encode(&[]);
        let header = self.checked(&encoded, id, entry).ok()?;
        // The pin keeps the block, and a torn write leaves it no worse.
        if !self.read_only && self.check().is_ok() {
            match self.dev.write(ByteOffset(block * BLOCK), vec![encoded], Durability::Buffered, class).await
            {
                Ok(_) => tracing::warn!(disk = %self.disk, %id, "rewrote the bad header of a fragment"),
                Err(error) => tracing::warn!(disk = %self.disk, %id, %error, "cannot rewrite a bad header"),
            }
        }
        Some(self.verify_range(&Planned { blocks: Blocks::WithCachedHeader(header, data), ..planned }, done))
    }

    /// Whether a block of a fragment, counted from its header, was written as a gap. The header must be cached.
    pub(crate) fn is_gap(&self, id: &FragmentId, entry: &Entry, block: u32) -> bool {
        let header = self.headers.get(id, entry);
        header
            .zip(block.checked_sub(1))
            .is_some_and(|(header, at)| header.crcs.get(at as usize) == Some(&GAP_CRC))
    }

    /// Whether any of these blocks of the fragment that a put would replace can be read, or fails with an error that may pass.
    pub(crate) async fn may_have_any(self: &Arc<Self>, put: &Put, blocks: BlockSet) -> bool {
        let bytes = |block: u32| block * BLOCK as u32..put.stored_len.min((block + 1) * BLOCK as u32);
        let ranges: Vec<_> = blocks.iter().map(|block| (put.id, bytes(block))).collect();
        if ranges.is_empty() {
            return false;
        }
        let reads = Arc::clone(self).read_ranges(ranges, IoClass::Background, budget::NO_VOLUME).await;
        reads.iter().any(|read| matches!(read, Ok(_) | Err(ReadError::Io(_))))
    }

    /// Pins a fragment, and adds the blocks of a range to the batch.
    fn plan(
        self: &Arc<Self>,
        id: FragmentId,
        range: Range<u32>,
        batch: &mut Batch,
    ) -> Result<Planned, ReadError> {
        self.check()?;
        let pinned = self.pin(id).ok_or(ReadError::NotFound(id))?;
        let entry = pinned.entry;
        if range.start > range.end || range.end > entry.stored_len {
            return Err(ReadError::OutOfRange(id));
        }
        let range = range.start as usize..range.end as usize;
        let first = range.start / BLOCK as usize;
        let (at, count) = (entry.block + 1 + first as u64, range.end.div_ceil(BLOCK as usize) - first);
        let blocks = if range.is_empty() {
            Blocks::None
        } else if entry.stored_len <= INLINE_MAX {
            Blocks::Inline(batch.add_header(entry.block))
        } else if let Some(header) = self.headers.get(&id, &entry) {
            Blocks::WithCachedHeader(header, batch.add(at, count))
        } else {
            Blocks::WithHeader { header: batch.add_header(entry.block), data: batch.add(at, count) }
        };
        Ok(Planned { id, pinned, range, blocks })
    }

    fn verify_range(
        &self,
        planned: &Planned,
        done: &[Result<IoBuf, IoError>],
    ) -> Result<Verified, ReadError> {
        let (id, entry, Range { start, end }) = (planned.id, planned.pinned.entry, planned.range.clone());
        let is_whole = end - start == entry.stored_len as usize;
        let crc_of = |header: &Header| is_whole.then(|| checksum::content_crc(&header.crcs));
        let (header, data) = match &planned.blocks {
            Blocks::None => return Ok(Verified { blocks: IoVec::new(), range: 0..0, content_crc: None }),
            Blocks::Inline(read) => {
                let block = done[*read].clone()?;
                let header = self.checked(&block, id, entry)?;
                self.check_inline(&block, &header)?;
                let range = INLINE_AT + start..INLINE_AT + end;
                return Ok(Verified { blocks: vec![block], range, content_crc: crc_of(&header) });
            }
            Blocks::WithCachedHeader(header, data) => (Arc::clone(header), data),
            Blocks::WithHeader { header, data } => match self.headers.get(&id, &entry) {
                // An earlier range in this batch has already verified and cached the header.
                Some(header) => (header, data),
                None => (self.checked(&done[*header].clone()?, id, entry)?, data),
            },
        };
        let (data, first) = (done[*data].clone()?, start / BLOCK as usize);
        if let Some(bad) = first_damaged(&data, &header.crcs[first..end.div_ceil(BLOCK as usize)]) {
            let block = (first + bad) as u32 + 1;
            return Err(ReadError::Damaged { id, block, at: (entry.block + u64::from(block)) * BLOCK });
        }
        let skipped = first * BLOCK as usize;
        Ok(Verified {
            blocks: vec![data],
            range: start - skipped..end - skipped,
            content_crc: crc_of(&header),
        })
    }

    /// Verifies inline data against its block checksum. The header's checksum already covers this data, so
    /// this only catches a writer that supplied a wrong checksum.
    fn check_inline(&self, block: &[u8], header: &Header) -> Result<(), ReadError> {
        let data = &block[INLINE_AT..INLINE_AT + header.stored_len as usize];
        if checksum::block_crcs(data) == header.crcs || planted_bugs::is(planted_bugs::Bug::NoCrc) {
            return Ok(());
        }
        Err(ReadError::Damaged { id: header.id, block: 1, at: header.block * BLOCK })
    }

    /// Reads and verifies a fragment's header and data, bypassing the header cache.
    pub(crate) async fn verify_fragment(&self, id: FragmentId, entry: Entry) -> Result<Checked, ReadError> {
        let run = entry.run();
        let at = ByteOffset(run.block * BLOCK);
        let bytes = run.blocks as usize * BLOCK as usize;
        let read = self.dev.read(at, IoBuf::for_overwrite(bytes), IoClass::Background).await?;
        let (block, data) = read.split_at(BLOCK as usize);
        let header = verify_header(block, &id, &entry, self.disk).ok_or(ReadError::Damaged {
            id,
            block: 0,
            at: at.0,
        })?;
        let content_crc = checksum::content_crc(&header.crcs);
        let whole = Checked { stored_len: header.stored_len, content_crc };
        if header.is_inline() {
            return self.check_inline(block, &header).map(|()| whole);
        }
        match first_damaged(data, &header.crcs) {
            None => Ok(whole),
            Some(bad) => {
                self.headers.keep(&entry, Arc::new(header));
                let block = bad as u32 + 1;
                Err(ReadError::Damaged { id, block, at: at.0 + u64::from(block) * BLOCK })
            }
        }
    }
}
