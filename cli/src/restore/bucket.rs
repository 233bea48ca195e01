//! Restores the newest recovery point of a bucket as a metadata backup. Unlike a rebuild, it keeps the disks, so the files of all
//! tiers come back and no data is copied.

use anyhow::{Context, ensure};
use daemon::data_dir::DataDir;
use daemon::tuning::Tuning;
use metadata::Options;
use status::text::listed;
use types::Epoch;

use super::{Disks, cluster, install, must_be_of_cluster};
use crate::args::RestoreArgs;
use crate::output::print;
use crate::recovery::{Points, advance, runtime, takeover};
use crate::text::time;

pub(super) fn run(
    args: &RestoreArgs,
    is_one_machine: bool,
    tuning: &Tuning,
    options: Options,
) -> anyhow::Result<()> {
    let store = crate::bucket::store(&args.store)?.context("give a backup file, or --bucket")?;
    let (runtime, location) = (runtime()?, store.location());
    let points = Points::find(&runtime, store, args.recovery_key.as_ref().context("give --recovery-key")?)?;
    let points = points.with_disks();
    let cluster = points.newest().cluster;
    let dir = match is_one_machine {
        true => DataDir::open_whole(&args.data)?,
        false => cluster::directory(&args.data, &location, cluster)?,
    };
    must_be_of_cluster(&location, cluster, &dir)?;
    if !args.yes {
        takeover::confirm(&runtime, &points)?;
    }
    let disks = is_one_machine.then(|| runtime.block_on(Disks::open(&dir, tuning))).transpose()?;

    let (point, restored) = points.unpack(&runtime, dir.path(), &options, args.allow_older)?;
    ensure!(
        restored.lost_partitions().is_empty(),
        "the recovery point lacks these metadata partitions: {}; their data would be deleted from the disks, so restore a backup \
         file instead, or give those volumes up with `holdfast rebuild`",
        listed(restored.lost_partitions())
    );
    let mut seen = disks.as_ref().map(Disks::survey).unwrap_or_default();
    seen.epoch = seen.epoch.max(Epoch(runtime.block_on(takeover::latest_generation(point))?));
    let generation = advance(&runtime, &restored, options, seen, Vec::new())?;
    let report = disks.map(|disks| runtime.block_on(disks.compare_and_close(&restored))).transpose()?;
    runtime.block_on(takeover::take_over(point, generation))?;

    let headline = format!("restored cluster {cluster} to the recovery point of {}", time(point.root().time));
    match report {
        Some(report) => install(restored, &headline).and_then(|()| print(report)),
        None => cluster::install(dir, restored, &headline),
    }
}
