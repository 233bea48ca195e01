//! The file of a metadata backup.

use std::fs::{self, File};
use std::io::BufReader;
use std::path::Path;

use anyhow::Context;
use metadata::{Head, ReadError, Reader, Totals};

use crate::Terminal;

/// The file name that stands for standard input or output.
pub const STANDARD_STREAM: &str = "-";

/// Reads a whole backup and verifies its checksums.
pub fn verify(path: &Path, terminal: &dyn Terminal) -> anyhow::Result<(Head, Totals)> {
    let read = |path: &Path| -> Result<(Head, Totals), ReadError> {
        let mut reader = Reader::open(BufReader::with_capacity(1 << 20, File::open(path)?))?;
        let mut progress = terminal.progress("bytes verified");
        let all = fs::metadata(path)?.len();
        while reader.chunk()?.is_some() {
            progress(reader.totals().bytes, all);
        }
        Ok((*reader.head(), reader.totals()))
    };
    read(path).with_context(|| path.display().to_string())
}
