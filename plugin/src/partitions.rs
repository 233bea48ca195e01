//! `holdfast metadata partitions`: lists the partitions of a cluster's metadata, and adds more.

use std::process::ExitCode;

use anyhow::{bail, ensure};
use local_server::runtime::on_this_thread;
use status::ReplicaState;
use status::admin::{AdminAnswer, AdminRequest};
use status::partitions::PartitionsReport;

use crate::args::ServerArg;
use crate::confirm::Question;
use crate::job::Watch;
use crate::output::{note, print};
use crate::server::{Server, UNEXPECTED, print_json};
use crate::table::Table;

/// Shows the partitions, after growing to `count` of them.
pub fn run(server: &ServerArg, count: Option<u8>, json: bool, yes: bool) -> anyhow::Result<ExitCode> {
    let report = on_this_thread()?.block_on(grow(&Server::of(server)?, count, yes))?;
    if json {
        print_json(&report)?;
    } else {
        print(table(&report))?;
        report.partitions.iter().flat_map(|one| &one.problem).for_each(note);
        for one in &report.partitions {
            one.read_only
                .iter()
                .for_each(|why| note(format!("partition {} is read-only: {why}", one.number)));
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn grow(server: &Server, count: Option<u8>, yes: bool) -> anyhow::Result<PartitionsReport> {
    let ask = async |count| match server.ask(AdminRequest::Partitions { count }).await? {
        AdminAnswer::Partitions(report) => Ok(report),
        _ => bail!(UNEXPECTED),
    };
    if let Some(count) = count.filter(|_| !yes) {
        let current: PartitionsReport = ask(None).await?;
        if count > current.wanted.max(current.count) {
            Question::new(format!("Grow to {count} metadata partitions? Partitions cannot be removed."))
                .ask(false)?;
        }
    }
    let (mut report, mut watch) = (ask(count).await?, Watch::start());
    while count.is_some_and(|count| report.count < count) {
        ensure!(Some(report.wanted) >= count, "the request was lowered to {} partitions", report.wanted);
        watch.line.show("adding metadata partitions; this continues if you interrupt the command");
        watch.explain(report.partitions.iter().find_map(|one| one.problem.clone()));
        report = watch.poll(async || ask(None).await).await?;
    }
    Ok(report)
}

/// Formats the partitions as a table.
pub fn table(report: &PartitionsReport) -> Table {
    let mut table = Table::new(&["PARTITION", "SET", "STATE", "LEADER", "REPLICAS UP", "VOLUMES", "ENTRIES"]);
    for one in &report.partitions {
        let up = one.replicas.iter().filter(|replica| replica.state != ReplicaState::Away).count();
        table.row([
            one.number.to_string(),
            match one.target {
                _ if report.servers.is_none() => "-".into(),
                Some(target) => format!("{} to {target}", one.set),
                None => one.set.to_string(),
            },
            if one.read_only.is_some() { "read-only".into() } else { one.state.to_string() },
            one.leader.clone().filter(|address| !address.is_empty()).unwrap_or_else(|| "-".into()),
            if one.replicas.is_empty() { "-".into() } else { format!("{up} of {}", one.replicas.len()) },
            one.volumes.to_string(),
            one.applied.to_string(),
        ]);
    }
    table.without_empty(&["SET"])
}
