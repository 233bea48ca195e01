//! Stores an extent on all present slots of one placement group.

use checksum::{block_crcs, content_crc};
use device::{IoBuf, IoError};
use futures_util::future::join_all;
use namespace::ExtentRow;
use random::Random;
use store::{DiskId, Put, PutError};
use types::{BLOCK, ExtentId, FragmentKind, Redundancy};

use super::{Extents, InFlight, SealError, Seen};
use crate::placement::{Group, Slot};
use crate::targets::Targets;

/// After this many groups have rejected their epoch, the map is too old to try the others.
const STALE_MAX: usize = 8;

/// An extent that is being stored.
pub(super) struct Sealing<'a> {
    pub(super) row: ExtentRow,
    pub(super) copy: Fragment,
    /// Once a group with this erasure code was tried.
    pub(super) shards: Option<(Redundancy, Vec<Fragment>)>,
    pub(super) in_flight: InFlight<'a>,
}

/// The bytes of a fragment, and the checksums of their blocks.
pub(super) type Fragment = (IoBuf, Vec<u32>);

impl Sealing<'_> {
    /// Computes the shards of a code, unless they are known.
    async fn encode(&mut self, code: Redundancy) {
        if self.shards.as_ref().is_some_and(|(known, _)| *known == code) {
            return;
        }
        let (copy, len) = (self.copy.clone(), self.row.stored_len as usize);
        let shards = self.in_flight.extents.compute(len, move || shards_of(&copy, len, code)).await;
        self.shards = Some((code, shards));
    }
}

/// The shards of `len` stored bytes. Whole data shards reuse the checksums of the copy.
fn shards_of((stored, crcs): &Fragment, len: usize, code: Redundancy) -> Vec<Fragment> {
    let indexes: Vec<usize> = (0..code.width()).collect();
    let checksummed = |(index, shard): (usize, IoBuf)| {
        let blocks = shard.len() / BLOCK as usize;
        let known = crcs.chunks_exact(blocks).nth(index).map(<[u32]>::to_vec);
        let crcs = known.unwrap_or_else(|| block_crcs(&shard));
        (shard, crcs)
    };
    let shards = store::fragments_of(&stored[..len], FragmentKind::needing(code.needed() as u8), &indexes);
    shards.into_iter().enumerate().map(checksummed).collect()
}

/// Why one round over the groups did not store an extent.
pub(super) struct Unsealed {
    pub(super) error: SealError,
    /// Other groups, or the same ones later, may take it.
    pub(super) passes: bool,
    /// Disks that failed a put.
    pub(super) lost: Vec<DiskId>,
}

/// The failures of one round over the groups.
#[derive(Default)]
struct Round {
    /// The last failure that was not for lack of space.
    error: Option<SealError>,
    /// Disks that failed a put, and disks without space. Their other groups are skipped.
    lost: Vec<DiskId>,
    full: Vec<DiskId>,
    /// Groups that rejected their epoch.
    stale: usize,
}

impl Round {
    /// Whether the remaining groups would fail in the same way.
    fn is_hopeless(&self) -> bool {
        self.stale >= STALE_MAX || matches!(self.error, Some(SealError::Put { source: PutError::Denied, .. }))
    }
}

impl Extents {
    /// Puts the extent into a group, and sets the row's group. If no group of the volume's erasure code takes it, it is stored as copies,
    /// which a job encodes later.
    pub(super) async fn put_in_a_group(
        &self,
        seen: &Seen,
        sealing: &mut Sealing<'_>,
    ) -> Result<(), Unsealed> {
        let mut round = Round::default();
        let code = seen.redundancy.map(|redundancy| redundancy.for_extent(sealing.row.stored_len));
        let code = code.filter(|redundancy| redundancy.is_coded());
        let mut is_stored = match code {
            Some(code) => self
                .put_as(Some(code), seen, sealing, &mut round)
                .await
                .filter(|is_stored| *is_stored || round.stale > 0),
            None => None,
        };
        if is_stored.is_none() {
            is_stored = self.put_as(seen.copies(), seen, sealing, &mut round).await;
        }
        let passes = round.stale > 0 || !round.lost.is_empty();
        let (error, passes) = match is_stored {
            Some(true) => {
                // Otherwise each extent would try the code's failed disk first.
                if code.is_some() && !round.lost.is_empty() {
                    self.placement.lost(round.lost).await;
                }
                return Ok(());
            }
            Some(false) => (round.error.unwrap_or(SealError::NoSpace(sealing.row.stored_len)), passes),
            None => (SealError::NoGroup, true),
        };
        Err(Unsealed { error, passes, lost: round.lost })
    }

    /// Tries a randomly drawn group of this redundancy, and then all candidates. Returns whether one has stored the extent, or `None`
    /// if there is none.
    async fn put_as(
        &self,
        redundancy: Option<Redundancy>,
        seen: &Seen,
        sealing: &mut Sealing<'_>,
        round: &mut Round,
    ) -> Option<bool> {
        let (bytes, random) = (footprint(&sealing.row, redundancy), random_for(sealing.row.id));
        let drawn =
            self.with_targets_for(seen, redundancy, |targets, groups| targets.draw(groups, bytes, random));
        let drawn = drawn.filter(|group| group.present().all(|(_, slot)| !round.lost.contains(&slot.disk)));
        if let Some(group) = drawn
            && self.put_in(group, sealing, round).await
        {
            return Some(true);
        }
        let candidates = self.with_targets_for(seen, redundancy, Targets::candidates);
        if candidates.is_empty() {
            return None;
        }
        for group in candidates {
            let is_bad = |slot: &Slot| round.lost.contains(&slot.disk) || round.full.contains(&slot.disk);
            let is_tried = drawn.is_some_and(|drawn| drawn.id == group.id);
            if is_tried || round.is_hopeless() || group.present().any(|(_, slot)| is_bad(slot)) {
                continue;
            }
            if self.put_in(group, sealing, round).await {
                return Some(true);
            }
        }
        Some(false)
    }

    /// Whether every present slot of the group has stored the extent.
    ///
    /// Slots that seem to be full are tried first, one at a time, so that the others store nothing in vain. All puts are awaited:
    /// one that is in flight may still take effect.
    async fn put_in(&self, group: &Group, sealing: &mut Sealing<'_>, round: &mut Round) -> bool {
        sealing.row.group = group.id;
        if group.redundancy().is_coded() {
            sealing.encode(group.redundancy()).await;
        }
        let bytes = footprint(&sealing.row, Some(group.redundancy()));
        let (tight, roomy): (Vec<_>, Vec<_>) = group
            .present()
            .partition(|(_, slot)| slot.store.as_ref().is_some_and(|store| store.space().free < bytes));
        let (mut has_fragments, mut errors) = (false, Vec::new());
        for slots in tight.chunks(1).chain([roomy.as_slice()]) {
            let puts = slots.iter().map(|(index, slot)| put_fragment(group, *index, slot, sealing));
            for (put, (_, slot)) in join_all(puts).await.into_iter().zip(slots) {
                match put {
                    Ok(()) => has_fragments = true,
                    Err(error) => errors.push((slot.disk, error)),
                }
            }
            if !errors.is_empty() {
                break;
            }
        }
        let is_stored = errors.is_empty();
        let is_full = errors.iter().any(|(_, error)| matches!(error, PutError::NoSpace(_)));
        round.stale +=
            usize::from(errors.iter().any(|(_, error)| matches!(error, PutError::StaleEpoch { .. })));
        for (disk, source) in errors {
            match source {
                PutError::NoSpace(_) => {
                    round.full.push(disk);
                    continue;
                }
                PutError::Io(_) if !round.lost.contains(&disk) => round.lost.push(disk),
                _ => {}
            }
            round.error = Some(SealError::Put { extent: sealing.row.id, group: group.id, source });
        }
        // The fragments would take the last space of a nearly full cluster. The extent goes on under a new ID, so that the old one
        // is plain garbage, whenever it is deleted.
        if is_full
            && has_fragments
            && let Some(id) = self.next_id()
        {
            let old = sealing.row;
            let counter = std::mem::replace(&mut sealing.in_flight.counter, id.counter);
            let _old_in_flight = InFlight { extents: self, counter };
            sealing.row.id = id;
            self.delete_fragments(&old).await;
        }
        is_stored
    }
}

/// Puts the copy or the shard of one slot.
async fn put_fragment(
    group: &Group,
    index: usize,
    slot: &Slot,
    sealing: &Sealing<'_>,
) -> Result<(), PutError> {
    let (row, shards) =
        (&sealing.row, sealing.shards.as_ref().filter(|(code, _)| *code == group.redundancy()));
    let (bytes, block_crcs) = shards.map_or(&sealing.copy, |(_, shards)| &shards[index]);
    let put = Put {
        id: group.fragment(row.id, row.layout, index),
        epoch: group.epoch,
        stored_len: group.redundancy().fragment_len(row.stored_len),
        block_crcs: block_crcs.clone(),
        content_crc: content_crc(block_crcs),
    };
    let store = slot.store.as_ref().ok_or(IoError::Gone)?;
    store.put_checksummed(put, vec![bytes.clone()]).await.map(drop)
}

/// The most bytes that a fragment takes on its disk: whole blocks, and one for its header.
fn footprint(row: &ExtentRow, redundancy: Option<Redundancy>) -> u64 {
    let len = redundancy.map_or(row.stored_len, |redundancy| redundancy.fragment_len(row.stored_len));
    u64::from(len).next_multiple_of(BLOCK) + BLOCK
}

/// Numbers that differ from writer to writer and from extent to extent, and that a simulation can repeat.
fn random_for(extent: ExtentId) -> Random {
    let mix = |seed: u64, part: u64| Random::new(seed ^ part).draw();
    Random::new([extent.volume.0.into(), extent.session.0, extent.counter].into_iter().fold(0, mix))
}
