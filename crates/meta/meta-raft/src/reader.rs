//! Decoding of binary formats, field by field.

use crate::record::Position;
use crate::rows::FormatError;

/// A cursor over the bytes that remain to be decoded.
pub(crate) struct Reader<'a> {
    what: &'static str,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Starts decoding `rest`. `what` names the format in error messages.
    pub(crate) fn new(what: &'static str, rest: &'a [u8]) -> Reader<'a> {
        Reader { what, rest }
    }

    pub(crate) fn take(&mut self, len: usize) -> Result<&'a [u8], FormatError> {
        let (head, tail) = self.rest.split_at_checked(len).ok_or(FormatError::Short { what: self.what })?;
        self.rest = tail;
        Ok(head)
    }

    /// Reads a little-endian integer of `len` bytes, at most 8.
    pub(crate) fn number(&mut self, len: usize) -> Result<u64, FormatError> {
        let mut number = [0; 8];
        number[..len].copy_from_slice(self.take(len)?);
        Ok(u64::from_le_bytes(number))
    }

    /// Reads a boolean byte, which must be 0 or 1.
    pub(crate) fn flag(&mut self) -> Result<bool, FormatError> {
        match self.number(1)? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(self.reserved()),
        }
    }

    /// Skips `len` reserved bytes, which must be zero.
    pub(crate) fn zeros(&mut self, len: usize) -> Result<(), FormatError> {
        match self.take(len)?.iter().all(|byte| *byte == 0) {
            true => Ok(()),
            false => Err(self.reserved()),
        }
    }

    /// Reads a UTF-8 string with a two-byte length prefix.
    pub(crate) fn text(&mut self) -> Result<String, FormatError> {
        let len = self.number(2)? as usize;
        std::str::from_utf8(self.take(len)?).map(str::to_owned).map_err(|_| self.reserved())
    }

    pub(crate) fn position(&mut self) -> Result<Position, FormatError> {
        Ok(Position { term: self.number(8)?, index: self.number(8)? })
    }

    /// Reads a presence flag and a log position. The bytes of an absent position must be zero.
    pub(crate) fn maybe_position(&mut self) -> Result<Option<Position>, FormatError> {
        match self.flag()? {
            true => self.position().map(Some),
            false => self.zeros(16).map(|()| None),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Fails if any bytes remain.
    pub(crate) fn end(self) -> Result<(), FormatError> {
        match self.rest.is_empty() {
            true => Ok(()),
            false => Err(self.reserved()),
        }
    }

    pub(crate) fn reserved(&self) -> FormatError {
        FormatError::Reserved { what: self.what }
    }
}

/// Appends a length-prefixed string, for [`Reader::text`].
pub(crate) fn put_text(bytes: &mut Vec<u8>, text: &str) {
    // Strings over 65,535 bytes are truncated. Addresses and error messages are much shorter.
    let text = &text[..text.floor_char_boundary(usize::from(u16::MAX))];
    bytes.extend_from_slice(&(text.len() as u16).to_le_bytes());
    bytes.extend_from_slice(text.as_bytes());
}

/// Appends a log position, for [`Reader::position`].
pub(crate) fn put_position(bytes: &mut Vec<u8>, position: Position) {
    bytes.extend_from_slice(&position.term.to_le_bytes());
    bytes.extend_from_slice(&position.index.to_le_bytes());
}

/// Appends an optional log position, for [`Reader::maybe_position`].
pub(crate) fn put_maybe_position(bytes: &mut Vec<u8>, position: Option<Position>) {
    bytes.push(u8::from(position.is_some()));
    put_position(bytes, position.unwrap_or(Position { term: 0, index: 0 }));
}
