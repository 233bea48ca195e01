//! The commands about whole backups: `list`, `show`, `verify`, `keep` and `delete`.

use std::collections::BTreeSet;

use anyhow::{bail, ensure};
use backup_format::{BackupId, SeriesId};
use status::problem::{Code, Problem};
use status::text::listed;
use status::volume_backup::{
    BackupEntry, BackupList, BackupState, Operation, Outcome, PlanReport, UnfinishedSeries, Verified,
};
use types::ByteSize;

use super::choice::{Chosen, backups_of, choose, title, titles};
use super::present::PresentVolume;
use super::source::{Filter, Source};
use super::{print_fields, report, warn};
use crate::args::BackupName;
use crate::confirm::Question;
use crate::output::{print, print_line};
use crate::server::{UNEXPECTED, print_json};
use crate::table::Table;
use crate::text::{count, escaped, span, time};

/// Returns whether everything could be listed.
pub(super) async fn list(source: &Source, name: Option<&str>, all: bool, json: bool) -> anyhow::Result<bool> {
    let mut found = backups_of(source, name).await?;
    let present = match name {
        Some(name) => PresentVolume::named(source, name).await,
        None => None,
    };
    if let Some(volume) = &present {
        volume.complete(source, &mut found).await?;
    }
    let BackupList { backups, problems, unfinished, .. } = found;
    let (mut backups, hidden): (Vec<_>, Vec<_>) =
        backups.into_iter().partition(|backup| all || backup.state != BackupState::Deleted);
    let is_unknown = backups.is_empty() && hidden.is_empty() && problems.is_empty();
    let others = present.filter(|_| !all).map_or(0, |volume| volume.remove_others(&mut backups));
    if json { print_json(&backups) } else { print(table(&backups)) }?;
    if let Some(name) = name.filter(|_| is_unknown) {
        warn(format_args!("there is no backup of a plan or a volume called {name}"));
    }
    if let Some(name) = name.filter(|_| others > 0) {
        let others = count(others as u64, "backup");
        warn(format_args!(
            "left out {others} of an earlier volume {name}, or of another cluster's; --all lists those too"
        ));
    }
    if !hidden.is_empty() {
        let hidden = count(hidden.len() as u64, "expired or deleted backup");
        warn(format_args!(
            "the bucket keeps {hidden} for a lock, or as the base of the next one; --all lists those too"
        ));
    }
    for UnfinishedSeries { id, target } in unfinished {
        warn(format_args!(
            "series {id} in {target} has data but no backup; unless its first backup is still running, \
             `holdfast backup delete --series {id}` frees that data"
        ));
    }
    problems.iter().for_each(warn);
    Ok(problems.is_empty())
}

pub(super) fn table(backups: &[BackupEntry]) -> Table {
    let mut table = Table::new(&["BACKUP", "TAKEN", "UPLOADED", "PLAN", "VOLUMES", "DATA", "STATE", "NOTE"]);
    for backup in backups {
        let bytes = backup.volumes.iter().fold(0, |sum: u64, volume| sum.saturating_add(volume.used_bytes));
        let uploaded = match backup.uploaded {
            Some(at) if at >= backup.taken => format!("{} later", span(at - backup.taken)),
            Some(at) => format!("{} earlier", span(backup.taken - at)),
            None => "-".to_owned(),
        };
        let notes = retention(backup).into_iter().chain(backup.unflushed.then_some("only synced writes"));
        let notes = Vec::from_iter(notes).join(", ");
        table.row([
            backup.id.clone(),
            time(backup.taken),
            uploaded,
            backup.plan.clone(),
            titles(backup),
            ByteSize(bytes).to_string(),
            backup.state.to_string(),
            if notes.is_empty() { "-".to_owned() } else { notes },
        ]);
    }
    let has_several = BTreeSet::from_iter(backups.iter().map(|backup| &backup.target)).len() > 1;
    table.led_by("TARGET", backups.iter().map(|backup| has_several.then_some(&backup.target)).collect())
}

/// Why a backup does not expire, if it does not.
fn retention(backup: &BackupEntry) -> Option<&'static str> {
    let stays = (backup.manual || backup.kept) && backup.state != BackupState::Deleted;
    stays.then_some(if backup.manual { "manual" } else { "kept" })
}

pub(super) async fn show(source: &Source, name: &BackupName, json: bool) -> anyhow::Result<()> {
    let backup = choose(source, name).await?.backup;
    if json {
        return print_json(&backup);
    }
    let kept = match retention(&backup) {
        Some(_) => "until it is deleted",
        None if backup.state == BackupState::Deleted => {
            "only while it is locked, or the newest of its series"
        }
        None => "as the plan's schedule says",
    };
    print_fields([
        ("backup", backup.id.clone()),
        ("state", backup.state.to_string()),
        ("target", backup.target.clone()),
        ("plan", backup.plan.clone()),
        ("taken", time(backup.taken)),
        ("uploaded", backup.uploaded.map(time).unwrap_or_default()),
        ("kept", kept.to_owned()),
    ])?;
    let mut table = Table::new(&["VOLUME", "SIZE", "USED", "INODES", "OPTIONS"]);
    for volume in &backup.volumes {
        let options = Vec::from_iter(volume.options.iter().map(|(name, value)| format!("{name}={value}")));
        table.row([
            title(volume),
            ByteSize(volume.size_bytes).to_string(),
            ByteSize(volume.used_bytes).to_string(),
            volume.inodes.to_string(),
            options.join(" "),
        ]);
    }
    print(format_args!("\n{table}"))
}

/// Returns whether all backups were checked and none is damaged.
pub(super) async fn verify(
    source: &Source,
    name: Option<&BackupName>,
    full: bool,
    json: bool,
) -> anyhow::Result<bool> {
    let (target, backup) = match name {
        None => (source.target(), None),
        // A backup with a damaged manifest is in no list, but can be verified.
        Some(BackupName::Id(id)) => (source.target(), Some(id.clone())),
        Some(latest) => {
            let BackupEntry { target, id, .. } = choose(source, latest).await?.backup;
            (Some(target), Some(id))
        }
    };
    let Outcome::Verified(mut found) =
        source.run("verifying", Operation::Verify { target, backup, full }).await?
    else {
        bail!(UNEXPECTED)
    };
    if let (None, Source::Cluster { server, .. }, true) = (name, source, found.problems.is_empty()) {
        let before = report(server).await?.plans;
        let listed = source.backups(Filter::default()).await?;
        // A backup that its plan no longer names may have expired since.
        let mut plans = report(server).await?.plans;
        plans.retain(|plan| {
            source.target().is_none_or(|target| target == plan.spec.target)
                && before.iter().any(|earlier| earlier.last_complete == plan.last_complete)
        });
        found.problems = missing_of_plans(&plans, &listed);
    }
    if json { print_json(&found) } else { print(verified_text(&found, full)) }?;
    found.problems.iter().for_each(warn);
    // A script must not take an empty or wrong prefix for good backups.
    ensure!(found.backups > 0 || !found.problems.is_empty(), "there is no backup to verify");
    Ok(found.damaged_backups.is_empty() && found.problems.is_empty())
}

/// The last complete backups of these plans that a full listing lacks. Nothing in the bucket names the newest backup of a series.
pub(super) fn missing_of_plans(plans: &[PlanReport], listed: &BackupList) -> Vec<Problem> {
    // An ambiguous ID is listed as the full name of its manifest.
    let short = |id: &str| Vec::from_iter(id.split('-').take(2)).join("-");
    let known = BTreeSet::from_iter(listed.backups.iter().map(|backup| short(&backup.id)));
    let missing = |plan: &PlanReport| {
        let id = &plan.last_complete.as_ref().filter(|last| !known.contains(&short(&last.id)))?.id;
        let why = format!(
            "backup {id}, the last complete one of plan {}, cannot be found in the bucket",
            plan.spec.name
        );
        Some(Problem::new(Code::VolumeBackupAtRisk, why).about(id))
    };
    plans.iter().filter_map(missing).collect()
}

pub(super) fn verified_text(found: &Verified, full: bool) -> String {
    let mut lines = Vec::from_iter(found.damaged_backups.iter().map(|id| format!("damaged backup {id}")));
    let files = found.damaged_files.iter();
    lines.extend(files.map(|file| format!("damaged file {} {}:{}", file.backup, file.volume, file.path)));
    lines.extend(found.truncated.then(|| "more is damaged than is listed here".to_owned()));
    let verdict = match found.damaged_backups.len() {
        0 if found.hidden_objects > 0 => {
            format!(
                "all can be read for now, but somebody has deleted or overwritten {}",
                count(found.hidden_objects, "object")
            )
        }
        0 if !found.problems.is_empty() => format!("{} found", count(found.problems.len() as u64, "problem")),
        0 => "no damage found".to_owned(),
        damaged => format!("{damaged} damaged; restore or extract what remains with --partial"),
    };
    lines.push(format!(
        "checked {} in {}: {verdict}",
        count(found.backups, "backup"),
        count(found.packs, "object")
    ));
    let (read, unread) = (ByteSize(found.read_bytes), ByteSize(found.unread_bytes));
    lines.push(match (found.unread_bytes, full) {
        (0, _) => format!("read {read}"),
        (_, true) => format!("read {read}; {unread} could not be read"),
        (_, false) => format!("read {read}; {unread} was not read, and --full reads it"),
    });
    lines.iter().map(|line| escaped(line) + "\n").collect()
}

pub(super) async fn keep(source: &Source, name: &BackupName, keep: bool) -> anyhow::Result<()> {
    let BackupEntry { target, id, manual, .. } = choose(source, name).await?.backup;
    ensure!(keep || !manual, "backup {id} was taken on request, so it never expires; delete it instead");
    source
        .run("saving the change", Operation::Keep { target: Some(target), backup: id.clone(), keep })
        .await?;
    let outcome = if keep { "kept until it is deleted" } else { "expires as its plan's schedule says" };
    print_line(format_args!("{}: {outcome}", escaped(&id)))
}

pub(super) async fn delete(
    source: &Source,
    names: &[BackupName],
    series: Option<SeriesId>,
    yes: bool,
) -> anyhow::Result<()> {
    let (mut backups, mut unreadable) = (Vec::new(), Vec::<String>::new());
    for name in names {
        match (choose(source, name).await, names) {
            (Ok(Chosen { backup, .. }), _) if !backups.contains(&backup) => backups.push(backup),
            (Ok(_), _) => {}
            // A backup with a damaged manifest is in no list, but can be deleted.
            (Err(error), [BackupName::Id(id)]) if error.is::<Problem>() => {
                warn(error);
                let question =
                    Question::new(format!("Delete backup {id} all the same? This cannot be undone."));
                question.required("delete it all the same").ask(yes)?;
                return delete_one(source, source.target(), id).await;
            }
            (Err(error), _) => return Err(error),
        }
    }
    if let Some(series) = series {
        let (all, prefix) = (source.backups(Filter::default()).await?, format!("{series}-"));
        all.problems.iter().for_each(warn);
        let subjects = all.problems.iter().filter_map(|problem| problem.subject.clone());
        unreadable.extend(subjects.filter(|id| id.starts_with(&prefix)));
        let own = all.backups.into_iter().filter(|backup| backup.id.starts_with(&prefix));
        let (ended, existing): (Vec<_>, Vec<_>) =
            own.partition(|backup| backup.state == BackupState::Deleted);
        backups.extend(existing);
        let unfinished = all.unfinished.into_iter().filter(|one| one.id == series.to_string());
        let targets = unfinished.map(|one| one.target).chain(ended.into_iter().map(|one| one.target));
        let targets = BTreeSet::from_iter(targets);
        if backups.is_empty() && !(targets.is_empty() && unreadable.is_empty()) {
            return delete_remains(source, series, &unreadable, targets, yes).await;
        }
    }
    backups.sort_by_key(|backup| backup.taken);
    let (Some(first), Some(last)) = (backups.first(), backups.last()) else {
        bail!("that series has no backups; {} shows the backups", source.command("list"))
    };
    let question = match (backups.len(), BTreeSet::from_iter(backups.iter().map(titles))) {
        (1, _) => format!("Delete backup {} of {}, taken {}?", first.id, titles(first), time(first.taken)),
        (number, volumes) => {
            let (volumes, from, to) = (listed(volumes), time(first.taken), time(last.taken));
            format!("Delete {number} backups of {volumes}, taken from {from} to {to}?")
        }
    };
    let question = Question::new(format!("{question} This cannot be undone."));
    question.naming(&last.plan, series.is_some()).required("delete backups").ask(yes)?;
    if let Some(series) = series.filter(|_| unreadable.is_empty())
        && delete_at_once(source, series, &backups).await?
    {
        return Ok(());
    }
    for BackupEntry { target, id, .. } in backups {
        delete_one(source, Some(target), &id).await?;
    }
    for id in unreadable {
        delete_one(source, source.target(), &id).await?;
    }
    Ok(())
}

/// Deletes all backups of a series with one sweep of the bucket. Returns `false` if they must be deleted one by one, as when a plan
/// still writes the series, or on release 0.3.
async fn delete_at_once(source: &Source, series: SeriesId, backups: &[BackupEntry]) -> anyhow::Result<bool> {
    let [first, _, ..] = backups else { return Ok(false) };
    if backups.iter().any(|backup| backup.target != first.target) {
        return Ok(false);
    }
    let numbers = backups.iter().filter_map(|backup| backup.id.parse::<BackupId>().ok()).map(|id| id.number);
    let operation = Operation::DeleteSeries {
        target: first.target.clone(),
        series: series.to_string(),
        through: numbers.max().unwrap_or(0),
    };
    let is_declined = |problem: &Problem| matches!(problem.code, Code::InUse | Code::Refused);
    match run_deletion(source, operation, &Vec::from_iter(backups.iter().map(|backup| backup.id.as_str())))
        .await
    {
        Err(error) if error.downcast_ref().is_some_and(is_declined) => Ok(false),
        deleted => deleted.map(|()| true),
    }
}

/// Deletes a series of which the list shows no backup.
async fn delete_remains(
    source: &Source,
    series: SeriesId,
    unreadable: &[String],
    targets: BTreeSet<String>,
    yes: bool,
) -> anyhow::Result<()> {
    let question = format!("Delete all that remains of series {series}? This cannot be undone.");
    Question::new(question).required("delete the series").ask(yes)?;
    for id in unreadable {
        delete_one(source, source.target(), id).await?;
    }
    // Otherwise the series has gone with its last backup.
    if unreadable.is_empty() {
        let id = series.to_string();
        for target in targets {
            run_deletion(source, Operation::DeleteSeries { target, series: id.clone(), through: 0 }, &[&id])
                .await?;
        }
    }
    Ok(())
}

async fn delete_one(source: &Source, target: Option<String>, id: &str) -> anyhow::Result<()> {
    run_deletion(source, Operation::Delete { target, backup: id.to_owned() }, &[id]).await
}

async fn run_deletion(source: &Source, operation: Operation, ids: &[&str]) -> anyhow::Result<()> {
    let Outcome::Deleted { locked_until } = source.run("deleting", operation).await? else {
        bail!(UNEXPECTED)
    };
    let lock =
        locked_until.map(|until| format!("; Object Lock keeps it in the bucket until {}", time(until)));
    let lock = lock.unwrap_or_default();
    ids.iter().try_for_each(|id| print_line(format_args!("{}: deleted{lock}", escaped(id))))
}
