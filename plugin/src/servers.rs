//! `holdfast metadata servers`: lists the sets of metadata servers, and changes them.

use std::collections::BTreeSet;
use std::process::ExitCode;

use anyhow::{bail, ensure};
use local_server::runtime::on_this_thread;
use status::ReplicaState;
use status::admin::{AdminAnswer, AdminRequest};
use status::partitions::PartitionsReport;
use status::servers::ServersReport;

use crate::args::{ServersArgs, sets_of};
use crate::job::Watch;
use crate::output::{note, print, print_line};
use crate::server::{Server, UNEXPECTED, print_json};
use crate::table::Table;

const LIST: AdminRequest = AdminRequest::Partitions { count: None };

/// Shows the servers, after the change that the flags ask for.
pub fn run(args: &ServersArgs) -> anyhow::Result<ExitCode> {
    let report = on_this_thread()?.block_on(change(&Server::of(&args.server)?, args))?;
    match &report.servers {
        _ if args.json => print_json(&report)?,
        Some(servers) => {
            print(table(servers))?;
            progress(&report).iter().chain(&servers.waiting).for_each(note);
        }
        None => print_line(format!("the cluster has one set of metadata servers: {}", first_set(&report)))?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn ask(server: &Server, request: AdminRequest) -> anyhow::Result<PartitionsReport> {
    match server.ask(request).await? {
        AdminAnswer::Partitions(report) => Ok(report),
        _ => bail!(UNEXPECTED),
    }
}

async fn change(server: &Server, args: &ServersArgs) -> anyhow::Result<PartitionsReport> {
    let (report, mut sets) = (ask(server, LIST).await?, sets_of(&args.sets));
    let (cancel_move, paused) = (args.cancel_move, (args.pause || args.resume).then_some(args.pause));
    if sets.is_empty() && paused.is_none() && !cancel_move {
        return Ok(report);
    }
    if !sets.is_empty() {
        let listed = sets.remove(0).into_iter().collect::<BTreeSet<_>>();
        let (listed, actual) = (Vec::from_iter(listed).join(","), first_set(&report));
        ensure!(listed == actual, "--sets must begin with set 0, which is {actual}, and not with {listed}");
    }
    let sets = Some(sets).filter(|_| !args.sets.is_empty());
    let mut report = ask(server, AdminRequest::Servers { sets, paused, cancel_move }).await?;
    let mut watch = Watch::start();
    while let Some(servers) = report.servers.as_ref().filter(|_| !args.no_wait && !args.pause) {
        let is_moving = report.partitions.iter().any(|partition| partition.target.is_some());
        let has_work = servers.moves_left > 0 || servers.sets.iter().any(|set| set.leaving);
        if !is_moving && (!has_work || servers.paused && servers.moves_left > 0) {
            break;
        }
        let doing = progress(&report).unwrap_or_else(|| "waiting".into());
        watch.line.show(&format!("{doing}; this continues if you interrupt the command"));
        watch.explain(servers.waiting.clone());
        report = watch.poll(async || ask(server, LIST).await).await?;
    }
    Ok(report)
}

/// The voters of partition 0, in order and separated by commas.
fn first_set(report: &PartitionsReport) -> String {
    let Some(main) = report.partitions.first() else { return String::new() };
    if !main.voters.is_empty() {
        return main.voters.join(",");
    }
    let voters = main.replicas.iter().filter(|replica| replica.state != ReplicaState::Learns);
    Vec::from_iter(voters.map(|replica| replica.address.as_str()).collect::<BTreeSet<_>>()).join(",")
}

/// The running move, in a phrase.
fn progress(report: &PartitionsReport) -> Option<String> {
    let (moving, target) = report.partitions.iter().find_map(|one| Some((one, one.target?)))?;
    let more = report.servers.as_ref()?.moves_left.saturating_sub(1);
    Some(format!(
        "moving partition {} from set {} to set {target} ({more} more to move)",
        moving.number, moving.set
    ))
}

/// Formats the servers as a table.
pub fn table(report: &ServersReport) -> Table {
    let mut table = Table::new(&["SET", "SERVER", "NODE", "STATE", "PARTITIONS"]);
    for set in &report.sets {
        for server in &set.servers {
            let partitions: Vec<String> = server.partitions.iter().map(u8::to_string).collect();
            let state = match (server.up, set.leaving) {
                (false, _) => "away",
                (true, true) => "leaving",
                (true, false) => "up",
            };
            table.row([
                set.number.to_string(),
                server.address.clone(),
                server.node.clone().unwrap_or_else(|| "-".into()),
                state.to_owned(),
                if partitions.is_empty() { "-".into() } else { partitions.join(",") },
            ]);
        }
    }
    table
}
