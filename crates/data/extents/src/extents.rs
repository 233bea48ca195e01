//! The writer and reader of one session's extents.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use codec::VolumeKey;
use device::IoError;
use namespace::ExtentRow;
use parking_lot::{Mutex, MutexGuard};
use store::{PutError, ReadError};
use tokio::sync::watch;
use types::{
    ExtentId, GroupId, Labels, PathPolicy, PathSummary, Redundancy, SessionId, VolumeId, VolumeOptions,
};

pub use self::read::CurrentRow;
use self::read::cached::ReadCache;
pub use self::read::cached::{Caching, FillLimit};
use self::space::LastSpace;
use self::wanted::{Followed, KnownTargets, Seen};
use crate::counters::Counters;
use crate::placement::{Discarded, MetadataFeatures, Placement};

/// Why data could not be stored as an extent. Any fragments already written are garbage, and no metadata may
/// refer to them.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SealError {
    /// The length is outside the allowed range of 1 byte to 1 MiB.
    #[error("extent length {0} is out of range (1 byte to 1 MiB)")]
    Length(usize),
    /// No placement group has space for the extent.
    #[error("no placement group has space for an extent of {0} bytes")]
    NoSpace(u32),
    /// Too many disks are unavailable: no placement group has the minimum number of disks for a write.
    #[error("no placement group has enough available disks to accept writes")]
    NoGroup,
    /// The volume is encrypted but the mount has no key. The data is never stored unencrypted instead.
    #[error("the volume is encrypted, and the mount has no key")]
    NoKey,
    /// The session has used up its extent ids.
    #[error("the session has run out of extent IDs; remount the volume")]
    NoIds,
    /// Every placement group failed, at least one for a reason other than lack of space.
    #[error("cannot write extent {extent} to any placement group; the last attempt was on group {group}")]
    Put {
        /// The extent's ID, which is now abandoned.
        extent: ExtentId,
        /// The group that failed last.
        group: GroupId,
        /// The error of the last failed put.
        source: PutError,
    },
}

/// Why an extent was not read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReadExtentError {
    /// The range is not within the extent.
    #[error("range {from} to {to} is outside extent {extent}")]
    OutOfRange {
        /// The extent's ID.
        extent: ExtentId,
        /// The start of the requested range.
        from: u32,
        /// The exclusive end of the requested range.
        to: u32,
    },
    /// This process does not know the extent's placement group.
    #[error("extent {extent} is in unknown placement group {group}")]
    UnknownGroup {
        /// The extent's ID.
        extent: ExtentId,
        /// The unknown placement group.
        group: GroupId,
    },
    /// The extent uses a compression or encryption codec that this release does not support.
    #[error("extent {extent} uses codec {codec}, which this release does not support")]
    UnknownCodec {
        /// The extent's ID.
        extent: ExtentId,
        /// The codec's number.
        codec: u32,
    },
    /// The extent is encrypted, and the mount has no key.
    #[error("extent {extent} is encrypted, and the mount has no key")]
    NoKey {
        /// The extent's ID.
        extent: ExtentId,
    },
    /// No disk has a good copy: each is corrupt, has the wrong length or content, or is missing.
    #[error("extent {extent} is corrupt at stored byte {at}")]
    Damaged {
        /// The extent's ID.
        extent: ExtentId,
        /// The offset in the stored bytes at which the damage was detected.
        at: u32,
        /// The store's error, if the store detected the damage.
        source: Option<ReadError>,
    },
    /// No file refers to the extent any more. The file was changed after its map was read, so the map must be read again.
    #[error("extent {extent} was freed while it was being read")]
    Freed {
        /// The extent's ID.
        extent: ExtentId,
    },
    /// The extent is in the bucket, and reading it from there failed.
    #[error("cannot read extent {extent} from the bucket: {why}")]
    Bucket {
        /// The extent's ID.
        extent: ExtentId,
        /// The bucket's error.
        why: store::BucketError,
    },
    /// The extent could not be read because its disks returned I/O errors or are unavailable.
    #[error("cannot read extent {extent}")]
    Io {
        /// The extent's ID.
        extent: ExtentId,
        /// The disk's error.
        source: IoError,
    },
}

impl ReadExtentError {
    /// Whether the data is corrupt or lost, so that only a repair can bring it back.
    pub fn is_permanent(&self) -> bool {
        matches!(
            self,
            ReadExtentError::Damaged { .. }
                | ReadExtentError::Bucket { why: store::BucketError::Lost(_), .. }
                | ReadExtentError::Io { source: IoError::Failed { .. }, .. }
        )
    }
}

/// Writes and reads a volume's extents on behalf of one session.
pub struct Extents {
    volume: VolumeId,
    session: SessionId,
    placement: Arc<dyn Placement>,
    followed: watch::Sender<Followed>,
    /// The node of this process, if it mounts the volume.
    writer: Option<Arc<str>>,
    /// Since when writes have found the volume's home node unavailable, by [`Placement::now`].
    home_missed: Mutex<Option<Duration>>,
    key: OnceLock<VolumeKey>,
    counters: Mutex<Counters>,
    /// The cached writable placement groups, for each redundancy scheme and class in use.
    targets: Mutex<Vec<KnownTargets>>,
    last: Mutex<LastSpace>,
    /// Extents whose fragments the placement driver is to delete once they are settled.
    discarded: Mutex<Vec<Discarded>>,
    /// When the corrupt copies of each unreadable extent were last reported, by [`Placement::now`].
    reported: Mutex<BTreeMap<ExtentId, Duration>>,
    /// Whether large extents are encoded and checksummed on a thread pool.
    has_threads: bool,
    cache: Option<ReadCache>,
}

impl Extents {
    /// Creates the writer and reader for a session of `volume`. `first_counter` is the first extent counter
    /// that the session has not used (1 for a new session). `copies` is the volume's replica count from the
    /// metadata service; with `None`, extents go to the groups with the most copies.
    ///
    /// # Panics
    ///
    /// If `first_counter` is 0.
    pub fn new(
        volume: VolumeId,
        session: SessionId,
        first_counter: u64,
        placement: Arc<dyn Placement>,
        copies: Option<u8>,
    ) -> Extents {
        let counters = Mutex::new(Counters::from(first_counter));
        let followed = watch::Sender::new(Followed::new(volume, VolumeOptions::with_copies(copies), 0, None));
        let (targets, last, discarded, reported, home_missed) = Default::default();
        Extents {
            volume,
            session,
            writer: placement.node(),
            placement,
            followed,
            home_missed,
            key: OnceLock::new(),
            counters,
            targets,
            last,
            discarded,
            reported,
            has_threads: false,
            cache: None,
        }
    }

    /// Sets the key of an encrypted volume, which never changes.
    pub fn unlock(&self, key: VolumeKey) {
        self.key.get_or_init(|| key);
    }

    /// The key of an encrypted volume, once it is unlocked.
    pub fn key(&self) -> Option<&VolumeKey> {
        self.key.get()
    }

    /// Returns whether the volume is encrypted, so that its file data must not reach a disk as plaintext.
    pub fn is_encrypted(&self) -> bool {
        self.followed.borrow().options.is_encrypted()
    }

    pub(crate) fn encrypts_attributes(&self) -> bool {
        self.followed.borrow().options.encrypts_attributes
    }

    /// Returns whether this is a block volume.
    pub fn is_block(&self) -> bool {
        self.followed.borrow().options.is_block()
    }

    /// Returns whether the volume's data is offloaded from the disks to the bucket.
    pub fn offloads(&self) -> bool {
        self.followed.borrow().options.tier.offloads()
    }

    /// Whether uploads to the bucket will make room on the disks.
    pub fn is_offloading(&self) -> bool {
        self.placement.is_offloading()
    }

    /// Returns the summary of the volume's per-path policies.
    pub fn paths(&self) -> PathSummary {
        self.followed.borrow().options.paths.clone()
    }

    /// Returns the redundancy for a file whose path policy requests `label`, or `None` if none is configured.
    pub fn redundancy(&self, label: Option<Redundancy>) -> Option<Redundancy> {
        self.followed.borrow().options.redundancy_for(label)
    }

    /// Whether a file with this policy is deduplicated.
    pub fn deduplicates(&self, policy: PathPolicy) -> bool {
        policy.dedupe.unwrap_or_else(|| self.followed.borrow().options.dedupe)
    }

    /// Computes the deduplication fingerprint of an extent's plaintext. It includes the labels, so extents with different labels
    /// never match.
    pub fn fingerprint(&self, row: &ExtentRow, plaintext: &[u8]) -> [u8; 32] {
        self.fingerprint_as(row.codec.labels(), plaintext)
    }

    /// Computes the deduplication fingerprint that an extent with these labels and this plaintext would have.
    pub fn fingerprint_as(&self, labels: Labels, plaintext: &[u8]) -> [u8; 32] {
        let mut fingerprint = codec::fingerprint(self.key.get(), plaintext);
        let labels = types::label_bits(labels).to_le_bytes();
        fingerprint.iter_mut().zip(labels).for_each(|(byte, label)| *byte ^= label);
        fingerprint
    }

    /// What the metadata service supports at the moment.
    pub fn metadata_features(&self) -> MetadataFeatures {
        self.placement.metadata_features()
    }

    /// Records that the extent's commit succeeded, so that its ID is no longer in flight.
    pub fn committed(&self, id: ExtentId) {
        self.settle(id);
    }

    /// Records that the extent will never be committed, because its commit was not sent or was rejected.
    pub fn abandoned(&self, id: ExtentId) {
        self.settle(id);
    }

    /// Returns the mark below which every extent counter of the session is committed or abandoned. Pass it to
    /// `Session::settle`.
    pub fn settled(&self) -> u64 {
        self.counters().settled()
    }

    /// Returns how many extents are stored or being stored, but neither committed nor abandoned.
    pub fn in_flight(&self) -> usize {
        self.counters().in_flight()
    }

    fn next_id(&self) -> Option<ExtentId> {
        let counter = self.counters().take()?;
        Some(ExtentId { volume: self.volume, session: self.session, counter })
    }

    fn settle(&self, id: ExtentId) {
        assert!(
            id.volume == self.volume && id.session == self.session,
            "extent {id} is not of session {}",
            self.session
        );
        self.counters().settle(id.counter);
    }

    fn counters(&self) -> MutexGuard<'_, Counters> {
        self.counters.lock()
    }
}

/// A guard that abandons an extent counter when dropped. A successful seal disarms it.
struct InFlight<'a> {
    extents: &'a Extents,
    counter: u64,
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.extents.counters().settle(self.counter);
    }
}

mod discard;
mod put;
mod read;
mod seal;
mod shards;
mod space;
#[cfg(test)]
mod tests;
mod threads;
mod wanted;
