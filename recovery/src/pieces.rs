//! Reads a backup that is stored in pieces.

use std::io::{self, Cursor, Read};

/// The bytes of all pieces, of which one is in memory at a time.
pub(crate) struct Pieces<I> {
    rest: I,
    piece: Cursor<Vec<u8>>,
}

impl<I: Iterator<Item = io::Result<Vec<u8>>>> Pieces<I> {
    pub(crate) fn new(pieces: I) -> Pieces<I> {
        Pieces { rest: pieces, piece: Cursor::default() }
    }
}

impl<I: Iterator<Item = io::Result<Vec<u8>>>> Read for Pieces<I> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.piece.position() == self.piece.get_ref().len() as u64
            && let Some(piece) = self.rest.next()
        {
            self.piece = Cursor::new(piece?);
        }
        self.piece.read(into)
    }
}
