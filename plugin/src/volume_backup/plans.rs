//! `holdfast backup plan`.

use anyhow::{bail, ensure};
use status::text::{listed, shell_word};
use status::volume_backup::{PlanChange, PlanReport, PlanSpec, VolumeBackupAnswer, VolumeBackupRequest};
use types::{ByteSize, Schedule, spelling};

use super::{ask, print_fields, progress_text, report};
use crate::args::{PlanWhat, TimesArgs};
use crate::confirm::Question;
use crate::output::{print, print_line};
use crate::server::{Server, UNEXPECTED, print_json};
use crate::table::Table;
use crate::text::{escaped, span, time};

pub(super) async fn run(server: &Server, what: &PlanWhat) -> anyhow::Result<()> {
    let (name, change, outcome) = match what {
        PlanWhat::Create { name, volumes, target, schedule, times, json } => {
            let (name, volumes, schedule) = (name.clone(), volumes.clone(), schedule.clone());
            let spec = with_times(PlanSpec { name, volumes, schedule, ..PlanSpec::default() }, times);
            return create(server, spec, target.clone(), *json).await;
        }
        PlanWhat::List { json } => return list(server, *json).await,
        PlanWhat::Show { name, json } => {
            return show(server, &change(server, name, PlanChange::Show).await?, *json).await;
        }
        PlanWhat::Set { name, schedule, times, volumes, yes, json } => {
            return show(server, &set(server, name, schedule.clone(), times, volumes, *yes).await?, *json)
                .await;
        }
        PlanWhat::Pause { name } => (name, PlanChange::Set { schedule: None, paused: Some(true) }, "paused"),
        PlanWhat::Resume { name } => {
            (name, PlanChange::Set { schedule: None, paused: Some(false) }, "resumed")
        }
        PlanWhat::Reset { name, yes } => {
            change(server, name, PlanChange::Show).await?;
            Question::new(format!("Reset plan {name}? Its next backup uploads all data again.")).ask(*yes)?;
            (name, PlanChange::Reset, "reset; its next backup uploads all data again")
        }
        PlanWhat::Delete { name, yes } => {
            let plan = change(server, name, PlanChange::Show).await?;
            let volumes = volumes(server, &plan).await?;
            Question::new(format!("Delete plan {name}, and stop its backups of {volumes}?")).ask(*yes)?;
            let outcome = match plan.spec.keep_after_deletion_seconds {
                Some(_) => {
                    "deleted; its backups stay while any of its volumes exists, and then as long as it has asked"
                }
                None => "deleted; its backups no longer expire, and stay until you delete them",
            };
            (name, PlanChange::Delete, outcome)
        }
    };
    ask(server, VolumeBackupRequest::Plan { name: name.clone(), change }).await?;
    print_line(format_args!("{}: {outcome}", escaped(name)))
}

/// Applies the flags that are given.
fn with_times(spec: PlanSpec, times: &TimesArgs) -> PlanSpec {
    let set = |given: &Option<String>, old| match given {
        Some(text) => Some(text.clone()).filter(|text| !spelling::is_one_of(text, &["none"])),
        None => old,
    };
    PlanSpec {
        at: set(&times.at, spec.at.clone()),
        time_zone: set(&times.time_zone, spec.time_zone.clone()),
        keep_after_deletion_seconds: times
            .keep_after_deletion
            .map_or(spec.keep_after_deletion_seconds, |kept| kept.0),
        ..spec
    }
}

fn times_of(spec: &PlanSpec) -> PlanChange {
    let PlanSpec { at, time_zone, keep_after_deletion_seconds, .. } = spec.clone();
    PlanChange::SetTimes { at, time_zone, keep_after_deletion_seconds }
}

/// The schedule with its time and zone.
fn schedule_text(spec: &PlanSpec) -> String {
    match (&spec.at, &spec.time_zone) {
        (None, None) => spec.schedule.clone(),
        (at, zone) => format!(
            "{} at {} {}",
            spec.schedule,
            at.as_deref().unwrap_or("00:00"),
            zone.as_deref().unwrap_or("UTC")
        ),
    }
}

/// Stores all settings of a plan.
async fn put(server: &Server, spec: PlanSpec, replace: bool) -> anyhow::Result<PlanReport> {
    let times = times_of(&spec);
    let plan = plan_in(ask(server, VolumeBackupRequest::PutPlan { spec, replace }).await?)?;
    ensure!(
        times_of(&plan.spec) == times,
        "the plan is stored without its time, zone and end, because the server is too old; upgrade it, and set them again"
    );
    Ok(plan)
}

/// Empty `volumes` leave the plan's volumes as they are.
async fn set(
    server: &Server,
    name: &str,
    schedule: Option<String>,
    times: &TimesArgs,
    volumes: &[String],
    yes: bool,
) -> anyhow::Result<PlanReport> {
    let old = change(server, name, PlanChange::Show).await?.spec;
    if let Some(new) = schedule.as_ref().filter(|new| keeps_less(&old.schedule, new)) {
        let text = format!("Change the schedule of {name} from {} to {new}?", old.schedule);
        Question::new(format!("{text} The backups that it does not keep will be deleted.")).ask(yes)?;
    }
    let new = with_times(old.clone(), times);
    if volumes.is_empty() {
        let mut changes = vec![PlanChange::Set { schedule: schedule.clone(), paused: None }];
        if new != old {
            // A cron line needs a schedule at every step.
            let is_manual = schedule.is_some_and(|schedule| spelling::is_one_of(&schedule, &["none"]));
            changes.insert(usize::from(!is_manual), times_of(&new));
        }
        let mut plan = change(server, name, changes.remove(0)).await?;
        for next in changes {
            plan = change(server, name, next).await?;
        }
        return Ok(plan);
    }
    let dropped = listed(old.volumes.iter().filter(|volume| !volumes.contains(volume)));
    if !dropped.is_empty() {
        Question::new(format!("Take {dropped} out of plan {name}? Its later backups will not have them."))
            .ask(yes)?;
    }
    put(
        server,
        PlanSpec {
            volumes: volumes.to_vec(),
            schedule: schedule.unwrap_or_else(|| Schedule::respelled(&old.schedule)),
            ..new
        },
        true,
    )
    .await
}

/// Whether the new schedule may expire backups that the old one keeps.
pub(super) fn keeps_less(old: &str, new: &str) -> bool {
    let (Some(Schedule(old)), Ok(Schedule(new))) = (Schedule::stored(old), new.parse()) else { return false };
    let is_kept =
        |(interval, count): &(_, u32)| new.iter().any(|(same, more)| same == interval && more >= count);
    // Nothing expires without a schedule, so such a plan may have any number of scheduled backups.
    !new.is_empty() && (old.is_empty() || !old.iter().all(is_kept))
}

pub(super) async fn change(server: &Server, name: &str, change: PlanChange) -> anyhow::Result<PlanReport> {
    plan_in(ask(server, VolumeBackupRequest::Plan { name: name.to_owned(), change }).await?)
}

pub(super) fn plan_in(answer: VolumeBackupAnswer) -> anyhow::Result<PlanReport> {
    let VolumeBackupAnswer::Plan(plan) = answer else { bail!(UNEXPECTED) };
    Ok(*plan)
}

async fn create(
    server: &Server,
    mut spec: PlanSpec,
    target: Option<String>,
    json: bool,
) -> anyhow::Result<()> {
    spec.target = match target {
        Some(target) => target,
        None => only_target(server).await?,
    };
    let plan = put(server, spec, false).await?;
    if json {
        return print_json(&plan);
    }
    let (PlanSpec { name, target, .. }, schedule) = (&plan.spec, schedule_text(&plan.spec));
    let (volumes, word) = (listed(&plan.spec.volumes), shell_word(name));
    print_line(escaped(&match plan.interval_seconds {
        Some(_) => format!(
            "{name}: backs up {volumes} to {target} on the schedule {schedule}; {} shows its state",
            server.command(&format!("backup plan show {word}"))
        ),
        None => {
            let now = server.command(&format!("backup now {word}"));
            format!("{name}: backs up {volumes} to {target} whenever you run {now}")
        }
    }))
}

async fn only_target(server: &Server) -> anyhow::Result<String> {
    let targets = report(server).await?.targets.into_iter().map(|target| target.spec);
    match &Vec::from_iter(targets.filter(|spec| !spec.read_only).map(|spec| spec.name))[..] {
        [only] => Ok(only.clone()),
        [] => bail!("there is no target that takes backups; add one with `holdfast backup target add`"),
        several => bail!("there are several targets ({}); choose one with --target", listed(several)),
    }
}

/// The plan's volumes or, on Kubernetes, their claims.
async fn volumes(server: &Server, plan: &PlanReport) -> anyhow::Result<String> {
    let claims = server.claims().await?;
    Ok(listed(plan.spec.volumes.iter().map(|volume| claims.get(volume).unwrap_or(volume))))
}

fn state_text(plan: &PlanReport) -> String {
    let progress = plan.progress.as_ref().map(progress_text);
    let flags = [plan.overdue.then_some("overdue"), plan.at_risk.as_ref().map(|_| "at risk")];
    let parts = progress.as_deref().into_iter().chain(flags.into_iter().flatten());
    parts.fold(plan.state.to_string(), |text, part| format!("{text}, {part}"))
}

async fn list(server: &Server, json: bool) -> anyhow::Result<()> {
    let plans = report(server).await?.plans;
    if json {
        return print_json(&plans);
    }
    let claims = server.claims().await?;
    let mut table = Table::new(&["PLAN", "VOLUMES", "TARGET", "SCHEDULE", "LAST BACKUP", "STATE", "NOTE"]);
    for plan in &plans {
        table.row([
            plan.spec.name.clone(),
            listed(plan.spec.volumes.iter().map(|volume| claims.get(volume).unwrap_or(volume))),
            plan.spec.target.clone(),
            schedule_text(&plan.spec),
            plan.last_complete.as_ref().map_or("none".to_owned(), |last| time(last.taken)),
            state_text(plan),
            plan.message.as_deref().or(plan.at_risk.as_deref()).unwrap_or("-").to_owned(),
        ]);
    }
    print(table)
}

async fn show(server: &Server, plan: &PlanReport, json: bool) -> anyhow::Result<()> {
    if json {
        return print_json(plan);
    }
    let last = plan.last_complete.as_ref().map(|last| {
        let (uploaded, took) = (ByteSize(last.uploaded_bytes), span(last.seconds));
        format!("{}, taken {}; uploaded {uploaded} in {took}", last.id, time(last.taken))
    });
    print_fields([
        ("plan", plan.spec.name.clone()),
        ("state", plan.message.iter().fold(state_text(plan), |state, why| format!("{state}: {why}"))),
        ("volumes", volumes(server, plan).await?),
        ("target", plan.spec.target.clone()),
        ("schedule", schedule_text(&plan.spec)),
        (
            "after deletion",
            plan.spec
                .keep_after_deletion_seconds
                .map(|keep| format!("backups stay for {}", span(keep)))
                .unwrap_or_default(),
        ),
        ("last backup", last.unwrap_or("none is complete".to_owned())),
        ("next backup", plan.next.map(time).unwrap_or_default()),
        ("at risk", plan.at_risk.clone().unwrap_or_default()),
        ("note", plan.warning.clone().unwrap_or_default()),
        ("managed by", plan.spec.owner.clone().unwrap_or_default()),
    ])
}
