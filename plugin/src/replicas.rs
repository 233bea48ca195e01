//! `holdfast metadata replicas` and `remove`: the replicas of a cluster's metadata.

use std::process::ExitCode;

use admin_api::routes::LEAVE;
use anyhow::{Context, ensure};
use local_server::runtime::on_this_thread;
use status::problem::Code;

use crate::args::ServerArg;
use crate::confirm::Question;
use crate::output::{print, print_line};
use crate::server::Server;
use crate::status::replica_table;

/// Shows the replicas, as the server knows them.
pub fn list(server: &ServerArg, json: bool) -> anyhow::Result<ExitCode> {
    let report = on_this_thread()?.block_on(Server::of(server)?.report())?;
    let metadata = report.metadata.context(
        "this process does not store metadata; use the --data directory of `holdfast metadata serve`",
    )?;
    // An empty replica of set 0 knows none either, but reports that it is empty.
    let has_joined = report.problems.iter().any(|one| matches!(one.code, Code::Follower | Code::NoLeader));
    ensure!(
        !has_joined || !metadata.replicas.is_empty(),
        "this metadata server is not in set 0; run `holdfast metadata servers` on the leader of set 0, which `holdfast \
         status` names"
    );
    match json {
        true => print_line(
            admin_api::exact::to_string(&metadata.replicas).context("cannot encode the replica list")?,
        )?,
        false => print(replica_table(&metadata.replicas))?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Removes replicas from their Raft group.
pub fn remove(server: &ServerArg, replicas: &[String], yes: bool) -> anyhow::Result<ExitCode> {
    let server = Server::of(server)?;
    let effect = "A removed replica can return only with an empty data directory.";
    Question::new(format!("Remove {} from the metadata replicas? {effect}", replicas.join(", "))).ask(yes)?;
    let route = format!("{LEAVE}{}", replicas.join(","));
    on_this_thread()?.block_on(server.post(&route, String::new()))?;
    print_line(format_args!(
        "{}: removed from the group; stop the removed replicas and move their data directories away",
        replicas.join(", ")
    ))?;
    Ok(ExitCode::SUCCESS)
}
