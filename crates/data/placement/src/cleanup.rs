//! Decides what happens to the fragments on a disk, for the sweep, the cleanup of strays and the search for lost data.
//!
//! - An *orphan* has no row and never will. It is deleted.
//! - A *stray* belongs to a live extent, but is not where the row says: its slot has moved, its extent was relocated, or a put
//!   or a move failed. It is deleted only after every copy at the row's location was read and found right. A copy that is
//!   missing there is made from the stray, which also brings back data that has moved since a restored backup was taken.
//!   Without space for that copy the stray is *homeless*, and the job `restore` gives its extent another group. So is a
//!   stray on a disk from before a rebuild, whose extent has lost its group and is not in the bucket. An extent that was
//!   committed after the removal of its group gets another one without that job. A stray with bad blocks is deleted once those
//!   copies have all its good ones, unless it has a bad sector that may yet yield a block which they lack.
//! - Everything else stays.
//!
//! The metadata service is always asked after the fragments were listed.

use std::collections::BTreeSet;
use std::sync::Arc;

use extents::{BadCopy, Group, Placement};
use futures_util::future::join_all;
use meta_client::{CallError, MetaService};
use namespace::{ExtentRow, Query, SlotState};
use store::{
    BucketError, DeleteError, DiskId, Fetch, FetchError, FragmentInfo, FragmentStore, ListError, PutError,
    ReadError, Recode, Source,
};
use types::{BLOCK, ExtentId, FragmentId, FragmentKind, GroupId, LayoutId};

use crate::copies;
use crate::damage::carry::{Carry, Spots, expected_of};
use crate::damage::is_damage;
use crate::driver::{Driver, DriverError};
use crate::extent_policy::ExtentPolicies;
use crate::stats::{PlacementStats, add};
use crate::sweep::ranges::Ranges;
use crate::view::above_reserve;

/// Fragments that are listed per step.
const LISTED: usize = 512;

/// Strays that are compared with their copies per step, and how many of them at once.
const COMPARED: usize = 32;
const AT_ONCE: usize = 8;

/// Why a step of a sweep failed. It can be retried.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SweepError {
    /// A store did not list its fragments.
    #[error("cannot list fragments")]
    List(#[from] ListError),
    /// A store did not delete fragments.
    #[error("cannot delete fragments")]
    Delete(#[from] DeleteError),
    /// A copy that was found could not be stored where it belongs.
    #[error("cannot write a recovered copy to disk {0}")]
    Put(DiskId, #[source] PutError),
    /// A copy that was found could not be read for now.
    #[error("cannot read a copy on disk {0}")]
    Read(DiskId),
    /// The metadata service did not answer.
    #[error(transparent)]
    Ask(#[from] CallError),
    /// The driver could not read or change its rows.
    #[error(transparent)]
    Driver(#[from] DriverError),
}

impl SweepError {
    /// The message of a job whose step has failed.
    pub(crate) fn as_obstacle(&self) -> String {
        match std::error::Error::source(self) {
            Some(cause) => format!("{self}: {cause}; retrying"),
            None => format!("{self}; retrying"),
        }
    }
}

/// Listed fragments, as the metadata service knows their extents. Those in neither list may still be committed, or are
/// left to reclaim.
pub(crate) struct Sorted {
    pub(crate) orphans: Vec<FragmentInfo>,
    pub(crate) live: Vec<(FragmentInfo, ExtentRow)>,
}

pub(crate) async fn sort(service: &dyn MetaService, listed: &[FragmentInfo]) -> Result<Sorted, SweepError> {
    let ids: BTreeSet<ExtentId> = listed.iter().map(|fragment| fragment.id.extent).collect();
    // Nearly all are alive, and it takes several lookups to prove that an extent is garbage.
    let rows = copies::live_rows(service, ids.iter().copied()).await?;
    let ids = ids.into_iter().filter(|id| !rows.contains_key(id)).collect();
    let garbage = service.read(Query::Garbage { ids }).await?.into_garbage().map_err(DriverError::from)?;
    let garbage: BTreeSet<ExtentId> = garbage.into_iter().collect();
    Ok(Sorted {
        orphans: listed.iter().filter(|fragment| garbage.contains(&fragment.id.extent)).copied().collect(),
        live: listed
            .iter()
            .filter_map(|fragment| Some((*fragment, *rows.get(&fragment.id.extent)?)))
            .collect(),
    })
}

/// Which fragments are looked at.
#[derive(Clone, Copy)]
pub(crate) enum Scope<'a> {
    /// All of them.
    All,
    /// Those of these extents, among at most so many that are listed.
    Within(&'a Ranges, usize),
    /// Only those of slots that the disk does not have. If there are none, the metadata service is not asked.
    OtherSlots,
    /// All of them, and every copy of an extent of these groups goes to the slots that are being filled.
    Gather(&'a BTreeSet<GroupId>),
}

/// Whether a stray fragment is still needed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Use {
    Redundant,
    Needed,
    /// The location in the extent's row lacks a copy, and has no room for it.
    Homeless,
}

/// The result of a step.
#[derive(Default)]
pub(crate) struct Examined {
    /// The cursor, or `None` at the end of the group.
    pub(crate) last: Option<FragmentId>,
    /// The number of fragments in scope up to the cursor, and the disk space of those that stay.
    pub(crate) count: usize,
    pub(crate) bytes: u64,
    /// Whether strays had to stay, or fragments were skipped, and their extents.
    pub(crate) has_left_some: bool,
    pub(crate) left: Vec<ExtentId>,
    /// The fragments that were not examined, because their metadata partition has no leader.
    pub(crate) skipped: usize,
    /// The strays whose extent lacks a copy at its recorded location, where there is no room for it.
    pub(crate) homeless: Vec<(FragmentId, ExtentRow)>,
}

/// The fragments of one group on one disk.
pub(crate) struct Cleanup<'a> {
    pub(crate) driver: &'a Driver,
    pub(crate) stats: &'a PlacementStats,
    pub(crate) disk: DiskId,
    pub(crate) group: GroupId,
    pub(crate) scope: Scope<'a>,
}

impl Driver {
    /// The index of the slot that a group is moving, and the disk that receives it.
    pub(crate) fn successor(&self, group: GroupId) -> Option<(usize, DiskId)> {
        let state = self.state();
        let successor = state.closed[state.closed.binary_search_by_key(&group, |(id, _)| *id).ok()?].1?;
        Some((usize::from(successor.index), DiskId(successor.disk)))
    }
}

/// The disk space that fragments take.
fn space_of(fragments: &[FragmentInfo]) -> u64 {
    fragments.iter().map(|fragment| BLOCK + u64::from(fragment.stored_len).next_multiple_of(BLOCK)).sum()
}

impl Cleanup<'_> {
    /// Deals with the next fragments. An interrupted step leaves nothing to undo.
    pub(crate) async fn step(&self, after: Option<FragmentId>) -> Result<Examined, SweepError> {
        let store = self.driver.presence().store(self.disk).filter(|store| !store.has_failed());
        let Some(store) = store else { return Ok(Examined::default()) };
        // Read the group before its successor. Setting a successor raises the epoch, which then makes the deletion fail
        // safely.
        let group = self.driver.group(self.group);
        let own_slot = self.own_slot(group.as_ref());
        let most = if let Scope::Within(_, most) = self.scope { most.min(LISTED) } else { LISTED };
        let mut listed = store.list(self.group, after, most).await?;
        let mut last = listed.last().map(|last| last.id);
        match self.scope {
            Scope::OtherSlots => listed.retain(|fragment| Some(fragment.id.index) != own_slot),
            Scope::Within(ranges, _) => listed.retain(|fragment| ranges.contains(fragment.id.extent)),
            Scope::All | Scope::Gather(_) => {}
        }
        if !matches!(self.scope, Scope::OtherSlots) {
            add(&self.stats.listed, listed.len() as u64);
        }
        let (mut count, mut bytes) = (listed.len(), space_of(&listed));
        // A search for lost data must see every fragment, so it waits for a partition without a leader.
        let is_skipped = |fragment: &mut FragmentInfo| {
            !matches!(self.scope, Scope::Gather(_))
                && !self.driver.service().is_reachable(fragment.id.extent.volume)
        };
        let mut left: Vec<_> = listed.extract_if(.., is_skipped).map(|fragment| fragment.id.extent).collect();
        let skipped = left.len();
        if listed.is_empty() {
            return Ok(Examined {
                last,
                count,
                bytes,
                has_left_some: skipped > 0,
                left,
                skipped,
                homeless: Vec::new(),
            });
        }
        // Read the open layout before the rows: no row can move to a layout that is already closed.
        let open = self.driver.open_layout().await?;
        let Sorted { mut orphans, mut live } = sort(self.driver.service(), &listed).await?;
        if let Some(group) = group.as_ref().filter(|group| self.gathers(group.id)) {
            let is_decided = |fragment: &&FragmentInfo| {
                orphans.contains(fragment) || live.iter().any(|(live, _)| live.id == fragment.id)
            };
            for fragment in listed.iter().filter(|fragment| !is_decided(fragment)) {
                self.gather_uncommitted(&store, group, fragment).await?;
            }
        }
        let is_home = |fragment: FragmentId, row: &ExtentRow| {
            copies::is_at(fragment, row) && Some(fragment.index) == own_slot
        };
        self.note_policies(
            group.as_ref(),
            live.iter().filter(|(fragment, row)| is_home(fragment.id, row)).map(|(_, row)| row),
        );
        live.retain(|(fragment, row)| !is_home(fragment.id, row) || self.gathers(row.group));
        // A search makes no pauses, so a shorter step would only look up the rest of the page again.
        if live.len() > COMPARED && !matches!(self.scope, Scope::Gather(_)) {
            live.truncate(COMPARED);
            last = live.last().map(|(fragment, _)| fragment.id);
            let rest = &listed[listed.partition_point(|fragment| Some(fragment.id) <= last)..];
            (count, bytes) = (count - rest.len(), bytes - space_of(rest));
        }
        let (mut replaced, mut homeless) = (Vec::new(), Vec::new());
        for some in live.chunks(AT_ONCE) {
            let compared =
                join_all(some.iter().map(|(fragment, row)| self.use_of(&store, fragment.id, row))).await;
            for ((fragment, row), compared) in some.iter().zip(compared) {
                match compared? {
                    Use::Needed => {}
                    _ if is_home(fragment.id, row) => {}
                    Use::Homeless => homeless.push((fragment.id, *row)),
                    Use::Redundant if copies::is_at(fragment.id, row) => replaced.push(*fragment),
                    Use::Redundant => {
                        orphans.extend(self.is_closed(fragment.id.layout, row, open).then_some(*fragment))
                    }
                }
            }
        }
        let needs_search = |(id, row): &(FragmentId, ExtentRow)| {
            id.layout > row.layout || self.driver.group(row.group).is_none()
        };
        if self.driver.state().restored == 0 {
            let is_late = |row: &ExtentRow| !row.is_offloaded() && self.driver.group(row.group).is_none();
            let late: Vec<_> = homeless.iter().filter(|(_, row)| is_late(row)).copied().collect();
            self.driver.hints().late_extents.extend(late);
        } else if !matches!(self.scope, Scope::Gather(_)) && homeless.iter().any(needs_search) {
            self.driver.hints().has_homeless = true;
        }
        let ids =
            |fragments: &[FragmentInfo]| fragments.iter().map(|fragment| fragment.id).collect::<Vec<_>>();
        if !orphans.is_empty() {
            store.delete(ids(&orphans)).await?;
        }
        if let Some(group) = group.filter(|_| !replaced.is_empty())
            && self.driver.delete_strays(self.disk, group.id, group.epoch, ids(&replaced)).await?
        {
            orphans.append(&mut replaced);
        }
        if !orphans.is_empty() {
            add(&self.stats.orphans, orphans.len() as u64);
            add(&self.stats.orphan_bytes, orphans.iter().map(|orphan| u64::from(orphan.stored_len)).sum());
            tracing::debug!(group = %self.group, disk = %self.disk, fragments = orphans.len(), "deleted unneeded fragments");
        }
        let strays =
            live.iter().filter(|(fragment, row)| !is_home(fragment.id, row) && !orphans.contains(fragment));
        let bytes = bytes.saturating_sub(space_of(&orphans));
        left.extend(strays.map(|(_, row)| row.id));
        Ok(Examined { last, count, bytes, has_left_some: !left.is_empty(), left, skipped, homeless })
    }

    /// The index of the slot that the disk has, or is the successor of.
    fn own_slot(&self, group: Option<&Group>) -> Option<u8> {
        let slot = group?.slots.iter().position(|slot| slot.disk == self.disk).map(|index| index as u8);
        slot.or_else(|| {
            self.driver
                .successor(self.group)
                .filter(|(_, disk)| *disk == self.disk)
                .map(|(index, _)| index as u8)
        })
    }

    fn gathers(&self, group: GroupId) -> bool {
        matches!(self.scope, Scope::Gather(groups) if groups.contains(&group))
    }

    /// Copies a fragment whose commit may still arrive to the slots that are being filled.
    async fn gather_uncommitted(
        &self,
        store: &Arc<dyn FragmentStore>,
        group: &Group,
        fragment: &FragmentInfo,
    ) -> Result<(), SweepError> {
        let filling = group.present().filter(|(_, slot)| slot.state == SlotState::Filling);
        let receivers: Vec<_> =
            filling.map(|(index, slot)| (index, slot.disk)).chain(self.driver.successor(group.id)).collect();
        for (index, disk) in receivers {
            let to = self.driver.presence().store(disk);
            let Some(to) = to.filter(|_| self.driver.presence().works(disk)) else { continue };
            let (from, stored_len) =
                (fragment.id, fragment.stored_len * u32::from(fragment.id.kind.needed()));
            let id = group.fragment(from.extent, from.layout, index);
            let recode = Recode { id, epoch: group.epoch, stored_len, content_crc: None, replaces: false };
            match self.recover(to, recode, (Arc::clone(store), from)).await {
                Err(FetchError::Put(PutError::NoSpace(_))) => {}
                Err(FetchError::Put(error)) => return Err(SweepError::Put(disk, error)),
                Err(FetchError::Read(ReadError::Io(device::IoError::Gone))) => {
                    return Err(SweepError::Read(self.disk));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Reports extents that break the policy of their volume: a mount was slow to notice a change or found no whole group of a
    /// code, or a slot was rebuilt on another class or node.
    fn note_policies<'a>(&self, group: Option<&Group>, rows: impl Iterator<Item = &'a ExtentRow>) {
        let (Some(group), mut policies) = (group, ExtentPolicies::new(self.driver)) else { return };
        for row in rows {
            if self.driver.has_wrong_redundancy(row, group.redundancy()) {
                self.driver.hints().wrong_redundancy.insert(row.id.volume);
            } else {
                policies.report(row, group);
            }
        }
    }

    /// Makes a fragment from `stray`, and from its siblings on any disk if it is a shard.
    async fn recover(
        &self,
        to: Arc<dyn FragmentStore>,
        recode: Recode,
        stray: Source,
    ) -> Result<(), FetchError> {
        let (Recode { id, epoch, stored_len, content_crc, replaces }, (store, from)) = (recode, stray);
        if from.kind == FragmentKind::Data {
            return match id.kind {
                FragmentKind::Data => {
                    to.fetch(Fetch { id, epoch, from, stored_len, content_crc, replaces }, store).await
                }
                FragmentKind::Shard(_) => to.recode(recode, vec![(store, from)]).await,
            };
        }
        match Arc::clone(&to).recode(recode, copies::anywhere(self.driver, from).await).await {
            // The extent's other shards may be found later.
            Err(FetchError::Read(_)) if id == from => {
                let stored_len = id.kind.len_for(stored_len);
                to.fetch(Fetch { id, epoch, from, stored_len, content_crc: None, replaces }, store).await
            }
            recoded => recoded,
        }
    }

    /// Whether the extent's row can never again point to fragments of this layout.
    fn is_closed(&self, layout: LayoutId, row: &ExtentRow, open: LayoutId) -> bool {
        if layout > row.layout && layout >= open {
            // The fragment belongs to a move that is running, has failed, or happened after the restored backup was
            // taken.
            let unsettled = &mut self.driver.hints().unsettled_layout;
            *unsettled = Some(layout).max(*unsettled);
        }
        layout <= row.layout || layout < open || planted_bugs::is(planted_bugs::Bug::SweepOpenLayout)
    }

    /// Whether a disk should not be given a copy that is made from `stray`. Data that returns from a later layout leaves the
    /// reserve free, through which `recovery/rehome.rs` moves the rest.
    fn lacks_space(&self, disk: DiskId, stray: FragmentId, row: &ExtentRow) -> bool {
        let (now, presence) = (self.driver.elapsed(), self.driver.presence());
        presence.is_full(disk, now)
            || stray.layout > row.layout && above_reserve(presence.space(disk)) < row.stored_len.into()
    }

    /// The use of a fragment whose extent has no group: it has left for the bucket, a rebuild has dropped its group, or it was
    /// committed after the group's removal.
    async fn use_without_group(&self, fragment: FragmentId, row: &ExtentRow) -> Use {
        if !row.is_offloaded() {
            return Use::Homeless;
        }
        // An eviction has verified the blob. A rebuild has not, and after a restore the row may name a blob that was
        // deleted once the extent had returned to the disks.
        if fragment.layout <= row.layout && self.driver.group(fragment.group).is_some() {
            return Use::Redundant;
        }
        match self.driver.read_blob(row, 1).await {
            Ok(_) => Use::Redundant,
            Err(BucketError::Lost(_)) => Use::Homeless,
            Err(_) => Use::Needed,
        }
    }

    /// Restores the copies missing at the row's location from `fragment`, and returns whether `fragment` is still
    /// needed.
    async fn use_of(
        &self,
        store: &Arc<dyn FragmentStore>,
        fragment: FragmentId,
        row: &ExtentRow,
    ) -> Result<Use, SweepError> {
        let Some(home) = self.driver.group(row.group) else {
            return Ok(self.use_without_group(fragment, row).await);
        };
        let (is_whole, gathers) = (home.held() == home.slots.len(), self.gathers(home.id));
        // The old shard of a moved slot is of no use beside its copy, even if the extent is lost.
        if is_whole && home.redundancy().is_coded() && copies::is_at(fragment, row) && !gathers {
            let slot = home.slots.get(usize::from(fragment.index)).filter(|slot| slot.disk != self.disk);
            if let Some(new) = slot.and_then(|slot| slot.store.as_ref())
                && let (Ok(new), Ok(old)) = (new.check(fragment).await, store.check(fragment).await)
                && new == old
            {
                return Ok(Use::Redundant);
            }
        }
        let wanted = home.present().filter(|(_, slot)| slot.state == SlotState::In || gathers);
        let mut wanted: Vec<(usize, DiskId)> = wanted.map(|(index, slot)| (index, slot.disk)).collect();
        wanted.extend(self.driver.successor(home.id).filter(|_| gathers));
        let (mut has_all, mut is_damaged, mut is_homeless) = (is_whole, false, false);
        for &(index, disk) in &wanted {
            let to = self.driver.presence().store(disk).filter(|store| !store.has_failed());
            let Some(to) = to else {
                has_all = false;
                continue;
            };
            let id = home.fragment(row.id, row.layout, index);
            // Nothing is deleted unless the group is whole, so only then is it worth reading the copies.
            let is_there = match is_whole {
                true => to.check(id).await.is_ok_and(|copy| copies::is_of(&copy, &home, row)),
                false => to.have(vec![id]).await.ok().is_none_or(|there| there == [true]),
            };
            if is_there
                || !copies::live_rows(self.driver.service(), [row.id].into_iter()).await?.values().eq([row])
            {
                has_all &= is_there;
                continue;
            }
            if !gathers && self.lacks_space(disk, fragment, row) {
                (has_all, is_homeless) = (false, true);
                continue;
            }
            let (stored_len, content_crc) = (row.stored_len, Some(row.content_crc));
            let recode = Recode { id, epoch: home.epoch, stored_len, content_crc, replaces: true };
            match self.recover(to, recode, (Arc::clone(store), fragment)).await {
                Ok(()) => {
                    tracing::debug!(extent = %row.id, %disk, from = %self.disk, "restored a missing copy from a stray");
                    add(&self.stats.recovered_bytes, u64::from(stored_len));
                    self.driver.clear_finding((disk, id)).await?;
                    continue;
                }
                Err(FetchError::Put(error)) if self.driver.presence().works(disk) => {
                    if matches!(error, PutError::NoSpace(_)) {
                        self.driver.presence().set_full(disk, self.driver.elapsed());
                    }
                    if gathers {
                        return Err(SweepError::Put(disk, error));
                    }
                    (has_all, is_homeless) = (false, true);
                    continue;
                }
                Err(FetchError::Read(ReadError::Io(device::IoError::Gone)))
                    if matches!(self.scope, Scope::Gather(_)) =>
                {
                    return Err(SweepError::Read(self.disk));
                }
                Err(error) if is_damage(&error) => {
                    (has_all, is_damaged) = (false, true);
                    continue;
                }
                Err(_) => {}
            }
            has_all = false;
            // The disk is not at fault if the data has moved since a restored backup.
            if fragment.layout <= row.layout || !self.driver.is_restoring() {
                self.driver.bad_copy(BadCopy { row: *row, index, disk });
            }
        }
        if is_damaged && !is_homeless {
            has_all = self.carry_over((store, fragment), row, &home, &wanted).await? && is_whole;
        }
        Ok(match () {
            () if has_all => Use::Redundant,
            () if is_homeless => Use::Homeless,
            () => Use::Needed,
        })
    }

    /// Gives these slots of an extent's group the good blocks of a stray. Returns whether the stray is of no more use to them.
    async fn carry_over(
        &self,
        (store, stray): (&Arc<dyn FragmentStore>, FragmentId),
        row: &ExtentRow,
        home: &Group,
        slots: &[(usize, DiskId)],
    ) -> Result<bool, SweepError> {
        if planted_bugs::is(planted_bugs::Bug::DamagedStrayDeleted) {
            return Ok(true);
        }
        let Cleanup { driver, stats, disk, .. } = *self;
        let target = |&(index, disk): &(usize, DiskId)| {
            ((disk, home.fragment(row.id, row.layout, index)), driver.presence().store(disk))
        };
        let (targets, expected) = (slots.iter().map(target).collect(), expected_of(row));
        let sources = Spots::from([((disk, stray), Some(Arc::clone(store)))]);
        let mut carried =
            Carry { driver, stats, expected, targets, epoch: home.epoch, sources }.run().await?;
        match carried
            .refused
            .pop()
            .filter(|((disk, _), _)| self.gathers(home.id) && driver.presence().works(*disk))
        {
            Some(((disk, _), error)) => Err(SweepError::Put(disk, error)),
            None => Ok(carried.has_replaced((disk, stray), row.stored_len)),
        }
    }
}
