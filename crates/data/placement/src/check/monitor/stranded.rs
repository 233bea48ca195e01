//! The volumes that have data in the groups that cannot be read.

use std::collections::{BTreeMap, BTreeSet};

use types::{GroupId, VolumeId};

use super::Monitor;

impl Monitor {
    /// The unreadable groups, each with the volumes whose files or snapshots may have data in it.
    ///
    /// A group is listed only after a whole pass that began when it was unreadable. That pass has checked every volume that had
    /// changed, and such a group takes no writes, so no volume is missing.
    pub fn stranded(&self) -> BTreeMap<GroupId, BTreeSet<VolumeId>> {
        self.observe();
        let state = self.state.lock();
        let Some(pass) = state.last_pass.filter(|pass| pass.knew_all_volumes && pass.skipped == 0) else {
            return BTreeMap::new();
        };
        let since = |group: &GroupId| state.group_changed.get(group).copied().unwrap_or(0);
        let known = state.outage.unreadable().into_iter().filter(|group| since(group) <= pass.generation);
        let mut users: BTreeMap<_, _> = known.map(|group| (group, BTreeSet::new())).collect();
        if users.is_empty() {
            return users;
        }
        for (id, (generation, checked)) in &state.volumes {
            // What a clone shares may have moved since its check, which changes only the rows of its source.
            let sources = checked.ancestors.iter().filter_map(|(source, _)| state.volumes.get(source));
            let shared = sources.flat_map(|(_, source)| &source.own_groups);
            for group in state.groups_of(checked).chain(shared.filter(|group| *generation < since(group))) {
                if let Some(volumes) = users.get_mut(group) {
                    volumes.insert(*id);
                }
            }
        }
        users
    }
}
