//! The writer and reader of one session's extents, and the free space that it may use.

use std::pin::pin;
use std::sync::{Arc, OnceLock, Weak};

use codec::VolumeKey;
use device::IoError;
use futures_util::FutureExt;
use futures_util::future::{Either, select};
use namespace::ExtentRow;
use parking_lot::{Mutex, MutexGuard};
use store::{PutError, ReadError, Space};
use tokio::sync::watch;
use types::{ExtentId, GroupId, PathPolicy, PathSummary, Redundancy, SessionId, VolumeId, VolumeOptions};

pub use self::read::CurrentRow;
use crate::counters::Counters;
use crate::placement::{Discarded, Group, MetadataFeatures, Placement};
use crate::targets::{Targets, takes};

/// The space reported before any disk is known. It is huge, so that no write is rejected yet.
const UNKNOWN: Space = Space { total: 1 << 60, free: 1 << 60 };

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
    options: watch::Sender<VolumeOptions>,
    key: OnceLock<VolumeKey>,
    counters: Mutex<Counters>,
    /// The cached writable placement groups, for each redundancy scheme in use.
    targets: Mutex<Vec<KnownTargets>>,
    last: Mutex<LastSpace>,
    /// Extents whose fragments the placement driver is to delete once they are settled.
    discarded: Mutex<Vec<Discarded>>,
    /// Whether large extents are encoded and checksummed on a thread pool.
    has_threads: bool,
}

/// The writable placement groups of one redundancy scheme, cached for one version of the group list.
struct KnownTargets {
    groups: Weak<Vec<Group>>,
    redundancy: Option<Redundancy>,
    targets: Targets,
}

/// A snapshot of the placement groups and the redundancy scheme to write. If no scheme is set, extents go to
/// the replicated groups with the most copies.
pub(crate) struct Seen {
    groups: Arc<Vec<Group>>,
    redundancy: Option<Redundancy>,
    /// The redundancy that the file's path policy requests, if any.
    label: Option<Redundancy>,
}

impl Seen {
    /// Returns the replication scheme that any extent can fall back to if it cannot be erasure-coded.
    fn copies(&self) -> Option<Redundancy> {
        self.redundancy.map(Redundancy::as_copies)
    }
}

/// The space measured the last time that any disks were writable.
struct LastSpace {
    now: Space,
    grown: Space,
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
        let options = watch::Sender::new(VolumeOptions::with_copies(copies));
        let last = Mutex::new(LastSpace { now: UNKNOWN, grown: UNKNOWN });
        let (targets, discarded) = (Mutex::default(), Mutex::default());
        Extents {
            volume,
            session,
            placement,
            options,
            key: OnceLock::new(),
            counters,
            targets,
            last,
            discarded,
            has_threads: false,
        }
    }

    /// Updates the volume's options from its metadata. They apply to new extents. A new redundancy also
    /// applies to writes that are waiting for a placement group, and to [`Extents::space`].
    pub fn follow(&self, options: &VolumeOptions) {
        if self.options.send_if_modified(|now| std::mem::replace(now, options.clone()) != *options) {
            tracing::debug!(volume = %self.volume, ?options, "following the volume's options");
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
        self.options.borrow().is_encrypted()
    }

    /// Returns whether the volume's data is offloaded from the disks to the bucket.
    pub fn offloads(&self) -> bool {
        self.options.borrow().tier.offloads()
    }

    /// Whether uploads to the bucket will make room on the disks.
    pub fn is_offloading(&self) -> bool {
        self.placement.is_offloading()
    }

    /// Returns the summary of the volume's per-path policies.
    pub fn paths(&self) -> PathSummary {
        self.options.borrow().paths.clone()
    }

    /// Returns the redundancy for a file whose path policy requests `label`, or `None` if none is configured.
    pub fn redundancy(&self, label: Option<Redundancy>) -> Option<Redundancy> {
        self.options.borrow().redundancy_for(label)
    }

    /// Whether a file with this policy is deduplicated.
    pub fn deduplicates(&self, policy: PathPolicy) -> bool {
        policy.dedupe.unwrap_or_else(|| self.options.borrow().dedupe)
    }

    /// Computes the deduplication fingerprint of an extent's plaintext. It includes the redundancy label, so
    /// extents with different labels never match.
    pub fn fingerprint(&self, row: &ExtentRow, plaintext: &[u8]) -> [u8; 32] {
        self.fingerprint_as(row.codec.label(), plaintext)
    }

    /// Computes the deduplication fingerprint that an extent with this redundancy label and plaintext would
    /// have.
    pub fn fingerprint_as(&self, label: Option<Redundancy>, plaintext: &[u8]) -> [u8; 32] {
        let mut fingerprint = codec::fingerprint(self.key.get(), plaintext);
        let label = Redundancy::to_bits(label).to_le_bytes();
        fingerprint.iter_mut().zip(label).for_each(|(byte, label)| *byte ^= label);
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

    /// Returns how much file data this process may reserve on the disks at the current replica count,
    /// ignoring fragment headers. An erasure code counts as its replicated fallback, because any write may
    /// have to use that. In a cluster the result is this client's share of the free space, and the call
    /// registers it as a writer.
    ///
    /// While all placement groups are temporarily unwritable, this returns the last known value, so that
    /// writes wait instead of failing.
    pub fn space(&self) -> Space {
        self.placement.note_write();
        self.for_any_path(
            self.placement.sharing().reservable(self.measured(Targets::space, |last| &mut last.now)),
        )
    }

    /// Scales free space down for the highest replica count that any path policy requests.
    fn for_any_path(&self, space: Space) -> Space {
        let (options, copies) = (self.options.borrow(), |of: Redundancy| of.as_copies().width() as u64);
        let own = options.redundancy.map_or(1, copies);
        match options.paths.schemes.iter().copied().map(copies).max().filter(|most| *most > own) {
            Some(most) => Space { free: space.free / most * own, ..space },
            None => space,
        }
    }

    /// Returns how much data this process can write in total if the disk files grow as far as they can. This
    /// queries their filesystems, so it is too slow to call for each write.
    pub fn grown_space(&self) -> Space {
        let (seen, copies) = (self.seen(), self.measured(Targets::grown_space, |last| &mut last.grown));
        let code = seen.redundancy.filter(|redundancy| redundancy.is_coded());
        let coded = code.map(|code| self.with_targets_for(&seen, Some(code), Targets::grown_space));
        self.placement
            .sharing()
            .usable(coded.filter(|coded| coded.free >= copies.free && coded.total > 0).unwrap_or(copies))
    }

    /// Scales `bytes` of free disk space down to this client's share, as [`Extents::space`] does.
    pub fn share_of(&self, bytes: u64) -> u64 {
        self.placement.sharing().share_of(bytes)
    }

    fn measured(
        &self,
        measure: fn(&mut Targets, &[Group]) -> Space,
        part: fn(&mut LastSpace) -> &mut Space,
    ) -> Space {
        loop {
            let seen = self.seen();
            let space = self.with_targets(&seen, measure);
            let mut last = self.last.lock();
            let last = part(&mut last);
            if space.total == 0 {
                match self.placement.changed(&seen.groups).now_or_never() {
                    None => return *last,
                    Some(true) => continue,
                    Some(false) => {}
                }
            }
            *last = space;
            return space;
        }
    }

    /// If some placement group has an unreachable disk that may bring free space when it returns, waits for
    /// the groups to change and returns `true`.
    pub(crate) async fn room_may_come(&self, seen: &Seen) -> bool {
        let may_take = |group: &Group| !group.is_closed() && takes(group, seen.copies());
        seen.groups.iter().any(|group| may_take(group) && !group.is_reachable()) && self.changed(seen).await
    }

    /// Returns a snapshot of the current placement groups and the volume's redundancy.
    fn seen(&self) -> Seen {
        self.seen_for(None)
    }

    /// Returns a snapshot of the current placement groups, and the redundancy for a path policy that requests
    /// `label`.
    pub(crate) fn seen_for(&self, label: Option<Redundancy>) -> Seen {
        Seen { groups: self.placement.groups(), redundancy: self.redundancy(label), label }
    }

    /// Like [`Placement::changed`], but also resolves when the volume's redundancy changes.
    async fn changed(&self, seen: &Seen) -> bool {
        let mut options = self.options.subscribe();
        let other_redundancy =
            pin!(options.wait_for(|now| now.redundancy_for(seen.label) != seen.redundancy).map(drop));
        match select(other_redundancy, self.placement.changed(&seen.groups)).await {
            Either::Left(_) => true,
            Either::Right((has_changed, _)) => has_changed,
        }
    }

    /// Calls `work` with the writable replicated groups of the snapshot `seen`. They are cached for the next
    /// call.
    fn with_targets<'a, T>(&self, seen: &'a Seen, work: impl FnOnce(&mut Targets, &'a [Group]) -> T) -> T {
        self.with_targets_for(seen, seen.copies(), work)
    }

    fn with_targets_for<'a, T>(
        &self,
        seen: &'a Seen,
        redundancy: Option<Redundancy>,
        work: impl FnOnce(&mut Targets, &'a [Group]) -> T,
    ) -> T {
        let groups = Arc::downgrade(&seen.groups);
        let mut all = self.targets.lock();
        all.retain(|known| known.groups.ptr_eq(&groups));
        let at = all.iter().position(|known| known.redundancy == redundancy).unwrap_or_else(|| {
            all.push(KnownTargets { groups, redundancy, targets: Targets::of(&seen.groups, redundancy) });
            all.len() - 1
        });
        work(&mut all[at].targets, &seen.groups)
    }

    /// Grows the disk files until `bytes` are free. Returns `false` if that is impossible, and does not grow
    /// them in vain.
    ///
    /// While all placement groups are temporarily unwritable, this waits.
    pub async fn make_free(&self, bytes: u64) -> bool {
        while self.space().free < bytes {
            let seen = self.seen();
            let mut has_grown = false;
            let grown = self.with_targets(&seen, Targets::grown_space);
            if self.for_any_path(self.placement.sharing().reservable(grown)).free >= bytes {
                for store in self.with_targets(&seen, Targets::written_disks) {
                    has_grown |= store.grow().await;
                }
            }
            let may_grow_later = !self.with_targets(&seen, Targets::can_be_written);
            if !(has_grown || may_grow_later && self.changed(&seen).await) {
                return false;
            }
        }
        true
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
#[cfg(test)]
mod tests;
mod threads;
