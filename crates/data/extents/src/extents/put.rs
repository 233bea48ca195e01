//! Stores an extent on all present slots of one placement group.
//!
//! # One round
//!
//! A round first tries a group drawn at random, weighted so that the disks fill evenly, and then all other
//! candidates in order. A put succeeds only if every present slot of the group has stored its fragment.
//! Groups that contain a disk which failed or was full earlier in the round are skipped. The round stops
//! early if the writer is fenced, or if many groups reject its epochs as stale.
//!
//! For an erasure-coded volume, the round tries the code's groups first and falls back to whole copies. It
//! does not fall back after a stale epoch, because a newer map may make the code work.
//!
//! If the groups of the extent's class are full, the round goes on to the volume's class and then to its cold class. A class that is
//! nearly full is tried last, which leaves its remaining space to the volumes that have no other.
//!
//! A narrow volume with one copy should not be split because its node restarts. While its home node is unavailable, rounds therefore
//! fail for [`HOME_PATIENCE`] before they use another node.
//!
//! A failed round tells the caller which disks failed and whether the failure is transient. The caller then
//! waits for new placement groups and starts another round.
//!
//! # Partial writes
//!
//! A failed put can leave fragments on some disks. No metadata refers to them, so garbage collection removes
//! them. If a disk was full, they are deleted at once, and the extent continues under a new ID. A late delete
//! of the old ID can then never remove a committed fragment.

use std::time::Duration;

use checksum::{block_crcs, content_crc};
use device::{IoBuf, IoError};
use futures_util::future::join_all;
use namespace::ExtentRow;
use random::Random;
use store::{DiskId, Put, PutError};
use types::{BLOCK, DeviceClass, ExtentId, FragmentKind, Redundancy};

use super::{Extents, InFlight, SealError, Seen};
use crate::placement::{Group, Slot};
use crate::rule::{Room, Rule};
use crate::targets::Targets;

/// After this many placement groups have rejected a put for a stale epoch, the map is too old to try the
/// others.
const STALE_MAX: usize = 8;

/// How long writes wait for the home node of a narrow volume with one copy.
const HOME_PATIENCE: Duration = Duration::from_secs(60);

/// An extent that is being stored.
pub(super) struct Sealing<'a> {
    pub(super) row: ExtentRow,
    pub(super) copy: Fragment,
    /// The extent's shards and their erasure code, cached after the first attempt on a group with that code.
    pub(super) shards: Option<(Redundancy, Vec<Fragment>)>,
    pub(super) in_flight: InFlight<'a>,
}

/// The bytes of a fragment, and the checksums of their blocks.
pub(super) type Fragment = (IoBuf, Vec<u32>);

impl Sealing<'_> {
    /// Computes the extent's shards for an erasure code, unless they are already cached.
    async fn encode(&mut self, code: Redundancy) {
        if self.shards.as_ref().is_some_and(|(known, _)| *known == code) {
            return;
        }
        let (copy, len) = (self.copy.clone(), self.row.stored_len as usize);
        let shards = self.in_flight.extents.compute(len, move || shards_of(&copy, len, code)).await;
        self.shards = Some((code, shards));
    }
}

/// Erasure-codes `len` stored bytes into shards. Full data shards reuse the block checksums of the whole
/// extent.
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
    /// Whether the failure is transient, so that a retry after the placement groups change may succeed.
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
    /// The number of placement groups that rejected a put for a stale epoch.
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
        let code = seen.redundancy().map(|redundancy| redundancy.for_extent(sealing.row.stored_len));
        let code = code.filter(|redundancy| redundancy.is_coded());
        let mut is_stored = None;
        for class in self.classes_to_try(seen) {
            let copies = Rule { needs: seen.copies_on(class), likes: seen.wanted.rule.likes.clone() };
            is_stored = match code {
                Some(_) => self
                    .put_as(&copies.clone().with_redundancy(code), seen, sealing, &mut round)
                    .await
                    .filter(|is_stored| *is_stored || round.stale > 0),
                None => None,
            };
            if is_stored.is_none() {
                is_stored = self.put_as(&copies, seen, sealing, &mut round).await;
            }
            // Only a lack of space is a reason to use another class.
            if is_stored != Some(false) || round.error.is_some() {
                break;
            }
        }
        let passes = round.stale > 0 || !round.lost.is_empty();
        let (error, passes) = match is_stored {
            Some(true) => {
                // Report the failed disks even though the put succeeded. Otherwise every extent would try the
                // erasure code's failed disk first.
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

    /// The classes that may take an extent, in the order in which to try them. A write waits for an unavailable class, so a fallback
    /// that is unavailable comes last.
    fn classes_to_try(&self, seen: &Seen) -> Vec<Option<DeviceClass>> {
        let mut classes: Vec<_> = seen.classes().collect();
        classes.sort_by_cached_key(|class| {
            let space = self.with_targets(seen, &seen.copies_on(*class), Targets::raw_space);
            match space.total {
                0 if *class == seen.wanted.rule.needs.class => Room::Ample,
                0 => Room::Unavailable,
                _ => Room::of(space).max(Room::Crowded),
            }
        });
        classes
    }

    /// Tries a randomly drawn placement group that the rule favors, and then all others that it allows. Returns
    /// whether one stored the extent, or `None` if there are none to try now.
    async fn put_as(
        &self,
        rule: &Rule,
        seen: &Seen,
        sealing: &mut Sealing<'_>,
        round: &mut Round,
    ) -> Option<bool> {
        let (bytes, random) = (footprint(&sealing.row, rule.needs.redundancy), random_for(sealing.row.id));
        let drawn =
            self.with_targets(seen, &rule.needs, |targets, groups| targets.draw(groups, rule, bytes, random));
        let drawn = drawn.filter(|group| group.present().all(|(_, slot)| !round.lost.contains(&slot.disk)));
        if let Some(group) = drawn
            && self.put_unless_waiting(group, rule, seen, sealing, round).await?
        {
            return Some(true);
        }
        let candidates =
            self.with_targets(seen, &rule.needs, |targets, groups| targets.candidates(groups, rule));
        if candidates.is_empty() {
            return None;
        }
        for group in candidates {
            let is_bad = |slot: &Slot| round.lost.contains(&slot.disk) || round.full.contains(&slot.disk);
            let is_tried = drawn.is_some_and(|drawn| drawn.id == group.id);
            if is_tried || round.is_hopeless() || group.present().any(|(_, slot)| is_bad(slot)) {
                continue;
            }
            if self.put_unless_waiting(group, rule, seen, sealing, round).await? {
                return Some(true);
            }
        }
        Some(false)
    }

    /// Like [`Extents::put_in`], but returns `None` if the extent should wait for its volume's home node instead.
    async fn put_unless_waiting(
        &self,
        group: &Group,
        rule: &Rule,
        seen: &Seen,
        sealing: &mut Sealing<'_>,
        round: &mut Round,
    ) -> Option<bool> {
        let Some(home) = rule.likes.near.as_ref().filter(|_| rule.keeps_to_one_node()) else {
            return Some(self.put_in(group, sealing, round).await);
        };
        let is_home = group.place.has_node(home);
        let is_local = rule.likes.writer.as_ref().is_some_and(|node| group.place.has_node(node));
        if !is_home && !is_local {
            let at_home =
                self.with_targets(seen, &rule.needs, |targets, groups| targets.on_node(groups, home));
            if self.awaits_home(&at_home, round) {
                return None;
            }
        }
        let is_stored = self.put_in(group, sealing, round).await;
        if is_home && is_stored {
            *self.home_missed.lock() = None;
        }
        Some(is_stored)
    }

    /// Whether a disk of the home node is unavailable, and writes have not waited long for it yet.
    fn awaits_home(&self, at_home: &[&Group], round: &Round) -> bool {
        let is_away = |group: &&Group| {
            group.held() == 0
                || round.stale > 0
                || group.slots.iter().any(|slot| round.lost.contains(&slot.disk))
        };
        let now = self.placement.now().filter(|_| at_home.iter().any(is_away));
        now.is_some_and(|now| now.saturating_sub(*self.home_missed.lock().get_or_insert(now)) < HOME_PATIENCE)
    }

    /// Writes the extent to one placement group, and returns whether every present slot stored it.
    ///
    /// Disks that look full are tried first, one at a time, so that the others do not store useless
    /// fragments. All puts are awaited, because a put in flight may still take effect.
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
        // Delete the partial fragments now, because they could use up the last space of a nearly full
        // cluster. Retry under a new ID, so that the old one is garbage no matter when the delete happens.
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

/// Returns a random number generator seeded from the extent ID, so that choices differ between writers and
/// extents but are deterministic in simulations.
fn random_for(extent: ExtentId) -> Random {
    let mix = |seed: u64, part: u64| Random::new(seed ^ part).draw();
    Random::new([extent.volume.0.into(), extent.session.0, extent.counter].into_iter().fold(0, mix))
}
