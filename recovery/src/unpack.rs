//! Builds the metadata of one recovery point.

use std::io;
use std::path::Path;

use bucket::Recovery;
use metadata::{Options, Reader, Restored};
use namespace::{RowsError, RowsMut};
use tokio::runtime::Runtime;

use crate::Terminal;
use crate::pieces::Pieces;

/// An error of the bucket is returned as a [`bucket::RecoveryError`].
pub(crate) fn unpack(
    runtime: &Runtime,
    point: &Recovery,
    data: &Path,
    options: &Options,
    terminal: &dyn Terminal,
) -> anyhow::Result<Restored> {
    let mut unread = None;
    let base = Pieces::new(point.root().base.iter().map(|object| {
        runtime
            .block_on(point.read(*object))
            .map_err(|error| io::Error::other(unread.insert(error).to_string()))
    }));
    let (mut failure, mut progress) = (None, terminal.progress("bytes of metadata"));
    let mut amend = |rows: &mut dyn RowsMut| {
        runtime.block_on(point.amend(rows)).map_err(|error| RowsError(failure.insert(error).to_string()))
    };
    let built = Reader::open(base).map_err(Into::into).and_then(|backup| {
        Restored::build_amended(data, options, backup, &mut amend, &mut |done| progress(done, done))
    });
    match failure.or(unread) {
        Some(error) => Err(error.into()),
        None => Ok(built?),
    }
}
