//! `holdfast job`: lists and controls the jobs that move data, and follows a job for the commands that start one.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use local_server::runtime::on_this_thread;
use status::admin::{AdminRequest, ExpectedJob, JobEvent, JobReport, JobState};
use types::ByteSize;

use crate::args::{JobArgs, JobWhat, Rate};
use crate::output::{print, print_line};
use crate::progress::StatusLine;
use crate::server::{Server, UNEXPECTED, print_json};
use crate::table::Table;
use crate::text::{escaped, span, time};

/// The interval at which a waiting command asks the server.
const POLL: Duration = Duration::from_millis(250);

/// How long a waiting command tolerates errors, so that it outlasts a restart of the server.
const OUTAGE_MAX: Duration = Duration::from_secs(90);

/// Runs a subcommand of `job`.
pub fn run(args: &JobArgs) -> anyhow::Result<ExitCode> {
    let server = Server::of(&args.server)?;
    on_this_thread()?.block_on(async {
        match args.what {
            JobWhat::List { json } => list(&server, json).await,
            JobWhat::Show { id, json: true } => print_json(&find(server.jobs().await?.0, id)?),
            JobWhat::Show { id, json: false } => print(details(&find(server.jobs().await?.0, id)?)),
            JobWhat::Pause { id } => change(&server, AdminRequest::PauseJob { id }).await,
            JobWhat::Resume { id } => change(&server, AdminRequest::ResumeJob { id }).await,
            JobWhat::Cancel { id } => {
                let JobReport { kind, target, .. } = find(server.jobs().await?.0, id)?;
                let expected = Some(ExpectedJob { kind, target });
                change(&server, AdminRequest::CancelJob { id, expected }).await
            }
            JobWhat::Wait { id } => follow(&server, find(server.jobs().await?.0, id)?, true).await,
            JobWhat::Set { bandwidth_limit } => limit(&server, Some(bandwidth_limit)).await,
            JobWhat::Limit { rate } => limit(&server, rate).await,
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Sets the bandwidth limit if one is given, and prints it.
async fn limit(server: &Server, rate: Option<Rate>) -> anyhow::Result<()> {
    if let Some(rate) = rate {
        server.ask(AdminRequest::SetRateLimit { bytes_per_second: rate.0 }).await?;
    }
    match server.jobs().await?.1 {
        Some(rate) => print_line(format_args!("jobs are limited to {}/s in total", ByteSize(rate))),
        None => print_line("jobs have no rate limit"),
    }
}

async fn list(server: &Server, json: bool) -> anyhow::Result<()> {
    let (jobs, _) = server.jobs().await?;
    if json {
        print_json(&jobs)
    } else {
        print(server.with_claims(job_table(&jobs), jobs.iter().map(|job| &job.target)).await?)
    }
}

fn find(jobs: Vec<JobReport>, id: u64) -> anyhow::Result<JobReport> {
    let found = jobs.into_iter().find(|job| job.id == id);
    found.with_context(|| format!("job {id} not found; `holdfast job list` shows active and recent jobs"))
}

async fn change(server: &Server, request: AdminRequest) -> anyhow::Result<()> {
    let job = server.start(request).await?.context(UNEXPECTED)?;
    match job.state {
        JobState::Paused => print_line(format_args!(
            "{}; continue with {}",
            summary(&job),
            server.command(&format!("job resume {}", job.id))
        )),
        _ => print_line(summary(&job)),
    }
}

/// Reports a job that a command has started. With `wait`, returns when the job has ended. Fails if it ended without
/// reaching its goal.
pub async fn follow(server: &Server, mut job: JobReport, wait: bool) -> anyhow::Result<()> {
    let id = job.id;
    let again = server.command(&format!("job wait {id}"));
    if job.state.is_active() && !wait {
        return print_line(format_args!("{}; follow it with {again}", summary(&job)));
    }
    let mut watch = Watch::start();
    while job.state.is_active() {
        let left =
            job.remaining_seconds.map_or(String::new(), |seconds| format!(", about {} left", span(seconds)));
        watch.line.show(&format!("{}: {}, {}{left}", title(&job), job.state, moved(&job)));
        let paused = (job.state == JobState::Paused).then_some("paused");
        watch.explain(paused.or(job.message.as_deref()).map(|why| format!("job {id}: {why}")));
        let jobs = watch.poll(async || server.jobs().await).await;
        job = find(
            jobs.with_context(|| format!("lost track of job {id}, which continues in the background"))?.0,
            id,
        )?;
    }
    drop(watch);
    match job.state {
        JobState::Done => print_line(summary(&job)),
        _ => bail!(summary(&job)),
    }
}

/// The progress line and the polling of a command that waits.
pub struct Watch {
    /// The progress line.
    pub line: StatusLine,
    explained: Option<(String, Instant)>,
}

impl Watch {
    /// Starts with an empty line.
    pub fn start() -> Watch {
        Watch { line: StatusLine::start(), explained: None }
    }

    /// Prints what is being waited for, if it is new, but at most every few seconds: it may contain a changing count.
    pub fn explain(&mut self, why: Option<String>) {
        let is_new = |why: &String| {
            self.explained
                .as_ref()
                .is_none_or(|(last, at)| last != why && at.elapsed() > Duration::from_secs(5))
        };
        if let Some(why) = why.filter(is_new) {
            self.line.note(&why);
            self.explained = Some((why, Instant::now()));
        }
    }

    /// Whether this is what [`Watch::explain`] printed last.
    pub fn has_just_explained(&self, why: &str) -> bool {
        self.explained.as_ref().is_some_and(|(last, _)| last == why)
    }

    /// Pauses, then asks until the server answers or has been failing for too long.
    pub async fn poll<T>(&self, ask: impl AsyncFn() -> anyhow::Result<T>) -> anyhow::Result<T> {
        let began = Instant::now();
        loop {
            tokio::time::sleep(POLL).await;
            match ask().await {
                Err(error) if began.elapsed() < OUTAGE_MAX => self.line.show(&format!("retrying: {error}")),
                answer => return answer,
            }
        }
    }
}

fn title(job: &JobReport) -> String {
    format!("job {} ({})", job.id, format!("{} {}", job.kind, job.target).trim_end())
}

fn moved(job: &JobReport) -> String {
    let (done, total) = (ByteSize(job.done_bytes), ByteSize(job.total_bytes));
    match (u128::from(job.done_bytes) * 100).checked_div(u128::from(job.total_bytes)) {
        Some(percent) if job.state != JobState::Done => format!("{done} of {total} ({}%)", percent.min(100)),
        _ => done.to_string(),
    }
}

/// One line with the job's state and message.
fn summary(job: &JobReport) -> String {
    let message = job.message.as_ref().map_or(String::new(), |message| format!(": {message}"));
    let moved = if job.done_bytes > 0 {
        format!(" after moving {}", ByteSize(job.done_bytes))
    } else {
        String::new()
    };
    escaped(&match job.state {
        JobState::Failed => format!("{} failed{moved}{message}", title(job)),
        JobState::Canceled => format!("{} was canceled{moved}{message}", title(job)),
        state => format!("{} is {state}{moved}{message}", title(job)),
    })
}

fn details(job: &JobReport) -> String {
    let mut text = format!("{}\nmoved: {}\n", summary(job), moved(job));
    if let Some(seconds) = job.remaining_seconds {
        text.push_str(&format!("time left: about {}\n", span(seconds)));
    }
    format!("{text}\n{}", history_table(&job.history))
}

/// Formats jobs as a table.
pub fn job_table(jobs: &[JobReport]) -> Table {
    let mut table = Table::new(&["JOB", "KIND", "TARGET", "STATE", "MOVED", "TIME LEFT", "MESSAGE"]);
    for job in jobs {
        table.row([
            job.id.to_string(),
            job.kind.to_string(),
            if job.target.is_empty() { "-".to_string() } else { job.target.clone() },
            job.state.to_string(),
            moved(job),
            job.remaining_seconds.map_or("-".to_string(), span),
            job.message.clone().unwrap_or_default(),
        ]);
    }
    table
}

/// Formats an audit trail as a table.
pub fn history_table(history: &[JobEvent]) -> Table {
    let mut table = Table::new(&["TIME", "BY", "ACTION"]);
    for event in history {
        table.row([time(event.at), event.by.clone(), event.action.clone()]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::{JobEvent, JobReport, JobState, details, summary};
    use status::admin::JobKind;

    #[test]
    fn a_job_is_shown_with_its_progress_and_audit_trail() {
        let job = JobReport {
            id: 4,
            kind: JobKind::Redundancy,
            target: "a\x1b".into(),
            state: JobState::Running,
            done_bytes: 1024,
            total_bytes: 4096,
            remaining_seconds: Some(180),
            message: None,
            history: vec![JobEvent { at: 60, by: "ada".into(), action: "started".into() }],
        };
        let expected = "job 4 (redundancy a\\u{1b}) is running after moving 1.0 KiB\nmoved: 1.0 KiB of 4.0 KiB (25%)\n\
            time left: about 3 min\n\nTIME                     BY   ACTION\n1970-01-01 00:01:00 UTC  ada  started\n";
        assert_eq!(details(&job), expected);
        let (kind, state, message) = (JobKind::Rebalance, JobState::Failed, Some("no room".into()));
        let failed = JobReport { kind, target: String::new(), state, done_bytes: 0, message, ..job };
        assert_eq!(summary(&failed), "job 4 (rebalance) failed: no room");
    }
}
