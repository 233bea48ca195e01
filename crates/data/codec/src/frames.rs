//! Where the frames of an extent lie in its plaintext and in its stored bytes.

use std::ops::Range;

use types::{Codec, Compression, EXTENT_MAX, PageSet};

use crate::decode::DecodeError;

/// The plaintext of a frame of a compressed extent. Other extents have frames of one block.
pub const FRAME: u32 = Codec::COMPRESSED_FRAME;

/// The length of the compressed bytes precedes them.
pub(crate) const PREFIX: usize = size_of::<u16>();

/// The bits of a codec's number for each method.
pub(crate) fn id_of(compression: Compression) -> u32 {
    match compression {
        Compression::None => 0,
        Compression::Lz4 => Codec::FRAMED | 1,
        Compression::Zstd => Codec::FRAMED | 2,
    }
}

/// The frames of one extent.
#[derive(Clone, Copy, Debug)]
pub struct Frames<'a> {
    pub(crate) codec: &'a Codec,
    pub(crate) compression: Compression,
    plain_len: u32,
}

pub(crate) struct Frame {
    pub(crate) number: u32,
    pub(crate) plain: Range<u32>,
    pub(crate) stored: Range<u32>,
    pub(crate) is_compressed: bool,
}

impl<'a> Frames<'a> {
    /// The frames of an extent whose row has these fields.
    ///
    /// # Errors
    /// This release does not know the codec, or the lengths do not fit it.
    pub fn of(codec: &'a Codec, plain_len: u32, stored_len: u32) -> Result<Frames<'a>, DecodeError> {
        let frames = Frames::whole(codec, plain_len)?;
        if codec.fits(plain_len, stored_len) { Ok(frames) } else { Err(DecodeError::Damaged) }
    }

    /// As [`Frames::of`], where the stored length is not known: that of a repacked extent is its carrier's.
    ///
    /// # Errors
    /// This release does not know the codec, or no extent is so long.
    pub fn whole(codec: &'a Codec, plain_len: u32) -> Result<Frames<'a>, DecodeError> {
        let methods = [Compression::None, Compression::Lz4, Compression::Zstd];
        let compression =
            methods.into_iter().find(|method| id_of(*method) == codec.method() & !Codec::SALTED);
        let frames = Frames { codec, compression: compression.ok_or(DecodeError::UnknownCodec)?, plain_len };
        if u64::from(plain_len) <= EXTENT_MAX { Ok(frames) } else { Err(DecodeError::Damaged) }
    }

    /// As [`Frames::stored`], if only the frames of the `kept` pages are stored. They must include the range.
    pub fn packed(&self, kept: &PageSet, range: &Range<u32>) -> Range<u32> {
        let (stored, number) = (self.stored(range), range.start / self.size());
        let within = if self.is_plain() { range.start % self.size() } else { 0 };
        let start = self.codec.packed_before(self.plain_len, kept, number) + within;
        start..start + stored.len() as u32
    }

    /// Whether the stored bytes are the plaintext.
    pub fn is_plain(&self) -> bool {
        self.codec.method() == Codec::PLAIN.id
    }

    /// The stored bytes that are needed for a range of the plaintext.
    pub fn stored(&self, range: &Range<u32>) -> Range<u32> {
        if self.is_plain() || range.is_empty() {
            return range.clone();
        }
        self.frame(range.start / self.size()).stored.start
            ..self.frame((range.end - 1) / self.size()).stored.end
    }

    /// The frames that a range of the plaintext touches.
    pub(crate) fn touching(&self, range: &Range<u32>) -> impl Iterator<Item = Frame> {
        let first = range.start / self.size();
        let end = if range.is_empty() { first } else { range.end.div_ceil(self.size()) };
        (first..end).map(|number| self.frame(number))
    }

    fn size(&self) -> u32 {
        self.codec.frame_size()
    }

    pub(crate) fn frame(&self, number: u32) -> Frame {
        let plain = number * self.size()..self.plain_len.min((number + 1) * self.size());
        let len = |number| self.codec.frame_len(self.plain_len, number);
        let start = if self.codec.is_compressed() { (0..number).map(len).sum() } else { number * len(0) };
        let is_compressed = self.codec.is_compressed() && self.codec.frames[number as usize] > 0;
        Frame { number, plain, stored: start..start + len(number), is_compressed }
    }
}
