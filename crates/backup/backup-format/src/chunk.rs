//! References to chunks. A chunk is the unit of compression, encryption and verification.

use std::fmt;
use std::ops::Range;

use codec::RecoveryKey;

use crate::PackId;
use crate::bytes::{Input, sha256};
use crate::names::as_text;

/// The most plaintext of a chunk, in bytes.
pub const CHUNK_MAX: usize = 1 << 20;

/// The most bytes of a sealed chunk. Compression enlarges random data a little.
const SEALED_MAX: usize = CHUNK_MAX + (64 << 10);

/// The associated data of every chunk. Its place needs no authentication, because its reference has its hash.
pub(crate) const CHUNK_NAME: &str = "chunk";

/// Where a chunk is, and what it must contain. References sort by their place.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChunkRef {
    /// Its pack.
    pub pack: PackId,
    /// Its first byte in the pack.
    pub offset: u32,
    /// The number of its sealed bytes.
    pub len: u32,
    /// The number of bytes of its plaintext.
    pub plain_len: u32,
    /// The SHA-256 of its sealed bytes.
    pub hash: [u8; 32],
}
as_text!(ChunkRef, "a reference to a chunk");

impl ChunkRef {
    /// Its bytes in the pack.
    pub(crate) fn range(&self) -> Range<u64> {
        u64::from(self.offset)..u64::from(self.offset) + u64::from(self.len)
    }

    /// Its plaintext, if it is intact in `bytes`, which begin at the offset `start` of its pack.
    pub(crate) fn open(&self, key: &RecoveryKey, start: u64, bytes: &[u8]) -> Option<Vec<u8>> {
        let at = usize::try_from(u64::from(self.offset).checked_sub(start)?).ok()?;
        let sealed =
            bytes.get(at..)?.get(..self.len as usize).filter(|sealed| sha256(sealed) == self.hash)?;
        let plain_len = self.plain_len as usize;
        key.open_within(CHUNK_NAME, sealed.to_vec(), plain_len).filter(|plain| plain.len() == plain_len)
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        self.pack.encode(out);
        for number in [self.offset, self.len, self.plain_len] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend_from_slice(&self.hash);
    }

    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        bytes
    }

    pub(crate) fn decode(input: &mut Input<'_>) -> Option<ChunkRef> {
        let pack = PackId::decode(input)?;
        let (offset, len, plain_len, hash) = (input.u32()?, input.u32()?, input.u32()?, input.array()?);
        let fits =
            (1..=SEALED_MAX).contains(&(len as usize)) && (1..=CHUNK_MAX).contains(&(plain_len as usize));
        fits.then_some(ChunkRef { pack, offset, len, plain_len, hash })
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<ChunkRef> {
        let mut input = Input(bytes);
        ChunkRef::decode(&mut input).filter(|_| input.is_empty())
    }

    fn parse(text: &str) -> Option<ChunkRef> {
        ChunkRef::from_bytes(&hex::decode(text).ok()?)
    }
}

impl fmt::Display for ChunkRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.to_bytes()))
    }
}

/// A part of a chunk's plaintext. It is never empty.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub struct Slice {
    /// The chunk.
    pub chunk: ChunkRef,
    /// The first byte.
    pub start: u32,
    /// The number of bytes.
    pub len: u32,
}

impl Slice {
    /// The `len` bytes after its first `skip`.
    pub fn part(&self, skip: u32, len: u32) -> Slice {
        debug_assert!(skip + len <= self.len);
        Slice { chunk: self.chunk, start: self.start + skip, len }
    }

    /// Its share of the chunk's sealed bytes, rounded up.
    pub fn stored_len(&self) -> u64 {
        (u64::from(self.len) * u64::from(self.chunk.len)).div_ceil(self.chunk.plain_len.max(1).into())
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        self.chunk.encode(out);
        out.extend_from_slice(&self.start.to_le_bytes());
        out.extend_from_slice(&self.len.to_le_bytes());
    }

    pub(crate) fn decode(input: &mut Input<'_>) -> Option<Slice> {
        let (chunk, start, len) = (ChunkRef::decode(input)?, input.u32()?, input.u32()?);
        (len > 0 && start.checked_add(len)? <= chunk.plain_len).then_some(Slice { chunk, start, len })
    }
}
