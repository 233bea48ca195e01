//! `holdfast top`: the busiest volumes, refreshed until the user interrupts it.

use std::cmp::Reverse;
use std::io::{IsTerminal, stdout};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use local_server::runtime::on_this_thread;
use status::members::Traffic;
use status::overview::{Claim, Health, Overview};
use types::ByteSize;

use crate::args::{TopArgs, TopColumn};
use crate::output::print;
use crate::server::{Server, print_json};
use crate::table::Table;
use crate::text::{count, escaped, time};

/// The columns of [`traffic_cells`].
pub const TRAFFIC: [&str; 7] = ["READ/S", "WRITTEN/S", "OPS/S", "LATENCY", "HITS", "THROTTLED", "QUEUED"];

/// The columns about the cache and waits. Most clusters have nothing in some of them.
pub const OPTIONAL: [&str; 4] = ["HITS", "THROTTLED", "QUEUED", "CACHED"];

/// The time between two screens. Nodes do not report more often.
const INTERVAL: Duration = Duration::from_secs(2);

/// Moves the cursor to the top and clears the screen. The terminal needs no cleanup afterwards.
const CLEAR: &str = "\x1b[H\x1b[J";

/// Shows the volumes. After the first screen, it outlasts any outage.
pub fn run(args: &TopArgs) -> anyhow::Result<ExitCode> {
    let server = Server::of(&args.server)?;
    on_this_thread()?.block_on(async {
        let first = busiest(&server, args).await?;
        if args.json {
            return print_json(&first.claims);
        }
        let mut text = screen(&first);
        while !args.once && stdout().is_terminal() {
            print(format_args!("{CLEAR}{text}"))?;
            tokio::time::sleep(INTERVAL).await;
            text = match busiest(&server, args).await {
                Ok(overview) => screen(&overview),
                Err(error) => format!("retrying: {}\n", crate::text::sentence(&error)),
            };
        }
        print(text)
    })?;
    Ok(ExitCode::SUCCESS)
}

/// The overview with only the claims to show, in their order.
async fn busiest(server: &Server, args: &TopArgs) -> anyhow::Result<Overview> {
    let mut overview = server.overview().await?;
    if overview.health == Health::Unknown && !overview.errors.is_empty() {
        bail!(overview.errors.join("; "));
    }
    overview.claims.sort_by_key(|Claim { traffic, used_bytes, .. }| {
        let first = match args.sort {
            TopColumn::Throughput => {
                traffic.read_bytes_per_second.saturating_add(traffic.written_bytes_per_second)
            }
            TopColumn::Operations => traffic.operations_per_second,
            TopColumn::Latency => traffic.latency_microseconds,
            TopColumn::Used => *used_bytes,
            TopColumn::Throttled => traffic.throttled_microseconds_per_second,
            TopColumn::Queued => traffic.queued_microseconds_per_second,
        };
        Reverse((first, traffic.operations_per_second))
    });
    overview.claims.truncate(args.limit as usize);
    Ok(overview)
}

fn screen(Overview { at, health, totals, claims, errors, .. }: &Overview) -> String {
    let mut table =
        Table::new(&[&["VOLUME"][..], &TRAFFIC, &["CACHED", "USED", "HEALTH", "MOUNTED ON"]].concat());
    for claim in claims {
        let is_known = claim.mounts.is_empty() || claim.mounts.iter().any(|mount| mount.stats.is_some());
        let nodes = match &claim.mounts[..] {
            [] => "-".to_owned(),
            [only] => only.node.clone(),
            all => count(all.len() as u64, "node"),
        };
        let used = ByteSize(claim.used_bytes).to_string();
        let rest = [cached(claim.cached_bytes), used, claim.health.to_string(), nodes];
        table.row(
            [claim.title()].into_iter().chain(traffic_cells(is_known.then_some(claim.traffic))).chain(rest),
        );
    }
    let table = table.without_empty(&OPTIONAL);
    let [read, written, operations, ..] = traffic_cells(Some(totals.traffic));
    let errors: String = errors.iter().map(|why| escaped(why) + "\n").collect();
    format!(
        "{}: {health}, {}, {} of {} free\n{read}/s read, {written}/s written, {operations} operations/s\n{errors}\n{table}",
        time(*at),
        count(totals.claims, "volume"),
        ByteSize(totals.free_bytes),
        ByteSize(totals.capacity_bytes)
    )
}

/// Traffic as cells of a table; question marks if it is not known.
pub fn traffic_cells(traffic: Option<Traffic>) -> [String; 7] {
    let Some(traffic) = traffic else { return TRAFFIC.map(|_| "?".to_owned()) };
    [
        ByteSize(traffic.read_bytes_per_second).to_string(),
        ByteSize(traffic.written_bytes_per_second).to_string(),
        traffic.operations_per_second.to_string(),
        match traffic.operations_per_second {
            0 => "-".to_owned(),
            _ => format!("{:.2} ms", traffic.latency_microseconds as f64 / 1_000.0),
        },
        hit_rate(traffic.cache_hit_bytes_per_second, traffic.cache_miss_bytes_per_second),
        waiting(traffic.throttled_microseconds_per_second),
        waiting(traffic.queued_microseconds_per_second),
    ]
}

/// The part of the bytes that the cache has served, rounded down.
pub fn hit_rate(hit_bytes: u64, miss_bytes: u64) -> String {
    let percent = (u128::from(hit_bytes) * 100).checked_div(u128::from(hit_bytes) + u128::from(miss_bytes));
    percent.map_or("-".to_owned(), |percent| format!("{percent}%"))
}

/// The bytes in a read cache.
pub fn cached(bytes: u64) -> String {
    if bytes == 0 { "-".to_owned() } else { ByteSize(bytes).to_string() }
}

fn waiting(microseconds_per_second: u64) -> String {
    match microseconds_per_second / 1_000 {
        0 => "-".to_owned(),
        milliseconds @ ..1_000 => format!("{milliseconds} ms/s"),
        milliseconds => format!("{:.1} s/s", milliseconds as f64 / 1_000.0),
    }
}
