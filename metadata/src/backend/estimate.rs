//! The redundancy of the data, as far as clients and metadata followers can tell from the placement groups.

use std::collections::BTreeSet;

use extents::Group;
use namespace::{Answer, GroupRow, Query, SlotState};
use status::DataReport;

use crate::Replica;

/// What the estimate needs to know about a group.
struct Slots {
    states: Vec<SlotState>,
    /// The slots with a complete copy.
    held: usize,
}

/// The report of a client, with a warning if data is at risk. `volumes` has the setting of each mounted volume.
pub fn seen_by_client(groups: &[Group], volumes: &[Option<u8>]) -> (DataReport, Option<String>) {
    // A closed group without any copy is usually empty and only awaits its removal.
    let in_use = groups.iter().filter(|group| !group.is_closed() || group.held() > 0);
    let slots = |group: &Group| Slots {
        states: group.slots.iter().map(|slot| slot.state).collect(),
        held: group.held(),
    };
    estimate(&in_use.map(slots).collect::<Vec<_>>(), volumes)
}

/// The report of a follower, from its own rows. They show a lost disk once the leader has marked it as absent.
pub fn seen_by_follower(replica: &Replica) -> (DataReport, Option<String>) {
    let (Some(Answer::Groups(groups)), Some(Answer::Volumes(volumes))) =
        (replica.peek(&Query::Groups), replica.peek(&Query::Volumes))
    else {
        return Default::default();
    };
    let slots = |group: &GroupRow| {
        let states: Vec<SlotState> = group.slots.iter().map(|slot| slot.state).collect();
        Slots { held: states.iter().filter(|state| **state == SlotState::In).count(), states }
    };
    let volumes = volumes.iter().filter(|volume| volume.holds_data()).map(|volume| volume.options.copies);
    estimate(&groups.iter().map(slots).collect::<Vec<_>>(), &volumes.collect::<Vec<_>>())
}

/// Considers the groups that these volumes write to, or all groups if there are no volumes.
fn estimate(all: &[Slots], volumes: &[Option<u8>]) -> (DataReport, Option<String>) {
    // A volume that sets no redundancy uses the widest groups.
    let widest = all.iter().map(|group| group.states.len()).max();
    let widths: BTreeSet<usize> =
        volumes.iter().filter_map(|copies| copies.map(usize::from).or(widest)).collect();
    let groups = || all.iter().filter(|group| widths.is_empty() || widths.contains(&group.states.len()));
    let count =
        |state| groups().flat_map(|group| &group.states).filter(|slot| **slot == state).count() as u64;
    let worst =
        groups().map(|group| (group.held, group.states.len())).filter(|(held, width)| held < width).min();
    let data = DataReport {
        copies: widths
            .first()
            .copied()
            .or_else(|| groups().map(|group| group.states.len()).min())
            .unwrap_or(0) as u64,
        copies_now: groups().map(|group| group.held).min().unwrap_or(0) as u64,
        at_risk: worst.is_some(),
        groups: all.len() as u64,
        slots_absent: count(SlotState::Absent),
        slots_filling: count(SlotState::Filling),
        ..DataReport::default()
    };
    let warning = |(held, copies)| {
        format!(
            "data is at risk: some files have {held} of {copies} copies; see the status of the metadata leader"
        )
    };
    (data, worst.map(warning))
}

#[cfg(test)]
mod tests {
    use super::{SlotState, Slots, estimate};

    #[test]
    fn only_the_groups_of_the_given_volumes_count() {
        let group = |width, held| Slots { states: vec![SlotState::In; width], held };
        let groups = [group(1, 1), group(2, 2), group(3, 2)];
        let seen = |volumes: &[Option<u8>]| {
            let (data, warning) = estimate(&groups, volumes);
            assert_eq!(warning.is_some_and(|why| why.contains("2 of 3 copies")), data.at_risk);
            (data.copies, data.copies_now, data.at_risk)
        };
        assert_eq!(seen(&[Some(2)]), (2, 2, false));
        assert_eq!(seen(&[None]), (3, 2, true));
        assert_eq!(seen(&[Some(2), Some(3)]), (2, 2, true));
        assert_eq!(seen(&[]), (1, 1, true));
    }
}
