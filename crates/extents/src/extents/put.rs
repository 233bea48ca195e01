//! Stores an extent on all present slots of one placement group.

use device::{IoBuf, IoError};
use futures_util::future::join_all;
use namespace::ExtentRow;
use random::Random;
use store::{DiskId, Put, PutError};
use types::{BLOCK, ExtentId};

use super::{Extents, InFlight, SealError, Seen};
use crate::placement::{Group, Slot};
use crate::targets::Targets;

/// After this many groups have rejected their epoch, the map is too old to try the others.
const STALE_MAX: usize = 8;

/// An extent that is being stored.
pub(super) struct Sealing<'a> {
    pub(super) row: ExtentRow,
    pub(super) block_crcs: Vec<u32>,
    pub(super) stored: &'a IoBuf,
    pub(super) in_flight: InFlight<'a>,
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
    /// Puts the extent into a randomly drawn group, or else into the first candidate that takes it, and sets the row's group.
    pub(super) async fn put_in_a_group(
        &self,
        seen: &Seen,
        sealing: &mut Sealing<'_>,
    ) -> Result<(), Unsealed> {
        let mut round = Round::default();
        let (bytes, random) = (footprint(&sealing.row), random_for(sealing.row.id));
        let drawn = self.with_targets(seen, |targets, groups| targets.draw(groups, bytes, random));
        if let Some(group) = drawn
            && self.put_in(group, sealing, &mut round).await
        {
            return Ok(());
        }
        let candidates = self.with_targets(seen, Targets::candidates);
        if candidates.is_empty() {
            return Err(Unsealed { error: SealError::NoGroup, passes: true, lost: round.lost });
        }
        for group in candidates {
            let is_bad = |slot: &Slot| round.lost.contains(&slot.disk) || round.full.contains(&slot.disk);
            let is_tried = drawn.is_some_and(|drawn| drawn.id == group.id);
            if is_tried || round.is_hopeless() || group.present().any(|(_, slot)| is_bad(slot)) {
                continue;
            }
            if self.put_in(group, sealing, &mut round).await {
                return Ok(());
            }
        }
        let passes = round.stale > 0 || !round.lost.is_empty();
        let error = round.error.unwrap_or(SealError::NoSpace(sealing.row.stored_len));
        Err(Unsealed { error, passes, lost: round.lost })
    }

    /// Whether every present slot of the group has stored the extent.
    ///
    /// Slots that seem to be full are tried first, one at a time, so that the others store nothing in vain. All puts are awaited:
    /// one that is in flight may still take effect.
    async fn put_in(&self, group: &Group, sealing: &mut Sealing<'_>, round: &mut Round) -> bool {
        sealing.row.group = group.id;
        let bytes = footprint(&sealing.row);
        let (tight, roomy): (Vec<_>, Vec<_>) = group
            .present()
            .partition(|(_, slot)| slot.store.as_ref().is_some_and(|store| store.space().free < bytes));
        let (mut has_fragments, mut errors) = (false, Vec::new());
        for slots in tight.chunks(1).chain([roomy.as_slice()]) {
            let puts = slots.iter().map(|(index, slot)| put_copy(group, *index, slot, sealing));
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

/// Puts the copy of one slot.
async fn put_copy(group: &Group, index: usize, slot: &Slot, sealing: &Sealing<'_>) -> Result<(), PutError> {
    let row = &sealing.row;
    let put = Put {
        id: group.fragment(row.id, row.layout, index),
        epoch: group.epoch,
        stored_len: row.stored_len,
        block_crcs: sealing.block_crcs.clone(),
        content_crc: row.content_crc,
    };
    let store = slot.store.as_ref().ok_or(IoError::Gone)?;
    store.put_checksummed(put, vec![sealing.stored.clone()]).await.map(drop)
}

/// The most bytes that a copy takes on its disk: whole blocks, and one for its header.
fn footprint(row: &ExtentRow) -> u64 {
    u64::from(row.stored_len).next_multiple_of(BLOCK) + BLOCK
}

/// Numbers that differ from writer to writer and from extent to extent, and that a simulation can repeat.
fn random_for(extent: ExtentId) -> Random {
    let mix = |seed: u64, part: u64| Random::new(seed ^ part).draw();
    Random::new([extent.volume.0.into(), extent.session.0, extent.counter].into_iter().fold(0, mix))
}
