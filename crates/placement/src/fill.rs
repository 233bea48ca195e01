//! Re-replication (rebuild): slots that lack copies are filled from slots that are complete.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use device::IoError;
use extents::{Group, Slot};
use futures_util::future::join_all;
use meta_client::MetaService;
use namespace::SlotState;
use store::{DiskId, Fetch, FetchError, FragmentInfo, FragmentStore, ListError, PutError, ReadError};
use types::{Epoch, FragmentId, GroupId};

use crate::driver::{Driver, DriverError};
use crate::figures::{Figures, add};
use crate::strays::copies_anywhere;
use crate::sweep::{self, SweepError};

/// Fragments that are compared per call.
const BATCH: usize = 512;

/// Bytes that one step copies; the last fragment may exceed it.
const STEP_BYTES: u64 = 4 << 20;

/// Fragments that are copied concurrently: group commit makes them durable with one flush.
const AT_ONCE: usize = 8;

/// Why a step failed. It can be retried; what was copied stays.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FillError {
    /// A store did not list its fragments.
    #[error("cannot list fragments")]
    List(#[from] ListError),
    /// A store of the group did not take its new epoch.
    #[error("cannot update the placement group's epoch on a disk")]
    Fence(#[from] IoError),
    /// The disk that is filled did not take a copy.
    #[error("cannot write a missing copy to disk {disk}")]
    Put {
        /// Which.
        disk: DiskId,
        /// Why.
        source: PutError,
    },
    /// The only disk that may have a good copy does not answer.
    #[error("disk {0} is not responding and may hold the only copies of some extents")]
    Away(DiskId),
    /// What was copied could not be compared with the rows.
    #[error(transparent)]
    Compare(#[from] SweepError),
    /// The groups could not be changed.
    #[error(transparent)]
    Driver(#[from] DriverError),
}

/// What a step did.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FillStep {
    /// There is nothing to fill, or no complete slot to copy from.
    Nothing,
    /// There is more to copy.
    More,
    /// A slot is complete now.
    Filled,
}

/// Re-replicates one slot after the other.
///
/// First every present store of the group is fenced with the new epoch: from then on every writer knows the slot and writes
/// to it too, so what it lacks is among what the others list now. The lists are compared from the beginning at each start,
/// also after a restart: that takes no I/O, so no cursor is stored that could be wrong. After a copy was written, its extent
/// is checked once more, and the copy deleted if the extent has died meanwhile.
pub struct Fill {
    driver: Arc<Driver>,
    service: Arc<dyn MetaService>,
    figures: Arc<Figures>,
    current: Option<Current>,
    /// The slot that was started last. The next one is behind it, so that one that cannot be filled does not block others.
    last: (GroupId, usize),
}

/// The slot that is being filled.
struct Current {
    group: GroupId,
    epoch: Epoch,
    index: usize,
    /// Which of the complete slots is listed now.
    source: usize,
    after: Option<FragmentId>,
}

impl Fill {
    /// Fills the slots that are in state Filling.
    pub fn new(driver: Arc<Driver>, service: Arc<dyn MetaService>, figures: Arc<Figures>) -> Fill {
        Fill { driver, service, figures, current: None, last: (GroupId(0), 0) }
    }

    /// Copies about 4 MiB.
    pub async fn step(&mut self) -> Result<FillStep, FillError> {
        let groups = self.driver.snapshot();
        let waiting = groups.iter().map(|group| filling(group).count() as u64).sum();
        self.figures.fill_slots.store(waiting, Ordering::Relaxed);
        let current = self.current.take().filter(|current| is_still(current, &groups));
        let mut current = match current {
            Some(current) => current,
            None => match self.begin(&groups).await? {
                Some(current) => current,
                None => return Ok(FillStep::Nothing),
            },
        };
        let Some(group) = groups.iter().find(|group| group.id == current.group) else {
            return Ok(FillStep::Nothing);
        };
        let Some((_, from)) = sources(group).nth(current.source) else {
            let disk = group.slots[current.index].disk;
            if self.driver.filled(group, disk).await? {
                tracing::info!(group = %group.id, %disk, "re-replication of a slot is complete");
                return Ok(FillStep::Filled);
            }
            return Ok(FillStep::More);
        };
        let (ended, after) = self.copy_some(group, &current, from).await?;
        current.after = after;
        if ended {
            (current.source, current.after) = (current.source + 1, None);
        }
        self.current = Some(current);
        Ok(FillStep::More)
    }

    /// Chooses the next slot, and fences its group.
    async fn begin(&mut self, groups: &[Group]) -> Result<Option<Current>, FillError> {
        let ready = |group: &&Group| group.is_reachable() && sources(group).next().is_some();
        let slots =
            groups.iter().filter(ready).flat_map(|group| filling(group).map(move |slot| (group, slot)));
        let slots: Vec<(&Group, (usize, &Slot))> = slots.collect();
        let next = slots.iter().find(|(group, (index, _))| (group.id, *index) > self.last);
        let next = next.or(slots.first()).copied();
        let Some((group, (index, slot))) = next else { return Ok(None) };
        self.last = (group.id, index);
        for (_, present) in group.present() {
            if let Some(store) = &present.store {
                store.fence(group.id, group.epoch).await?;
            }
        }
        let current = Current { group: group.id, epoch: group.epoch, index, source: 0, after: None };
        let mut lacking = 0;
        if let (Some((_, from)), Some(to)) = (sources(group).next(), &slot.store) {
            let mut after = None;
            loop {
                let listed = list(from, group.id, after).await?;
                let Some(last) = listed.last() else { break };
                after = Some(last.id);
                let missing = missing(to.as_ref(), &listed, index).await?;
                lacking += missing.iter().map(|fragment| u64::from(fragment.stored_len)).sum::<u64>();
            }
        }
        self.figures.fill_done.store(0, Ordering::Relaxed);
        self.figures.fill_total.store(lacking, Ordering::Relaxed);
        tracing::info!(group = %group.id, disk = %slot.disk, bytes = lacking, "re-replication of a slot begins");
        Ok(Some(current))
    }

    /// Copies what the slot lacks of the next fragments of a source. Returns whether the source is done, and the fragment up
    /// to which the slot is complete.
    async fn copy_some(
        &self,
        group: &Group,
        current: &Current,
        from: &Slot,
    ) -> Result<(bool, Option<FragmentId>), FillError> {
        let slot = &group.slots[current.index];
        let Some(to) = &slot.store else { return Ok((false, current.after)) };
        let listed = list(from, group.id, current.after).await?;
        let Some(last) = listed.last() else { return Ok((true, None)) };
        let missing = missing(to.as_ref(), &listed, current.index).await?;
        let mut bytes = 0;
        let some = missing.iter().take_while(|fragment| {
            let is_begun = bytes < STEP_BYTES;
            bytes += u64::from(fragment.stored_len);
            is_begun
        });
        let some = &missing[..some.count()];
        // Without a rest the slot has everything that was listed.
        let rest = some.len() < missing.len();
        let after = some.last().filter(|_| rest).unwrap_or(last).id;
        for some in some.chunks(AT_ONCE) {
            let copies = some.iter().map(|fragment| self.copy(group, current.index, to, fragment));
            join_all(copies).await.into_iter().collect::<Result<(), _>>()?;
        }
        // Checked after the copies were written: those of extents that have died meanwhile are deleted again.
        let made = |fragment: &FragmentInfo| FragmentInfo {
            id: copy_of(group, fragment, current.index),
            ..*fragment
        };
        let made: Vec<FragmentInfo> = some.iter().map(made).collect();
        let orphans = sweep::orphans(self.service.as_ref(), &made).await?;
        if !orphans.is_empty() {
            let ids = orphans.into_iter().map(|orphan| orphan.id).collect();
            to.delete(ids).await.map_err(SweepError::from)?;
        }
        Ok((false, Some(after)))
    }

    /// Copies a fragment to the slot at `index`, from the first complete slot that can be read. If there is none, a disk that
    /// does not count for the group may still have a good copy.
    async fn copy(
        &self,
        group: &Group,
        index: usize,
        to: &Arc<dyn FragmentStore>,
        fragment: &FragmentInfo,
    ) -> Result<(), FillError> {
        let mut away = None;
        for (source, slot) in sources(group) {
            let Some(store) = &slot.store else { continue };
            let from = copy_of(group, fragment, source);
            match self.copy_from(group, index, to, fragment, (store, from)).await? {
                Ok(()) => return Ok(()),
                // It may have a good copy, and come back.
                Err(FetchError::Read(ReadError::Io(IoError::Gone))) => away = Some(slot.disk),
                Err(error) => {
                    tracing::warn!(id = %from, disk = %slot.disk, %error, "cannot read a copy");
                }
            }
        }
        let FragmentId { extent, layout, .. } = fragment.id;
        for (store, from) in copies_anywhere(&self.driver, group, extent, layout).await {
            if self.copy_from(group, index, to, fragment, (&store, from)).await?.is_ok() {
                return Ok(());
            }
        }
        if let Some(disk) = away {
            return Err(FillError::Away(disk));
        }
        add(&self.figures.unfillable, 1);
        tracing::error!(%extent, "cannot re-replicate the extent: no copy is readable");
        Ok(())
    }

    /// Copies a fragment from another store. The inner error: that one does not give it.
    async fn copy_from(
        &self,
        group: &Group,
        index: usize,
        to: &Arc<dyn FragmentStore>,
        fragment: &FragmentInfo,
        (store, from): (&Arc<dyn FragmentStore>, FragmentId),
    ) -> Result<Result<(), FetchError>, FillError> {
        let (id, stored_len) = (copy_of(group, fragment, index), fragment.stored_len);
        let fetch = Fetch { id, epoch: group.epoch, from, stored_len, content_crc: None, replaces: false };
        let fetched = Arc::clone(to).fetch(fetch, Arc::clone(store)).await;
        match fetched {
            Ok(()) => {
                add(&self.figures.filled_fragments, 1);
                add(&self.figures.filled_bytes, u64::from(stored_len));
                add(&self.figures.fill_done, u64::from(stored_len));
            }
            Err(FetchError::Put(source)) => {
                return Err(FillError::Put { disk: group.slots[index].disk, source });
            }
            Err(_) => {}
        }
        Ok(fetched)
    }
}

/// The name of a fragment's copy in another slot.
fn copy_of(group: &Group, fragment: &FragmentInfo, index: usize) -> FragmentId {
    group.fragment(fragment.id.extent, fragment.id.layout, index)
}

fn filling(group: &Group) -> impl Iterator<Item = (usize, &Slot)> {
    group.present().filter(|(_, slot)| slot.state == SlotState::Filling)
}

/// The complete slots that can be reached.
fn sources(group: &Group) -> impl Iterator<Item = (usize, &Slot)> {
    group.present().filter(|(_, slot)| slot.state == SlotState::In && slot.store.is_some())
}

fn is_still(current: &Current, groups: &[Group]) -> bool {
    let same = |group: &&Group| group.id == current.group && group.epoch == current.epoch;
    groups
        .iter()
        .find(same)
        .is_some_and(|group| group.is_reachable() && group.slots[current.index].state == SlotState::Filling)
}

async fn list(
    from: &Slot,
    group: GroupId,
    after: Option<FragmentId>,
) -> Result<Vec<FragmentInfo>, ListError> {
    match &from.store {
        Some(store) => store.list(group, after, BATCH).await,
        None => Err(IoError::Gone.into()),
    }
}

/// Which of the fragments of another slot the slot at `index` lacks.
async fn missing(
    to: &dyn FragmentStore,
    listed: &[FragmentInfo],
    index: usize,
) -> Result<Vec<FragmentInfo>, ListError> {
    let index = u8::try_from(index).expect("a group has at most 256 slots");
    let ids = listed.iter().map(|fragment| FragmentId { index, ..fragment.id }).collect();
    let there = to.have(ids).await?;
    Ok(listed.iter().zip(there).filter(|(_, there)| !there).map(|(fragment, _)| *fragment).collect())
}
