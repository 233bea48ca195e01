//! The messages of READ and CHECK.
//!
//! A multi-range READ carries its first range in the fields of a single-range READ. An agent of release 0.2 ignores the
//! other ranges and responds without `results`, so no negotiation is needed and the call is never refused.

use std::ops::Range;

use prost::Message;
use store::DiskId;
use types::{BLOCK, FragmentId, VolumeId};

use super::{Malformed, fragment_id};
use crate::failure::Failure;

/// The most ranges in one call.
pub(crate) const RANGES_MAX: usize = 256;

/// A range of a fragment's stored bytes.
pub(crate) type Read = (FragmentId, Range<u32>);

/// The bytes of the blocks that hold a range: the most that it adds to an answer.
pub(crate) fn answer_bytes(range: &Range<u32>) -> usize {
    let (start, end) = (u64::from(range.start) / BLOCK * BLOCK, u64::from(range.end).next_multiple_of(BLOCK));
    end.saturating_sub(start) as usize
}

/// The request of READ, with ranges, and of CHECK.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ReadCall {
    #[prost(bytes = "vec", tag = "1")]
    pub disk: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub id: Vec<u8>,
    #[prost(uint32, tag = "3")]
    pub start: u32,
    #[prost(uint32, tag = "4")]
    pub end: u32,
    /// The ranges after the first.
    #[prost(message, repeated, tag = "5")]
    pub more: Vec<RangeHead>,
    /// Whether no application waits for the read. Applies only to a single-range call.
    #[prost(bool, tag = "6")]
    pub is_background: bool,
    /// The volume whose turn the read takes, or 0 for that of the first extent. Release 0.2 neither sends nor reads it.
    #[prost(uint32, tag = "7")]
    pub reader: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct RangeHead {
    #[prost(bytes = "vec", tag = "1")]
    pub id: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub start: u32,
    #[prost(uint32, tag = "3")]
    pub end: u32,
}

impl ReadCall {
    /// A read for the current volume.
    pub(crate) fn new(disk: DiskId, (id, range): &Read, more: &[Read]) -> ReadCall {
        let head =
            |(id, range): &Read| RangeHead { id: id.to_bytes().to_vec(), start: range.start, end: range.end };
        ReadCall {
            disk: disk.0.to_vec(),
            id: id.to_bytes().to_vec(),
            start: range.start,
            end: range.end,
            more: more.iter().map(head).collect(),
            is_background: false,
            reader: budget::current_volume().0,
        }
    }

    /// The volume that the call counts for, if its first extent is of `owner`.
    pub(crate) fn reader_or(&self, owner: VolumeId) -> VolumeId {
        if self.reader == 0 { owner } else { VolumeId(self.reader) }
    }

    pub(crate) fn first(&self) -> Result<Read, Malformed> {
        Ok((fragment_id(&self.id)?, self.start..self.end))
    }

    /// All ranges, if their answer fits a message.
    pub(crate) fn all(&self) -> Result<Vec<Read>, Malformed> {
        let count = 1 + self.more.len();
        if count > RANGES_MAX {
            return Err(Malformed(format!("a read has {count} ranges; the limit is {RANGES_MAX}")));
        }
        let more = self.more.iter().map(|head| Ok((fragment_id(&head.id)?, head.start..head.end)));
        let reads: Vec<Read> = std::iter::once(self.first()).chain(more).collect::<Result<_, _>>()?;
        let bytes: usize = reads.iter().map(|(_, range)| answer_bytes(range)).sum();
        if bytes > rpc::BULK_MAX {
            return Err(Malformed(format!("a read asks for {bytes} bytes; the limit is {}", rpc::BULK_MAX)));
        }
        Ok(reads)
    }
}

/// The answer to READ.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ReadDone {
    /// The range of the requested bytes in the bulk.
    #[prost(uint32, tag = "1")]
    pub start: u32,
    #[prost(uint32, tag = "2")]
    pub end: u32,
    /// See [`store::Verified`].
    #[prost(fixed32, optional, tag = "3")]
    pub content_crc: Option<u32>,
    /// For a call with many ranges, one for each, instead of the other fields.
    #[prost(message, repeated, tag = "4")]
    pub results: Vec<RangeDone>,
}

/// The answer for one of many ranges: the fields of [`ReadDone`], or why the range was not read.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RangeDone {
    #[prost(uint32, tag = "1")]
    pub start: u32,
    #[prost(uint32, tag = "2")]
    pub end: u32,
    #[prost(fixed32, optional, tag = "3")]
    pub content_crc: Option<u32>,
    #[prost(message, optional, tag = "4")]
    pub failure: Option<Failure>,
}
