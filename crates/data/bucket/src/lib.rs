//! Keeps file data and metadata in an object store, and reads them back; docs/design/bucket.md has the reasons, and
//! docs/FORMATS/bucket.md the formats.
//!
//! A [`LocalMover`] moves extents between the disks and the bucket. The [`BucketSync`] runs on the metadata leader: it has extents
//! uploaded, makes recovery points and deletes garbage. A [`Recovery`] reads a recovery point for a rebuild.
//!
//! # Terms
//!
//! - A *blob* is an object with extents of one volume. Every blob and metadata object has a metadata row, in which it is *open*
//!   (being uploaded, or in use as metadata), *stored* (a blob that extents refer to) or *dead* (waiting for its deletion).
//! - A *cut* is the instant whose state a recovery point captures. Cuts are numbered.
//! - A *root* is one of four objects with fixed names. It holds a [`RecoveryPoint`], which lists the metadata objects to read.
//! - A volume is *covered* once recovery points wait for all of its data.
//! - The *owner* is the one installation that may write under the prefix. It proves that in a *turn* before it writes or deletes.
//! - A *generation* is a number that rises with each takeover of the prefix, so that object names never repeat.
//!
//! | module | has |
//! |---|---|
//! | `objects`, `recovery_point` | the names of objects; the roots |
//! | `owner`, `writer` | who may write under the prefix, and whether it runs; what tells a process from its copy |
//! | `blob`, `changes` | the formats of file data and of changed rows |
//! | `mover`, `cache` | verified reads and uploads of extents; the mover's use of the extent cache |
//! | `feed` | what has changed since the last recovery point, and which extents wait for their upload |
//! | `sync` | the leader's tasks: ownership, uploads, recovery points, garbage collection and compaction |
//! | `presence` | whether an object is there |
//! | `recovery` | reading a recovery point |
//! | `blob_check` | looking for all blobs of a recovery point, and verifying their data |
//! | `check` | `holdfast bucket check` |

mod blob;
mod blob_check;
mod cache;
mod changes;
mod check;
mod feed;
mod mover;
mod objects;
mod owner;
mod presence;
mod recovery;
mod recovery_point;
mod sync;
mod writer;

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use clock::Clock;
use codec::RecoveryKey;
use object::ObjectStore;
use store::BucketMover;
use uuid::Uuid;

pub use blob_check::{BlobCheck, NeededExtents};
pub use cache::BucketCache;
pub use changes::{decode_rows, encode_rows};
pub use check::{CheckError, Checked, Finding, check};
pub use mover::LocalMover;
pub use objects::{Bucket, ROOTS, RecoveryPoint};
pub use owner::probe::{Liveness, probe_owner};
pub use recovery::{Recovery, RecoveryError};
pub use sync::{BucketSync, MetadataSource, Observer, OrderError, Parts, Settings, require_probe};
pub use writer::Writer;

/// The bucket of a process, as its flags give it.
#[derive(Clone)]
pub struct Options {
    /// The objects.
    pub store: Arc<dyn ObjectStore>,
    /// The cache of a process that has disks.
    pub cache: BucketCache,
    /// The days for which the data of deleted files stays in the bucket.
    pub keep_deleted_days: u16,
    /// The key and the recovery point objective of a process that has the metadata.
    pub recovery: Option<(RecoveryKey, Duration)>,
}

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.store.location())
    }
}

impl Options {
    /// The mover of a process, whose data directory is `data`. This opens the cache.
    pub fn mover(&self, cluster: Uuid, data: &Path, clock: Arc<dyn Clock>) -> Arc<dyn BucketMover> {
        let bucket = Bucket { store: Arc::clone(&self.store), cluster };
        Arc::new(LocalMover::new(bucket, self.cache.open(cluster, data), clock))
    }
}
