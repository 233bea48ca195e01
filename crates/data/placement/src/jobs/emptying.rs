//! Takes extents out of groups, in the order in which one of each group's disks lists them.
//!
//! The planner proposes one target for a group, without knowing whose data it holds. An extent whose volume has a placement goes
//! to a group that its own rule favors instead. If there is none, it stays.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use extents::Room;
use futures_util::future::join_all;
use namespace::{ExtentRow, SlotState};
use types::{FragmentId, GroupId, VolumeId};

use crate::cleanup::SweepError;
use crate::copies;
use crate::destinations::Destinations;
use crate::driver::Driver;
use crate::extent_policy::{ExtentPolicies, ExtentPolicy};
use crate::plan::balance;
use crate::presence::Successors;
use crate::relocate::{Relocator, footprint};
use crate::view::{GroupView, View};

/// Fragments that are listed per step.
const LISTED: usize = 512;

/// The most volumes of one group whose rules a step applies. Each costs a walk over all groups.
const VOLUMES_MAX: usize = 16;

/// How long a group is left alone after nothing could be taken out of it.
const EXHAUSTED_FOR: Duration = Duration::from_secs(20);

/// How long rebalancing skips a group whose data is held by its placement, unless the group's disks get fuller.
const HELD_FOR: Duration = Duration::from_secs(6 * 3_600);

/// Why extents leave a group.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Its disks are fuller than others.
    Balance,
    /// There are too many closed groups.
    Merge,
    /// One of its slots has to move or be rebuilt, and fits on no disk.
    Evacuate,
}

/// One step out of one group.
pub(super) struct Request<'a> {
    pub(super) from: &'a GroupView,
    pub(super) purpose: Purpose,
    /// A group for the extents that may be anywhere, and the bytes that it may get on each disk.
    pub(super) proposal: Option<(&'a GroupView, u64)>,
    /// The most bytes that the step moves off each disk.
    pub(super) limit: u64,
}

/// The state of the groups that are being emptied.
#[derive(Default)]
pub(super) struct Emptying {
    scans: BTreeMap<GroupId, Scan>,
    /// The groups from which nothing could be moved, each with the time of the next attempt.
    exhausted: BTreeMap<GroupId, Duration>,
    /// The groups that rebalancing skips, each with the end of that time and its [`fill_band`] at the start.
    held: BTreeMap<GroupId, (Duration, u64)>,
    /// The groups that cannot be evacuated, each with a volume whose requirements are the reason.
    blocked: BTreeMap<GroupId, VolumeId>,
}

/// One walk over the fragments of a group.
#[derive(Clone, Copy, Default)]
struct Scan {
    /// Where the next step resumes.
    cursor: Option<FragmentId>,
    has_moved: bool,
    /// Whether some extent has stayed because of its policy.
    has_kept: bool,
    /// A volume with requirements whose extents have stayed.
    blocked_by: Option<VolumeId>,
}

/// Listed fragments, each with the row of its extent if that points to it.
type Listed = Vec<(FragmentId, Option<ExtentRow>)>;

impl Emptying {
    /// Relocates the next extents of each request's group. Returns the stored bytes that each request has moved.
    pub(super) async fn step(
        &mut self,
        driver: &Driver,
        relocator: &Relocator,
        view: &View,
        requests: &[Request<'_>],
    ) -> Vec<Result<u64, SweepError>> {
        let scans: Vec<Scan> = requests
            .iter()
            .map(|request| self.scans.get(&request.from.id).copied().unwrap_or_default())
            .collect();
        let lists =
            requests.iter().zip(&scans).map(|(request, scan)| list(driver, view, request.from, scan.cursor));
        let lists = join_all(lists).await;

        let (mut policies, mut destinations) = (ExtentPolicies::new(driver), Destinations::new(view));
        let mut moves = Vec::new();
        for ((request, mut scan), listed) in requests.iter().zip(scans).zip(lists) {
            let batches = listed.map(|listed| {
                plan(view, request, &listed, &mut scan, &mut policies, &mut destinations);
                destinations.take_batches()
            });
            moves.push(async move {
                let batches = batches?;
                Ok::<_, SweepError>((scan, relocator.relocate_all(view, &batches).await?))
            });
        }
        let mut outcomes = Vec::new();
        for (request, outcome) in requests.iter().zip(join_all(moves).await) {
            outcomes.push(outcome.map(|(mut scan, relocated)| {
                scan.has_moved |= relocated.bytes > 0;
                let is_stuck = relocated.bytes == 0 && relocated.deferred > 0;
                self.note(view, request, if is_stuck { Scan::default() } else { scan }, driver.elapsed());
                relocated.bytes
            }));
        }
        outcomes
    }

    /// Takes note of a scan's progress. It has ended if it has no cursor.
    fn note(&mut self, view: &View, request: &Request<'_>, scan: Scan, now: Duration) {
        let group = request.from.id;
        if scan.cursor.is_some() {
            self.scans.insert(group, scan);
            return;
        }
        self.scans.remove(&group);
        self.blocked.remove(&group);
        match (scan.has_kept, request.purpose) {
            // The disks have changed during the scan, so only another one can show that the rest must stay.
            (true, _) if scan.has_moved => {}
            (true, Purpose::Balance | Purpose::Merge) => {
                self.held.insert(group, (now + HELD_FOR, fill_band(view, request.from)));
            }
            _ => {
                self.exhausted.insert(group, now + EXHAUSTED_FOR);
                self.blocked.extend(scan.blocked_by.map(|volume| (group, volume)));
            }
        }
    }

    /// The groups out of which nothing can be taken for now.
    pub(super) fn exhausted(&self) -> BTreeSet<GroupId> {
        self.exhausted.keys().copied().collect()
    }

    /// The groups whose data has no better place that its volumes allow.
    pub(super) fn held(&self) -> BTreeSet<GroupId> {
        self.held.keys().copied().collect()
    }

    /// Lets rebalancing try the [held](Emptying::held) groups again.
    pub(super) fn release(&mut self) {
        self.held.clear();
    }

    /// A volume whose requirements keep data in a group that should be evacuated.
    pub(super) fn blocker(&self, group: GroupId) -> Option<VolumeId> {
        self.blocked.get(&group).copied()
    }

    pub(super) fn expire(&mut self, view: &View, now: Duration) {
        self.exhausted.retain(|_, until| now < *until);
        self.held.retain(|id, (until, band)| {
            now < *until && view.find_group(*id).is_some_and(|group| fill_band(view, group) <= *band)
        });
        self.blocked.retain(|id, _| {
            view.find_group(*id).is_some_and(|group| group.is_closed && group.successor.is_none())
        });
        self.scans.retain(|id, _| view.find_group(*id).is_some());
    }
}

/// The fill ratio of a group's fullest disk, in steps of 5%. Preferences yield at such steps.
fn fill_band(view: &View, group: &GroupView) -> u64 {
    group.disks().map(|disk| (view.disks[disk].fullness(0) * 20.0) as u64).max().unwrap_or(0)
}

async fn list(
    driver: &Driver,
    view: &View,
    from: &GroupView,
    after: Option<FragmentId>,
) -> Result<Listed, SweepError> {
    let Some(store) = view.sources(from).find_map(|disk| disk.store.as_ref()) else { return Ok(Vec::new()) };
    let listed = store.list(from.id, after, LISTED).await?;
    let mut rows =
        copies::live_rows(driver.service(), listed.iter().map(|fragment| fragment.id.extent)).await?;
    let mut with_row = |id: FragmentId| {
        let is_current = rows.get(&id.extent).is_some_and(|row| copies::is_at(id, row));
        (id, is_current.then(|| rows.remove(&id.extent)).flatten())
    };
    Ok(listed.iter().map(|fragment| with_row(fragment.id)).collect())
}

/// Plans the moves of the first listed extents, and advances the scan past them.
fn plan<'a>(
    view: &'a View,
    request: &Request<'a>,
    listed: &[(FragmentId, Option<ExtentRow>)],
    scan: &mut Scan,
    policies: &mut ExtentPolicies<'_>,
    destinations: &mut Destinations<'a>,
) {
    let (mut planned, mut volumes) = (0, BTreeSet::new());
    let is_of_class = view.kept_class(request.from).is_some();
    scan.cursor = None;
    for (fragment, row) in listed {
        if let Some(row) = row {
            let bytes = footprint(row, request.from.redundancy());
            // The proposal is of the same kind as the source, so it is also right for a volume that is not known.
            let proposal = request.proposal.filter(|(to, room)| {
                let is_usable = request.purpose != Purpose::Evacuate || bytes <= *room && !is_of_class;
                policies
                    .known(row)
                    .is_none_or(|policy| policy.is_indifferent() && is_usable && !to.place.is_pinned)
            });
            let limit = proposal.map_or(request.limit, |(_, room)| room.min(request.limit));
            volumes.extend(proposal.is_none().then_some(row.id.volume));
            if planned > 0 && planned + bytes > limit || volumes.len() > VOLUMES_MAX {
                return;
            }
            let to = match proposal {
                Some((to, _)) => (bytes <= limit).then_some(to),
                None => {
                    let policy = policies.of(row);
                    let to = choose(view, request, row, &policy, destinations);
                    scan.has_kept |= to.is_none();
                    if to.is_none() && policy.has_requirements() {
                        scan.blocked_by = Some(row.id.volume);
                    }
                    to
                }
            };
            if let Some(to) = to {
                destinations.add(*row, to);
                planned += bytes;
            }
        }
        scan.cursor = Some(*fragment);
    }
}

/// The group to which an extent's policy lets it go.
fn choose<'a>(
    view: &'a View,
    request: &Request<'a>,
    row: &ExtentRow,
    policy: &ExtentPolicy,
    destinations: &mut Destinations<'a>,
) -> Option<&'a GroupView> {
    let (from, scheme) = (request.from, request.from.redundancy());
    if request.purpose == Purpose::Balance {
        // A rule forgets its home node while that has no open group, which is no reason to take a copy away from there.
        let is_roomy_home = |home: &&str| {
            let mut disks = from.disks().map(|disk| &view.disks[disk]);
            disks.any(|disk| view.is_on(disk, home) && Room::of(disk.space) == Room::Ample)
        };
        let home = policy.home().filter(is_roomy_home);
        return destinations.find(row, &policy.rules(scheme, Some(&from.place))[..1], |planned, to| {
            home.is_none_or(|home| to.place.has_node(home))
                && planned.evens_out(row, from, to)
                && balance::may_transfer(view, from, to)
        });
    }
    let mut rules = policy.required_rules(scheme, Some(&from.place));
    rules.extend(lacks_copy_for_good(view, from).then(|| policy.last_resort(scheme)));
    // Data that may be on any disk leaves the scarce room of the group's class to the data that needs it.
    if let Some(class) =
        view.kept_class(from).filter(|_| policy.class().is_none() && !policy.is_cold(&from.place))
        && let Some(to) = destinations.find(row, &rules[..1], |_, to| to.place.class != Some(class))
    {
        return Some(to);
    }
    // On full disks, the proposal may be the only group with room, because it shares disks with the source.
    destinations.find(row, &rules, |_, _| true).or_else(|| {
        let is_allowed = |to: &GroupView| rules.iter().any(|rule| rule.allows(to.redundancy(), &to.place));
        request.proposal.map(|(to, _)| to).filter(|to| is_allowed(to) && destinations.has_room(row, to))
    })
}

/// Whether a group lacks a copy that it can get back only by moving its extents.
fn lacks_copy_for_good(view: &View, group: &GroupView) -> bool {
    let mut incomplete =
        group.slots.iter().filter(|slot| slot.state != SlotState::In).map(|slot| &view.disks[slot.disk]);
    incomplete.any(|disk| disk.successors == Successors::Any || disk.works && disk.room() == 0)
}
