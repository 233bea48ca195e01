//! One session's extents: sealed, named, read.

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

/// The space of disks that are not known yet.
const UNKNOWN: Space = Space { total: 1 << 60, free: 1 << 60 };

/// Why plaintext was not sealed. Whatever arrived at a store is garbage, and no row may name it.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SealError {
    /// An extent holds 1 byte to 1 MiB.
    #[error("extent length {0} is out of range (1 byte to 1 MiB)")]
    Length(usize),
    /// No group has room for it.
    #[error("no placement group has space for an extent of {0} bytes")]
    NoSpace(u32),
    /// Too many disks are away: no group has as many slots as it must have to be written.
    #[error("no placement group has enough available disks to accept writes")]
    NoGroup,
    /// Nothing is stored in plaintext instead.
    #[error("the volume is encrypted, and the mount has no key")]
    NoKey,
    /// The session has used up its extent ids.
    #[error("the session has run out of extent IDs; remount the volume")]
    NoIds,
    /// No group could take it, and at least one for another reason than space.
    #[error("cannot write extent {extent} to any placement group; the last attempt was on group {group}")]
    Put {
        /// The extent, given up now.
        extent: ExtentId,
        /// The group that failed last.
        group: GroupId,
        /// Why.
        source: PutError,
    },
}

/// Why an extent was not read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReadExtentError {
    /// The range is not within the extent.
    #[error("range {from} to {to} is outside extent {extent}")]
    OutOfRange {
        /// Which extent.
        extent: ExtentId,
        /// First byte asked for.
        from: u32,
        /// One past the last.
        to: u32,
    },
    /// The group is not known here.
    #[error("extent {extent} is in unknown placement group {group}")]
    UnknownGroup {
        /// Which extent.
        extent: ExtentId,
        /// Which group.
        group: GroupId,
    },
    /// The row names a way of storing that this release does not know.
    #[error("extent {extent} uses codec {codec}, which this release does not support")]
    UnknownCodec {
        /// Which extent.
        extent: ExtentId,
        /// Its codec.
        codec: u32,
    },
    /// The extent is encrypted.
    #[error("extent {extent} is encrypted, and the mount has no key")]
    NoKey {
        /// Which extent.
        extent: ExtentId,
    },
    /// No slot holds the bytes that were written: rotten, of another length, of another content, or not there at all.
    #[error("extent {extent} is corrupt at stored byte {at}")]
    Damaged {
        /// Which extent.
        extent: ExtentId,
        /// Where its first bad byte lies at the latest, from the start of its stored bytes.
        at: u32,
        /// What the store said, if it was the store that saw it.
        source: Option<ReadError>,
    },
    /// No file refers to the extent any more. The file was changed after its map was read, so the map must be read again.
    #[error("extent {extent} was freed while it was being read")]
    Freed {
        /// Which extent.
        extent: ExtentId,
    },
    /// It is in the bucket, which does not serve it.
    #[error("cannot read extent {extent} from the bucket: {why}")]
    Bucket {
        /// Which extent.
        extent: ExtentId,
        /// Why.
        why: store::BucketError,
    },
    /// No slot could be read because of its disk.
    #[error("cannot read extent {extent}")]
    Io {
        /// Which extent.
        extent: ExtentId,
        /// Why.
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

/// One session's way to its volume's extents.
pub struct Extents {
    volume: VolumeId,
    session: SessionId,
    placement: Arc<dyn Placement>,
    options: watch::Sender<VolumeOptions>,
    key: OnceLock<VolumeKey>,
    counters: Mutex<Counters>,
    /// For each redundancy in use.
    targets: Mutex<Vec<KnownTargets>>,
    last: Mutex<LastSpace>,
    /// Extents whose fragments the placement driver is to delete once they are settled.
    discarded: Mutex<Vec<Discarded>>,
    /// Whether large extents are sealed on other threads.
    has_threads: bool,
}

/// The targets among one version of the groups, for one redundancy.
struct KnownTargets {
    groups: Weak<Vec<Group>>,
    redundancy: Option<Redundancy>,
    targets: Targets,
}

/// The groups and the redundancy at one moment. Without a redundancy, the widest groups of whole copies take the extents.
pub(crate) struct Seen {
    groups: Arc<Vec<Group>>,
    redundancy: Option<Redundancy>,
    /// What the path policy asks for.
    label: Option<Redundancy>,
}

impl Seen {
    /// The copies that every extent can fall back to.
    fn copies(&self) -> Option<Redundancy> {
        self.redundancy.map(Redundancy::as_copies)
    }
}

/// What the disks had when some could be written last.
struct LastSpace {
    now: Space,
    grown: Space,
}

impl Extents {
    /// For a session of `volume` that has used no extent counter from `first_counter` on (1 for a new session). `copies` are
    /// the volume's own, as the metadata service tells them; without, the widest groups take its extents.
    ///
    /// # Panics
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

    /// Takes the volume's options as its row has them now. They apply to new extents, and the redundancy also to those that wait for
    /// a group, and to [`Extents::space`].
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

    /// Whether file data may reach a disk only in extents.
    pub fn is_encrypted(&self) -> bool {
        self.options.borrow().is_encrypted()
    }

    /// Whether the volume's data leaves the disks for the bucket.
    pub fn offloads(&self) -> bool {
        self.options.borrow().tier.offloads()
    }

    /// Whether uploads to the bucket will make room on the disks.
    pub fn is_offloading(&self) -> bool {
        self.placement.is_offloading()
    }

    /// What the volume's options say about its path policies.
    pub fn paths(&self) -> PathSummary {
        self.options.borrow().paths.clone()
    }

    /// The redundancy that a file with this policy gets, unless the volume sets none.
    pub fn redundancy(&self, label: Option<Redundancy>) -> Option<Redundancy> {
        self.options.borrow().redundancy_for(label)
    }

    /// Whether a file with this policy is deduplicated.
    pub fn deduplicates(&self, policy: PathPolicy) -> bool {
        policy.dedupe.unwrap_or_else(|| self.options.borrow().dedupe)
    }

    /// The fingerprint of an extent's plaintext. Extents with different labels are never equal.
    pub fn fingerprint(&self, row: &ExtentRow, plaintext: &[u8]) -> [u8; 32] {
        self.fingerprint_as(row.codec.label(), plaintext)
    }

    /// The fingerprint that an extent with this label and this plaintext would have.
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

    /// A row names the extent now.
    pub fn committed(&self, id: ExtentId) {
        self.settle(id);
    }

    /// No row names the extent and none ever will: its commit was not sent, or it was refused.
    pub fn abandoned(&self, id: ExtentId) {
        self.settle(id);
    }

    /// The mark below which every counter of the session is committed or given up: what `Session::settle` takes.
    pub fn settled(&self) -> u64 {
        self.counters().settled()
    }

    /// How many extents are sealed or being sealed and neither committed nor given up.
    pub fn in_flight(&self) -> usize {
        self.counters().in_flight()
    }

    /// How much plaintext this process may reserve on the disks, in as many copies as are written now, header blocks not counted.
    /// An erasure code counts as its copies, because any write may have to fall back to those. In a cluster that is a share of the free space, and asking for it makes the process count as a writer.
    ///
    /// While no group can be written and that passes, it is what was there before: writes wait then, and are not refused.
    pub fn space(&self) -> Space {
        self.placement.note_write();
        self.for_any_path(
            self.placement.sharing().reservable(self.measured(Targets::space, |last| &mut last.now)),
        )
    }

    /// Scales free space down to the most copies that a path asks for.
    fn for_any_path(&self, space: Space) -> Space {
        let (options, copies) = (self.options.borrow(), |of: Redundancy| of.as_copies().width() as u64);
        let own = options.redundancy.map_or(1, copies);
        match options.paths.schemes.iter().copied().map(copies).max().filter(|most| *most > own) {
            Some(most) => Space { free: space.free / most * own, ..space },
            None => space,
        }
    }

    /// How much it can write over time, once the disks have grown as far as they may now. This asks their filesystems, so it is
    /// too slow for each write.
    pub fn grown_space(&self) -> Space {
        let (seen, copies) = (self.seen(), self.measured(Targets::grown_space, |last| &mut last.grown));
        let code = seen.redundancy.filter(|redundancy| redundancy.is_coded());
        let coded = code.map(|code| self.with_targets_for(&seen, Some(code), Targets::grown_space));
        self.placement
            .sharing()
            .usable(coded.filter(|coded| coded.free >= copies.free && coded.total > 0).unwrap_or(copies))
    }

    /// The part of [`Extents::space`] that stands for `bytes` of the disks.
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

    /// Whether disks that are away now may have room when they are back: then it waits until there is something new.
    pub(crate) async fn room_may_come(&self, seen: &Seen) -> bool {
        let may_take = |group: &Group| !group.is_closed() && takes(group, seen.copies());
        seen.groups.iter().any(|group| may_take(group) && !group.is_reachable()) && self.changed(seen).await
    }

    /// The groups and the redundancy as they are now.
    fn seen(&self) -> Seen {
        self.seen_for(None)
    }

    /// The same for a file whose policy asks for `label`.
    pub(crate) fn seen_for(&self, label: Option<Redundancy>) -> Seen {
        Seen { groups: self.placement.groups(), redundancy: self.redundancy(label), label }
    }

    /// As [`Placement::changed`]; a new redundancy is a change too.
    async fn changed(&self, seen: &Seen) -> bool {
        let mut options = self.options.subscribe();
        let other_redundancy =
            pin!(options.wait_for(|now| now.redundancy_for(seen.label) != seen.redundancy).map(drop));
        match select(other_redundancy, self.placement.changed(&seen.groups)).await {
            Either::Left(_) => true,
            Either::Right((has_changed, _)) => has_changed,
        }
    }

    /// Calls `work` with the targets for whole copies among the groups `seen`, which are kept for the next call.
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

    /// Has the disks grow until so many bytes are free; `false`, and then nothing grows in vain, if they cannot be.
    ///
    /// While no group can be written and that passes, it waits.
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

/// A counter that is given up unless its extent was sealed.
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
