//! File content in which every block is unique, so that a block of another file or offset cannot pass for the right one.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;

use super::{BLOCK, Numbers};
use crate::row::{At, Done};

/// The unit of sequential reads and writes.
pub(crate) const CHUNK: usize = 1 << 20;

/// The content of one file: a repeated random chunk, with a stamp at the start of each block.
pub(crate) struct Pattern {
    seed: u64,
    chunk: Vec<u8>,
}

impl Pattern {
    pub(crate) fn new(seed: u64) -> Pattern {
        Pattern { seed, chunk: Numbers::new(seed).bytes(CHUNK) }
    }

    /// The content at `offset`. The range consists of whole blocks within one chunk.
    fn bytes(&mut self, offset: u64, len: usize) -> &[u8] {
        let from = (offset % CHUNK as u64) as usize;
        let bytes = &mut self.chunk[from..from + len];
        for (block, position) in bytes.chunks_exact_mut(BLOCK).zip((offset..).step_by(BLOCK)) {
            block[..8].copy_from_slice(&position.to_le_bytes());
            block[8..16].copy_from_slice(&self.seed.to_le_bytes());
        }
        bytes
    }

    /// Writes `len` bytes, a multiple of [`CHUNK`], to an empty file and syncs it.
    pub(crate) fn write(&mut self, at: &At<'_>, mut file: &File, len: u64) -> Done<()> {
        for offset in (0..len).step_by(CHUNK) {
            at.go_on()?;
            file.write_all(self.bytes(offset, CHUNK))?;
        }
        Ok(file.sync_all()?)
    }

    /// Fills `buffer` from `offset` and fails unless it matches. The range consists of whole blocks within one chunk.
    pub(crate) fn verify(&mut self, file: &File, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        file.read_exact_at(buffer, offset)?;
        let len = buffer.len();
        if *buffer != *self.bytes(offset, len) {
            return Err(io::Error::other(format!(
                "the {len} bytes at offset {offset} differ from what was written"
            )));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{BLOCK, CHUNK, Pattern};
    use std::os::unix::fs::FileExt;

    #[test]
    fn wrong_misplaced_and_missing_blocks_are_found() {
        let (file, mut pattern) = (tempfile::tempfile().expect("a file"), Pattern::new(1));
        let (second, mut block) = (CHUNK as u64, [0; BLOCK]);
        for offset in [0, second] {
            file.write_all_at(pattern.bytes(offset, CHUNK), offset).expect("written");
        }
        pattern.verify(&file, 0, &mut vec![0; CHUNK]).expect("a whole chunk");
        pattern.verify(&file, second + BLOCK as u64, &mut block).expect("a single block");
        assert!(Pattern::new(2).verify(&file, 0, &mut block).is_err(), "another file");
        assert!(pattern.verify(&file, 2 * second, &mut block).is_err(), "beyond the end");

        file.write_all_at(pattern.bytes(0, BLOCK), second).expect("written");
        assert!(pattern.verify(&file, second, &mut block).is_err(), "a block of the first chunk");
        let last = pattern.bytes(0, BLOCK)[BLOCK - 1];
        file.write_all_at(&[!last], BLOCK as u64 - 1).expect("written");
        assert!(pattern.verify(&file, 0, &mut block).is_err(), "one wrong byte");
    }
}
