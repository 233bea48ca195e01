//! Sweep: garbage collection of orphaned fragments, which no row names.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use extents::Placement;
use meta_client::{CallError, MetaService};
use namespace::{Answer, ExtentRow, Query};
use store::{DeleteError, FragmentInfo, ListError};
use types::{ExtentId, FragmentId};

use crate::figures::{Figures, add};

/// The most fragments that one step lists, checks and deletes.
const BATCH: usize = 512;

/// Why a step of a sweep failed. It can be retried.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SweepError {
    /// A store did not list its fragments.
    #[error("cannot list fragments")]
    List(#[from] ListError),
    /// A store did not delete fragments.
    #[error("cannot delete fragments")]
    Delete(#[from] DeleteError),
    /// The metadata service did not answer.
    #[error(transparent)]
    Ask(#[from] CallError),
    /// The type of the metadata service's answer is not that of the query.
    #[error("unexpected response from the metadata service")]
    Protocol,
}

/// Walks over all fragments of all groups, step by step, again and again.
///
/// A fragment is deleted if the metadata service, asked *after* it was listed, says that its extent has no row and its
/// session cannot commit one any more; or that its extent lives, in the same encoding, in another group: then it was left by
/// a put that failed before the extent was stored there. Everything else stays. An interrupted step leaves nothing to undo.
pub struct Sweep {
    placement: Arc<dyn Placement>,
    service: Arc<dyn MetaService>,
    figures: Arc<Figures>,
    /// The position: group, slot, and the last fragment that was checked.
    at: (usize, usize, Option<FragmentId>),
}

impl Sweep {
    /// A sweep over the groups of `placement` that begins at their first fragment.
    pub fn new(placement: Arc<dyn Placement>, service: Arc<dyn MetaService>, figures: Arc<Figures>) -> Sweep {
        Sweep { placement, service, figures, at: (0, 0, None) }
    }

    /// Checks the next fragments. `true` at the end of a round; the next step begins a new one.
    ///
    /// After an error the same fragments are checked again.
    pub async fn step(&mut self) -> Result<bool, SweepError> {
        let (group_at, slot_at, after) = self.at;
        let groups = self.placement.groups();
        let Some(group) = groups.get(group_at) else {
            self.at = (0, 0, None);
            add(&self.figures.sweeps, 1);
            return Ok(true);
        };
        let Some(slot) = group.slots.get(slot_at) else {
            self.at = (group_at + 1, 0, None);
            return Ok(false);
        };
        let Some(store) = slot.store.as_ref().filter(|_| slot.is_present()) else {
            self.at = (group_at, slot_at + 1, None);
            return Ok(false);
        };
        let listed = store.list(group.id, after, BATCH).await?;
        let Some(last) = listed.last() else {
            self.at = (group_at, slot_at + 1, None);
            return Ok(false);
        };
        let last = last.id;
        add(&self.figures.listed, listed.len() as u64);
        let orphans = orphans(self.service.as_ref(), &listed).await?;
        if !orphans.is_empty() {
            store.delete(orphans.iter().map(|orphan| orphan.id).collect()).await?;
            add(&self.figures.orphans, orphans.len() as u64);
            add(&self.figures.orphan_bytes, orphans.iter().map(|orphan| u64::from(orphan.stored_len)).sum());
            tracing::info!(group = %group.id, fragments = orphans.len(), "deleted orphaned fragments");
        }
        self.at = (group_at, slot_at, Some(last));
        Ok(false)
    }

    /// Runs to the end of the current round.
    pub async fn round(&mut self) -> Result<(), SweepError> {
        while !self.step().await? {}
        Ok(())
    }
}

/// Listed fragments, as the metadata service knows their extents. Those in neither list may still be named by a row.
pub(crate) struct Sorted {
    /// No row names them, or will.
    pub(crate) orphans: Vec<FragmentInfo>,
    /// Their extents live in their groups.
    pub(crate) named: Vec<(FragmentInfo, ExtentRow)>,
}

/// Which of the listed fragments are orphans, and can be deleted.
pub(crate) async fn orphans(
    service: &dyn MetaService,
    listed: &[FragmentInfo],
) -> Result<Vec<FragmentInfo>, SweepError> {
    Ok(sort(service, listed).await?.orphans)
}

pub(crate) async fn sort(service: &dyn MetaService, listed: &[FragmentInfo]) -> Result<Sorted, SweepError> {
    let ids: BTreeSet<ExtentId> = listed.iter().map(|fragment| fragment.id.extent).collect();
    let ids: Vec<ExtentId> = ids.into_iter().collect();
    let garbage: BTreeSet<ExtentId> = match service.read(Query::Garbage { ids: ids.clone() }).await? {
        Answer::Garbage(garbage) => garbage.into_iter().collect(),
        _ => return Err(SweepError::Protocol),
    };
    let named = ids.into_iter().filter(|id| !garbage.contains(id)).collect();
    let rows: HashMap<ExtentId, ExtentRow> = match service.read(Query::ExtentRows { ids: named }).await? {
        Answer::Extents(rows) => rows.into_iter().map(|row| (row.id, row)).collect(),
        _ => return Err(SweepError::Protocol),
    };
    let mut sorted = Sorted { orphans: Vec::new(), named: Vec::new() };
    for fragment in listed {
        let id = fragment.id;
        match rows.get(&id.extent).filter(|row| row.layout == id.layout) {
            Some(row) if row.group == id.group => sorted.named.push((*fragment, *row)),
            Some(_) => sorted.orphans.push(*fragment),
            None if garbage.contains(&id.extent) => sorted.orphans.push(*fragment),
            None => {}
        }
    }
    Ok(sorted)
}
