//! Whether an extent can be read, with how many copies, and whether data that no disk has may still return.

use std::collections::{BTreeMap, BTreeSet};

use extents::{BadCopy, Placement};
use namespace::{ExtentRow, SlotState};
use status::admin::{FileFault, JobState};
use status::text::listed;
use store::{BucketError, DiskId};
use types::{BlockSet, ExtentId, FragmentKind, Redundancy};

use crate::damage::coverage::{Coverage, may_restore};
use crate::driver::{Driver, DriverError};
use crate::records::{Goal, RESTORE, RESTORE_COMPLETE};
use crate::{Ownership, copies};

/// The reason why data that is in the bucket, or has moved there, may return.
pub(super) const BUCKET_UNKNOWN: &str =
    "the bucket is not configured, or has not been reconciled with the metadata yet";

/// The state of an extent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Health {
    /// The disks can serve it. `copies` is one more than the number of further losses that it survives.
    OnDisks {
        redundancy: Redundancy,
        copies: usize,
    },
    /// Only the bucket has the extent. `is_intended` is false if the disks should have it too.
    InBucket {
        is_intended: bool,
    },
    Faulty(FileFault),
    /// Only these blocks of its stored bytes cannot be read.
    Partly(FileFault, BlockSet),
}

impl Health {
    pub(super) fn fault(self) -> Option<FileFault> {
        match self {
            Health::Faulty(fault) | Health::Partly(fault, _) => Some(fault),
            _ => None,
        }
    }

    pub(super) fn lost_blocks(self) -> Option<BlockSet> {
        if let Health::Partly(_, blocks) = self { Some(blocks) } else { None }
    }

    /// Whether it can be read, but lacks a copy or a shard.
    pub(super) fn is_degraded(self) -> bool {
        match self {
            Health::OnDisks { redundancy, copies } => copies < redundancy.as_copies().width(),
            Health::InBucket { is_intended } => !is_intended,
            Health::Faulty(_) | Health::Partly(..) => false,
        }
    }
}

/// The fault of an extent that needs so many fragments, of which some were `found` and some may be on `silent` disks.
pub(super) fn verdict(needed: usize, found: usize, silent: usize, may_return: bool) -> Option<FileFault> {
    match (found >= needed, found + silent >= needed) {
        (true, _) => None,
        (false, true) => Some(FileFault::Unavailable),
        (false, false) if may_return => Some(FileFault::Missing),
        (false, false) => Some(FileFault::Lost),
    }
}

/// The reason why data may return from these disks.
pub(super) fn away(disks: &[DiskId]) -> Option<String> {
    let what = if disks.len() == 1 { "this disk is" } else { "these disks are" };
    (!disks.is_empty()).then(|| format!("{what} unavailable and could not be searched: {}", listed(disks)))
}

/// The reason why data may return from a disk that fails to read it.
pub(super) fn read_errors(disk: &str) -> String {
    format!(
        "{disk} returns read errors, which may pass; if they last, replace the files that need those sectors"
    )
}

/// Whether the search after a restore has yet to start, is running, was stopped, or has to run again.
pub(crate) fn is_search_unfinished(driver: &Driver) -> bool {
    let restored = driver.state().restored;
    if restored == 0 {
        return false;
    }
    let last =
        driver.records().jobs.values().rfind(|job| job.goal == Goal::Restore).map(|job| job.report.state);
    let is_open = match last {
        None | Some(JobState::Done) => false,
        Some(state) => state.is_active() || driver.record(RESTORE_COMPLETE) != Some(restored),
    };
    is_open || driver.record(RESTORE) != Some(restored) || driver.hints().has_homeless
}

/// Asks the disks of a running cluster for extents. It reads only their indexes, and knows bad blocks from the findings.
pub(super) struct Probe<'a> {
    pub(super) driver: &'a Driver,
    /// An unavailable disk that counts as retired.
    without: Option<DiskId>,
    /// The reasons why missing data may still be found. They are recorded before any disk is asked, so that a search
    /// ending meanwhile cannot make an earlier answer look like a loss.
    pub(super) may_return: Vec<String>,
}

impl<'a> Probe<'a> {
    pub(super) fn new(driver: &'a Driver, without: Option<DiskId>) -> Probe<'a> {
        // The data of a disk that works is copied before it is retired.
        let without = without.filter(|disk| !driver.presence().works(*disk));
        let state = driver.state();
        let disks = state.disks.iter().filter(|row| !row.retired).map(|row| DiskId(row.disk));
        let absent: Vec<DiskId> =
            disks.filter(|disk| Some(*disk) != without && !driver.presence().works(*disk)).collect();
        let has_unclean = driver.presence().has_unclean();
        let is_searching = has_unclean || driver.hints().is_searching_disk;
        let is_bucket_unknown = {
            let offload = driver.offload();
            state.restored != 0
                && offload.is_configured
                && !matches!(offload.ownership, Ownership::Owned | Ownership::ReadOnly)
        };
        let reasons = [
            is_search_unfinished(driver)
                .then(|| format!("the job `restore` has not finished; {}", driver.search_advice())),
            away(&absent),
            is_searching.then(|| "a disk that has just arrived is still being searched".to_owned()),
            is_bucket_unknown.then(|| BUCKET_UNKNOWN.to_owned()),
            driver
                .is_drill()
                .then(|| "this is a drill; the disks of the real installation may have the data".to_owned()),
        ];
        Probe { driver, without, may_return: reasons.into_iter().flatten().collect() }
    }

    /// Why the data that was found missing may return.
    pub(super) fn reasons(&self) -> Vec<String> {
        let failing: BTreeSet<DiskId> = {
            let records = self.driver.records();
            let all = records.findings.extents.values().flatten();
            all.filter(|(_, finding)| !finding.flaws().unreadable.is_empty())
                .map(|(spot, _)| spot.0)
                .collect()
        };
        let unread = self.driver.with_unread_headers().into_iter().map(|disk| {
            format!(
                "disk {disk} met read errors while its index was rebuilt; restart its agent to try again, and if the errors \
                 last, replace the files"
            )
        });
        let retired =
            self.has_retired_disks().then(|| "it is being copied if a retired disk has it".to_owned());
        let errors = failing.iter().map(|disk| read_errors(&format!("disk {disk}")));
        let reasons =
            Vec::from_iter(self.may_return.iter().cloned().chain(errors).chain(unread).chain(retired));
        // Without any other reason, only an extent in the bucket counts as missing.
        if reasons.is_empty() { vec![BUCKET_UNKNOWN.to_owned()] } else { reasons }
    }

    /// The health of those extents that are still alive.
    pub(super) async fn health(
        &self,
        rows: Vec<ExtentRow>,
    ) -> Result<BTreeMap<ExtentId, Health>, DriverError> {
        let (placeholders, rows): (Vec<_>, Vec<_>) =
            rows.into_iter().partition(|row| row.codec.is_placeholder());
        let mut health = self.health_of_data(rows).await?;
        health.extend(placeholders.iter().map(|row| (row.id, Health::Faulty(FileFault::Lost))));
        Ok(health)
    }

    async fn health_of_data(&self, rows: Vec<ExtentRow>) -> Result<BTreeMap<ExtentId, Health>, DriverError> {
        let mut health = self.on_disks(rows).await;
        // An extent may have been deleted or moved since its row was read.
        let is_doubtful = |health: &Health| health.fault().is_some() || health.is_degraded();
        let doubtful: Vec<ExtentId> =
            health.iter().filter(|(_, health)| is_doubtful(health)).map(|(id, _)| *id).collect();
        if doubtful.is_empty() {
            return Ok(health);
        }
        health.retain(|_, health| !is_doubtful(health));
        let rows = copies::live_rows(self.driver.service(), doubtful.into_iter()).await?;
        for (id, again) in self.on_disks(rows.values().copied().collect()).await {
            let again = match again {
                Health::Faulty(fault) if rows[&id].blob.is_some() => self.in_bucket(&rows[&id], fault).await,
                Health::Partly(fault, blocks) if rows[&id].blob.is_some() => {
                    let in_bucket = self.in_bucket(&rows[&id], fault).await;
                    in_bucket.fault().map_or(in_bucket, |fault| Health::Partly(fault, blocks))
                }
                Health::Faulty(FileFault::Lost) if self.takes_from_retired_disk(&rows[&id]).await => {
                    Health::Faulty(FileFault::Missing)
                }
                again => again,
            };
            health.insert(id, again);
        }
        Ok(health)
    }

    fn has_retired_disks(&self) -> bool {
        self.driver.stores().keys().any(|disk| !self.driver.is_in_use(*disk))
    }

    /// Requests the repair of an extent if a retired disk has it. Nothing else searches those for absent fragments.
    async fn takes_from_retired_disk(&self, row: &ExtentRow) -> bool {
        let driver = self.driver;
        let Some(group) = driver.group(row.group).filter(|_| self.has_retired_disks()) else { return false };
        let found = copies::locate(driver, group.fragment(row.id, row.layout, 0)).await;
        let is_there =
            found.len() >= group.needed.into() && found.iter().any(|(disk, _)| !driver.is_in_use(*disk));
        for (index, slot) in group.present().filter(|_| is_there) {
            driver.bad_copy(BadCopy { row: *row, index, disk: slot.disk });
        }
        is_there
    }

    async fn on_disks(&self, mut rows: Vec<ExtentRow>) -> BTreeMap<ExtentId, Health> {
        rows.sort_by_key(|row| (row.group, row.id));
        rows.dedup();
        let groups: Vec<&[ExtentRow]> = rows.chunk_by(|a, b| a.group == b.group).collect();
        let checked =
            futures_util::future::join_all(groups.into_iter().map(|rows| self.of_group(rows))).await;
        checked.into_iter().flatten().collect()
    }

    /// The health of extents of one group.
    async fn of_group(&self, rows: &[ExtentRow]) -> Vec<(ExtentId, Health)> {
        let may_return = !self.may_return.is_empty();
        let Some(group) = self.driver.group(rows[0].group) else {
            let health = |row: &ExtentRow| match row.is_offloaded() && !self.is_blob_suspect(row) {
                true => Health::InBucket { is_intended: true },
                false => Health::Faulty(if may_return { FileFault::Missing } else { FileFault::Lost }),
            };
            return rows.iter().map(|row| (row.id, health(row))).collect();
        };
        let kind = FragmentKind::needing(group.needed);
        let (mut found, mut silent) =
            (Vec::from_iter(rows.iter().map(|row| Coverage::new(kind, row.stored_len))), 0);
        for (index, slot) in group.present().filter(|(_, slot)| Some(slot.disk) != self.without) {
            let ids = rows.iter().map(|row| group.fragment(row.id, row.layout, index)).collect();
            let there = match slot.store.as_ref().filter(|store| !store.has_failed()) {
                Some(store) => store.have(ids).await.ok(),
                None => None,
            };
            match there {
                Some(there) => {
                    let records = self.driver.records();
                    for ((row, found), _) in
                        rows.iter().zip(&mut found).zip(there).filter(|(_, there)| *there)
                    {
                        let finding =
                            records.findings.get((slot.disk, group.fragment(row.id, row.layout, index)));
                        found.add(index, finding.map(|finding| finding.flaws().all()));
                    }
                }
                None => silent += usize::from(slot.state == SlotState::In),
            }
        }
        let needed = usize::from(group.needed);
        let may_be_unlisted = !self.driver.with_unread_headers().is_empty();
        let health = |row: &ExtentRow, found: Coverage| {
            let may_return = may_return
                || found.found() < needed && self.may_read_again(row, found.lost())
                || found.is_too_few() && may_be_unlisted;
            match verdict(needed, found.found(), silent, may_return) {
                Some(fault) if found.is_too_few() => Health::Faulty(fault),
                Some(fault) => Health::Partly(fault, found.lost()),
                None => {
                    Health::OnDisks { redundancy: group.redundancy(), copies: found.found() + 1 - needed }
                }
            }
        };
        rows.iter().zip(found).map(|(row, found)| (row.id, health(row, found))).collect()
    }

    /// Whether a disk that stays may have any of these blocks of an extent behind a read error.
    fn may_read_again(&self, row: &ExtentRow, lost: BlockSet) -> bool {
        let records = self.driver.records();
        records.findings.extents.get(&row.id).into_iter().flatten().any(|((disk, id), finding)| {
            Some(*disk) != self.without && may_restore(finding.flaws().unreadable, *id, row.stored_len, lost)
        })
    }

    fn is_blob_suspect(&self, row: &ExtentRow) -> bool {
        let offload = self.driver.offload();
        !offload.is_configured || row.blob.is_some_and(|blob| offload.damaged.contains(&blob.object))
    }

    /// The health of an uploaded extent that has this fault on the disks. The bucket is read only where it is known to have damage.
    async fn in_bucket(&self, row: &ExtentRow, on_disks: FileFault) -> Health {
        let is_absent = row.blob.is_some_and(|blob| self.driver.offload().absent.contains(&blob.object));
        let read = match is_absent {
            true => Some(BucketError::Lost("its blob does not exist".into())),
            false if self.is_blob_suspect(row) => self.driver.read_blob(row, 1).await.err(),
            false => None,
        };
        let is_right_bucket =
            matches!(self.driver.offload().ownership, Ownership::Owned | Ownership::ReadOnly);
        match read {
            None => Health::InBucket { is_intended: row.is_offloaded() },
            Some(BucketError::Unavailable(_) | BucketError::Full(_)) => {
                Health::Faulty(FileFault::Unavailable)
            }
            Some(BucketError::Lost(_)) if on_disks == FileFault::Lost && !is_right_bucket => {
                Health::Faulty(FileFault::Missing)
            }
            Some(BucketError::Lost(_)) => Health::Faulty(on_disks),
        }
    }
}
