//! Compares the complete slots of a group with each other, to detect a disk that was rolled back to an older state.
//!
//! The audit compares the disks' indexes. A slot that lacks a fragment is marked Filling, so that status shows it and
//! the backfill repairs it. A fragment whose extent is not committed yet may belong to a write that is still in flight, so it
//! proves nothing: the audit makes the missing copies itself, and checks it again later. One whose extent is gone is deleted: its
//! disk has missed the deletion, and every later comparison would list it again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use device::IoError;
use extents::{BadCopy, Group, Placement};
use futures_util::future::join_all;
use namespace::{ExtentRow, SlotState};
use store::{DiskId, ExtentKey, FetchError, FragmentInfo, FragmentStore, PutError, ReadError};
use types::{ExtentId, FragmentId, GroupId};

use crate::cleanup::{self, Sorted, SweepError};
use crate::comparison::{self, Comparison};
use crate::copies;
use crate::damage::is_damage;
use crate::driver::Driver;

/// Fragments that are listed per slot and step.
const LISTED: usize = 4_096;

/// Groups that are compared at a time.
const AT_ONCE: usize = 16;

/// Uncommitted extents that get their missing copies per group and step.
const COMPLETED: usize = 32;

/// The most fragments that are checked until their commit. The oldest are left to the sweep and the scrub.
const UNCOMMITTED_MAX: usize = 4_096;

/// A complete slot on a working disk.
struct Member<'a> {
    index: usize,
    disk: DiskId,
    store: &'a Arc<dyn FragmentStore>,
}

/// The progress in one group.
#[derive(Clone, Default)]
struct Cursor {
    comparison: Comparison,
    /// One fragment of each uncommitted extent of the last page that may still lack copies. To list them again instead would never
    /// end while a writer is ahead of a slow disk.
    incomplete: Vec<FragmentInfo>,
}

/// Audits the groups that the driver asks for.
pub(crate) struct Audit {
    driver: Arc<Driver>,
    /// For each group in progress, the request that is being served and its progress.
    cursors: BTreeMap<GroupId, (u64, Cursor)>,
    /// The last group that failed. The next step begins after it.
    failed: GroupId,
    /// Fragments that some slots of their group lack, and whose extent may yet be committed.
    uncommitted: Vec<FragmentInfo>,
}

impl Audit {
    pub(crate) fn new(driver: Arc<Driver>) -> Audit {
        Audit { driver, cursors: BTreeMap::new(), failed: GroupId(0), uncommitted: Vec::new() }
    }

    /// Compares the next fragments of some groups. `true` if there is nothing to do.
    pub(crate) async fn step(&mut self) -> Result<bool, SweepError> {
        self.check_committed().await?;
        let due: Vec<(GroupId, u64)> = {
            let hints = self.driver.hints();
            let later = hints.unaudited.range(GroupId(self.failed.0.saturating_add(1))..);
            later
                .chain(hints.unaudited.range(..=self.failed))
                .take(AT_ONCE)
                .map(|(id, request)| (*id, *request))
                .collect()
        };
        let steps = due.iter().map(|(group, request)| {
            let cursor = self.cursors.get(group).filter(|(served, _)| served == request);
            advance(&self.driver, *group, cursor.map(|(_, cursor)| cursor.clone()).unwrap_or_default())
        });
        let outcomes = join_all(steps).await;
        let (mut failure, mut has_progressed) = (None, false);
        for ((group, request), outcome) in due.iter().zip(outcomes) {
            has_progressed |= outcome.is_ok();
            let outcome = outcome.map(|(cursor, mut uncommitted)| {
                uncommitted.retain(|fragment| !self.uncommitted.contains(fragment));
                self.uncommitted.append(&mut uncommitted);
                cursor
            });
            match outcome {
                Ok(Some(cursor)) => _ = self.cursors.insert(*group, (*request, cursor)),
                Ok(None) => {
                    self.cursors.remove(group);
                    let unaudited = &mut self.driver.hints().unaudited;
                    if unaudited.get(group) == Some(request) {
                        unaudited.remove(group);
                    }
                }
                Err(error) => (self.failed, failure) = (*group, Some(error)),
            }
        }
        failure.filter(|_| !has_progressed).map_or(Ok(due.is_empty()), Err)
    }

    /// Audits a group again if one of its uncommitted fragments has been committed, and a copy is still missing.
    async fn check_committed(&mut self) -> Result<(), SweepError> {
        if self.uncommitted.is_empty() {
            return Ok(());
        }
        let Sorted { orphans: mut decided, live } =
            cleanup::sort(self.driver.service(), &self.uncommitted).await?;
        delete_orphans(&self.driver, &decided).await;
        for (fragment, row) in live {
            if let Some(group) = self.driver.group(row.group).filter(|_| copies::is_at(fragment.id, &row))
                && lacking(&self.driver, &group, &members(&self.driver, &group), &row).await != Ok(None)
            {
                self.driver.hints().request_audit(group.id);
            }
            decided.push(fragment);
        }
        self.uncommitted.retain(|fragment| !decided.contains(fragment));
        self.uncommitted.drain(..self.uncommitted.len().saturating_sub(UNCOMMITTED_MAX));
        Ok(())
    }
}

/// The complete slots on working disks.
fn members<'a>(driver: &Driver, group: &'a Group) -> Vec<Member<'a>> {
    let complete =
        group.present().filter(|(_, slot)| slot.state == SlotState::In && driver.presence().works(slot.disk));
    complete
        .filter_map(|(index, slot)| Some(Member { index, disk: slot.disk, store: slot.store.as_ref()? }))
        .collect()
}

/// Takes one step in a group. Returns the progress, or `None` when the group is done, and the fragments of the uncommitted extents
/// that it has completed.
async fn advance(
    driver: &Driver,
    id: GroupId,
    mut cursor: Cursor,
) -> Result<(Option<Cursor>, Vec<FragmentInfo>), SweepError> {
    let Some(group) = driver.group(id) else { return Ok((None, Vec::new())) };
    let members = members(driver, &group);
    // A disk that returns requests another audit.
    if members.len() <= group.needed.into() {
        return Ok((None, Vec::new()));
    }
    if cursor.incomplete.is_empty() {
        match compare(driver, &group, &members, &mut cursor.comparison).await? {
            Some(incomplete) => cursor.incomplete = incomplete,
            None => return Ok((None, Vec::new())),
        }
    }
    let siblings = cursor.incomplete.split_off(cursor.incomplete.len().saturating_sub(COMPLETED));
    let uncommitted = complete(&group, &members, &siblings).await?;
    let is_done = cursor.comparison.is_done() && cursor.incomplete.is_empty();
    Ok(((!is_done).then_some(cursor), uncommitted))
}

/// Compares the next page of a group. Returns one fragment of each uncommitted extent that some slots lack, or `None` if a slot
/// lacks a committed one and is now being filled again.
async fn compare(
    driver: &Driver,
    group: &Group,
    members: &[Member<'_>],
    comparison: &mut Comparison,
) -> Result<Option<Vec<FragmentInfo>>, SweepError> {
    let id = group.id;
    let slots: Vec<_> =
        members.iter().map(|member| comparison::Member::new(group, member.index, &**member.store)).collect();
    let page = comparison.next(&slots, slots.len(), LISTED).await?;
    comparison.advance(page.end);
    let mut counts: BTreeMap<ExtentKey, usize> = BTreeMap::new();
    page.lists
        .iter()
        .flatten()
        .for_each(|fragment| *counts.entry(ExtentKey::of(&fragment.id)).or_default() += 1);
    let mut uneven = page.lists.concat();
    uneven.retain(|fragment| counts[&ExtentKey::of(&fragment.id)] < members.len());
    if uneven.is_empty() {
        return Ok(Some(uneven));
    }
    let Sorted { orphans, live } = cleanup::sort(driver.service(), &uneven).await?;
    let rows: BTreeMap<ExtentId, ExtentRow> = live.into_iter().map(|(_, row)| (row.id, row)).collect();
    for row in rows.values().filter(|row| row.group == id) {
        if let Some(disk) = lacking(driver, group, members, row).await? {
            tracing::error!(group = %id, %disk, extent = %row.id, "a disk lacks data that it has acknowledged; it may have been restored from an older image");
            driver.refill(id, group.epoch, disk).await?;
            driver.hints().request_audit(id);
            return Ok(None);
        }
    }
    delete_orphans(driver, &orphans).await;
    let gone: BTreeSet<ExtentId> = orphans.iter().map(|orphan| orphan.id.extent).collect();
    uneven.retain(|fragment| !rows.contains_key(&fragment.id.extent) && !gone.contains(&fragment.id.extent));
    uneven.sort_by_key(|fragment| ExtentKey::of(&fragment.id));
    uneven.dedup_by_key(|fragment| ExtentKey::of(&fragment.id));
    Ok(Some(uneven))
}

/// Makes the missing copies or shards of the uncommitted extents of `siblings`, and returns their fragments in all members. A writer
/// may have been told that all are stored, and a drain that follows the audit must not take away the last one before the commit arrives.
async fn complete(
    group: &Group,
    members: &[Member<'_>],
    siblings: &[FragmentInfo],
) -> Result<Vec<FragmentInfo>, SweepError> {
    let mut fragments = Vec::new();
    if siblings.is_empty() {
        return Ok(fragments);
    }
    let name = |sibling: &FragmentInfo, member: &Member<'_>| {
        group.fragment(sibling.id.extent, sibling.id.layout, member.index)
    };
    for member in members {
        let there = member.store.have(siblings.iter().map(|sibling| name(sibling, member)).collect()).await?;
        for (sibling, is_there) in siblings.iter().zip(there) {
            let id = name(sibling, member);
            fragments.push(FragmentInfo { id, ..*sibling });
            if is_there {
                continue;
            }
            let others = members.iter().filter(|other| other.index != member.index);
            let sources = others.map(|other| (Arc::clone(other.store), name(sibling, other))).collect();
            match Arc::clone(member.store).recode(copies::recode_of(id, group, sibling, None), sources).await
            {
                Ok(()) => {}
                Err(FetchError::Put(error @ (PutError::StaleEpoch { .. } | PutError::Io(IoError::Gone)))) => {
                    return Err(SweepError::Put(member.disk, error));
                }
                Err(FetchError::Read(ReadError::Io(IoError::Gone))) => {
                    return Err(SweepError::Read(member.disk));
                }
                // A failed write may leave too few shards, or lack a copy on a full disk. Waiting for it could take as long as its
                // session lasts.
                Err(error) => {
                    tracing::debug!(%id, disk = %member.disk, %error, "cannot complete an uncommitted extent")
                }
            }
        }
    }
    Ok(fragments)
}

/// Deletes fragments of extents that are gone from the disks of their slots. What fails is left to the sweep, so that it does not
/// hold up the comparison.
async fn delete_orphans(driver: &Driver, orphans: &[FragmentInfo]) {
    let mut by_disk: BTreeMap<DiskId, Vec<FragmentId>> = BTreeMap::new();
    for id in orphans.iter().map(|orphan| orphan.id) {
        let Some(group) = driver.group(id.group) else { continue };
        let Some(slot) = group.slots.get(usize::from(id.index)) else { continue };
        by_disk.entry(slot.disk).or_default().push(id);
    }
    for (disk, ids) in by_disk {
        let store = driver.presence().store(disk);
        if let Some(store) = store
            && store.delete(ids.clone()).await.is_ok()
        {
            continue;
        }
        driver.note_undeleted(disk, ids.iter().map(|id| id.extent));
    }
}

/// A disk that lacks its copy of a committed extent, which the others can supply.
async fn lacking(
    driver: &Driver,
    group: &Group,
    members: &[Member<'_>],
    row: &ExtentRow,
) -> Result<Option<DiskId>, SweepError> {
    let name = |member: &Member<'_>| group.fragment(row.id, row.layout, member.index);
    let (mut lacking, mut others) = (None, Vec::new());
    // Ask the disks again after reading the row: the puts may have been in flight during the listing.
    for member in members {
        match member.store.have(vec![name(member)]).await? == [true] {
            true => others.push(member),
            false => lacking = lacking.or(Some(member)),
        }
    }
    // Read the row again too: the extent may have been deleted or relocated since.
    let Some(&Member { index, disk, .. }) = lacking else { return Ok(None) };
    if !copies::live_rows(driver.service(), [row.id].into_iter()).await?.values().eq([row]) {
        return Ok(None);
    }
    // Without a good source, the repair carries the good blocks over.
    let report_if_damaged = |error: FetchError| {
        if is_damage(&error) {
            driver.bad_copy(BadCopy { row: *row, index, disk });
        }
    };
    if group.redundancy().is_coded() {
        let sources = copies::sources_in(group, row.id, row.layout);
        return match store::assemble_in_background(&sources, row.stored_len, Some(row.content_crc)).await {
            Ok(_) => Ok(Some(disk)),
            Err(FetchError::Read(ReadError::Io(IoError::Gone))) => Err(SweepError::Read(disk)),
            Err(error) => {
                report_if_damaged(error);
                Ok(None)
            }
        };
    }
    for member in others {
        match member.store.check(name(member)).await {
            Ok(_) => return Ok(Some(disk)),
            // A disk that does not respond proves nothing about its copy, so the audit is repeated.
            Err(ReadError::Io(IoError::Gone)) => return Err(SweepError::Read(member.disk)),
            Err(error) => report_if_damaged(FetchError::Read(error)),
        }
    }
    Ok(None)
}
