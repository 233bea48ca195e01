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
            report.partitions.iter().flat_map(|one| &one.problem).for_each(note);
            still_needed(servers).chain(swap(&report)).for_each(note);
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
    let mut report = ask(server, AdminRequest::Servers { sets: sets.clone(), paused, cancel_move }).await?;
    if args.no_wait || args.pause && sets.is_none() {
        return Ok(report);
    }
    let mut watch = Watch::start();
    while !is_finished(&report, sets.as_deref(), cancel_move)? {
        let doing = progress(&report).unwrap_or_else(|| "waiting".into());
        watch.line.show(&format!("{doing}; this continues if you interrupt the command"));
        watch.explain(
            report.servers.as_ref().and_then(|servers| servers.waiting.clone()).or_else(|| swap(&report)),
        );
        report = watch.poll(async || ask(server, LIST).await).await?;
    }
    Ok(report)
}

/// Whether a command that has asked for the `wanted` sets after set 0 may report success. The other servers may be stopped then.
///
/// # Errors
/// If waiting would not get there.
fn is_finished(
    report: &PartitionsReport,
    wanted: Option<&[Vec<String>]>,
    is_cancel: bool,
) -> anyhow::Result<bool> {
    let sets = || report.servers.iter().flat_map(|servers| &servers.sets);
    let staying = sets().filter(|set| set.number > 0 && !set.leaving);
    let staying: Vec<Vec<String>> =
        staying.map(|set| set.servers.iter().map(|server| server.address.clone()).collect()).collect();
    ensure!(
        wanted.is_none_or(|wanted| wanted == staying.as_slice()),
        "the sets were changed again by another command or the operator; stop no server, and see `holdfast metadata servers`"
    );
    let Some(servers) = &report.servers else { return Ok(true) };
    if report.partitions.iter().any(|partition| partition.target.is_some()) {
        return Ok(false);
    }
    if is_cancel && wanted.is_none() {
        return Ok(true);
    }
    ensure!(
        !servers.paused || servers.moves_left == 0,
        "the sets are recorded, but moves are paused with {} left; stop no server, and run `holdfast metadata servers --resume`",
        servers.moves_left
    );
    Ok(servers.moves_left == 0 && sets().all(|set| !set.leaving) && swap(report).is_none())
}

/// A partition outside set 0 whose voters are not known to be the servers of its set, as after a change of address.
fn swap(report: &PartitionsReport) -> Option<String> {
    let sets = &report.servers.as_ref()?.sets;
    report.partitions.iter().filter(|one| one.set > 0 && one.target.is_none()).find_map(|one| {
        let servers = &sets.iter().find(|set| set.number == one.set)?.servers;
        if one.voters.is_empty() {
            return Some(format!("the voters of partition {} are unknown until it has a leader", one.number));
        }
        let wanted: BTreeSet<&str> = servers.iter().map(|server| server.address.as_str()).collect();
        let voters: BTreeSet<&str> = one.voters.iter().map(String::as_str).collect();
        (voters != wanted).then(|| {
            let wanted = Vec::from_iter(wanted).join(",");
            format!(
                "partition {} does not have the voters {wanted} yet; keep its old and new servers running",
                one.number
            )
        })
    })
}

/// A warning for each set that is being emptied.
fn still_needed(report: &ServersReport) -> impl Iterator<Item = String> {
    let leaving = report.sets.iter().filter(|set| set.leaving);
    leaving.map(|set| format!("keep the servers of set {} running until it is no longer listed", set.number))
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

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::{is_finished, swap};

    /// Partition 1 is on set 1, whose only server is `d`, and has this voter.
    fn outcome(
        mut servers: Value,
        leaving: bool,
        voter: &str,
        wanted: Option<&[&str]>,
    ) -> Result<bool, String> {
        servers["sets"] = json!([{"number": 1, "leaving": leaving, "servers": [{"address": "d"}]}]);
        let partition = json!({"number": 1, "state": "serving", "volumes": 0, "applied": 0, "replicas": [], "set": 1, "voters": [voter]});
        let report = json!({"count": 2, "wanted": 2, "partitions": [partition], "servers": servers});
        let report = serde_json::from_value(report).expect("a report");
        let sets: Option<Vec<_>> = wanted.map(|all| all.iter().map(|one| vec![(*one).to_owned()]).collect());
        is_finished(&report, sets.as_deref(), wanted.is_none()).map_err(|error| error.to_string())
    }

    #[test]
    fn a_partition_without_a_leader_is_not_said_to_change_its_voters() {
        let partition = json!({"number": 1, "state": "unavailable", "volumes": 0, "applied": 0, "replicas": [], "set": 1});
        let servers = json!({"sets": [{"number": 1, "servers": [{"address": "d"}]}]});
        let report = json!({"count": 2, "wanted": 2, "partitions": [partition], "servers": servers});
        let told = swap(&serde_json::from_value(report).expect("a report"));
        assert_eq!(told.as_deref(), Some("the voters of partition 1 are unknown until it has a leader"));
    }

    #[test]
    fn success_means_that_no_other_server_is_needed() {
        let paused = || json!({"paused": true, "moves_left": 1});
        assert_eq!(outcome(json!({}), false, "d", Some(&["d"])), Ok(true));
        assert_eq!(outcome(json!({}), false, "old", Some(&["d"])), Ok(false));
        assert_eq!(outcome(json!({"moves_left": 1}), true, "d", Some(&[])), Ok(false));
        assert!(outcome(paused(), true, "d", Some(&[])).is_err_and(|why| why.contains("--resume")));
        assert!(outcome(json!({}), false, "d", Some(&[])).is_err_and(|why| why.contains("changed again")));
        assert_eq!(outcome(paused(), false, "d", None), Ok(true), "a canceled move ends in a pause");
    }
}
