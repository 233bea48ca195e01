//! Applies the preferences of a rule to the best groups, and caches the result.

use std::sync::Arc;

use store::Space;

use super::{Best, Targets};
use crate::placement::Group;
use crate::rule::{Candidate, Preferences, Room, Rule};

/// For this many choices, a selection ignores disks that have become emptier.
const USES_MIN: usize = 64;

/// The groups that a volume's preferences select, and what they were computed from.
pub(super) struct Favored {
    likes: Preferences,
    /// The room of each of [`Targets::disks`].
    rooms: Vec<Room>,
    /// How many choices have used it.
    uses: usize,
    /// `None` if the preferences select all the best groups.
    pub(super) subset: Option<Best>,
}

impl Targets {
    /// Brings [`Targets::favored`] up to date. A disk that has become fuller counts at once. One that has become emptier counts only
    /// after some more choices, so that a disk at a threshold does not make every write rank all groups.
    pub(super) fn note_preferences(&mut self, groups: &[Group], rule: &Rule, spaces: &[Space]) {
        if rule.is_indifferent() {
            self.favored = None;
            return;
        }
        let rooms = || spaces.iter().copied().map(Room::of);
        if let Some(known) = &mut self.favored {
            known.uses += 1;
            let holds = |(now, then): (Room, &Room)| now == *then || now < *then && known.uses < USES_MIN;
            if known.likes == rule.likes && rooms().zip(&known.rooms).all(holds) {
                return;
            }
        }
        let rooms: Vec<Room> = rooms().collect();
        let unavailable = |at: &usize| {
            let Group { id, place, .. } = &groups[*at];
            Candidate { id: *id, place, size: 0, room: Room::Unavailable }
        };
        let mut candidates: Vec<Candidate<'_>> = self.allowed.iter().map(unavailable).collect();
        // For each candidate, its index in `open`.
        let mut indexes = vec![0; candidates.len()];
        for &index in &self.best.groups {
            let open = &self.open[index];
            let at = self.allowed.partition_point(|at| *at < open.at);
            candidates[at].size = open.disks.iter().map(|disk| spaces[*disk].total).min().unwrap_or(0);
            candidates[at].room = open.disks.iter().map(|disk| rooms[*disk]).max().unwrap_or(Room::Full);
            indexes[at] = index;
        }
        let chosen = rule.favored(&candidates);
        let subset = (chosen.len() < self.best.groups.len())
            .then(|| self.gather(chosen.into_iter().map(|at| indexes[at])));
        self.favored = Some(Favored { likes: rule.likes.clone(), rooms, uses: 0, subset });
    }

    /// The allowed groups on this node, whether or not they can be written.
    pub(crate) fn on_node<'a>(&mut self, groups: &'a [Group], node: &Arc<str>) -> Vec<&'a Group> {
        self.on_node.take_if(|(known, _)| *known != *node);
        let (_, indexes) = self.on_node.get_or_insert_with(|| {
            let indexes = self.allowed.iter().copied().filter(|at| groups[*at].place.has_node(node));
            (Arc::clone(node), indexes.collect())
        });
        indexes.iter().map(|at| &groups[*at]).collect()
    }
}
