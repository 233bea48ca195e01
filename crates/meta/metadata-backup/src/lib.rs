//! The file format of metadata backups (docs/FORMATS/backup.md), and its reader. The crate `metadata` writes them, and has the tests.
//!
//! | module | has |
//! |---|---|
//! | `format`, `columns` | the head, the chunks and the end; the compression of a chunk |
//! | `read` | the reader, which verifies all that it returns |

pub mod columns;
pub mod format;
mod read;

pub use format::{Head, Position, taken_at};
pub use read::{ReadError, Reader, Row, Totals, verify};

/// The file name that stands for standard input or output.
pub const STANDARD_STREAM: &str = "-";
