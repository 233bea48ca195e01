//! The job that moves a volume's extents to the class, the node and the groups that its options ask for.
//!
//! The job waits until the mounts have noticed the change, labels the extents of paths and clones that have a class of their own, and
//! then makes a pass over the extents that the volume wrote, and over the labeled ones of its slower sources. An extent for which there
//! is no room is skipped, and a few more passes try it again. So the job always ends.
//!
//! What it leaves behind is found by the sweep and the monitor, and `corrections.rs` starts another job once there is room.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use namespace::{ExtentRow, PlacementChange, PlacementQuery};
use status::admin::{JobReport, JobState};
use types::{ByteSize, ExtentId, VolumeId, VolumeOptions};

use super::labels::{self, Position};
use super::redundancy::MOUNTS_FOLLOW;
use super::{Jobs, JobsStep};
use crate::admin::space::FILLED_MAX_PERCENT;
use crate::demand::Pool;
use crate::destinations::{Destinations, STEP_BYTES, groups_at_once};
use crate::driver::{Driver, DriverError};
use crate::extent_policy::{ExtentPolicies, ExtentPolicy, Misplaced, Samples};
use crate::records::{Goal, Job, RATE_LIMIT};
use crate::relocate::Relocated;
use crate::view::{GroupView, View};

/// Extent rows that are read per step.
const LOOK: u32 = 2_048;

/// The most passes of a job, and the pause between them. Together they outlast the restart of an agent.
const PASSES_MAX: u32 = 4;
const PASS_PAUSE: Duration = Duration::from_secs(15);

/// Data comes to its home node until the disks there are this full. Rebalancing takes it away only at 85%, so it does not flap.
pub(crate) const HOME_FILLED_MAX_PERCENT: u64 = 80;

#[derive(Default)]
pub(super) struct State {
    /// By job.
    pub(super) runs: BTreeMap<u64, Run>,
    /// The volumes that have followed their mounts, and wait for their jobs.
    pub(super) followers: BTreeSet<VolumeId>,
    /// The misplaced extents that have yet to be examined.
    pub(super) samples: Samples,
}

/// What a job works towards. If that changes, the job starts over.
#[derive(PartialEq)]
struct Aim {
    options: [Option<String>; 5],
    generation: u32,
    /// The volume's sources that have a slower class.
    sources: Vec<VolumeId>,
    /// The only node that mounts the volume, if that is not its home. The data then waits for the volume to follow.
    mounted_away: Option<String>,
}

/// A job's work for one aim, under one leader.
pub(super) struct Run {
    aim: Aim,
    /// No step is taken before this time.
    resume_at: Duration,
    /// The volumes whose files have yet to give their labels to extents, each with its next map rows. The last one goes first.
    labeling: Vec<(VolumeId, Position)>,
    /// The sources that the current pass has begun. It takes the volume's own extents first.
    sources_begun: usize,
    cursor: Option<ExtentId>,
    /// The passes that have ended.
    passes: u32,
    /// Whether the current pass was begun by another leader, whose findings are lost.
    is_partial: bool,
    left: Left,
}

/// What a pass could not move.
#[derive(Default)]
struct Left {
    /// The stored bytes without room, by the reason for moving them, and the explanation for the first of them. `None` is the spread,
    /// or a class that the job is not responsible for.
    without_room: BTreeMap<Option<Misplaced>, (u64, String)>,
    /// The number of extents that are unreadable, or whose move was interrupted.
    failed: usize,
}

impl Left {
    fn is_nothing(&self) -> bool {
        self.without_room.is_empty() && self.failed == 0
    }

    /// How a job ends that has left this behind. It has failed unless only preferences are not met.
    fn verdict(&self) -> (JobState, Option<String>) {
        let is_required =
            |why: &Option<Misplaced>| matches!(why, Some(Misplaced::Class | Misplaced::Pinning));
        let reasons =
            self.without_room.values().map(|(bytes, why)| format!("{} not moved: {why}", ByteSize(*bytes)));
        let failed = (self.failed > 0).then(|| {
            let extents = status::text::count(self.failed as u64, "extent");
            format!("{extents} could not be copied; `holdfast status` shows whether disks are unavailable")
        });
        let message = Vec::from_iter(reasons.chain(failed)).join("; ");
        let has_failed = self.failed > 0 || self.without_room.keys().any(is_required);
        (
            if has_failed { JobState::Failed } else { JobState::Done },
            Some(message).filter(|text| !text.is_empty()),
        )
    }
}

/// The group that corrects the location of an extent, for the reason `why` or else for its spread. Each disk must keep `margin`
/// more percent free than a job leaves.
pub(super) fn better_group<'a>(
    view: &'a View,
    destinations: &mut Destinations<'a>,
    (row, from): (&ExtentRow, &GroupView),
    (policy, why): (&ExtentPolicy, Option<Misplaced>),
    margin: u64,
) -> Option<&'a GroupView> {
    let (scheme, place) = (from.redundancy(), Some(&from.place));
    if matches!(why, Some(Misplaced::Class | Misplaced::Pinning)) {
        let suits = |planned: &Destinations<'a>, to: &GroupView| {
            planned.stays_below(row, to, |_| FILLED_MAX_PERCENT - margin)
        };
        return destinations.find(row, &policy.required_rules(scheme, place), suits);
    }
    let home = policy.home().filter(|home| why.is_some() || from.place.has_node(home));
    let limit = |disk: usize| match home.is_some_and(|home| view.is_on(&view.disks[disk], home)) {
        true => HOME_FILLED_MAX_PERCENT - margin,
        false => FILLED_MAX_PERCENT - margin,
    };
    destinations.find(row, &policy.rules(scheme, place)[..1], |planned, to| {
        home.is_none_or(|home| to.place.has_node(home)) && planned.stays_below(row, to, limit)
    })
}

/// Why there is no [`better_group`], and what to do about it.
pub(super) fn explain(policy: &ExtentPolicy, why: Option<Misplaced>) -> String {
    let class = policy.class().map(|class| format!("{class} ")).unwrap_or_default();
    match (why, policy.home()) {
        (Some(Misplaced::Home), Some(home)) => format!(
            "node {home} has no available {class}disk that is less than {HOME_FILLED_MAX_PERCENT}% full; the data follows \
             when it has one"
        ),
        (Some(Misplaced::Class | Misplaced::Pinning), home) => {
            let on = home.filter(|_| policy.locality == types::VolumeLocality::Strict);
            let shared = if policy.is_for_clone {
                " for shared data, which keeps the redundancy of its source"
            } else {
                ""
            };
            format!(
                "too few {class}disks{} are available and less than {FILLED_MAX_PERCENT}% full{shared}; the data follows when disks \
                 are added or space is freed",
                on.map(|home| format!(" of node {home}")).unwrap_or_default()
            )
        }
        _ => "the volume's few placement groups are too full, so it stays on more of them".to_owned(),
    }
}

impl Driver {
    /// Starts the job that makes a volume's data follow its placement, in place of an active one. `narrows`: the job also gathers
    /// the data in the volume's few groups. `bytes` is an estimate of what it moves. The caller holds `changing`.
    ///
    /// Each purged source whose data follows the volume gets a job too.
    pub(crate) async fn start_placement(
        &self,
        (volume, name): (VolumeId, &str),
        narrows: bool,
        bytes: u64,
        (by, action): (&str, String),
    ) -> Result<JobReport, DriverError> {
        let sources = self.schemes().sources_following(volume);
        for source in sources {
            let Some(info) = self.volume_with_data(source).await? else { continue };
            let target = String::from_utf8_lossy(&info.name).into_owned();
            let started = (by, format!("started: its data follows the placement of its clone {name}"));
            self.replace_placement((source, &target), narrows, 0, started).await?;
        }
        self.replace_placement((volume, name), narrows, bytes, (by, action)).await
    }

    async fn replace_placement(
        &self,
        (volume, name): (VolumeId, &str),
        mut narrows: bool,
        bytes: u64,
        (by, action): (&str, String),
    ) -> Result<JobReport, DriverError> {
        for job in self.active_jobs() {
            if let Goal::Placement { volume: other, narrows: was_narrowing } = job.goal
                && other == volume.0
            {
                narrows |= was_narrowing;
                self.set_job_state(job, JobState::Canceled, by, Some("replaced by another job".into()))
                    .await?;
            }
        }
        self.hints().obstacles.remove(&volume);
        self.start_job(Goal::Placement { volume: volume.0, narrows }, name.to_owned(), bytes, (by, action))
            .await
    }
}

impl Jobs {
    pub(super) async fn place(
        &mut self,
        view: &View,
        job: &Job,
        volume: VolumeId,
        narrows: bool,
    ) -> Result<JobsStep, DriverError> {
        // That job rewrites the data anyway, and changes the same labels.
        let conversion =
            self.driver.records().active_jobs().find(|job| job.goal.volume() == Some(volume)).map(Job::id);
        if let Some(id) = conversion {
            let why = format!("waiting for job {id}, which changes the volume's redundancy");
            return self.driver.note_obstacle(job.id(), why).await.map(|()| JobsStep::Idle);
        }
        let options = self.driver.schemes().volumes.get(&volume).cloned();
        let Some(options) = options else {
            if self.driver.volume_with_data(volume).await?.is_none() {
                self.driver
                    .end_job(job.id(), JobState::Canceled, Some("the volume was deleted".into()))
                    .await?;
            }
            return Ok(JobsStep::Idle);
        };
        let run = self.current_run(job, volume, &options);
        let (resume_at, labeling, after) = (run.resume_at, run.labeling.last().copied(), run.cursor);
        let owner = run.sources_begun.checked_sub(1).map_or(volume, |at| run.aim.sources[at]);
        if self.driver.elapsed() < resume_at || self.driver.is_throttled() {
            return Ok(JobsStep::Idle);
        }
        if let Some((user, from)) = labeling {
            let (extents, next) =
                labels::class_corrections(&self.driver, (user, user == volume), from).await?;
            let has_changes = !extents.is_empty();
            if let Some(run) = self.placement.runs.get_mut(&job.id()).filter(|_| has_changes) {
                (run.cursor, run.is_partial) = (None, false);
                self.driver.change(PlacementChange::Relabel { extents }).await?;
            }
            if let Some(run) = self.placement.runs.get_mut(&job.id()) {
                run.labeling.pop();
                run.labeling.extend(next.map(|next| (user, next)));
            }
            return Ok(JobsStep::More);
        }

        let query = PlacementQuery::Extents { volume: owner, after, look: LOOK };
        let (mut rows, next) = self.driver.ask(query).await?.into_extents()?;
        let Some(run) = self.placement.runs.get_mut(&job.id()) else { return Ok(JobsStep::Idle) };
        rows.retain(|row| owner == volume || row.codec.class().is_some());
        let mut destinations = Destinations::new(view);
        let last = plan(&self.driver, view, &rows, narrows, run, &mut destinations);
        let batches = destinations.take_batches();
        let Relocated { bytes, lost, deferred } = self.relocator.relocate_all(view, &batches).await?;
        self.driver.charge(bytes);
        (run.cursor, run.left.failed) = (last.or(next), run.left.failed + lost + deferred);
        let has_more = run.cursor.is_some() || run.sources_begun < run.aim.sources.len();
        run.sources_begun += usize::from(run.cursor.is_none());
        if has_more {
            let cursor = run.cursor.filter(|_| owner == volume);
            return self.note(job, bytes, cursor, None).await.map(|()| JobsStep::More);
        }
        self.end_pass(job, volume, bytes).await.map(|()| JobsStep::Idle)
    }

    /// The job's run for the volume's current options.
    fn current_run(&mut self, job: &Job, volume: VolumeId, options: &VolumeOptions) -> &Run {
        let sources = self.driver.schemes().slower_sources_of(volume);
        let aim = Aim {
            options: VolumeOptions::PLACEMENT.map(|name| options.get(name)),
            generation: options.paths.generation,
            sources,
            mounted_away: self
                .follow
                .mounted
                .get(&volume)
                .filter(|node| options.home() != Some(node.as_str()))
                .cloned(),
        };
        let runs = &mut self.placement.runs;
        if runs.get(&job.id()).is_none_or(|run| run.aim != aim) {
            let cursor = job.cursor().filter(|_| !runs.contains_key(&job.id()));
            let schemes = self.driver.schemes();
            let mut users = schemes.faster_clones_of(volume);
            // A purged volume has no paths from which to take labels.
            let has_labels = !options.paths.classes.is_empty() || !aim.sources.is_empty();
            users.extend((has_labels && !schemes.heirs.contains_key(&volume)).then_some(volume));
            drop(schemes);
            let run = Run {
                aim,
                resume_at: self.driver.elapsed() + MOUNTS_FOLLOW,
                labeling: users.into_iter().map(|user| (user, labels::START)).collect(),
                sources_begun: 0,
                cursor,
                passes: 0,
                is_partial: cursor.is_some(),
                left: Left::default(),
            };
            runs.insert(job.id(), run);
        }
        &runs[&job.id()]
    }

    /// Ends the job, or prepares another pass. The last step has moved `bytes`.
    async fn end_pass(&mut self, job: &Job, volume: VolumeId, bytes: u64) -> Result<(), DriverError> {
        let Some(run) = self.placement.runs.get_mut(&job.id()) else { return Ok(()) };
        let (left, is_partial) = (std::mem::take(&mut run.left), std::mem::take(&mut run.is_partial));
        (run.passes, run.resume_at) = (run.passes + 1, self.driver.elapsed() + PASS_PAUSE);
        run.sources_begun = 0;
        let is_over = !is_partial && (left.is_nothing() || run.passes >= PASSES_MAX);
        let away =
            run.aim.mounted_away.as_ref().map(|node| {
                format!("the volume is mounted on node {node}; its data follows if it stays there")
            });
        let (state, message) = left.verdict();
        self.note(job, bytes, None, message.clone()).await?;
        if is_over {
            self.driver.hints().obstacles.extend(message.clone().map(|why| (volume, why)));
            self.driver.end_job(job.id(), state, message.or(away)).await?;
        }
        Ok(())
    }
}

/// Plans the moves of a page of extents. If there are too many for one step, returns the last extent that it has dealt with.
fn plan<'a>(
    driver: &Driver,
    view: &'a View,
    rows: &[ExtentRow],
    narrows: bool,
    run: &mut Run,
    destinations: &mut Destinations<'a>,
) -> Option<ExtentId> {
    let groups = if driver.record::<u64>(RATE_LIMIT).is_some() { 1 } else { groups_at_once(view) };
    let limit = groups as u64 * STEP_BYTES;
    let (mut policies, mut planned, mut short) = (ExtentPolicies::new(driver), 0, BTreeMap::new());
    for row in rows.iter().filter(|row| !row.is_offloaded()) {
        let Some(from) = view.find_group(row.group) else { continue };
        let (policy, scheme) = (policies.of(row), from.redundancy());
        let why = policy.misplaced(scheme, &from.place);
        let is_due = match why {
            _ if run.sources_begun > 0 => why == Some(Misplaced::Class),
            Some(Misplaced::Home) => run.aim.mounted_away.is_none(),
            Some(_) => true,
            None if narrows && policy.is_narrow() => {
                let favored = destinations.favored(&policy.rules(scheme, Some(&from.place))[0]);
                favored.iter().all(|group| group.id != from.id)
            }
            None => false,
        };
        if !is_due || driver.has_wrong_redundancy(row, scheme) {
            continue;
        }
        let Some(to) = better_group(view, destinations, (row, from), (&policy, why), 0) else {
            // A source does not fail for its clone's class, nor a clone for its source's redundancy.
            let is_optional = policy.is_for_clone
                && why == Some(Misplaced::Class)
                && (run.sources_begun == 0
                    || *short
                        .entry((scheme, policy.class()))
                        .or_insert_with(|| view.is_short(Pool { scheme, class: policy.class() })));
            let left = run.left.without_room.entry(why.filter(|_| !is_optional));
            let (bytes, _) = left.or_insert_with(|| (0, explain(&policy, why)));
            *bytes += u64::from(row.stored_len);
            continue;
        };
        destinations.add(*row, to);
        planned += u64::from(row.stored_len);
        if planned >= limit {
            return Some(row.id);
        }
    }
    None
}
