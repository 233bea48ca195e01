//! Keeps the stored bytes of extents on a node's own disk, across restarts; docs/design/read-cache.md has the reasons, and
//! docs/FORMATS/extent-cache.md the files.
//!
//! A process opens one [`ExtentCache`], and each mount uses it through a [`VolumeCache`]. Extents never change, so nothing is
//! ever invalidated. Every hit is verified against the reader's [`Key`], so nothing is ever synced.
//!
//! No caller touches the disk. One *writer* and some *readers* do, on threads outside the process's file table, and a *relay*
//! thread delivers their replies and timeouts. A hung disk therefore stops neither reads nor the process's replacement.
//!
//! # Terms
//!
//! - An *entry* is one whole extent, as it is stored: compressed and encrypted.
//! - A *segment* is a file of entries that one volume has filled, with its index file. Only whole segments are evicted.
//! - A *fill* is an entry on its way to the disk.
//!
//! | module | has |
//! |---|---|
//! | `cache`, `volume` | the interfaces for a process and for a mount |
//! | `config`, `stats` | the settings; the counters |
//! | `policy` | the index and the rules of admission and eviction, without I/O or a clock |
//! | `format`, `directory` | the names and contents of the files; the system calls |
//! | `shared` | the state that callers and threads share |
//! | `reader`, `writer`, `relay` | the threads |

mod cache;
mod config;
mod directory;
mod format;
mod policy;
mod reader;
mod relay;
mod shared;
mod stats;
#[cfg(test)]
mod tests;
mod volume;
mod writer;

pub use cache::{CacheError, ExtentCache, remove};
pub use config::{Config, Counting};
pub use format::Key;
pub use stats::{CacheStats, VolumeStats};
pub use volume::{PendingRead, VolumeCache, WarmOutcome};
