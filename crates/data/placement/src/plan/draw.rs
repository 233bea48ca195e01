//! Chooses the disks of new placement groups: on distinct nodes, and spread over zones.
//!
//! A small cluster gets a group for every valid combination of disks, so that disks of any size can fill up. In a
//! larger cluster that would be too many groups. There, each disk has a quota of slots in proportion to its size,
//! within bounds, and pseudorandom partners, so that many disks share the work of rebuilding one.
//!
//! Each pool is drawn on its own, from the disks of its class. The pools divide half of the groups that are not pinned among
//! them; the other half is left for closed groups.
//!
//! To meet the quotas, the disk that is furthest below its quota starts the next group. Its partners are ranked by a
//! hash of the disk IDs divided by their quota, which favors large disks. The first attempts prefer partners that are
//! below their own quota; later attempts accept any. A combination that already exists is rejected, and a disk that
//! finds no new one in `ATTEMPTS` tries is skipped.
//!
//! The result depends only on the view, with no random state, so a new leader makes the same choices. For the same
//! reason, absent disks that hold slots count toward the quotas, although new groups use only working disks.

use std::collections::BTreeSet;

use namespace::{GROUPS_MAX, GROUPS_MAX_AT_LEVEL_0};
use types::Feature;

use crate::demand::Pool;
use crate::view::{DiskView, GroupView, View};

/// Up to this many groups, every combination of disks gets one.
const COMBINATIONS_MAX: u64 = 64;

/// The quota of a disk of average size, if the limit on groups allows it.
const SLOTS_PER_DISK: usize = 12;

/// The attempts to draw a new combination for a disk before assuming that none is left.
const ATTEMPTS: u64 = 8;

/// Draws the groups of one pool. Disks are indexes of the view.
pub(super) struct Draw<'a> {
    view: &'a View,
    width: usize,
    /// The disks that new groups may use.
    usable: Vec<usize>,
    /// For each disk, its slots in open groups, and how many it should have.
    pub(super) load: Vec<usize>,
    pub(super) quota: Vec<usize>,
    /// Whether every combination gets a group.
    pub(super) is_small: bool,
}

impl<'a> Draw<'a> {
    pub(super) fn new(view: &'a View, pool: Pool) -> Draw<'a> {
        let width = pool.scheme.width();
        // Count absent disks too, or the result would depend on which disks have reported to a new leader.
        let members =
            view.disks.iter().filter(|disk| view.takes_data(disk) && (disk.works || disk.slots > 0));
        let (mut per_node, mut size, mut count) = (vec![0; view.nodes.len()], 0, 0);
        for disk in members.filter(|disk| pool.has_disk(disk)) {
            match disk.node {
                Some(node) => per_node[node] += 1,
                None => per_node.push(1),
            }
            (size, count) = (size + disk.size, count + 1);
        }
        let pinned = view.groups.iter().filter(|group| group.place.is_pinned).count();
        let most = groups_max(view).saturating_sub(pinned);
        let average = (most / 2 / view.pools.len().max(1) / count.max(1)).clamp(2, SLOTS_PER_DISK);
        let quota = |disk_size: u64| {
            let share = disk_size as f64 * count as f64 / size.max(1) as f64;
            ((average as f64 * share).round() as usize).clamp(average.div_ceil(3), average * 4)
        };
        let mut load = vec![0; view.disks.len()];
        for group in view.groups_of(pool) {
            open_set(group).into_iter().flatten().for_each(|disk| load[disk] += 1);
        }
        let is_usable = |disk: &usize| view.disks[*disk].works && view.takes_data(&view.disks[*disk]);
        let mut usable: Vec<usize> = (0..view.disks.len()).filter(is_usable).collect();
        usable.retain(|disk| pool.has_disk(&view.disks[*disk]));
        usable.sort_by_key(|disk| view.disks[*disk].node);
        Draw {
            view,
            width,
            usable,
            load,
            quota: view.disks.iter().map(|disk| quota(disk.size)).collect(),
            is_small: width == 1 || count_combinations(&per_node, width) <= COMBINATIONS_MAX,
        }
    }

    fn fits(&self, disk: usize, members: &[usize]) -> bool {
        members.iter().all(|member| self.view.are_apart(disk, *member))
            && self.view.fits_zones(disk, members.iter().copied(), self.width)
    }

    /// Whether these disks are usable and satisfy the node and zone rules for a new group.
    pub(super) fn accepts(&self, disks: &[usize]) -> bool {
        let is_usable =
            |disk: usize| self.view.disks[disk].works && self.view.takes_data(&self.view.disks[disk]);
        disks.iter().enumerate().all(|(at, disk)| is_usable(*disk) && self.fits(*disk, &disks[..at]))
    }

    /// Every combination, in the order of the nodes.
    pub(super) fn combinations(&self) -> Vec<Vec<usize>> {
        let mut all = Vec::new();
        self.extend(&mut Vec::new(), 0, &mut all);
        all
    }

    fn extend(&self, members: &mut Vec<usize>, from: usize, all: &mut Vec<Vec<usize>>) {
        if members.len() == self.width {
            return all.push(members.clone());
        }
        let mut nodes_left: Vec<_> =
            self.usable[from..].iter().map(|disk| self.view.disks[*disk].node).collect();
        nodes_left.dedup();
        if members.len() + nodes_left.len() < self.width {
            return;
        }
        for at in from..self.usable.len() {
            if self.fits(self.usable[at], members) {
                members.push(self.usable[at]);
                self.extend(members, at + 1, all);
                members.pop();
            }
        }
    }

    /// Draws groups until every disk has its quota or no new combination. `known` holds the existing disk sets, and
    /// gains the new ones.
    pub(super) fn up_to_quota(&mut self, known: &mut BTreeSet<Vec<usize>>) -> Vec<Vec<usize>> {
        let mut drawn = Vec::new();
        let mut needy: Vec<usize> = self.usable.clone();
        loop {
            needy.retain(|disk| self.load[*disk] < self.quota[*disk]);
            let neediest =
                needy.iter().copied().min_by_key(|disk| self.load[*disk] * 1_000 / self.quota[*disk]);
            let Some(first) = neediest else { return drawn };
            let mut attempts = (0..ATTEMPTS).filter_map(|attempt| self.partners(first, attempt));
            match attempts.find(|members| known.insert(sorted(members))) {
                Some(members) => {
                    debug_assert_eq!(members.len(), self.width, "a drawn group has one disk for each slot");
                    members.iter().for_each(|disk| self.load[*disk] += 1);
                    drawn.push(members);
                }
                None => needy.retain(|disk| *disk != first),
            }
        }
    }

    /// A group of `first` and other disks. The first attempts prefer disks below their quota.
    fn partners(&self, first: usize, attempt: u64) -> Option<Vec<usize>> {
        let id = |disk: usize| {
            let id = u128::from_be_bytes(self.view.disks[disk].id.0);
            mix(id as u64) ^ (id >> 64) as u64
        };
        let seed = mix(id(first) ^ mix(self.load[first] as u64 * ATTEMPTS + attempt));
        let rank = |disk: &usize| {
            let has_quota = attempt < ATTEMPTS / 2 && self.load[*disk] >= self.quota[*disk];
            (has_quota, mix(seed ^ id(*disk)) / self.quota[*disk] as u64)
        };
        let mut members = vec![first];
        while members.len() < self.width {
            members.push(
                self.usable.iter().copied().filter(|disk| self.fits(*disk, &members)).min_by_key(rank)?,
            );
        }
        Some(members)
    }

    /// The group of the disks with the most free space.
    pub(super) fn roomiest(&self) -> Option<Vec<usize>> {
        let mut disks = self.usable.clone();
        disks.sort_by_key(|disk| std::cmp::Reverse(self.view.disks[*disk].space.free));
        let mut members = Vec::new();
        for disk in disks {
            if members.len() < self.width && self.fits(disk, &members) {
                members.push(disk);
            }
        }
        (members.len() == self.width).then_some(members)
    }
}

/// The most groups that the cluster can have.
pub(crate) fn groups_max(view: &View) -> usize {
    if Feature::ManyGroups.is_in(view.level) { GROUPS_MAX } else { GROUPS_MAX_AT_LEVEL_0 }
}

/// Whether the working disks of a pool suffice for a group that satisfies the node and zone rules.
pub(crate) fn can_form_group(view: &View, pool: Pool) -> bool {
    let mut draw = Draw::new(view, pool);
    // These are used as soon as a pool needs them.
    let is_spare =
        |disk: &DiskView| disk.works && pool.has_disk(disk) && view.is_in_use(disk) && view.is_avoided(disk);
    draw.usable.extend((0..view.disks.len()).filter(|disk| is_spare(&view.disks[*disk])));
    draw.roomiest().is_some()
}

/// The disks of a group that is open, or will be after its move.
pub(super) fn open_set(group: &GroupView) -> Option<Vec<usize>> {
    match group.successor {
        Some(successor) => {
            Some(sorted(&group.disks_except(successor.index).chain([successor.disk]).collect::<Vec<_>>()))
        }
        None => (!group.is_closed).then(|| group.set()),
    }
}

pub(super) fn sorted(disks: &[usize]) -> Vec<usize> {
    let mut set = disks.to_vec();
    set.sort_unstable();
    set
}

/// The number of ways to pick `width` disks on distinct nodes.
fn count_combinations(disks_per_node: &[u64], width: usize) -> u64 {
    let mut ways = vec![0_u64; width + 1];
    ways[0] = 1;
    for disks in disks_per_node {
        for picked in (1..=width).rev() {
            ways[picked] = ways[picked].saturating_add(ways[picked - 1].saturating_mul(*disks));
        }
    }
    ways[width]
}

/// The finalizer of SplitMix64.
fn mix(value: u64) -> u64 {
    let value = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}
