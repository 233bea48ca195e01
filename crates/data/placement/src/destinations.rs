//! Chooses the groups that receive relocated extents, by the rule of each extent.
//!
//! Among the groups that a rule favors, those with the emptiest disks come first. One step of a job plans many moves before any
//! data is copied, so the planned bytes are counted against each disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use extents::{Candidate, Room, Rule};
use futures_util::future::join_all;
use namespace::ExtentRow;
use store::Space;
use types::{GroupId, Redundancy};

use crate::driver::DriverError;
use crate::plan::targets::{open_groups, rank};
use crate::relocate::{Relocated, Relocator, footprint};
use crate::view::{GroupView, View};

/// Bytes that one step relocates to one group, if there are other groups.
pub(crate) const STEP_BYTES: u64 = 16 << 20;

/// The fewest and the most groups between which one step of a job moves data.
const AT_ONCE_MIN: usize = 4;
const AT_ONCE_MAX: usize = 128;

/// The most favored groups that are tried for an extent.
const TRIED_MAX: usize = 64;

/// How many groups one step of a job may empty or fill, which gives each disk about one of them.
pub(crate) fn groups_at_once(view: &View) -> usize {
    (view.disks.iter().filter(|disk| disk.works).count() / 3).clamp(AT_ONCE_MIN, AT_ONCE_MAX)
}

/// The extents that are to move to one group.
pub(crate) struct Batch<'a> {
    pub(crate) to: &'a GroupView,
    pub(crate) rows: Vec<ExtentRow>,
    /// The space that they take on each of its disks.
    bytes: u64,
}

/// The moves that one step has planned.
pub(crate) struct Destinations<'a> {
    view: &'a View,
    /// The bytes that each disk is to receive.
    taken: Vec<u64>,
    /// The bytes that each disk is to give up.
    freed: Vec<u64>,
    favored: Vec<(Rule, Arc<[&'a GroupView]>)>,
    batches: BTreeMap<GroupId, Batch<'a>>,
}

impl<'a> Destinations<'a> {
    pub(crate) fn new(view: &'a View) -> Destinations<'a> {
        let none = vec![0; view.disks.len()];
        Destinations { view, taken: none.clone(), freed: none, favored: Vec::new(), batches: BTreeMap::new() }
    }

    /// The groups that a rule favors and that can receive extents if they have room, best first.
    pub(crate) fn favored(&mut self, rule: &Rule) -> Arc<[&'a GroupView]> {
        if let Some((_, groups)) = self.favored.iter().rfind(|(known, _)| known == rule) {
            return Arc::clone(groups);
        }
        let groups: Arc<[&'a GroupView]> = favored(self.view, rule).into();
        self.favored.push((rule.clone(), Arc::clone(&groups)));
        groups
    }

    /// The best group for an extent under the first of `rules` that has one. `suits` may refuse a group that has room.
    pub(crate) fn find(
        &mut self,
        row: &ExtentRow,
        rules: &[Rule],
        suits: impl Fn(&Destinations<'a>, &GroupView) -> bool,
    ) -> Option<&'a GroupView> {
        for rule in rules {
            let groups = self.favored(rule);
            let is_usable = |to: &&'a GroupView| self.has_room(row, to) && suits(self, to);
            let mut usable = groups.iter().copied().take(TRIED_MAX).filter(is_usable);
            let is_idle =
                |to: &&'a GroupView| self.batches.get(&to.id).is_none_or(|batch| batch.bytes < STEP_BYTES);
            if let Some(best) = usable.next() {
                return Some(std::iter::once(best).chain(usable).find(is_idle).unwrap_or(best));
            }
        }
        None
    }

    /// Whether the extent's move leaves the usage of this disk as it is, or lowers it.
    fn is_exchange(&self, row: &ExtentRow, to: Redundancy, disk: usize) -> bool {
        self.view.find_group(row.group).is_some_and(|from| {
            from.has_disk(disk) && footprint(row, to) <= footprint(row, from.redundancy())
        })
    }

    /// Whether an extent fits into a group. A disk that gives up as much as it receives may use its reserve.
    pub(crate) fn has_room(&self, row: &ExtentRow, to: &GroupView) -> bool {
        let fits = |at: usize| {
            let (disk, needed) = (&self.view.disks[at], self.taken[at] + footprint(row, to.redundancy()));
            needed <= disk.room()
                || needed + disk.incoming <= disk.space.free && self.is_exchange(row, to.redundancy(), at)
        };
        to.id != row.group && to.disks().all(fits)
    }

    /// Whether the extent's move fills no disk of a group beyond the percentage that `limit` gives for it.
    pub(crate) fn stays_below(&self, row: &ExtentRow, to: &GroupView, limit: impl Fn(usize) -> u64) -> bool {
        to.disks().all(|at| {
            let disk = &self.view.disks[at];
            let more = disk.incoming + self.taken[at] + footprint(row, to.redundancy());
            disk.fullness(more) * 100.0 <= limit(at) as f64 || self.is_exchange(row, to.redundancy(), at)
        })
    }

    /// Whether `from` still has at least the load of `to` once the extent and all planned ones have moved. See `plan/balance.rs`.
    pub(crate) fn evens_out(&self, row: &ExtentRow, from: &GroupView, to: &GroupView) -> bool {
        let bytes = footprint(row, to.redundancy()) as f64;
        let load = |group: &GroupView, other: &GroupView, change: f64| -> f64 {
            let fullness = |at: usize| {
                let disk = &self.view.disks[at];
                let used = (disk.used() + disk.incoming + self.taken[at]) as f64 - self.freed[at] as f64;
                (used + change) / disk.space.total.max(1) as f64
            };
            group.disks().filter(|at| !other.has_disk(*at)).map(fullness).sum()
        };
        load(from, to, -bytes) >= load(to, from, bytes)
    }

    /// Plans the move of an extent.
    pub(crate) fn add(&mut self, row: ExtentRow, to: &'a GroupView) {
        let bytes = footprint(&row, to.redundancy());
        to.disks().for_each(|at| self.taken[at] += bytes);
        if let Some(from) = self.view.find_group(row.group) {
            from.disks().for_each(|at| self.freed[at] += footprint(&row, from.redundancy()));
        }
        let batch = self.batches.entry(to.id).or_insert(Batch { to, rows: Vec::new(), bytes: 0 });
        batch.rows.push(row);
        batch.bytes += bytes;
    }

    /// The moves that were planned since the last call. Their bytes still count against the disks.
    pub(crate) fn take_batches(&mut self) -> Vec<Batch<'a>> {
        std::mem::take(&mut self.batches).into_values().collect()
    }
}

impl Relocator {
    /// Relocates all batches at once, and sums up their outcomes.
    pub(crate) async fn relocate_all(
        &self,
        view: &View,
        batches: &[Batch<'_>],
    ) -> Result<Relocated, DriverError> {
        let groups: Vec<_> = batches.iter().map(|batch| view.joined(batch.to)).collect();
        let moves = batches.iter().zip(&groups).map(|(batch, to)| self.relocate(&batch.rows, to));
        join_all(moves).await.into_iter().sum()
    }
}

/// See [`Destinations::favored`].
fn favored<'a>(view: &'a View, rule: &Rule) -> Vec<&'a GroupView> {
    let Some(scheme) = rule.needs.redundancy else { return Vec::new() };
    let is_allowed = |group: &&GroupView| rule.allows(group.redundancy(), &group.place);
    let mut groups: Vec<&GroupView> = open_groups(view, scheme).filter(is_allowed).collect();
    if !rule.is_indifferent() {
        // Groups that cannot receive anything now keep their places among those of a narrow volume.
        let all: Vec<&GroupView> =
            view.groups.iter().filter(|group| !group.is_closed).filter(is_allowed).collect();
        let candidates = all.iter().map(|group| {
            let receives = groups.binary_search_by_key(&group.id, |group| group.id).is_ok();
            Candidate {
                id: group.id,
                place: &group.place,
                size: group.disks().map(|at| view.disks[at].space.total).min().unwrap_or(0),
                room: if receives { room(view, group) } else { Room::Unavailable },
            }
        });
        let candidates: Vec<Candidate<'_>> = candidates.collect();
        groups = rule.favored(&candidates).into_iter().map(|at| all[at]).collect();
    }
    groups.sort_by_cached_key(|group| rank(view, group));
    groups
}

/// The room of a group's fullest disk, once the slots that are being filled are complete.
fn room(view: &View, group: &GroupView) -> Room {
    let of_disk = |at: usize| {
        let disk = &view.disks[at];
        let free = if disk.is_full { 0 } else { disk.space.free.saturating_sub(disk.incoming) };
        Room::of(Space { free, ..disk.space })
    };
    group.disks().map(of_disk).max().unwrap_or(Room::Unavailable)
}
