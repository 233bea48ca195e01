//! `holdfast policy`: shows and changes the redundancy of a volume.

use std::process::ExitCode;

use anyhow::bail;
use daemon::runtime::on_this_thread;
use serde::Serialize;
use status::admin::{AdminAnswer, AdminRequest, JobKind, JobReport};

use crate::args::{PolicyArgs, PolicyWhat};
use crate::job::{follow, job_table};
use crate::output::{print, print_line};
use crate::server::{Server, UNEXPECTED, print_json};
use crate::table::Table;
use crate::text::{escaped, time};

/// The output of `policy get --json`.
#[derive(Serialize)]
struct Policy<'a> {
    volume: &'a str,
    redundancy: String,
    /// The job that is converting existing data.
    job: Option<JobReport>,
}

/// Runs a subcommand of `policy`.
pub fn run(args: &PolicyArgs) -> anyhow::Result<ExitCode> {
    let server = Server::of(&args.server)?;
    on_this_thread()?.block_on(async {
        match &args.what {
            PolicyWhat::Get { volume, json } => get(&server, volume, *json).await,
            PolicyWhat::Set { volume, redundancy, wait } => {
                match server
                    .start(AdminRequest::SetRedundancy { volume: volume.clone(), copies: *redundancy })
                    .await?
                {
                    Some(job) => follow(&server, job, *wait).await,
                    None => print_line(format_args!("{}: already replica:{redundancy}", escaped(volume))),
                }
            }
            PolicyWhat::History { volume, json } => {
                let jobs = changes(&server, volume).await?;
                if jobs.is_empty() {
                    // Fails for a misspelled name.
                    copies(&server, volume).await?;
                }
                if *json { print_json(&jobs) } else { print(history(&jobs)) }
            }
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

async fn copies(server: &Server, volume: &str) -> anyhow::Result<u8> {
    match server.ask(AdminRequest::Policy { volume: volume.to_string() }).await? {
        AdminAnswer::Policy { copies } => Ok(copies),
        _ => bail!(UNEXPECTED),
    }
}

/// The jobs that changed the volume's redundancy, oldest first.
async fn changes(server: &Server, volume: &str) -> anyhow::Result<Vec<JobReport>> {
    let (mut jobs, _) = server.jobs().await?;
    jobs.retain(|job| job.kind == JobKind::Redundancy && job.target == volume);
    Ok(jobs)
}

async fn get(server: &Server, volume: &str, json: bool) -> anyhow::Result<()> {
    let redundancy = format!("replica:{}", copies(server, volume).await?);
    let job = changes(server, volume).await?.pop().filter(|job| job.state.is_active());
    if json {
        return print_json(&Policy { volume, redundancy, job });
    }
    let mut table = Table::new(&["VOLUME", "REDUNDANCY"]);
    table.row([volume.to_string(), redundancy]);
    print(table)?;
    job.map_or(Ok(()), |job| print(format_args!("\n{}", job_table(&[job]))))
}

fn history(jobs: &[JobReport]) -> Table {
    let mut table = Table::new(&["TIME", "JOB", "BY", "ACTION"]);
    for job in jobs {
        for event in &job.history {
            table.row([time(event.at), job.id.to_string(), event.by.clone(), event.action.clone()]);
        }
    }
    table
}
