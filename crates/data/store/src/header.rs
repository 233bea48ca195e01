//! The header block that precedes each fragment. It holds the fragment's identity and its block checksums.

use checksum::crc32c;
use device::IoBuf;
use types::{BLOCK, Epoch, FragmentId};

use crate::bytes::{array_at, put, u16_at, u32_at, u64_at};
use crate::layout::DiskId;

/// The magic number at the start of a fragment header.
pub const MAGIC: &[u8; 4] = b"HFFR";
/// The format version of fragments.
pub const VERSION: u16 = 1;
/// The offset of the block checksums in the header.
const CRCS_AT: usize = 128;
/// The maximum number of block checksums in a header.
const CRCS_MAX: usize = 272;
/// Where the data of a small fragment starts in the header's block.
pub const INLINE_AT: usize = CRCS_AT + 4 * CRCS_MAX;
/// The maximum length in bytes of a fragment whose data is stored inline in its header block.
pub const INLINE_MAX: u32 = BLOCK as u32 - INLINE_AT as u32;
/// The maximum length of a fragment in bytes: a 1 MiB extent plus up to one block of encoding overhead.
pub const STORED_MAX: u32 = (types::EXTENT_MAX + BLOCK) as u32;
/// The maximum number of blocks that a fragment occupies, including its header.
pub const BLOCKS_MAX: u32 = 1 + STORED_MAX / BLOCK as u32;

/// A fragment's header.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Header {
    /// The placement group's epoch when the fragment was written.
    pub epoch: Epoch,
    /// The fragment's ID.
    pub id: FragmentId,
    /// The ID of the disk that the fragment was written to.
    pub disk: DiskId,
    /// The disk block at which this header was written.
    pub block: u64,
    /// The fragment's length in bytes.
    pub stored_len: u32,
    /// The CRC-32C of each data block. The last block is padded with zeros.
    pub crcs: Vec<u32>,
    /// The checksum of the whole extent's content.
    pub content_crc: u32,
}

/// Why a block is not a valid fragment header.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum HeaderError {
    /// The block lacks the header's magic number.
    #[error("not a fragment header")]
    NotHeader,
    /// The header's checksum does not match.
    #[error("checksum mismatch")]
    BadCrc,
    /// The header has a newer format version than this release supports.
    #[error("written by a newer release (version {0})")]
    Newer(u16),
    /// The checksum is valid, but a field is out of range.
    #[error("invalid {0}")]
    Malformed(&'static str),
}

/// Returns how many blocks a fragment of `stored_len` bytes occupies, including its header.
pub const fn blocks_of(stored_len: u32) -> u32 {
    if stored_len <= INLINE_MAX { 1 } else { 1 + stored_len.div_ceil(BLOCK as u32) }
}

impl Header {
    /// Encodes the header block, with the data of a small fragment `inline`. Also returns the block's
    /// checksum, which the index stores.
    pub fn encode(&self, inline: &[u8]) -> (IoBuf, u32) {
        assert!(self.crcs.len() <= CRCS_MAX, "a fragment has at most {CRCS_MAX} blocks");
        assert!(inline.len() <= INLINE_MAX as usize, "only small data lies in the header's block");
        let mut block = IoBuf::zeroed(BLOCK as usize);
        put(&mut block, 0, MAGIC);
        put(&mut block, 8, &VERSION.to_le_bytes());
        put(&mut block, 12, &self.epoch.0.to_le_bytes());
        put(&mut block, 16, &self.id.to_bytes());
        put(&mut block, 48, &self.disk.0);
        put(&mut block, 64, &self.block.to_le_bytes());
        put(&mut block, 72, &self.stored_len.to_le_bytes());
        put(&mut block, 76, &(self.crcs.len() as u32).to_le_bytes());
        put(&mut block, 80, &self.content_crc.to_le_bytes());
        for (n, crc) in self.crcs.iter().enumerate() {
            put(&mut block, CRCS_AT + n * 4, &crc.to_le_bytes());
        }
        put(&mut block, INLINE_AT, inline);
        let crc = crc32c(&block[8..]);
        put(&mut block, 4, &crc.to_le_bytes());
        (block, crc)
    }

    /// Decodes and verifies a header block. Its checksum also covers inline data.
    pub fn decode(block: &[u8]) -> Result<Header, HeaderError> {
        if block.len() != BLOCK as usize || block[..4] != MAGIC[..] {
            return Err(HeaderError::NotHeader);
        }
        if header_crc(block) != u32_at(block, 4) && !planted_bugs::is(planted_bugs::Bug::NoCrc) {
            return Err(HeaderError::BadCrc);
        }
        let version = u16_at(block, 8);
        if version > VERSION {
            return Err(HeaderError::Newer(version));
        }
        let malformed = HeaderError::Malformed;
        if version == 0 || u16_at(block, 10) != 0 {
            return Err(malformed("version or flags"));
        }
        let stored_len = u32_at(block, 72);
        if stored_len == 0 || stored_len > STORED_MAX {
            return Err(malformed("length"));
        }
        let count = u32_at(block, 76);
        if count != stored_len.div_ceil(BLOCK as u32) {
            return Err(malformed("checksum count"));
        }
        let crcs_end = CRCS_AT + count as usize * 4;
        let inline = if stored_len <= INLINE_MAX { stored_len as usize } else { 0 };
        let reserved = [&block[84..CRCS_AT], &block[crcs_end..INLINE_AT], &block[INLINE_AT + inline..]];
        if reserved.iter().any(|bytes| bytes.iter().any(|byte| *byte != 0)) {
            return Err(malformed("reserved space"));
        }
        Ok(Header {
            epoch: Epoch(u32_at(block, 12)),
            id: FragmentId::from_bytes(&array_at(block, 16)).ok_or(malformed("id"))?,
            disk: DiskId(array_at(block, 48)),
            block: u64_at(block, 64),
            stored_len,
            crcs: block[CRCS_AT..crcs_end].chunks_exact(4).map(|crc| u32_at(crc, 0)).collect(),
            content_crc: u32_at(block, 80),
        })
    }

    /// Whether the data lies in the header's block.
    pub fn is_inline(&self) -> bool {
        self.stored_len <= INLINE_MAX
    }
}

/// Computes a header block's checksum, which covers all bytes after the checksum field.
pub(crate) fn header_crc(block: &[u8]) -> u32 {
    crc32c(&block[8..])
}

#[cfg(test)]
mod tests;
