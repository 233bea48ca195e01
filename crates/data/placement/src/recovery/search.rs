//! Searches all disks for strays, and remembers which parts of them need no second search.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use store::{DiskId, FragmentStore};
use types::{Epoch, FragmentId, GroupId};

use super::rehome::{Unplaced, rehome};
use super::salvage::Salvage;
use crate::cleanup::{Cleanup, Scope, SweepError};
use crate::relocate::Relocator;
use crate::view::View;

/// How far a search of the disks got.
#[derive(Default, Debug)]
pub(super) struct Search {
    /// The disks that were searched completely.
    pub(super) disks: BTreeSet<DiskId>,
    pub(super) unplaced: Unplaced,
}

/// How much of a group on one disk has no strays.
#[derive(Clone, Copy)]
enum Clean {
    Through(FragmentId),
    All,
}

/// What the searches of one job `restore` have found clean. A search can take hours, and is repeated after any error and for as
/// long as the job waits. Data that has moved since the backup was on the disks before the job began, so a clean part stays clean
/// while its group has the same slots.
#[derive(Default)]
pub(super) struct Searched(BTreeMap<(DiskId, GroupId), (Option<Epoch>, Clean)>);

/// What the search after a restore has, and other searches lack.
pub(super) struct Restoring<'a> {
    /// Gives homeless strays another group.
    pub(super) relocator: &'a Relocator,
    pub(super) searched: &'a mut Searched,
}

impl Salvage<'_> {
    /// Searches every disk that answers, retired ones too.
    pub(super) async fn gather(
        &self,
        view: &View,
        groups: &BTreeSet<GroupId>,
        everywhere: bool,
        mut restoring: Option<Restoring<'_>>,
    ) -> Result<Search, SweepError> {
        let mut search = Search::default();
        for (disk, store) in self.driver.stores() {
            let usage = self.driver.measure_disk(disk).await;
            // Without its usage, the groups that were created after a backup are unknown.
            let mut is_complete = usage.is_some();
            let searched: Vec<GroupId> = match usage {
                Some(usage) => {
                    usage.keys().copied().filter(|group| everywhere || groups.contains(group)).collect()
                }
                None if everywhere => view.groups.iter().map(|group| group.id).collect(),
                None => groups.iter().copied().collect(),
            };
            // A disk that is given up on purpose may well be one that cannot be read.
            let is_optional = view
                .find_disk(disk)
                .is_some_and(|disk| view.disks[disk].is_failing() || !view.disks[disk].works);
            for group in searched {
                let scope = Scope::Gather(groups);
                let cleanup = Cleanup { driver: self.driver, stats: self.stats, disk, group, scope };
                // The fragments of a group that is being gathered are needed even where they are no strays.
                let (restoring, is_gathered) = (restoring.as_mut(), groups.contains(&group));
                match self.search_group(&cleanup, &store, is_gathered, restoring, &mut search.unplaced).await
                {
                    Ok(has_stayed) => is_complete &= has_stayed,
                    Err(SweepError::List(_) | SweepError::Read(_) | SweepError::Delete(_)) if is_optional => {
                        is_complete = false;
                    }
                    Err(error) => return Err(error),
                }
            }
            search.disks.extend(is_complete.then_some(disk));
        }
        Ok(search)
    }

    /// Searches one group on one disk. Returns whether the disk has stayed available.
    async fn search_group(
        &self,
        cleanup: &Cleanup<'_>,
        store: &Arc<dyn FragmentStore>,
        is_gathered: bool,
        mut restoring: Option<&mut Restoring<'_>>,
        unplaced: &mut Unplaced,
    ) -> Result<bool, SweepError> {
        let part = (cleanup.disk, cleanup.group);
        let epoch = self.driver.group(cleanup.group).map(|group| group.epoch);
        let known = restoring.as_ref().and_then(|restoring| restoring.searched.0.get(&part));
        let mut after = match known.filter(|(then, _)| *then == epoch && !is_gathered) {
            Some((_, Clean::All)) => return Ok(true),
            Some((_, Clean::Through(last))) => Some(*last),
            None => None,
        };
        let (mut has_stayed, mut is_clean) = (true, true);
        loop {
            let examined = cleanup.step(after).await?;
            // A step skips a disk that has left or failed.
            let now = self.driver.presence().store(cleanup.disk);
            has_stayed &= now.is_some_and(|now| Arc::ptr_eq(&now, store) && !now.has_failed());
            is_clean &= has_stayed && !examined.has_left_some;
            if let Some(Restoring { relocator, searched }) = &mut restoring {
                if is_clean {
                    searched.0.insert(part, (epoch, examined.last.map_or(Clean::All, Clean::Through)));
                }
                for stray in examined.homeless {
                    rehome(self.driver, relocator, stray, unplaced).await?;
                }
            }
            tokio::task::yield_now().await;
            after = examined.last;
            if after.is_none() {
                return Ok(has_stayed);
            }
        }
    }
}
