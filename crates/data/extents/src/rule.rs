//! The rule that says which placement groups take an extent. Writers, jobs and the sweep all follow it. Pure.
//!
//! [`Requirements`] say which groups are allowed; an extent in any other group is misplaced. [`Preferences`] choose among the
//! allowed groups, and yield when those are too full or cannot be written.
//!
//! # Narrow volumes
//!
//! A lost group damages every volume that has data in it. A narrow volume therefore orders all groups by a hash of its own ID and
//! the group's (rendezvous hashing), and uses only the first few. A new or closed group changes that set by at most one member.
//! Groups that are full or degraded keep their place in the order. Otherwise each reboot would widen the volume for good, and all
//! volumes would crowd onto the last groups with room. Only when none of the set has room does the volume use the next set.
//!
//! With one copy, a lost node loses all its groups, so the volume uses a single node instead.

use std::collections::BTreeMap;
use std::sync::Arc;

use random::Random;
use store::Space;
use types::{DeviceClass, GroupId, Labels, Redundancy, Spread, VolumeId, VolumeLocality, VolumeOptions};

/// The number of groups that a small narrow volume uses.
const NARROW_GROUPS: usize = 12;

/// A narrow volume uses one more group for each this many bytes that it stores.
const BYTES_PER_GROUP: u64 = 16 << 30;

/// Where a placement group's disks are, and of what kind.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GroupPlace {
    /// The class that all its disks have, if there is one.
    pub class: Option<DeviceClass>,
    /// Whether it stays on its node, and holds only the data of strict volumes.
    pub is_pinned: bool,
    /// Whether the cluster is in stretch mode, where half of the slots are enough for a write.
    pub is_stretched: bool,
    /// The nodes of its disks, as far as they are known.
    pub nodes: Vec<Arc<str>>,
    /// The classes that have too few nodes left for a group of their own. Writers use this group instead, and a job moves the
    /// extents later.
    pub stands_in_for: Vec<DeviceClass>,
}

impl GroupPlace {
    /// The place of a group, given the node and the class of each of its disks.
    pub fn of(
        is_pinned: bool,
        disks: impl IntoIterator<Item = (Option<Arc<str>>, Option<DeviceClass>)>,
    ) -> GroupPlace {
        let mut place = GroupPlace { is_pinned, ..GroupPlace::default() };
        for (index, (node, class)) in disks.into_iter().enumerate() {
            place.class = if index == 0 || class == place.class { class } else { None };
            place.nodes.extend(node);
        }
        place
    }

    /// Whether one of its disks is on this node.
    pub fn has_node(&self, node: &str) -> bool {
        self.nodes.iter().any(|own| **own == *node)
    }
}

/// How much room a disk has. A group has that of its worst disk, which is the greatest value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Room {
    /// Less than 85% is used.
    Ample,
    /// At least 85% is used. Preferred locality yields.
    Crowded,
    /// At least 95% is used. A narrow volume leaves its groups or its node once all of them are this full.
    Full,
    /// It is not to be written now.
    Unavailable,
}

impl Room {
    /// The room of a working disk with this space.
    pub fn of(space: Space) -> Room {
        let used = u128::from(space.total.saturating_sub(space.free));
        match (used * 100).checked_div(space.total.into()) {
            Some(..85) => Room::Ample,
            Some(85..95) => Room::Crowded,
            _ => Room::Full,
        }
    }
}

/// An open group that the requirements allow.
#[derive(Clone, Copy, Debug)]
pub struct Candidate<'a> {
    /// The group's ID.
    pub id: GroupId,
    /// Where it is.
    pub place: &'a GroupPlace,
    /// The total bytes of its smallest disk.
    pub size: u64,
    /// The room of its worst disk.
    pub room: Room,
}

/// What a group must be to hold an extent.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Requirements {
    /// Its redundancy; `None` for any number of whole copies.
    pub redundancy: Option<Redundancy>,
    /// The class of all its disks; `None` for any disks.
    pub class: Option<DeviceClass>,
    /// The node to which it is pinned; `None` for a group that is not pinned.
    pub pinned_to: Option<Arc<str>>,
}

impl Requirements {
    /// Whether a group with this redundancy and place meets them.
    pub fn allows(&self, redundancy: Redundancy, place: &GroupPlace) -> bool {
        self.allows_apart_from_class(redundancy, place) && (self.class.is_none() || self.class == place.class)
    }

    /// Whether writers may use this group because the class has none.
    pub(crate) fn allows_as_stand_in(&self, redundancy: Redundancy, place: &GroupPlace) -> bool {
        self.class.is_some_and(|class| place.stands_in_for.contains(&class))
            && self.allows_apart_from_class(redundancy, place)
    }

    fn allows_apart_from_class(&self, redundancy: Redundancy, place: &GroupPlace) -> bool {
        self.redundancy.map_or(!redundancy.is_coded(), |wanted| wanted == redundancy)
            && self
                .pinned_to
                .as_ref()
                .map_or(!place.is_pinned, |node| place.is_pinned && place.has_node(node))
    }
}

/// Which of the allowed groups a volume uses while they have room.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Preferences {
    /// The volume, whose ID orders the groups.
    pub volume: VolumeId,
    /// The node of the mount that writes, if it should get a copy. It takes precedence over `near`.
    pub writer: Option<Arc<str>>,
    /// The node that should have a copy: the volume's home.
    pub near: Option<Arc<str>>,
    /// The number of groups to use, if the volume is narrow.
    pub narrow: Option<usize>,
}

/// Where the extents of a volume go.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rule {
    /// What must hold.
    pub needs: Requirements,
    /// What should hold.
    pub likes: Preferences,
}

impl Rule {
    /// The rule for the extents with these labels that `volume` has written. It stores `stored` bytes in all.
    ///
    /// The redundancy is that of the policy. Small extents of an erasure code and cold data need [`Rule::with_redundancy`].
    pub fn of(volume: VolumeId, options: &VolumeOptions, (redundancy, class): Labels, stored: u64) -> Rule {
        let is_strict = options.locality() == VolumeLocality::Strict;
        let narrow = NARROW_GROUPS + (stored / BYTES_PER_GROUP) as usize;
        Rule {
            needs: Requirements {
                redundancy: options.redundancy_for(redundancy),
                class: options.class_for(class),
                pinned_to: is_strict.then(|| options.node().unwrap_or_default().into()),
            },
            likes: Preferences {
                volume,
                writer: None,
                near: options.home().map(Arc::from),
                narrow: (options.spread() == Spread::Narrow).then_some(narrow),
            },
        }
    }

    /// The same rule for another redundancy.
    pub fn with_redundancy(mut self, redundancy: Option<Redundancy>) -> Rule {
        self.needs.redundancy = redundancy;
        self
    }

    /// The same rule for another class.
    pub fn with_class(mut self, class: Option<DeviceClass>) -> Rule {
        self.needs.class = class;
        self
    }

    /// Whether a group with this redundancy and place meets the requirements.
    pub fn allows(&self, redundancy: Redundancy, place: &GroupPlace) -> bool {
        self.needs.allows(redundancy, place)
    }

    /// Whether any allowed group is as good as another.
    pub fn is_indifferent(&self) -> bool {
        let Preferences { writer, near, narrow, .. } = &self.likes;
        self.needs.pinned_to.is_some() || writer.is_none() && near.is_none() && narrow.is_none()
    }

    /// Whether the extents should all be on one node.
    pub fn keeps_to_one_node(&self) -> bool {
        self.likes.narrow.is_some() && self.needs.redundancy == Some(Redundancy::copies(1))
    }

    /// The indexes of the candidates to use, in ascending order. If no preference can be met, these are all that are available.
    ///
    /// `candidates` must be all open groups that the rule allows, including the unavailable ones.
    pub fn favored(&self, candidates: &[Candidate<'_>]) -> Vec<usize> {
        let all = || Vec::from_iter(0..candidates.len());
        let on = |node: &str| {
            Vec::from_iter((0..candidates.len()).filter(|at| candidates[*at].place.has_node(node)))
        };
        let mut nodes = [&self.likes.writer, &self.likes.near].into_iter().flatten();
        let favored = if self.is_indifferent() {
            None
        } else if self.keeps_to_one_node() {
            let has_room = |set: &Vec<usize>| set.iter().any(|at| candidates[*at].room < Room::Full);
            nodes.map(|node| on(node)).find(has_room).or_else(|| self.hashed_node(candidates).map(on))
        } else {
            let near = nodes.find_map(|node| {
                let mut set = self.first_set(candidates, on(node), Room::Crowded)?;
                set.retain(|at| candidates[*at].room < Room::Crowded);
                Some(set)
            });
            near.or_else(|| self.first_set(candidates, all(), Room::Full))
        };
        let mut favored = favored.unwrap_or_else(all);
        favored.retain(|at| candidates[*at].room != Room::Unavailable);
        favored.sort_unstable();
        favored
    }

    /// Divides the candidates with the indexes `among` into sets, and returns the first in which one has more room than `limit`. A
    /// wide volume has a single set.
    fn first_set(
        &self,
        candidates: &[Candidate<'_>],
        mut among: Vec<usize>,
        limit: Room,
    ) -> Option<Vec<usize>> {
        let size = self.likes.narrow.unwrap_or(among.len()).max(1);
        if size < among.len() {
            among.sort_by_cached_key(|at| self.hash([candidates[*at].id.0.into()]));
        }
        among
            .chunks(size)
            .find(|set| set.iter().any(|at| candidates[*at].room < limit))
            .map(<[usize]>::to_vec)
    }

    /// Chooses a node that is not full, and if possible not crowded. A node's chance is proportional to its size.
    fn hashed_node<'a>(&self, candidates: &[Candidate<'a>]) -> Option<&'a str> {
        let mut nodes: BTreeMap<&'a str, (Room, u64)> = BTreeMap::new();
        for candidate in candidates {
            let place: &'a GroupPlace = candidate.place;
            let Some(node) = place.nodes.first() else { continue };
            let (room, size) = nodes.entry(&**node).or_insert((Room::Unavailable, 0));
            (*room, *size) = (candidate.room.min(*room), size.saturating_add(candidate.size));
        }
        // The least of exponentially distributed times belongs to each node in proportion to its rate.
        let time = |node: &str, size: u64| {
            let uniform = ((self.hash(node.bytes().map(u64::from)) >> 11) + 1) as f64 / (1_u64 << 53) as f64;
            -uniform.ln() / size.max(1) as f64
        };
        let ranked = nodes.into_iter().map(|(node, (room, size))| (room, time(node, size), node));
        let best = ranked.min_by(|a, b| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)))?;
        (best.0 < Room::Full).then_some(best.2)
    }

    fn hash(&self, parts: impl IntoIterator<Item = u64>) -> u64 {
        let seed = Random::new(self.likes.volume.0.into()).draw();
        parts.into_iter().fold(seed, |seed, part| Random::new(seed ^ part).draw())
    }
}

#[cfg(test)]
pub(crate) mod tests;
