//! `holdfast cache drop`: empties read caches.

use std::process::ExitCode;

use anyhow::bail;
use local_server::runtime::on_this_thread;
use serde::Serialize;
use status::admin::{AdminAnswer, AdminRequest};
use status::cache::{DropRequest, Dropped};
use types::ByteSize;

use crate::args::{CacheWhat, DropCacheArgs};
use crate::needs_holdfast;
use crate::output::{note, print_line};
use crate::server::{Server, UNEXPECTED, print_json};
use crate::text::escaped;

/// The output of `cache drop --json`.
#[derive(Serialize)]
struct DropReport<'a> {
    nodes: &'a [Dropped],
}

/// Runs a subcommand of `cache`.
pub fn run(what: &CacheWhat) -> anyhow::Result<ExitCode> {
    match what {
        CacheWhat::Warm(_) => Err(needs_holdfast("cache warm")),
        CacheWhat::Drop(args) => drop_caches(args),
    }
}

fn drop_caches(args: &DropCacheArgs) -> anyhow::Result<ExitCode> {
    let server = Server::of(&args.server)?;
    let request =
        AdminRequest::DropCache(DropRequest { volume: args.volume.clone(), node: args.node.clone() });
    let AdminAnswer::CacheDropped { nodes } = on_this_thread()?.block_on(server.ask(request))? else {
        bail!(UNEXPECTED)
    };
    if args.json {
        print_json(&DropReport { nodes: &nodes })?;
    } else if nodes.is_empty() {
        print_line("No running process has reported a read cache.")?;
    }
    for Dropped { node, bytes, error } in &nodes {
        match error {
            Some(why) => note(escaped(&format!("cannot empty the read cache of {node}: {why}"))),
            None if args.json => {}
            None => print_line(format_args!("{}: dropped {}", escaped(node), ByteSize(*bytes)))?,
        }
    }
    Ok(if nodes.iter().all(|one| one.error.is_none()) { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
