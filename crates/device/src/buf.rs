//! Buffers that a disk can read and write without a copy.

use std::sync::Arc;

/// Bytes in whole blocks, aligned to a block: what O_DIRECT asks for. Clones share the bytes until one of them is changed.
#[derive(Clone)]
pub struct IoBuf {
    blocks: Arc<Vec<Block>>,
}

#[derive(Clone, Copy)]
#[repr(C, align(4096))]
struct Block([u8; 4096]);

impl IoBuf {
    /// A buffer of zeros that holds at least `bytes`, rounded up to whole blocks.
    pub fn zeroed(bytes: usize) -> IoBuf {
        IoBuf { blocks: Arc::new(vec![Block([0; 4096]); bytes.div_ceil(4096)]) }
    }

    /// A buffer that holds `bytes`, padded with zeros to whole blocks.
    pub fn from_bytes(bytes: &[u8]) -> IoBuf {
        // Not zeros first: a large write would touch its memory twice.
        let (whole, rest) = bytes.as_chunks();
        let mut blocks = Vec::with_capacity(bytes.len().div_ceil(4096));
        blocks.extend(whole.iter().map(|block| Block(*block)));
        if !rest.is_empty() {
            let mut last = Block([0; 4096]);
            last.0[..rest.len()].copy_from_slice(rest);
            blocks.push(last);
        }
        IoBuf { blocks: Arc::new(blocks) }
    }
}

#[allow(unsafe_code)]
impl std::ops::Deref for IoBuf {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: Block is repr(C) around a byte array whose size is its alignment, so a slice of blocks is one
        // initialised run of bytes without padding.
        unsafe { std::slice::from_raw_parts(self.blocks.as_ptr().cast(), self.blocks.len() * 4096) }
    }
}

#[allow(unsafe_code)]
impl std::ops::DerefMut for IoBuf {
    fn deref_mut(&mut self) -> &mut [u8] {
        let blocks = Arc::make_mut(&mut self.blocks);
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
}
