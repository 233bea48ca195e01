//! Copies and verifies the data of one file.
//!
//! Data that the copy already has is compared, and only chunks that differ are written. A written chunk is read back after a
//! sync. All reads of the target bypass the page cache.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use rustix::fs::{FallocateFlags, OFlags, SeekFrom, fallocate, fcntl_getfl, fcntl_setfl, seek};
use rustix::io::Errno;
use xxhash_rust::xxh3::xxh3_128;

use crate::Progress;
use crate::error::EntryError;

/// The unit of reads, comparisons and writes. It equals the largest extent.
const CHUNK: usize = 1 << 20;

/// The alignment of direct reads.
const BLOCK: usize = 4096;

/// How many chunks a thread writes before it syncs and verifies them.
pub const UNVERIFIED_MAX: usize = 128;

/// A chunk that is not verified yet.
pub struct Written {
    offset: u64,
    len: usize,
    hash: u128,
}

/// The buffers of a thread.
pub struct Buffers {
    source: Vec<u8>,
    target: Vec<u8>,
}

impl Default for Buffers {
    fn default() -> Buffers {
        Buffers { source: vec![0; CHUNK], target: vec![0; CHUNK + 3 * BLOCK] }
    }
}

/// A file and its copy.
pub struct Pair<'a> {
    pub source: &'a File,
    pub size: u64,
    pub target: &'a File,
    /// The size of the copy before this pass.
    pub old_size: u64,
}

impl Pair<'_> {
    /// Makes the data equal. Returns the chunks that the caller must [`verify`] after a sync.
    pub fn copy(
        &self,
        buffers: &mut Buffers,
        progress: &Progress,
        sync: impl Fn() -> io::Result<()>,
    ) -> Result<Vec<Written>, EntryError> {
        if self.old_size > self.size {
            self.target.set_len(self.size).map_err(EntryError::Target)?;
        }
        let (mut written, mut offset, mut new_size) = (Vec::new(), 0, self.old_size.min(self.size));
        let mut data = 0..0;
        while offset < self.size {
            if offset >= data.end {
                data = self.next_data(offset).map_err(EntryError::source)?;
                written.extend(self.clear(offset..data.start).map_err(EntryError::target)?);
                offset = data.start;
                continue;
            }
            let end = data.end.min((offset + 1).next_multiple_of(CHUNK as u64));
            let chunk = &mut buffers.source[..(end - offset) as usize];
            self.source.read_exact_at(chunk, offset).map_err(EntryError::source)?;
            let (chunk, len) = (&*chunk, chunk.len());
            // Some filesystems, such as CephFS, report no holes.
            if len == CHUNK && chunk.iter().all(|byte| *byte == 0) {
                written.extend(self.clear(offset..end).map_err(EntryError::target)?);
            } else if end > self.old_size
                || read_direct(self.target, offset, len, &mut buffers.target)? != chunk
            {
                self.target.write_all_at(chunk, offset).map_err(EntryError::Target)?;
                written.push(Written { offset, len, hash: xxh3_128(chunk) });
                progress.written_bytes.add(len as u64);
                new_size = new_size.max(end);
            }
            progress.read_bytes.add(len as u64);
            progress.bytes.add(len as u64);
            offset = end;
            if written.len() >= UNVERIFIED_MAX {
                sync().map_err(EntryError::Target)?;
                verify(self.target, &std::mem::take(&mut written), buffers)?;
            }
        }
        if new_size < self.size {
            self.target.set_len(self.size).map_err(EntryError::Target)?;
        }
        Ok(written)
    }

    /// The source's first range of data from `offset` on. It is empty only at the end of the file.
    fn next_data(&self, offset: u64) -> Result<Range<u64>, Errno> {
        let start = match seek(self.source, SeekFrom::Data(offset)) {
            Err(Errno::NXIO) => return Ok(self.size..self.size),
            Err(Errno::INVAL | Errno::NOTSUP) => return Ok(offset..self.size),
            start => start?.clamp(offset, self.size),
        };
        let end = seek(self.source, SeekFrom::Hole(start))?;
        Ok(start..if end > start { end.min(self.size) } else { self.size })
    }

    /// Makes a range of the copy a hole. If it had data, returns the start of that data for verification.
    fn clear(&self, range: Range<u64>) -> Result<Option<Written>, Errno> {
        let end = range.end.min(self.old_size);
        if range.start >= end {
            return Ok(None);
        }
        let offset = match seek(self.target, SeekFrom::Data(range.start)) {
            Err(Errno::NXIO) => end,
            offset => offset?,
        };
        if offset >= end {
            return Ok(None);
        }
        fallocate(self.target, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, end - offset)?;
        let len = (end - offset).min(BLOCK as u64) as usize;
        Ok(Some(Written { offset, len, hash: xxh3_128(&[0; BLOCK][..len]) }))
    }
}

/// Reads chunks back from the target.
pub fn verify(target: &File, written: &[Written], buffers: &mut Buffers) -> Result<(), EntryError> {
    for Written { offset, len, hash } in written {
        if xxh3_128(read_direct(target, *offset, *len, &mut buffers.target)?) != *hash {
            return Err(EntryError::Differs("content"));
        }
    }
    Ok(())
}

/// Reads with `O_DIRECT`, if the filesystem has it. The result is shorter than `len` if the file is.
fn read_direct<'a>(
    file: &File,
    offset: u64,
    len: usize,
    buffer: &'a mut [u8],
) -> Result<&'a [u8], EntryError> {
    let (aligned, lead) = (buffer.as_ptr().align_offset(BLOCK), offset as usize % BLOCK);
    let blocks = &mut buffer[aligned..][..(lead + len).next_multiple_of(BLOCK)];
    let flags = fcntl_getfl(file).map_err(EntryError::target)?;
    match fcntl_setfl(file, flags | OFlags::DIRECT) {
        Ok(()) | Err(Errno::INVAL) => {}
        Err(error) => return Err(EntryError::target(error)),
    }
    let mut filled = 0;
    while filled < lead + len {
        let at = offset - lead as u64 + filled as u64;
        match file.read_at(&mut blocks[filled..], at).map_err(EntryError::Target)? {
            0 => break,
            read => filled += read,
        }
    }
    fcntl_setfl(file, flags).map_err(EntryError::target)?;
    Ok(&blocks[lead..filled.clamp(lead, lead + len)])
}
