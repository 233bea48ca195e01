//! `holdfast scrub`: shows and controls the periodic verification of stored data.

use std::process::ExitCode;

use anyhow::{Context, bail};
use local_server::runtime::on_this_thread;
use status::admin::{AdminAnswer, AdminRequest};
use status::scrub::{ScrubPhase, ScrubRequest, ScrubStatus};
use types::ByteSize;

use crate::args::{ScrubArgs, ScrubWhat};
use crate::job::{Watch, history_table};
use crate::output::{print, print_line};
use crate::server::{Server, UNEXPECTED, print_json};
use crate::text::{count, escaped, time};

/// Runs a subcommand of `scrub`.
pub fn run(args: &ScrubArgs) -> anyhow::Result<ExitCode> {
    let server = Server::of(&args.server)?;
    on_this_thread()?.block_on(async {
        let request = match args.what {
            ScrubWhat::Status { .. } => ScrubRequest::Show,
            ScrubWhat::Start { .. } => ScrubRequest::Start,
            ScrubWhat::Pause => ScrubRequest::Pause,
            ScrubWhat::Resume => ScrubRequest::Resume,
            ScrubWhat::Set { period_days, window, intensity } => {
                ScrubRequest::Set { period_days, window, intensity }
            }
        };
        let status = ask(&server, request).await?;
        match args.what {
            ScrubWhat::Status { json: true } => print_json(&status),
            ScrubWhat::Status { json: false } if !status.history.is_empty() => {
                print(format_args!("{}\n{}", describe(&status), history_table(&status.history)))
            }
            ScrubWhat::Start { wait: true } => wait(&server, status).await,
            _ => print(describe(&status)),
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

async fn ask(server: &Server, request: ScrubRequest) -> anyhow::Result<ScrubStatus> {
    match server.ask(AdminRequest::Scrub(request)).await? {
        AdminAnswer::Scrub(status) => Ok(status),
        _ => bail!(UNEXPECTED),
    }
}

/// Waits for the end of the pass that was started. Fails unless it read everything and found no bad copy.
async fn wait(server: &Server, mut status: ScrubStatus) -> anyhow::Result<()> {
    let (passes, mut watch) = (status.progress.passes, Watch::start());
    while status.progress.passes <= passes && status.state != ScrubPhase::Idle {
        watch.line.show(&format!("scrub: {}, {}", status.state, read(&status)));
        let paused = (status.state == ScrubPhase::Paused).then(|| "the scrub is paused".to_string());
        watch.explain(paused.or(status.message));
        let asked = watch.poll(async || ask(server, ScrubRequest::Show).await).await;
        status = asked.context("lost track of the scrub, which continues in the background")?;
    }
    drop(watch);
    match (status.progress.bad, status.progress.skipped_disks) {
        (0, 0) => print_line("the scrub is done and found no bad copies"),
        (bad, skipped) => bail!(
            "the scrub is done (bad copies: {bad}, skipped disks: {skipped}); the server's log names the disks"
        ),
    }
}

fn read(status: &ScrubStatus) -> String {
    let (read, stored) = (status.progress.bytes, status.stored_bytes);
    format!("{} of about {} read", ByteSize(read), ByteSize(stored.max(read)))
}

fn describe(status: &ScrubStatus) -> String {
    let ScrubStatus { state, message, period_days, window, intensity, next_pass, progress, .. } = status;
    let detail = match (message, next_pass) {
        (Some(message), _) => escaped(message),
        (None, Some(at)) => format!("the next pass begins at {}", time(*at)),
        (None, None) => read(status),
    };
    let zone = if *window == Default::default() { "" } else { " UTC" };
    let lines = [
        ("state", format!("{state}; {detail}")),
        ("last pass", progress.last_pass.map_or("never".to_string(), time)),
        ("bad copies", progress.bad.to_string()),
        ("skipped disks", progress.skipped_disks.to_string()),
        ("period", count(u64::from(*period_days), "day")),
        ("window", format!("{window}{zone}")),
        ("intensity", intensity.to_string()),
    ];
    lines.map(|(name, value)| format!("{:<15}{value}\n", format!("{name}:"))).concat()
}
