//! The objects of volume backups, and everything that reads them without a cluster. docs/FORMATS/volume-backup.md specifies the
//! bytes.
//!
//! A manifest's name contains its hash, and the manifest, each index node and each file range name their children by hash. So every
//! byte that a reader returns is verified, whichever copy or version of an object it came from.
//!
//! Uploads and prefetching run as tasks, so the caller needs a tokio runtime.
//!
//! | module | has |
//! |---|---|
//! | `error` | why an operation failed |
//! | `names`, `bytes` | the IDs and names of objects; the parsing of binary fields |
//! | `repository`, `marker` | the prefix of a bucket with its key, and the versions of its objects; what marks it as ours |
//! | `patience` | repeating requests through an outage of the store |
//! | `presence` | objects that are archived, or hidden by a deletion or an overwrite; their recovery |
//! | `damage` | the reports in which anybody records damage |
//! | `manifest`, `catalog` | the description of one backup; listing and finding backups |
//! | `order` | the order of backups in time, and which of them another cluster wrote |
//! | `labels` | which series may have a plan, a volume or a claim |
//! | `marks` | which backups are kept, deleted, expired or being restored |
//! | `chunk`, `pack_list` | references to chunks; the packs that a backup needs |
//! | `writer`, `reader`, `cache` | filling and uploading packs; fetching chunks; the chunks that a reader keeps |
//! | `entry`, `key` | the entries of the index, and their order |
//! | `index`, `changes` | the copy-on-write B-tree; a batch of changes to it |
//! | `browse` | paths and directory listings |
//! | `extract` | copying files to a local directory |
//! | `verify` | finding damage, and the files that it affects |

mod browse;
mod bytes;
mod cache;
mod catalog;
mod changes;
mod chunk;
mod damage;
mod entry;
mod error;
#[cfg(target_os = "linux")]
mod extract;
mod index;
mod key;
mod labels;
mod manifest;
mod marker;
mod marks;
mod names;
pub mod order;
mod pack_list;
mod patience;
mod presence;
mod reader;
mod repository;
#[cfg(test)]
mod tests;
mod verify;
mod writer;

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

pub use browse::{CAPABILITY, Listing, Stat, ls};
pub use cache::Cache;
pub use catalog::{Listed, Timeline};
pub use changes::Changes;
pub use chunk::{CHUNK_MAX, ChunkRef, Slice};
pub use damage::{Damage, DamageReports};
pub use entry::{Content, Entry};
pub use error::Error;
#[cfg(target_os = "linux")]
pub use extract::{ExtractOptions, Extracted, Unfinished, extract, unfinished};
pub use index::{Contents, Index, Loaded, Scan};
pub use key::{Key, Keys};
pub use labels::{LABELS, Label, Name};
pub use manifest::{Manifest, SealedManifest, VolumeManifest};
pub use marker::MARKER;
pub use marks::{HOLD_SECONDS, Mark, Marks, Standing, hold_object};
pub use names::{BackupId, ManifestName, PackId, PackKind, SeriesId};
pub use pack_list::{PackInfo, PackList};
pub use patience::{Activity, Patience};
pub use presence::{HiddenObject, Presence};
pub use reader::Reader;
pub use repository::Repository;
pub use verify::{DamagedFile, DamagedPack, Depth, Verification, VerifiedBackup, verify};
pub use writer::{PackWriter, WriteOptions};

/// The format version that this release writes, and the newest that it reads.
pub const FORMAT: u32 = 1;

/// The most files that a report names. It counts all of them.
const NAMED_MAX: usize = 100;

/// How far an extraction or a verification has come. Another task may read it meanwhile.
#[derive(Default)]
pub struct Progress {
    /// The bytes that are done.
    pub bytes: AtomicU64,
    /// The bytes that are known to be needed so far.
    pub total_bytes: AtomicU64,
    /// Tells whether it is waiting for its store, if it does so.
    pub patience: OnceLock<Arc<Patience>>,
}
