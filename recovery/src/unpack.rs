//! Builds the metadata of one recovery point.

use std::io::{self, Cursor, Read};
use std::path::Path;

use bucket::{Recovery, RecoveryError};
use metadata::{Options, Reader, Restored};
use namespace::{RowsError, RowsMut};
use tokio::runtime::Runtime;

use crate::Terminal;

/// An error of the bucket is returned as a [`RecoveryError`].
pub(crate) fn unpack(
    runtime: &Runtime,
    point: &Recovery,
    data: &Path,
    options: &Options,
    terminal: &dyn Terminal,
) -> anyhow::Result<Restored> {
    let mut base = Base { runtime, point, next: 0, piece: Cursor::default(), failure: None };
    let (mut failure, mut progress) = (None, terminal.progress("bytes of metadata"));
    let mut amend = |rows: &mut dyn RowsMut| {
        runtime.block_on(point.amend(rows)).map_err(|error| RowsError(failure.insert(error).to_string()))
    };
    let built = Reader::open(&mut base).map_err(Into::into).and_then(|backup| {
        Restored::build_amended(data, options, backup, &mut amend, &mut |done| progress(done, done))
    });
    match failure.or(base.failure) {
        Some(error) => Err(error.into()),
        None => Ok(built?),
    }
}

/// The backup of a recovery point, read one object at a time.
struct Base<'a> {
    runtime: &'a Runtime,
    point: &'a Recovery,
    next: usize,
    piece: Cursor<Vec<u8>>,
    failure: Option<RecoveryError>,
}

impl Read for Base<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.piece.position() == self.piece.get_ref().len() as u64
            && let Some(object) = self.point.root().base.get(self.next)
        {
            let piece = self.runtime.block_on(self.point.read(*object));
            self.piece =
                Cursor::new(piece.map_err(|error| io::Error::other(self.failure.insert(error).to_string()))?);
            self.next += 1;
        }
        self.piece.read(into)
    }
}
