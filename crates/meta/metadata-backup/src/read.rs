//! A backup, read and compared with its checksums.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

use checksum::crc32c;
use namespace::FEATURE_LEVEL;
use xxhash_rust::xxh3::Xxh3;

use super::columns;
use super::format::{
    CHUNK, CHUNK_HEAD_BYTES, CHUNK_MAX, COMPRESSED_MAX, END, END_BYTES, Encoding, HEAD_BYTES, Head,
    HeadError, ROW_HEAD_BYTES, VERSION, chunk_crc, row_lengths, u32_at, u64_at,
};

/// Why a backup cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// It cannot be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// It does not begin as a backup does.
    #[error("the file is not a backup of Holdfast metadata")]
    Foreign,
    /// A later release wrote it.
    #[error(
        "the backup was written by a newer release (format {version}; this release supports up to \
         {VERSION}); use that release"
    )]
    Newer {
        /// Its version.
        version: u32,
    },
    /// A later release had raised the feature level.
    #[error(
        "the backup is at feature level {level}, but this release supports only up to {FEATURE_LEVEL}; use a newer release"
    )]
    Level {
        /// Its level.
        level: u32,
    },
    /// It ends before its end.
    #[error("the backup is truncated at byte {at}; use another backup")]
    Short {
        /// Where.
        at: u64,
    },
    /// What is there is not what was written.
    #[error("the backup is damaged in the section that starts at byte {at}: {what}; use another backup")]
    Damaged {
        /// Where the head, the chunk or the end begins.
        at: u64,
        /// What is wrong.
        what: &'static str,
    },
}

/// What a backup holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Totals {
    /// Rows.
    pub rows: u64,
    /// Bytes of the whole backup.
    pub bytes: u64,
}

/// Reads a whole backup and verifies its checksums. `progress` gets the bytes that are done, and the size of the file.
pub fn verify(path: &Path, progress: &mut dyn FnMut(u64, u64)) -> Result<(Head, Totals), ReadError> {
    let file = File::open(path)?;
    let all = file.metadata()?.len();
    let mut reader = Reader::open(BufReader::with_capacity(1 << 20, file))?;
    while reader.chunk()?.is_some() {
        progress(reader.totals().bytes, all);
    }
    Ok((*reader.head(), reader.totals()))
}

/// A row: key and value.
pub type Row = (Vec<u8>, Vec<u8>);

/// A backup that is being read. What it gives has been compared with the checksum of its chunk; that all of it was
/// there is known when [`Reader::chunk`] has answered `None`.
pub struct Reader<R> {
    from: R,
    head: Head,
    encoding: Encoding,
    sum: Xxh3,
    at: u64,
    chunks: u64,
    rows: u64,
    last_key: Vec<u8>,
    ended: bool,
}

impl<R: Read> Reader<R> {
    /// Reads the head.
    pub fn open(mut from: R) -> Result<Reader<R>, ReadError> {
        let mut bytes = [0; HEAD_BYTES];
        let got = fill(&mut from, &mut bytes)?;
        if !bytes[..got].starts_with(&super::format::MAGIC[..got.min(8)]) || got == 0 {
            return Err(ReadError::Foreign);
        }
        if got < HEAD_BYTES {
            return Err(ReadError::Short { at: got as u64 });
        }
        let (head, encoding) = Head::decode(&bytes).map_err(|error| match error {
            HeadError::Foreign => ReadError::Foreign,
            HeadError::Damaged => ReadError::Damaged { at: 0, what: "header checksum mismatch" },
            HeadError::Newer(version) => ReadError::Newer { version },
        })?;
        if head.level > FEATURE_LEVEL {
            return Err(ReadError::Level { level: head.level });
        }
        let mut sum = Xxh3::new();
        sum.update(&bytes);
        let at = HEAD_BYTES as u64;
        Ok(Reader { from, head, encoding, sum, at, chunks: 0, rows: 0, last_key: Vec::new(), ended: false })
    }

    /// What it is a backup of.
    pub fn head(&self) -> &Head {
        &self.head
    }

    /// What was read so far.
    pub fn totals(&self) -> Totals {
        Totals { rows: self.rows, bytes: self.at }
    }

    /// The rows of the next chunk, in key order behind those before. `None` once everything was there and right.
    pub fn chunk(&mut self) -> Result<Option<Vec<Row>>, ReadError> {
        if self.ended {
            return Ok(None);
        }
        let begin = self.at;
        let damaged = |what| ReadError::Damaged { at: begin, what };
        let mut head = [0; CHUNK_HEAD_BYTES];
        self.take(&mut head)?;
        if head.starts_with(END) {
            self.end(&head)?;
            return Ok(None);
        }
        let len = u32_at(&head, 20) as usize;
        let len_max = if self.encoding == Encoding::Compressed { COMPRESSED_MAX } else { CHUNK_MAX };
        if !head.starts_with(CHUNK) || len > len_max {
            return Err(damaged("invalid chunk header"));
        }
        let mut body = vec![0; len];
        self.take(&mut body)?;
        if chunk_crc(&head, &body) != u32_at(&head, 4) {
            return Err(damaged("checksum mismatch"));
        }
        if u64_at(&head, 8) != self.chunks {
            return Err(damaged("the chunk is out of sequence"));
        }
        let count = u32_at(&head, 16) as usize;
        if self.encoding == Encoding::Compressed {
            body = columns::decompress(&body, count).ok_or(damaged("the rows cannot be decompressed"))?;
        }
        let rows = rows(&body).filter(|rows| rows.len() == count);
        let rows = rows.ok_or(damaged("the rows do not match the chunk header"))?;
        for (key, _) in &rows {
            if *key <= self.last_key {
                return Err(damaged("the rows are out of order"));
            }
            self.last_key.clone_from(key);
        }
        self.sum.update(&head);
        self.sum.update(&body);
        self.chunks += 1;
        self.rows += rows.len() as u64;
        Ok(Some(rows))
    }

    fn end(&mut self, head: &[u8; CHUNK_HEAD_BYTES]) -> Result<(), ReadError> {
        let damaged = |what| ReadError::Damaged { at: self.at - CHUNK_HEAD_BYTES as u64, what };
        let mut end = [0; END_BYTES];
        end[..CHUNK_HEAD_BYTES].copy_from_slice(head);
        let wrong = damaged("trailer checksum mismatch");
        let incomplete = damaged("the contents do not match the totals in the trailer");
        let behind = damaged("unexpected data after the trailer");
        self.take(&mut end[CHUNK_HEAD_BYTES..])?;
        if crc32c(&end[8..]) != u32_at(&end, 4) {
            return Err(wrong);
        }
        let sum = u128::from_le_bytes(std::array::from_fn(|i| end[24 + i]));
        if (u64_at(&end, 8), u64_at(&end, 16)) != (self.chunks, self.rows) || sum != self.sum.digest128() {
            return Err(incomplete);
        }
        if fill(&mut self.from, &mut [0])? > 0 {
            return Err(behind);
        }
        self.ended = true;
        Ok(())
    }

    fn take(&mut self, bytes: &mut [u8]) -> Result<(), ReadError> {
        let got = fill(&mut self.from, bytes)?;
        self.at += got as u64;
        if got < bytes.len() { Err(ReadError::Short { at: self.at }) } else { Ok(()) }
    }
}

/// Reads until `bytes` are full or there is nothing more, and answers how many there were.
fn fill(from: &mut impl Read, bytes: &mut [u8]) -> io::Result<usize> {
    let mut got = 0;
    while got < bytes.len() {
        match from.read(&mut bytes[got..]) {
            Ok(0) => break,
            Ok(more) => got += more,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(got)
}

fn rows(mut body: &[u8]) -> Option<Vec<Row>> {
    let mut rows = Vec::new();
    while !body.is_empty() {
        let (head, rest) = body.split_at_checked(ROW_HEAD_BYTES)?;
        let (key_len, value_len) = row_lengths(head);
        let (key, rest) = rest.split_at_checked(key_len)?;
        let (value, rest) = rest.split_at_checked(value_len)?;
        rows.push((key.to_vec(), value.to_vec()));
        body = rest;
    }
    Some(rows)
}
