//! Aligned buffers that a disk can read and write without copying.

mod pool;

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

/// A buffer of whole blocks, block-aligned as O_DIRECT requires. Clones are copy-on-write. Large buffers come
/// from a pool, and return to it when their last clone or slice is dropped.
#[derive(Clone)]
pub struct IoBuf {
    blocks: Arc<Blocks>,
}

#[derive(Clone, Copy)]
#[repr(C, align(4096))]
struct Block([u8; 4096]);

/// Memory that returns to the pool when it is dropped.
struct Blocks(Vec<Block>);

impl Blocks {
    /// Returns an empty buffer with capacity for `count` blocks.
    fn with_capacity(count: usize) -> Blocks {
        let mut blocks = pool::take(count);
        blocks.clear();
        Blocks(blocks)
    }
}

impl Clone for Blocks {
    fn clone(&self) -> Blocks {
        let mut copy = Blocks::with_capacity(self.0.len());
        copy.0.extend_from_slice(&self.0);
        copy
    }
}

impl Drop for Blocks {
    fn drop(&mut self) {
        pool::give_back(std::mem::take(&mut self.0));
    }
}

impl IoBuf {
    /// A buffer of zeros that holds at least `bytes`, rounded up to whole blocks.
    pub fn zeroed(bytes: usize) -> IoBuf {
        let count = bytes.div_ceil(4096);
        let mut blocks = Blocks::with_capacity(count);
        blocks.0.resize(count, Block([0; 4096]));
        IoBuf { blocks: Arc::new(blocks) }
    }

    /// As [`IoBuf::zeroed`], but the buffer may contain earlier data of any volume. Use it only for a read that fills every
    /// block or fails, and drop it if the read fails.
    ///
    /// Debug builds fill it with a pattern, so that tests notice bytes that were not overwritten.
    pub fn for_overwrite(bytes: usize) -> IoBuf {
        let count = bytes.div_ceil(4096);
        let mut blocks = Blocks(pool::take(count));
        if cfg!(debug_assertions) {
            blocks.0.clear();
        }
        blocks.0.resize(count, Block([0xdb; 4096]));
        IoBuf { blocks: Arc::new(blocks) }
    }

    /// A buffer that holds `bytes`, padded with zeros to whole blocks.
    pub fn from_bytes(bytes: &[u8]) -> IoBuf {
        // Copy without zeroing first, so that a large write touches its memory only once.
        let (whole, rest) = bytes.as_chunks();
        let mut blocks = Blocks::with_capacity(bytes.len().div_ceil(4096));
        blocks.0.extend(whole.iter().map(|block| Block(*block)));
        if !rest.is_empty() {
            let mut last = Block([0; 4096]);
            last.0[..rest.len()].copy_from_slice(rest);
            blocks.0.push(last);
        }
        IoBuf { blocks: Arc::new(blocks) }
    }

    /// Returns the bytes of `range` without copying, or `None` if the range is out of bounds. The slice keeps
    /// the whole buffer in memory.
    pub fn slice(&self, range: Range<usize>) -> Option<Bytes> {
        self.get(range.clone())?;
        Some(Bytes::from_owner(self.clone()).slice(range))
    }
}

impl AsRef<[u8]> for IoBuf {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

#[allow(unsafe_code)]
impl std::ops::Deref for IoBuf {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: Block is repr(C) around a byte array whose size is its alignment, so a slice of blocks is one
        // initialised run of bytes without padding.
        unsafe { std::slice::from_raw_parts(self.blocks.0.as_ptr().cast(), self.blocks.0.len() * 4096) }
    }
}

#[allow(unsafe_code)]
impl std::ops::DerefMut for IoBuf {
    fn deref_mut(&mut self) -> &mut [u8] {
        let blocks = &mut Arc::make_mut(&mut self.blocks).0;
        // SAFETY: as in `deref`; every byte pattern is a valid Block, and `blocks` is an exclusive reference.
        unsafe { std::slice::from_raw_parts_mut(blocks.as_mut_ptr().cast(), blocks.len() * 4096) }
    }
}

impl std::fmt::Debug for IoBuf {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "IoBuf({} bytes)", self.len())
    }
}

#[cfg(test)]
mod tests {
    use super::IoBuf;

    #[test]
    fn clones_share_their_bytes_until_one_is_changed() {
        let first = IoBuf::from_bytes(&[1; 5000]);
        let mut second = first.clone();
        assert_eq!(first.as_ptr(), second.as_ptr());
        second[0] = 2;
        assert_eq!((first[0], second[0], second[1]), (1, 2, 1));
    }

    #[test]
    fn a_reused_buffer_shows_nothing_of_its_last_user() {
        // No other test uses this size class, so the same memory is reused.
        const BYTES: usize = 204 * 4096;
        let leave_secret = || IoBuf::from_bytes(&vec![7; BYTES]).as_ptr();
        let (address, zeroed) = (leave_secret(), IoBuf::zeroed(BYTES - 4096));
        assert_eq!((zeroed.as_ptr(), zeroed.len()), (address, BYTES - 4096));
        assert!(zeroed.iter().all(|byte| *byte == 0));
        let (address, padded) = (leave_secret(), IoBuf::from_bytes(&vec![1; BYTES - 5000]));
        assert_eq!((padded.as_ptr(), padded.len()), (address, BYTES - 4096));
        assert!(padded[BYTES - 5000..].iter().all(|byte| *byte == 0));
    }

    #[test]
    fn a_slice_shares_the_bytes_and_keeps_them() {
        let mut buf = IoBuf::from_bytes(&[1; 5000]);
        let slice = buf.slice(4999..5001).unwrap();
        assert_eq!(slice.as_ptr(), buf[4999..].as_ptr());
        assert!(buf.slice(0..8193).is_none());
        buf.fill(2);
        assert_eq!(slice[..], [1, 0]);
    }
}
