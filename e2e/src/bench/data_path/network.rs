//! Streams over connections that are slow or far.

use std::sync::Arc;
use std::time::Duration;

use super::cluster::{Cluster, Setup};
use super::files::{self, TestFile};
use super::table::{Goal, Table, in_turns};
use super::{MIB, Run};
use crate::harness::net::Link;

const CONNECTION_RATE: u64 = 20_000_000;
const ROUND_TRIP: Duration = Duration::from_millis(5);

/// Long enough to read most of the file at the goal's rate. Bytes that were only read ahead do not count.
const READ_LIMIT: Duration = Duration::from_secs(6);

/// Measures each binary with one agent.
pub fn run(run: &Run<'_>) -> anyhow::Result<String> {
    let link = Arc::<Link>::default();
    let mut clusters =
        Cluster::of_each_binary(run, &Setup { link: Some(Arc::clone(&link)), ..Setup::default() })?;
    let stream = TestFile::set("stream", 1, run.scaled(512 * MIB));
    for (_, cluster) in &mut clusters {
        cluster.mounted(|_, mount| files::write(mount, &stream, 1))?;
    }
    let rounds = in_turns("network", run.args.rounds, &mut clusters, |cluster, _| {
        let mut read = |round_trip, rate| {
            link.set_round_trip(round_trip);
            link.set_rate(rate);
            cluster.mounted(|_, mount| {
                let moved = files::read(mount, &stream, 1, READ_LIMIT);
                // Lets read-ahead finish, so that the client stops soon.
                link.set_rate(None);
                Ok(moved?.rate())
            })
        };
        Ok([
            read(Duration::ZERO, None)?,
            read(ROUND_TRIP, None)?,
            read(Duration::ZERO, Some(CONNECTION_RATE))?,
        ])
    })?;
    let medians: Vec<_> = rounds.iter().map(|rounds| rounds.medians()).collect();
    let (mut table, [near, far, _]) = (Table::of_comparisons(), medians[0]);
    let delayed = "one stream, round trips of 5 ms";
    table.compare(delayed, "MB/s", far, Some(("no delay", near)), Goal::RatioAtLeast(0.7));
    table.compare_with_old(delayed, "MB/s", medians.iter().map(|[_, far, _]| *far), Goal::None);
    let limited = medians.iter().map(|[.., limited]| *limited);
    table.compare_with_old("one stream, 20 MB/s for each connection", "MB/s", limited, Goal::AtLeast(80.0));
    Ok(table.0)
}
