//! Removes closed groups that are empty.
//!
//! A fenced, complete slot without fragments shows that no commit can bring an extent into the group any more. The extent rows
//! are searched as well, because a row may name a group whose fragments are lost, or have moved since a restored backup.
//!
//! A pinned group on a lost disk can be neither fenced nor rebuilt. It is removed once no extent row names it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use namespace::{Command, PlacementChange};
use types::{Epoch, GroupId};

use super::{Recovery, each_extent_in};
use crate::cleanup::SweepError;
use crate::presence::Successors;
use crate::view::{GroupView, View};

/// After a search of the rows, the next one waits this many times as long as it took.
const REST_FACTOR: u32 = 20;

/// How long removal skips a group that an extent row still references.
const NAMED_FOR: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(super) struct State {
    next_search: Duration,
    /// The groups that extent rows still reference, each with the time of the next attempt.
    named: BTreeMap<GroupId, Duration>,
    /// Closed groups that were fenced for old clients, with that epoch.
    fenced: BTreeMap<GroupId, Epoch>,
}

impl Recovery {
    pub(super) async fn remove_empty_groups(&mut self) -> Result<(), SweepError> {
        let (view, began) = (self.driver.view(), self.driver.elapsed());
        self.removal.named.retain(|_, until| began < *until);
        // A client of release 0.1 would wait forever for the group of a row that it has cached.
        if self.driver.has_old_clients() {
            self.fence_closed_groups(&view).await;
            return Ok(());
        }
        if began < self.removal.next_search {
            return Ok(());
        }
        let mut empty: BTreeMap<GroupId, Epoch> = BTreeMap::new();
        for group in &view.groups {
            let seems_empty =
                group.is_closed && group.successor.is_none() && group.is_measured && group.bytes == 0;
            if !self.removal.named.contains_key(&group.id)
                && (is_lost_and_closed(&view, group) || (seems_empty && is_empty(&view, group).await))
            {
                empty.insert(group.id, group.epoch);
            }
        }
        if empty.is_empty() {
            return Ok(());
        }
        let (searched, mut named) = (self.driver.elapsed(), BTreeSet::new());
        each_extent_in(&self.driver, &empty.keys().copied().collect(), |rows| {
            named.extend(rows.iter().map(|row| row.group));
            std::future::ready(Ok(()))
        })
        .await?;
        let now = self.driver.elapsed();
        self.removal.next_search = now + now.saturating_sub(searched) * REST_FACTOR;
        self.removal.named.extend(named.iter().map(|group| (*group, now + NAMED_FOR)));
        let empty = empty.into_iter().filter(|(group, _)| !named.contains(group));
        let commands =
            empty.map(|(group, epoch)| Command::Placement(PlacementChange::RemoveGroup { group, epoch }));
        for outcome in self.driver.try_changes(commands.collect()).await? {
            outcome?;
        }
        Ok(())
    }

    /// Keeps clients of release 0.1, which do not know that a group is closed, from writing to it.
    async fn fence_closed_groups(&mut self, view: &View) {
        self.removal
            .fenced
            .retain(|id, epoch| view.find_group(*id).is_some_and(|group| group.epoch == *epoch));
        for group in view.groups.iter().filter(|group| group.is_closed) {
            // A put needs every slot, so one fence is enough.
            if !self.removal.fenced.contains_key(&group.id)
                && let Some(store) = view.sources(group).find_map(|disk| disk.store.as_ref())
                && store.fence(group.id, group.epoch).await.is_ok()
            {
                self.removal.fenced.insert(group.id, group.epoch);
            }
        }
    }
}

/// Whether a closed, pinned group is on a disk that counts as lost.
fn is_lost_and_closed(view: &View, group: &GroupView) -> bool {
    group.place.is_pinned
        && group.is_closed
        && group.disks().all(|disk| view.disks[disk].successors == Successors::Any)
}

/// Fences the working, complete slots, and returns whether there are any and all of them are empty.
async fn is_empty(view: &View, group: &GroupView) -> bool {
    let stores: Vec<_> = view.sources(group).filter_map(|disk| disk.store.as_ref()).collect();
    for store in &stores {
        if store.fence(group.id, group.epoch).await.is_err()
            || store.list(group.id, None, 1).await != Ok(Vec::new())
        {
            return false;
        }
    }
    !stores.is_empty()
}
