//! The bytes that a replica writes for a trickle of small syncs, beside idle files.

use std::time::Duration;

use anyhow::{Context, ensure};

use super::STAGE;
use super::client::Client;
use super::cluster::{Cluster, LARGE, SMALL, Shape};
use super::counts::{Comparison, Count, cost, wait_until_quiet};
use super::load::Syncs;
use super::rows::{self, Synthetic};
use crate::system::Run;

const SYNCS: u64 = 40;
const SYNC_BYTES: usize = 8 << 10;

/// A replica with files may write this many times as much as one without.
const TIMES_EMPTY: u64 = 5;

/// One small merge of tables may fall into the measurement at one size, and not at the other.
const FLOOR: u64 = 6 << 20;

/// Small real files that are written all over the volume. A store that was only loaded is tidier than any in use.
const AGING_FILES: u64 = 200;

pub fn measure(run: &Run) -> Comparison {
    std::thread::scope(|scope| {
        let empty = scope.spawn(|| written(run, 0));
        let comparison = Comparison::of("small syncs", run.size(50_000, 500_000, 2_000_000), |files| {
            Ok(vec![Count::new("bytes written for 40 small syncs", Ok(written(run, files)?), FLOOR)])
        });
        let empty = empty.join().expect("a measurement has panicked").context("without files");
        let empty =
            empty.inspect(|bytes| println!("{STAGE}: bytes written for 40 small syncs: {bytes} when empty"));
        comparison.at_most(empty.map(|bytes| TIMES_EMPTY * bytes))
    })
}

fn written(run: &Run, files: u64) -> anyhow::Result<u64> {
    let shape = Shape::with(Synthetic { files, ..Synthetic::default() });
    let cluster = Cluster::start(run.scratch(&format!("syncs-{files}"))?, shape)?;
    if files > 0 {
        age(&cluster, files)?;
    }
    let client = Client::mount(&cluster, SMALL, &[])?;
    let mut syncs = Syncs::new(&client.mount.join("log"), SYNC_BYTES, Duration::from_secs(1))?;
    let write_bytes = || cluster.io("write_bytes");
    wait_until_quiet(&write_bytes, 1 << 20);
    let bytes = cost(&write_bytes, || (0..SYNCS).try_for_each(|_| syncs.sync().map(drop)))?;
    ensure!(bytes > 0, "the kernel does not count the writes to this filesystem");
    Ok(bytes)
}

fn age(cluster: &Cluster, files: u64) -> anyhow::Result<()> {
    let (client, content) = (Client::mount(cluster, LARGE, &[])?, random::content(0, 3_500));
    for index in 0..AGING_FILES {
        let beside = client.mount.join(rows::file(index * files / AGING_FILES));
        std::fs::write(beside.with_extension("real"), &content)?;
    }
    client.unmount()
}
