//! The interface of a process that has the bucket's credentials, whether it is this one or an agent.

use std::ops::Range;

use device::Bytes;
use types::{BlobKey, BlobRef, ExtentId, ObjectId};

use crate::fragments::StoreFuture;
use crate::recode::Source;

/// An extent's ID, with the length and checksum that are needed to verify it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Checksummed {
    /// The extent's ID.
    pub id: ExtentId,
    /// The extent's stored length in bytes.
    pub stored_len: u32,
    /// The CRC-32C of the extent's block CRCs.
    pub content_crc: u32,
}

impl Checksummed {
    /// Returns the length of the extent's entry in a blob, which consists of its ID or a tag of that size, and its stored bytes.
    pub fn entry_len(&self) -> u32 {
        self.stored_len.saturating_add(self.id.to_bytes().len() as u32)
    }
}

/// Where the bytes of an extent come from.
#[derive(Clone)]
pub enum Origin {
    /// From the first of these fragments that yield the extent's checksum.
    Disks(Vec<Source>),
    /// From another blob.
    Bucket(BlobRef),
}

/// Who reads an extent from the bucket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reader {
    /// An application. The read counts for the extent's heat, and uses the cache.
    Application,
    /// An application that reads adjacent extents of the blob at the same time, so that one GET can serve all of them.
    InRun {
        /// Where the first entry of the run begins in the blob.
        start: u32,
        /// Where its last entry ends.
        end: u32,
        /// The number of reads that share this run of adjacent extents.
        reads: u32,
    },
    /// The cluster itself, which must check what the bucket really contains.
    Cluster,
}

impl Reader {
    /// A blob is divided into spans of this many bytes, and all entries of a run begin in one span.
    pub const RUN_SPAN: u32 = 8 << 20;
}

/// Why the bucket did not serve a request.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BucketError {
    /// A transient failure. A retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The data is missing or damaged.
    #[error("{0}")]
    Lost(String),
    /// The bucket has no room for an upload.
    #[error("{0}")]
    Full(String),
}

/// The statistics and events that a process collects while it accesses the bucket.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MoverReport {
    /// Extents that have turned hot since the last report.
    pub hot: Vec<ExtentId>,
    /// Blobs that were found missing or damaged since the last report.
    pub damaged: Vec<ObjectId>,
    /// Reads by applications since the last report that needed a GET.
    pub fetched: u64,
    /// Reads by applications since the last report that the cache served.
    pub cached: u64,
    /// Why the last GET failed, if that was recently.
    pub error: Option<String>,
}

/// Moves extents between the disks and the bucket.
pub trait BucketMover: Send + Sync + 'static {
    /// Reads a range of an extent's stored bytes. The whole extent is verified. It pauses before it fails as unavailable, so a caller may
    /// retry at once.
    fn read(
        &self,
        extent: Checksummed,
        at: BlobRef,
        range: Range<u32>,
        reader: Reader,
    ) -> StoreFuture<Result<Bytes, BucketError>>;

    /// Uploads a blob with these extents in this order, and verifies that it exists. If some extents cannot
    /// be read, it uploads nothing and returns them, each with whether a retry may succeed. All PUTs of one
    /// object name therefore have the same content. With a `key`, the blob is encrypted.
    fn upload(
        &self,
        blob: ObjectId,
        key: Option<BlobKey>,
        extents: Vec<(Checksummed, Origin)>,
    ) -> StoreFuture<Result<Vec<(ExtentId, bool)>, BucketError>>;

    /// Returns the statistics and events collected since the last report.
    ///
    /// `keys` are all that the cluster's blobs may have, the newest first. A mover keeps them only in memory, and cannot read
    /// encrypted blobs before this call.
    fn report(&self, keys: &[BlobKey]) -> StoreFuture<Result<MoverReport, BucketError>>;
}
