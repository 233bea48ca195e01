//! The redundancy of the data, as far as clients and metadata followers can tell from the placement groups.

use std::collections::BTreeSet;

use extents::Group;
use namespace::{Answer, GroupRow, Query, SlotState};
use status::DataReport;
use status::problem::{Code, Problem};
use types::Redundancy;

use super::safety::{share, unknown_safety};
use crate::Replica;

/// What the estimate needs to know about a group.
struct Slots {
    states: Vec<SlotState>,
    /// The complete slots.
    held: usize,
    redundancy: Redundancy,
}

impl Slots {
    /// As [`Group::copies_held`].
    fn copies_held(&self) -> usize {
        (self.held + 1).saturating_sub(self.redundancy.needed())
    }
}

/// The report of a client, with a warning if data is at risk. `volumes` has the setting of each mounted volume.
pub fn seen_by_client(groups: &[Group], volumes: &[Option<Redundancy>]) -> (DataReport, Option<Problem>) {
    // A closed group without any copy is usually empty and only awaits its removal.
    let in_use = groups.iter().filter(|group| !group.is_closed() || group.copies_held() > 0);
    let slots = |group: &Group| Slots {
        states: group.slots.iter().map(|slot| slot.state).collect(),
        held: group.held(),
        redundancy: group.redundancy(),
    };
    estimate(&in_use.map(slots).collect::<Vec<_>>(), volumes)
}

/// The report of a follower, from its own rows. They show a lost disk once the leader has marked it as absent.
pub fn seen_by_follower(replica: &Replica) -> (DataReport, Option<Problem>) {
    let (Some(Answer::Groups(groups)), Ok((volumes, listed))) =
        (replica.peek(&Query::Groups), replica.unconfirmed().known_volumes())
    else {
        return Default::default();
    };
    let slots = |group: &GroupRow| {
        let states: Vec<SlotState> = group.slots.iter().map(|slot| slot.state).collect();
        Slots {
            held: states.iter().filter(|state| **state == SlotState::In).count(),
            states,
            redundancy: group.redundancy(),
        }
    };
    let volumes =
        volumes.iter().filter(|volume| volume.holds_data()).flat_map(|volume| volume.options.redundancies());
    let (data, warning) =
        estimate(&groups.iter().map(slots).collect::<Vec<_>>(), &volumes.collect::<Vec<_>>());
    let unread_partitions = listed.partitions();
    let warning = warning.or_else(|| unknown_safety(&unread_partitions));
    (DataReport { at_risk: warning.is_some(), unread_partitions, ..data }, warning)
}

/// Considers the groups that these volumes write to, or all groups if there are no volumes.
fn estimate(all: &[Slots], volumes: &[Option<Redundancy>]) -> (DataReport, Option<Problem>) {
    // A volume that sets no redundancy uses the widest groups.
    let widest = all.iter().map(|group| group.redundancy).filter(|redundancy| !redundancy.is_coded()).max();
    let schemes = volumes.iter().filter_map(|redundancy| redundancy.or(widest));
    let schemes: BTreeSet<Redundancy> =
        schemes.flat_map(|redundancy| [redundancy, redundancy.as_copies()]).collect();
    let groups = || all.iter().filter(|group| schemes.is_empty() || schemes.contains(&group.redundancy));
    let count =
        |state| groups().flat_map(|group| &group.states).filter(|slot| **slot == state).count() as u64;
    let lacking = groups().filter(|group| group.held < group.states.len());
    let worst = lacking.map(|group| (group.copies_held(), group.redundancy, group.held)).min();
    let lowest =
        schemes.first().copied().or_else(|| groups().map(|group| group.redundancy.as_copies()).min());
    let data = DataReport {
        copies: lowest.map_or(0, Redundancy::width) as u64,
        copies_max: schemes.iter().map(|scheme| scheme.as_copies().width()).max().unwrap_or(0) as u64,
        copies_now: groups().map(Slots::copies_held).min().unwrap_or(0) as u64,
        at_risk: worst.is_some(),
        groups: all.len() as u64,
        slots_absent: count(SlotState::Absent),
        slots_filling: count(SlotState::Filling),
        ..DataReport::default()
    };
    let warning = |(_, redundancy, held)| {
        format!(
            "data is at risk: some files may have only {}; see the status of the metadata leader",
            share(held, redundancy)
        )
    };
    (data, worst.map(warning).map(|message| Problem::new(Code::DataAtRisk, message)))
}

#[cfg(test)]
mod tests {
    use super::{Redundancy, SlotState, Slots, estimate};

    #[test]
    fn only_the_groups_of_the_given_volumes_count() {
        let group = |width, held| Slots {
            states: vec![SlotState::In; width],
            held,
            redundancy: Redundancy::of_group(width, 1),
        };
        let groups = [group(1, 1), group(2, 2), group(3, 2)];
        let seen = |copies: &[Option<u8>]| {
            let volumes: Vec<_> = copies.iter().map(|copies| copies.map(Redundancy::copies)).collect();
            let (data, warning) = estimate(&groups, &volumes);
            assert_eq!(
                warning.is_some_and(|problem| problem.message.contains("2 of 3 copies")),
                data.at_risk
            );
            (data.copies, data.copies_now, data.at_risk)
        };
        assert_eq!(seen(&[Some(2)]), (2, 2, false));
        assert_eq!(seen(&[None]), (3, 2, true));
        assert_eq!(seen(&[Some(2), Some(3)]), (2, 2, true));
        assert_eq!(seen(&[]), (1, 1, true));
    }
}
