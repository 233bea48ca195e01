//! Reads XDR items from untrusted bytes.

use crate::xdr::{UNIT, padding};

/// Why bytes are not the expected item.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DecodeError {
    /// The input ends inside an item.
    #[error("the message is truncated")]
    Truncated,
    /// A string or array exceeds its limit.
    #[error("an item is longer than its limit")]
    TooLong,
    /// A boolean, enumeration or union has this undefined value.
    #[error("the value {0} is not defined")]
    Undefined(u32),
}

/// A position in a message. After an error, the position is unspecified.
#[derive(Clone, Debug)]
pub struct Decoder<'a> {
    rest: &'a [u8],
}

impl<'a> Decoder<'a> {
    /// Starts at the first byte.
    pub fn new(bytes: &'a [u8]) -> Decoder<'a> {
        Decoder { rest: bytes }
    }

    /// The bytes that have not been read.
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Reads an `unsigned int`, or the value of an enumeration.
    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        self.fixed().map(u32::from_be_bytes)
    }

    /// Reads an `unsigned hyper`.
    pub fn u64(&mut self) -> Result<u64, DecodeError> {
        self.fixed().map(u64::from_be_bytes)
    }

    /// Reads a `hyper`.
    pub fn i64(&mut self) -> Result<i64, DecodeError> {
        self.fixed().map(i64::from_be_bytes)
    }

    /// Reads a `bool`.
    pub fn bool(&mut self) -> Result<bool, DecodeError> {
        match self.u32()? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(DecodeError::Undefined(other)),
        }
    }

    /// Reads `opaque[N]`.
    pub fn fixed<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let mut bytes = [0; N];
        bytes.copy_from_slice(self.padded(N)?);
        Ok(bytes)
    }

    /// Reads `opaque<max>` or `string<max>`.
    pub fn opaque(&mut self, max: usize) -> Result<&'a [u8], DecodeError> {
        let len = self.length(max)?;
        self.padded(len)
    }

    /// Reads a `bool`, and then an item if it is true.
    pub fn optional<T>(
        &mut self,
        item: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        self.bool()?.then(|| item(self)).transpose()
    }

    /// Reads an array of at most `max` items.
    pub fn array<T>(
        &mut self,
        max: usize,
        mut item: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let count = self.length(max)?;
        if count > self.rest.len() / UNIT {
            return Err(DecodeError::Truncated);
        }
        (0..count).map(|_| item(self)).collect()
    }

    fn length(&mut self, max: usize) -> Result<usize, DecodeError> {
        let len = self.u32()? as usize;
        if len > max { Err(DecodeError::TooLong) } else { Ok(len) }
    }

    /// The content of the padding is ignored, because some clients do not clear it.
    fn padded(&mut self, len: usize) -> Result<&'a [u8], DecodeError> {
        let (bytes, rest) = self.rest.split_at_checked(len).ok_or(DecodeError::Truncated)?;
        self.rest = rest.get(padding(len)..).ok_or(DecodeError::Truncated)?;
        Ok(bytes)
    }
}
