//! Rows into a backup.

use std::io;

use namespace::RowsError;
use xxhash_rust::xxh3::Xxh3;

use super::format::{CHUNK_MAX, Encoding, Head, ROW_HEAD_BYTES, chunk_head, end};
use super::{Totals, columns};

/// Bytes of rows with which a chunk is written. One more row always fits what a reader takes.
const CHUNK_BYTES: usize = 256 << 10;

/// Why there is no backup. What was written of it is of no use.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The rows cannot be read.
    #[error(transparent)]
    Rows(#[from] RowsError),
    /// A row is larger than any can be.
    #[error("a row of {bytes} bytes is too large for a backup")]
    TooLarge {
        /// Bytes of its key and its value.
        bytes: usize,
    },
    /// It cannot be written.
    #[error(transparent)]
    Write(#[from] io::Error),
}

/// A backup on its way to `out`, which is given a chunk at a time.
pub(super) struct Writer<'a> {
    out: &'a mut dyn FnMut(Vec<u8>) -> io::Result<()>,
    encoding: Encoding,
    sum: Xxh3,
    /// The rows of the chunk that is being filled.
    chunk: Vec<u8>,
    rows_in_chunk: u32,
    chunks: u64,
    totals: Totals,
}

impl<'a> Writer<'a> {
    pub(super) fn begin(
        head: &Head,
        encoding: Encoding,
        out: &'a mut dyn FnMut(Vec<u8>) -> io::Result<()>,
    ) -> io::Result<Writer<'a>> {
        let (sum, chunk, totals) = (Xxh3::new(), Vec::new(), Totals::default());
        let mut writer = Writer { out, encoding, sum, chunk, rows_in_chunk: 0, chunks: 0, totals };
        let head = head.encode(encoding);
        writer.sum.update(&head);
        writer.put(head.to_vec())?;
        Ok(writer)
    }

    fn put(&mut self, bytes: Vec<u8>) -> io::Result<()> {
        self.totals.bytes += bytes.len() as u64;
        (self.out)(bytes)
    }

    /// Adds a row. They come in key order.
    pub(super) fn row(&mut self, key: &[u8], value: &[u8]) -> Result<(), BackupError> {
        let bytes = key.len() + value.len();
        let too_large = BackupError::TooLarge { bytes };
        let Ok(key_len) = u16::try_from(key.len()) else { return Err(too_large) };
        if ROW_HEAD_BYTES + bytes + CHUNK_BYTES > CHUNK_MAX {
            return Err(too_large);
        }
        self.chunk.extend_from_slice(&key_len.to_le_bytes());
        self.chunk.extend_from_slice(&(value.len() as u32).to_le_bytes());
        self.chunk.extend_from_slice(key);
        self.chunk.extend_from_slice(value);
        self.rows_in_chunk += 1;
        self.totals.rows += 1;
        if self.chunk.len() >= CHUNK_BYTES {
            self.chunk()?;
        }
        Ok(())
    }

    fn chunk(&mut self) -> io::Result<()> {
        let compressed = (self.encoding == Encoding::Compressed).then(|| columns::compress(&self.chunk));
        let compressed = compressed.transpose()?;
        let body = compressed.as_ref().unwrap_or(&self.chunk);
        let head = chunk_head(self.chunks, self.rows_in_chunk, body);
        let stored = [&head[..], body].concat();
        // The sum is of the plain rows, so that a reader also verifies their decompression.
        self.sum.update(&head);
        self.sum.update(&self.chunk);
        self.chunk.clear();
        self.chunks += 1;
        self.rows_in_chunk = 0;
        self.put(stored)
    }

    /// Writes what is left, and the end.
    pub(super) fn finish(mut self) -> io::Result<Totals> {
        if self.rows_in_chunk > 0 {
            self.chunk()?;
        }
        self.put(end(self.chunks, self.totals.rows, self.sum.digest128()).to_vec())?;
        Ok(self.totals)
    }
}
