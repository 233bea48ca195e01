//! `holdfast status`: queries the server that runs on a data directory, or the metadata leader on Kubernetes.

mod activity;
mod causes;
mod summary;
mod tables;

use std::process::ExitCode;

use admin_api::routes;
use local_server::admin_client;
use local_server::runtime::on_this_thread;

pub use self::summary::follower_notice;
use self::summary::summary;
use self::tables::tables;
pub use self::tables::{disk_table, replica_table};
use crate::args::StatusArgs;
use crate::local::{Status, ask_text};
use crate::output::{print, print_line};
use crate::server::Server;

/// Prints the status of the server. Fails if none is running, or if it is still starting.
pub fn run(args: &StatusArgs) -> anyhow::Result<ExitCode> {
    let (server, runtime) = (Server::of(&args.server)?, on_this_thread()?);
    let status = match server.data() {
        Some(data) => runtime.block_on(ask_text(data))?,
        None => Status::Serving(runtime.block_on(server.get(routes::STATUS))?),
    };
    let (text, code) = match status {
        Status::Serving(text) => (text, ExitCode::SUCCESS),
        Status::Starting(text) => (text, ExitCode::FAILURE),
    };
    if args.json {
        // The response is not parsed: a newer server may report fields that this binary does not know.
        print_line(admin_api::exact::add(&text))?;
    } else {
        let report = admin_client::read_report(&text)?;
        let causes = runtime.block_on(causes::gather(&server, &report));
        let rest = causes.unexplained(&report);
        print(summary(&rest, &causes.text()) + &tables(&report))?;
        if report.data.readability.is_some_and(|all| !all.volumes.is_empty()) {
            for file in runtime.block_on(crate::check::known_files(&server)) {
                print_line(doctor::damage::line(&file, doctor::damage::by_volume))?;
            }
        }
    }
    Ok(code)
}
