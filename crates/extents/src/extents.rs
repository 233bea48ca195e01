//! One session's extents: sealed, named, read.

use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use checksum::{block_crcs, content_crc};
use device::{IoBuf, IoError};
use futures_util::FutureExt;
use futures_util::future::{Either, select};
use namespace::ExtentRow;
use store::{PutError, ReadError, Space};
use tokio::sync::watch;
use types::{EXTENT_MAX, ExtentId, GroupId, LayoutId, SessionId, VolumeId};

use self::put::{Sealing, Unsealed};
pub use self::read::CurrentRow;
use crate::counters::Counters;
use crate::placement::{Discarded, Group, MetadataFeatures, Placement};
use crate::targets::Targets;

/// The codec of extents whose stored bytes are their plaintext.
const CODEC_PLAIN: u32 = 0;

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
    /// No slot could be read because of its disk.
    #[error("cannot read extent {extent}")]
    Io {
        /// Which extent.
        extent: ExtentId,
        /// Why.
        source: IoError,
    },
}

/// One session's way to its volume's extents.
pub struct Extents {
    volume: VolumeId,
    session: SessionId,
    placement: Arc<dyn Placement>,
    /// Slots of the groups that take its extents; `None`: the widest.
    copies: watch::Sender<Option<usize>>,
    counters: Mutex<Counters>,
    targets: Mutex<Option<KnownTargets>>,
    last: Mutex<LastSpace>,
    /// Extents whose fragments the placement driver is to delete once they are settled.
    discarded: Mutex<Vec<Discarded>>,
}

/// The targets among one version of the groups, for one number of copies.
struct KnownTargets {
    groups: Weak<Vec<Group>>,
    copies: Option<usize>,
    targets: Targets,
}

/// The groups and the number of copies at one moment.
pub(crate) struct Seen {
    groups: Arc<Vec<Group>>,
    copies: Option<usize>,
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
        let copies = watch::Sender::new(copies.map(usize::from));
        let last = Mutex::new(LastSpace { now: UNKNOWN, grown: UNKNOWN });
        let (targets, discarded) = (Mutex::default(), Mutex::default());
        Extents { volume, session, placement, copies, counters, targets, last, discarded }
    }

    /// Sets the volume's number of copies, as its row has it now. It applies to new extents, also to those that wait for a group,
    /// and to [`Extents::space`].
    pub fn set_copies(&self, copies: Option<u8>) {
        let copies = copies.map(usize::from);
        if self.copies.send_if_modified(|now| std::mem::replace(now, copies) != copies) {
            tracing::info!(volume = %self.volume, copies, "the volume's number of copies has changed");
        }
    }

    /// Makes `plaintext` an extent. On return it is durable on every present slot of one group, and a commit may name it.
    ///
    /// Where a slot fails another whole group takes the extent; if there is none, the slot's disk is given up first. While
    /// no group can take it and the placement says that this passes, it waits. The id is in flight until [`Extents::committed`] or [`Extents::abandoned`] is told of it. On an error, or if the
    /// future is dropped, it is given up: a fragment that was stored is garbage.
    pub async fn seal(&self, plaintext: &[u8]) -> Result<ExtentRow, SealError> {
        self.seal_buffer(&IoBuf::from_bytes(plaintext), plaintext.len()).await
    }

    /// As [`Extents::seal`], without a copy: all slots share `buffer`, which has `len` bytes of plaintext, padded with zeros to a
    /// whole block.
    pub(crate) async fn seal_buffer(&self, buffer: &IoBuf, len: usize) -> Result<ExtentRow, SealError> {
        if !(1..=EXTENT_MAX).contains(&(len as u64)) {
            return Err(SealError::Length(len));
        }
        let len = len as u32;
        let id = self.next_id().ok_or(SealError::NoIds)?;
        let in_flight = InFlight { extents: self, counter: id.counter };
        let block_crcs = block_crcs(buffer);
        let content_crc = content_crc(&block_crcs);
        let row = ExtentRow {
            id,
            group: GroupId(0),
            layout: LayoutId(0),
            codec: CODEC_PLAIN,
            plain_len: len,
            stored_len: len,
            content_crc,
        };
        let mut sealing = Sealing { row, block_crcs, stored: buffer, in_flight };
        loop {
            let seen = self.seen();
            let Err(Unsealed { error, passes, lost }) = self.put_in_a_group(&seen, &mut sealing).await else {
                std::mem::forget(sealing.in_flight);
                return Ok(sealing.row);
            };
            if !lost.is_empty() {
                self.placement.lost(lost).await;
            }
            let again = match passes {
                true => self.changed(&seen).await,
                false => !Arc::ptr_eq(&seen.groups, &self.placement.groups()) || seen.copies != self.copies(),
            };
            if !again {
                return Err(error);
            }
        }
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
    /// In a cluster that is a share of the free space, and asking for it makes the process count as a writer.
    ///
    /// While no group can be written and that passes, it is what was there before: writes wait then, and are not refused.
    pub fn space(&self) -> Space {
        self.placement.note_write();
        self.placement.sharing().reservable(self.measured(Targets::space, |last| &mut last.now))
    }

    /// How much it can write over time, once the disks have grown as far as they may now. This asks their filesystems, so it is
    /// too slow for each write.
    pub fn grown_space(&self) -> Space {
        self.placement.sharing().usable(self.measured(Targets::grown_space, |last| &mut last.grown))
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
            let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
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
        let may_take = |group: &Group| {
            !group.is_closed() && seen.copies.is_none_or(|copies| group.slots.len() == copies)
        };
        seen.groups.iter().any(|group| may_take(group) && !group.is_reachable()) && self.changed(seen).await
    }

    /// The groups and the number of copies as they are now.
    pub(crate) fn seen(&self) -> Seen {
        Seen { groups: self.placement.groups(), copies: self.copies() }
    }

    fn copies(&self) -> Option<usize> {
        *self.copies.borrow()
    }

    /// As [`Placement::changed`]; a new number of copies is a change too.
    async fn changed(&self, seen: &Seen) -> bool {
        let mut copies = self.copies.subscribe();
        let other_copies = pin!(copies.wait_for(|now| *now != seen.copies).map(drop));
        match select(other_copies, self.placement.changed(&seen.groups)).await {
            Either::Left(_) => true,
            Either::Right((has_changed, _)) => has_changed,
        }
    }

    /// Calls `work` with the targets among the groups `seen`, which are kept for the next call.
    fn with_targets<'a, T>(&self, seen: &'a Seen, work: impl FnOnce(&mut Targets, &'a [Group]) -> T) -> T {
        let (groups, copies) = (Arc::downgrade(&seen.groups), seen.copies);
        let mut known = self.targets.lock().unwrap_or_else(PoisonError::into_inner);
        known.take_if(|known| !known.groups.ptr_eq(&groups) || known.copies != copies);
        let known = known.get_or_insert_with(|| KnownTargets {
            groups,
            copies,
            targets: Targets::of(&seen.groups, copies),
        });
        work(&mut known.targets, &seen.groups)
    }

    /// Has the disks grow until so many bytes are free; `false`, and then nothing grows in vain, if they cannot be.
    ///
    /// While no group can be written and that passes, it waits.
    pub async fn make_free(&self, bytes: u64) -> bool {
        while self.space().free < bytes {
            let seen = self.seen();
            let mut has_grown = false;
            let grown = self.with_targets(&seen, Targets::grown_space);
            if self.placement.sharing().reservable(grown).free >= bytes {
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
        self.counters.lock().unwrap_or_else(PoisonError::into_inner)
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
#[cfg(test)]
mod tests;
