//! The file of a metadata backup.

use std::path::Path;

use anyhow::Context;
pub use metadata_backup::STANDARD_STREAM;
use metadata_backup::{Head, Totals};

use crate::Terminal;

/// Reads a whole backup and verifies its checksums.
pub fn verify(path: &Path, terminal: &dyn Terminal) -> anyhow::Result<(Head, Totals)> {
    let mut progress = terminal.progress("bytes verified");
    metadata_backup::verify(path, &mut progress).with_context(|| path.display().to_string())
}
