//! `holdfast heat`: how much data of each volume is hot, warm, cold or only in the bucket.

use std::process::ExitCode;

use anyhow::bail;
use local_server::runtime::on_this_thread;
use serde::Serialize;
use status::admin::{AdminAnswer, AdminRequest};
use status::bucket::HeatPage;
use types::ByteSize;

use crate::args::HeatArgs;
use crate::output::print;
use crate::progress::StatusLine;
use crate::server::{Server, UNEXPECTED, print_json};
use crate::table::Table;

/// One entry of the output.
#[derive(Serialize)]
struct Shown {
    volume: String,
    tier: String,
    #[serde(flatten)]
    heat: HeatPage,
}

/// Prints the heat of the named volumes, or of all.
pub fn run(args: &HeatArgs) -> anyhow::Result<ExitCode> {
    let server = Server::of(&args.server)?;
    on_this_thread()?.block_on(async {
        let names: Vec<String> = if args.volumes.is_empty() {
            // Deleted volumes hold data for the trash, and for their clones and snapshots.
            let (live, deleted) =
                (crate::volume::list(&server, false).await?, crate::volume::list(&server, true).await?);
            live.into_iter()
                .chain(deleted)
                .map(|volume| volume.name)
                .filter(|name| namespace::holds_data(name.as_bytes()))
                .collect()
        } else {
            args.volumes.clone()
        };
        let (mut volumes, line) = (Vec::new(), StatusLine::start());
        for volume in names.clone() {
            line.show(&format!("reading volume {} of {}", volumes.len() + 1, names.len()));
            let (tier, heat) =
                (crate::policy::policy(&server, &volume).await?.tier, sum(&server, &volume).await?);
            volumes.push(Shown { volume, tier, heat });
        }
        drop(line);
        if args.json {
            print_json(&volumes)
        } else {
            print(server.with_claims(table(volumes), names.iter()).await?)
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

async fn sum(server: &Server, volume: &str) -> anyhow::Result<HeatPage> {
    let mut sum = HeatPage::default();
    loop {
        let AdminAnswer::Heat(page) =
            server.ask(AdminRequest::Heat { volume: volume.to_owned(), cursor: sum.next }).await?
        else {
            bail!(UNEXPECTED);
        };
        sum = HeatPage {
            hot_bytes: sum.hot_bytes + page.hot_bytes,
            warm_bytes: sum.warm_bytes + page.warm_bytes,
            cold_bytes: sum.cold_bytes + page.cold_bytes,
            offloaded_bytes: sum.offloaded_bytes + page.offloaded_bytes,
            uploaded_bytes: sum.uploaded_bytes + page.uploaded_bytes,
            next: page.next,
        };
        if sum.next.is_none() {
            return Ok(sum);
        }
    }
}

fn table(volumes: Vec<Shown>) -> Table {
    let mut table = Table::new(&["VOLUME", "TIER", "HOT", "WARM", "COLD", "ONLY IN BUCKET", "IN BUCKET"]);
    for Shown { volume, tier, heat } in volumes {
        let sizes =
            [heat.hot_bytes, heat.warm_bytes, heat.cold_bytes, heat.offloaded_bytes, heat.uploaded_bytes];
        table.row([volume, tier].into_iter().chain(sizes.map(|bytes| ByteSize(bytes).to_string())));
    }
    table
}
