//! What a replica reads for a cold lookup, and for the commands that list and report.

use std::thread::sleep;
use std::time::Duration;

use anyhow::ensure;
use random::Random;

use super::client::Client;
use super::cluster::{Cluster, LARGE, Shape};
use super::counts::{Comparison, Count, cost, least, wait_until_quiet};
use super::rows::{self, Synthetic};
use crate::system::Run;

const STATS: u64 = 100;

/// The bytes of one cold `stat`: a few blocks, and the most.
const STAT_FLOOR: u64 = 32 << 10;
const STAT_GOAL: u64 = 64 << 10;

const COMMANDS: [&str; 4] = ["volume list", "snapshot list", "status", "doctor"];

/// The rows of a command on a cluster with two volumes, and of the leader's polling meanwhile.
const COMMAND_FLOOR: u64 = 2_000;

/// After this long, the server no longer repeats an answer.
const ANSWER_EXPIRY: Duration = Duration::from_millis(2_100);

/// The size is the number of empty files. There are half as many old map rows.
pub fn measure(run: &Run) -> Comparison {
    Comparison::of("lookups and listings", run.size(200_000, 1_000_000, 6_000_000), |files| {
        let data = Synthetic { empty_files: files, old_map_rows: files / 2, ..Synthetic::default() };
        let cluster = Cluster::start(run.scratch(&format!("reads-{files}"))?, Shape::with(data))?;
        let mut counts = vec![
            Count::new("bytes read for a cold stat", stat(&cluster, files, run.seed), STAT_FLOOR)
                .at_most(STAT_GOAL),
        ];
        wait_until_quiet(&|| cluster.rows_read(), COMMAND_FLOOR);
        counts.extend(
            COMMANDS.map(|line| {
                Count::new(format!("rows read by {line}"), command(&cluster, line), COMMAND_FLOOR)
            }),
        );
        let listed = cluster.ask("snapshot list")?;
        ensure!(listed.contains("old"), "the snapshot is not listed: {listed}");
        Ok(counts)
    })
}

fn stat(cluster: &Cluster, files: u64, seed: u64) -> anyhow::Result<u64> {
    // Such a mount asks the leader for each name, and for nothing else.
    let client = Client::mount(cluster, LARGE, &["--shared", "--consistency=uncached"])?;
    let (read_bytes, mut random) = (|| cluster.io("rchar"), Random::new(seed));
    let bytes = least(STAT_FLOOR, || {
        wait_until_quiet(&read_bytes, 1 << 20);
        let stat = |_| Ok(client.mount.join(rows::empty_file(random.below(files))).metadata().map(drop)?);
        Ok(cost(&read_bytes, || (0..STATS).try_for_each(stat))? / STATS)
    })?;
    client.unmount()?;
    Ok(bytes)
}

fn command(cluster: &Cluster, line: &str) -> anyhow::Result<u64> {
    least(COMMAND_FLOOR, || {
        sleep(ANSWER_EXPIRY);
        cost(&|| cluster.rows_read(), || cluster.ask(line).map(drop))
    })
}
