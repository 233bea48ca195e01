//! Where the frames of an extent lie in its plaintext and in its stored bytes.

use std::ops::Range;

use types::{BLOCK, Codec, Compression, EXTENT_MAX, FRAMES_MAX};

use crate::decode::DecodeError;

/// The plaintext of a frame of a compressed extent. Other extents have frames of one block.
pub const FRAME: u32 = (EXTENT_MAX / FRAMES_MAX as u64) as u32;

/// A compressed frame is padded to a multiple of this, so that its size fits into a byte of the row.
pub(crate) const UNIT: u32 = 128;

/// The length of the compressed bytes precedes them.
pub(crate) const PREFIX: usize = size_of::<u16>();

/// The authentication tag follows each encrypted frame.
pub(crate) const TAG: u32 = 16;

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
        let methods = [Compression::None, Compression::Lz4, Compression::Zstd];
        let compression =
            methods.into_iter().find(|method| id_of(*method) == codec.method() & !Codec::SALTED);
        let frames = Frames { codec, compression: compression.ok_or(DecodeError::UnknownCodec)?, plain_len };
        let fits = u64::from(plain_len) <= EXTENT_MAX && frames.stored(&(0..plain_len)).end == stored_len;
        if fits { Ok(frames) } else { Err(DecodeError::Damaged) }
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
        if self.codec.is_compressed() { FRAME } else { BLOCK as u32 }
    }

    fn frame(&self, number: u32) -> Frame {
        let (size, tag) = (self.size(), if self.codec.is_encrypted() { TAG } else { 0 });
        let units =
            |number: u32| if self.codec.is_compressed() { self.codec.frames[number as usize] } else { 0 };
        let stored_len = |number, plain_len| match units(number) {
            0 => plain_len + tag,
            units => u32::from(units) * UNIT,
        };
        let plain = number * size..self.plain_len.min((number + 1) * size);
        let start = match self.codec.is_compressed() {
            true => (0..number).map(|earlier| stored_len(earlier, size)).sum(),
            false => number * (size + tag),
        };
        let stored = start..start + stored_len(number, plain.end - plain.start);
        Frame { number, plain, stored, is_compressed: units(number) > 0 }
    }
}
