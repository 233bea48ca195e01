//! `holdfast site`: the other clusters with which this one replicates.

use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use local_server::runtime::on_this_thread;
use status::admin::{AdminAnswer, AdminRequest};
use status::replication::{ReplicationRequest, SiteIdentity, SiteReport, SiteSpec, SitesReport};
use types::ByteSize;

use crate::args::{SiteArgs, SiteWhat};
use crate::output::{print, print_line};
use crate::server::{Server, UNEXPECTED, print_json};
use crate::table::Table;
use crate::text::{escaped, time};

/// Runs a subcommand of `site`.
pub fn run(args: &SiteArgs) -> anyhow::Result<ExitCode> {
    let server = Server::of(&args.server)?;
    on_this_thread()?.block_on(handle(&server, &args.what)).map(|()| ExitCode::SUCCESS)
}

/// Sends a request about sites or replications.
pub async fn ask(server: &Server, request: ReplicationRequest) -> anyhow::Result<SitesReport> {
    match server.ask(AdminRequest::Replication(request)).await? {
        AdminAnswer::Sites(report) => Ok(report),
        _ => bail!(UNEXPECTED),
    }
}

async fn handle(server: &Server, what: &SiteWhat) -> anyhow::Result<()> {
    let SitesReport { local, sites, .. } = ask(server, ReplicationRequest::Status).await?;
    let report = |name: &str| {
        let found = sites.iter().find(|site| site.spec.name == name);
        found.with_context(|| format!("site {name} does not exist; see {}", server.command("site list")))
    };
    let find = |name: &str| report(name).map(|site| site.spec.clone());
    match what {
        SiteWhat::Export { address } => export(local, address.clone()),
        SiteWhat::Add { name, file } => {
            let (identity, known) = (read_export(file)?, find(name).ok());
            let verb = if known.is_some() { "updated" } else { "added" };
            let done = format!("{verb} site {name}: cluster {} at {}", identity.cluster, identity.address);
            let spec = SiteSpec { name: name.clone(), identity, ..known.unwrap_or_default() };
            ask(server, ReplicationRequest::PutSite(spec)).await?;
            print_line(done)
        }
        SiteWhat::Set { name, address, bandwidth_limit } => {
            let mut spec = find(name)?;
            spec.identity.address = address.clone().unwrap_or(spec.identity.address);
            spec.bandwidth_limit = bandwidth_limit.as_ref().map_or(spec.bandwidth_limit, |rate| rate.0);
            ask(server, ReplicationRequest::PutSite(spec)).await?;
            print_line(format_args!("updated site {name}"))
        }
        SiteWhat::List { json: true } => print_json(&sites),
        SiteWhat::List { json: false } => print(listing(&sites)),
        SiteWhat::Show { name, json: true } => print_json(report(name)?),
        SiteWhat::Show { name, json: false } => print(listing(std::slice::from_ref(report(name)?))),
        SiteWhat::Remove { name } => {
            ask(server, ReplicationRequest::RemoveSite { name: find(name)?.name }).await?;
            print_line(format_args!("removed site {name}"))
        }
    }
}

fn export(local: SiteIdentity, address: Option<String>) -> anyhow::Result<()> {
    let address = address.unwrap_or(local.address);
    ensure!(
        !address.is_empty(),
        "no replicator is running, so its address is unknown; start it, or add --address"
    );
    ensure!(
        !address.parse::<SocketAddr>().is_ok_and(|at| at.ip().is_unspecified()),
        "another site cannot connect to {address}; set --address to where it reaches the replicator"
    );
    print_json(&SiteIdentity { address, ..local })
}

fn read_export(file: &Path) -> anyhow::Result<SiteIdentity> {
    let text = match file == Path::new("-") {
        true => user_file::read_from(&mut std::io::stdin()),
        false => user_file::read(file),
    };
    serde_json::from_str(&text.with_context(|| format!("cannot read {}", file.display()))?)
        .with_context(|| format!("{} is not the output of `holdfast site export`", file.display()))
}

fn listing(sites: &[SiteReport]) -> String {
    let mut table = Table::new(&["SITE", "ADDRESS", "STATE", "LIMIT", "SENT", "RECEIVED", "LAST CONTACT"]);
    let mut messages = String::new();
    for SiteReport { spec, link } in sites {
        table.row([
            spec.name.clone(),
            spec.identity.address.clone(),
            if link.connected { "connected" } else { "unreachable" }.to_owned(),
            spec.bandwidth_limit.map_or("none".into(), |limit| format!("{}/s", ByteSize(limit))),
            ByteSize(link.sent_bytes).to_string(),
            ByteSize(link.received_bytes).to_string(),
            link.last_contact.map_or("-".into(), time),
        ]);
        messages.extend(link.message.iter().map(|why| format!("{}: {}\n", spec.name, escaped(why))));
    }
    format!("{table}{messages}")
}

#[cfg(test)]
mod tests {
    use status::replication::SiteIdentity;

    #[test]
    fn an_export_may_be_saved_in_any_way() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let site = SiteIdentity { address: "east:7500".into(), ..SiteIdentity::default() };
        for (way, bytes) in test_support::saved::ways(&serde_json::to_string_pretty(&site).expect("JSON")) {
            std::fs::write(&file, bytes).expect("write");
            assert_eq!(super::read_export(file.path()).expect(way), site, "{way}");
        }
    }
}
