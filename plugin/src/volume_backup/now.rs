//! `holdfast backup now`: requests a backup, and waits for it.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use status::text::{listed, shell_word};
use status::volume_backup::{LastBackup, PlanChange, PlanReport, PlanState, VolumeBackupRequest};
use types::ByteSize;

use super::plans::{change, plan_in};
use super::source::ask_again;
use super::{progress_text, report, warn, warn_unflushed};
use crate::job::Watch;
use crate::output::print_line;
use crate::server::{Server, print_json};
use crate::text::{count, escaped, span};

/// How long the command waits for a backup that keeps failing.
const FAILING_MAX: Duration = Duration::from_secs(60);

/// Returns whether the backup has all files.
pub(super) async fn run(server: &Server, name: &str, no_wait: bool, json: bool) -> anyhow::Result<bool> {
    let name = plan_of(server, name).await?;
    let plan = change(server, &name, PlanChange::Now).await?;
    let show = server.command(&format!("backup plan show {}", shell_word(&name)));
    if no_wait {
        let text = escaped(&format!("{name}: backup requested; {show} shows its progress"));
        return if json { print_json(&plan) } else { print_line(text) }.map(|()| true);
    }
    let backup = wait(server, plan, &show).await?;
    let (uploaded, took) = (ByteSize(backup.uploaded_bytes), span(backup.seconds));
    let text = escaped(&format!("{name}: took backup {}; uploaded {uploaded} in {took}", backup.id));
    if json { print_json(&backup) } else { print_line(text) }?;
    if backup.unflushed {
        warn_unflushed(&backup.id);
    }
    if backup.unreadable_files > 0 {
        let (files, fsck) = (count(backup.unreadable_files, "file"), server.command("fsck"));
        warn(format_args!("the backup is partial: {files} could not be read; {fsck} lists damaged files"));
    }
    Ok(backup.unreadable_files == 0)
}

/// The plan with this name, or else the only plan of the volume or claim.
async fn plan_of(server: &Server, name: &str) -> anyhow::Result<String> {
    let plans = report(server).await?.plans;
    if plans.iter().any(|plan| plan.spec.name == name) {
        return Ok(name.to_owned());
    }
    let volume = server.volume(name).await?;
    let details = crate::volume::find(server, &volume).await?;
    let covering = plans.iter().filter(|plan| plan.covers(&volume, details.as_ref()));
    match &Vec::from_iter(covering.map(|plan| &plan.spec.name))[..] {
        [only] => Ok((*only).clone()),
        [] => {
            let list = server.command("backup plan list");
            bail!("no plan is called {name} or covers a volume with that name; {list} shows the plans")
        }
        several => bail!("several plans cover {name} ({}); name one of them", listed(several)),
    }
}

async fn wait(server: &Server, mut plan: PlanReport, show: &str) -> anyhow::Result<LastBackup> {
    let (requested, old_warning) = (plan.manual.requested, plan.warning.clone());
    let request = VolumeBackupRequest::Plan { name: plan.spec.name.clone(), change: PlanChange::Show };
    let (mut watch, mut patience) = (Watch::start(), Patience::default());
    while plan.manual.finished < requested {
        let why = plan.message.clone().unwrap_or_default();
        if plan.state == PlanState::Stopped {
            bail!("plan {} takes no backups: {why}", plan.spec.name);
        }
        if patience.has_run_out(&plan, Instant::now()) {
            bail!(
                "the backup keeps failing: {why}; it is retried in the background, and {show} shows its state"
            );
        }
        let progress = plan.progress.as_ref();
        watch.line.show(
            &progress.map_or("waiting".to_owned(), |done| format!("backing up: {}", progress_text(done))),
        );
        watch.explain(plan.message.take());
        let answer = watch.poll(async || ask_again(server, request.clone()).await).await;
        plan = plan_in(answer.context("lost track of the backup, which continues in the background")??)?;
    }
    drop(watch);
    plan.warning.iter().filter(|warning| old_warning.as_ref() != Some(warning)).for_each(warn);
    plan.manual_backup.context("the request has ended without a backup")
}

/// Tells a backup that is stuck from one that advances between failed attempts.
#[derive(Default)]
pub(super) struct Patience {
    /// The most that any attempt has transferred.
    done_bytes: u64,
    /// The first failure since then.
    since: Option<Instant>,
}

impl Patience {
    /// Records the plan's state, and returns whether to give up.
    pub(super) fn has_run_out(&mut self, plan: &PlanReport, now: Instant) -> bool {
        let done_bytes = plan.progress.map_or(0, |progress| progress.done_bytes);
        if done_bytes > self.done_bytes {
            *self = Patience { done_bytes, since: None };
        }
        plan.state == PlanState::Failing && now - *self.since.get_or_insert(now) >= FAILING_MAX
    }
}
