//! Takes extents out of a group, in the order in which one of its disks lists them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use namespace::ExtentRow;
use types::{FragmentId, GroupId};

use super::JobsStep;
use crate::cleanup::SweepError;
use crate::copies;
use crate::driver::Driver;
use crate::relocate::{Relocator, footprint};
use crate::view::{GroupView, View};

/// Fragments that are listed per step.
const LISTED: usize = 512;

/// How long a group is left alone after nothing could be taken out of it.
const EXHAUSTED_FOR: Duration = Duration::from_secs(20);

/// The cursors in the groups that are being emptied.
#[derive(Default)]
pub(super) struct Emptying {
    cursors: BTreeMap<GroupId, FragmentId>,
    /// The groups from which nothing could be moved, each with the time of the next attempt.
    exhausted: BTreeMap<GroupId, Duration>,
}

/// The result of a step.
#[derive(Clone, Copy)]
pub(super) struct Emptied {
    /// Stored bytes that were moved.
    pub(super) bytes: u64,
    /// Where the next step resumes, or `None` if nothing more can be moved for now.
    cursor: Option<FragmentId>,
}

impl Emptying {
    /// Relocates the next extents of `from` that take at most `limit` bytes on a disk.
    pub(super) async fn step(
        &self,
        driver: &Driver,
        relocator: &Relocator,
        view: &View,
        from: &GroupView,
        to: &GroupView,
        limit: u64,
    ) -> Result<Emptied, SweepError> {
        let Some(store) = view.sources(from).find_map(|disk| disk.store.as_ref()) else {
            return Ok(Emptied { bytes: 0, cursor: None });
        };
        let listed = store.list(from.id, self.cursors.get(&from.id).copied(), LISTED).await?;
        let mut rows =
            copies::live_rows(driver.service(), listed.iter().map(|fragment| fragment.id.extent)).await?;
        let (mut chosen, mut left, mut cursor) = (Vec::<ExtentRow>::new(), limit, None);
        for fragment in &listed {
            if let Some(row) =
                rows.get(&fragment.id.extent).filter(|row| copies::is_at(fragment.id, row)).copied()
            {
                let bytes = footprint(&row, to.redundancy());
                if bytes <= left {
                    left -= bytes;
                    chosen.extend(rows.remove(&row.id));
                } else if !chosen.is_empty() {
                    break;
                }
            }
            cursor = Some(fragment.id);
        }
        let relocated = relocator.relocate(&chosen, &view.joined(to)).await?;
        let is_stuck = relocated.bytes == 0 && relocated.deferred > 0;
        Ok(Emptied { bytes: relocated.bytes, cursor: cursor.filter(|_| !is_stuck) })
    }

    /// Takes note of a step's result.
    pub(super) fn note(&mut self, group: GroupId, emptied: Emptied, now: Duration) -> JobsStep {
        match emptied.cursor {
            Some(cursor) => _ = self.cursors.insert(group, cursor),
            None => {
                self.cursors.remove(&group);
                self.exhausted.insert(group, now + EXHAUSTED_FOR);
            }
        }
        JobsStep::More
    }

    /// The groups out of which nothing can be taken for now.
    pub(super) fn exhausted(&self) -> BTreeSet<GroupId> {
        self.exhausted.keys().copied().collect()
    }

    pub(super) fn expire(&mut self, view: &View, now: Duration) {
        self.exhausted.retain(|_, until| now < *until);
        self.cursors.retain(|group, _| view.find_group(*group).is_some());
    }
}
