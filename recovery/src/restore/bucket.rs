//! Restores the newest recovery point of a bucket as a metadata backup. Unlike a rebuild, it keeps the disks, so the files of all
//! tiers come back and no data is copied.

use std::path::Path;
use std::sync::Arc;

use anyhow::ensure;
use codec::RecoveryKey;
use daemon::data_dir::DataDir;
use daemon::tuning::Tuning;
use metadata::Options;
use object::ObjectStore;
use status::text::{listed, time};
use types::Epoch;

use super::{Disks, Outcome, Target, cluster, must_be_of_cluster};
use crate::advance::advance;
use crate::points::Points;
use crate::{Terminal, runtime, takeover};

/// A bucket to restore from, and to take over.
pub struct FromBucket {
    /// The bucket with its prefix.
    pub store: Arc<dyn ObjectStore>,
    /// Opens its recovery points.
    pub key: RecoveryKey,
    /// Pass over a recovery point that the store fails to return.
    pub allow_older: bool,
    /// Take the bucket over without asking.
    pub yes: bool,
}

pub(super) fn run(
    FromBucket { store, key, allow_older, yes }: FromBucket,
    data: &Path,
    is_one_machine: bool,
    one_partition: bool,
    tuning: &Tuning,
    options: Options,
    terminal: &dyn Terminal,
) -> anyhow::Result<Outcome> {
    let (runtime, location) = (runtime()?, store.location());
    let points = Points::find(&runtime, store, key, terminal)?.with_disks();
    let cluster = points.newest().cluster;
    let dir = match is_one_machine {
        true => DataDir::open_whole(data)?,
        false => cluster::directory(data, &location, cluster)?,
    };
    must_be_of_cluster(&location, cluster, &dir)?;
    if !yes {
        takeover::confirm(&runtime, &points, terminal)?;
    }
    let disks = is_one_machine.then(|| runtime.block_on(Disks::open(&dir, tuning))).transpose()?;

    let (point, restored) = points.unpack(&runtime, dir.path(), &options, allow_older, terminal)?;
    ensure!(
        restored.lost_partitions().is_empty(),
        "the recovery point lacks these metadata partitions: {}; their data would be deleted from the disks, so restore a backup \
         file instead, or give those volumes up with `holdfast rebuild`",
        listed(restored.lost_partitions())
    );
    let mut seen = disks.as_ref().map(Disks::survey).unwrap_or_default();
    seen.epoch = seen.epoch.max(Epoch(runtime.block_on(takeover::latest_generation(point))?));
    let advanced = advance(&runtime, &restored, options, seen, Vec::new(), one_partition || is_one_machine)?;
    let report =
        disks.map(|disks| runtime.block_on(disks.compare_and_close(&restored, terminal))).transpose()?;
    runtime.block_on(takeover::take_over(point, advanced.generation))?;

    let headline = format!("restored cluster {cluster} to the recovery point of {}", time(point.root().time));
    match report {
        Some(report) => {
            Ok(Outcome { headline, replaced: restored.install()?, target: Target::OneMachine(report) })
        }
        None => cluster::install(dir, restored, advanced.partitions, headline),
    }
}
