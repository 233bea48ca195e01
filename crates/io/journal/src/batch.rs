//! Encodes, decodes and validates log batches and their records.

use crate::format::{BATCH_MAX, LogGeometry, Lsn};
use checksum::crc32c;
use device::IoBuf;

const MAGIC: &[u8; 4] = b"HFLB";
/// The size of a batch header in bytes.
pub(crate) const HEADER: usize = 64;
/// The size of a record header in bytes.
const RECORD_HEADER: usize = 8;
/// The value of the `previous` link in a batch that has no predecessor.
pub(crate) const NOTHING: Lsn = Lsn(0);

/// Records that are appended atomically: after a crash, either all are present or none is.
#[derive(Clone, Debug)]
pub struct Batch {
    /// The encoded batch, starting with space for the header.
    bytes: Vec<u8>,
    records: u32,
    limit: usize,
}

/// A batch has no room for a record of this size.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the batch has no room for a record of {bytes} bytes")]
pub struct BatchFull {
    /// The size of the record's body.
    pub bytes: usize,
}

/// One record of a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Record<'a> {
    /// The record type, defined by the log's user.
    pub kind: u16,
    /// Flags whose meaning the log's user defines.
    pub flags: u16,
    /// The record's payload.
    pub body: &'a [u8],
}

impl Batch {
    /// Creates an empty batch, whose size limit depends on the log's segment size.
    pub fn new(geometry: &LogGeometry) -> Batch {
        Batch { bytes: vec![0; HEADER], records: 0, limit: geometry.batch_max() as usize }
    }

    /// Adds a record, if the batch has room for it.
    pub fn push(&mut self, kind: u16, flags: u16, body: &[u8]) -> Result<(), BatchFull> {
        if body.len() > self.room() || self.bytes.len() + RECORD_HEADER > self.limit {
            return Err(BatchFull { bytes: body.len() });
        }
        self.bytes.extend_from_slice(&kind.to_le_bytes());
        self.bytes.extend_from_slice(&flags.to_le_bytes());
        self.bytes.extend_from_slice(&(body.len() as u32).to_le_bytes());
        self.bytes.extend_from_slice(body);
        self.bytes.resize(self.bytes.len().next_multiple_of(8), 0);
        self.records += 1;
        Ok(())
    }

    /// Returns the length of the largest record body that still fits.
    pub fn room(&self) -> usize {
        (self.limit - self.bytes.len()).saturating_sub(RECORD_HEADER)
    }

    /// Returns the number of records.
    pub fn len(&self) -> usize {
        self.records as usize
    }

    /// Returns whether the batch has no records.
    pub fn is_empty(&self) -> bool {
        self.records == 0
    }

    /// Returns the bytes that the batch occupies in the log, including padding.
    pub fn stored_bytes(&self) -> u64 {
        padded(self.bytes.len() as u32)
    }

    /// Fills in the header and checksum for writing at `lsn`, and pads the batch to whole blocks.
    pub(crate) fn seal(mut self, uuid: &[u8; 16], lsn: Lsn, place: BatchLinks) -> IoBuf {
        let len = self.bytes.len() as u32;
        let header = &mut self.bytes[..HEADER];
        header[0..4].copy_from_slice(MAGIC);
        header[8..24].copy_from_slice(uuid);
        header[24..32].copy_from_slice(&lsn.0.to_le_bytes());
        header[32..40].copy_from_slice(&place.flushed.0.to_le_bytes());
        header[40..44].copy_from_slice(&len.to_le_bytes());
        header[44..48].copy_from_slice(&self.records.to_le_bytes());
        header[48..56].copy_from_slice(&place.previous.0.to_le_bytes());
        header[56..64].copy_from_slice(&place.needed.0.to_le_bytes());
        let crc = crc32c(&self.bytes[8..]);
        self.bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        IoBuf::from_bytes(&self.bytes)
    }
}

/// The header fields that describe the state of the log when a batch was appended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BatchLinks {
    /// The log was durable below this LSN.
    pub(crate) flushed: Lsn,
    /// The LSN of the preceding batch.
    pub(crate) previous: Lsn,
    /// Recovery does not need the log below this LSN.
    pub(crate) needed: Lsn,
}

/// Rounds `len` bytes up to whole blocks.
pub(crate) fn padded(len: u32) -> u64 {
    u64::from(len).next_multiple_of(types::BLOCK)
}

/// A decoded batch header. Its checksum has not been verified yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Header {
    pub(crate) lsn: Lsn,
    pub(crate) flushed: Lsn,
    pub(crate) previous: Lsn,
    pub(crate) needed: Lsn,
    pub(crate) len: u32,
    records: u32,
    crc: u32,
}

impl Header {
    /// Decodes the header at the start of `bytes`. Returns `None` if it is invalid or belongs to another log.
    pub(crate) fn read(geometry: &LogGeometry, bytes: &[u8]) -> Option<Header> {
        let header: &[u8; HEADER] = bytes.first_chunk()?;
        let u32_at =
            |at: usize| u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
        let u64_at = |at: usize| u64::from(u32_at(at)) | u64::from(u32_at(at + 4)) << 32;
        let len = u32_at(40);
        let ours = header[..4] == *MAGIC && header[8..24] == geometry.uuid;
        if !ours || len < HEADER as u32 || !len.is_multiple_of(8) || len > geometry.batch_max() {
            return None;
        }
        Some(Header {
            lsn: Lsn(u64_at(24)),
            flushed: Lsn(u64_at(32)),
            previous: Lsn(u64_at(48)),
            needed: Lsn(u64_at(56)),
            len,
            records: u32_at(44),
            crc: u32_at(4),
        })
    }

    /// Returns whether `bytes`, which start with this header, contain the complete batch with a valid
    /// checksum.
    pub(crate) fn proves(&self, bytes: &[u8]) -> bool {
        let Some(batch) = bytes.get(..self.len as usize) else { return false };
        planted_bugs::is(planted_bugs::Bug::NoCrc) || crc32c(&batch[8..]) == self.crc
    }

    /// Returns the LSN just past this batch's last block.
    pub(crate) fn end(&self) -> Lsn {
        Lsn(self.lsn.0 + padded(self.len))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.records == 0
    }

    /// Returns whether the batch in `bytes` has exactly as many records as the header says, each padded with
    /// zeros.
    pub(crate) fn well_formed(&self, bytes: &[u8]) -> bool {
        let mut rest = &bytes[HEADER..self.len as usize];
        for _ in 0..self.records {
            let Some((record, after)) = split_record(rest) else { return false };
            let padding = record.body.len().next_multiple_of(8) - record.body.len();
            if rest[RECORD_HEADER + record.body.len()..][..padding].iter().any(|byte| *byte != 0) {
                return false;
            }
            rest = after;
        }
        rest.is_empty()
    }
}

fn split_record(bytes: &[u8]) -> Option<(Record<'_>, &[u8])> {
    let (header, rest) = bytes.split_first_chunk::<RECORD_HEADER>()?;
    let len = u32::from_le_bytes([header[4], header[5], header[6], header[7]]);
    if len > BATCH_MAX {
        return None;
    }
    let body = rest.get(..len as usize)?;
    let after = rest.get((len as usize).next_multiple_of(8)..)?;
    let kind = u16::from_le_bytes([header[0], header[1]]);
    let flags = u16::from_le_bytes([header[2], header[3]]);
    Some((Record { kind, flags, body }, after))
}

/// The records of a batch, in order.
#[derive(Clone, Debug)]
pub struct Records<'a>(&'a [u8]);

impl<'a> Records<'a> {
    /// Iterates over the records of a batch, which must already have been validated.
    pub(crate) fn of(batch: &'a [u8]) -> Records<'a> {
        Records(&batch[HEADER..])
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Record<'a>;

    fn next(&mut self) -> Option<Record<'a>> {
        let (record, rest) = split_record(self.0)?;
        self.0 = rest;
        Some(record)
    }
}
