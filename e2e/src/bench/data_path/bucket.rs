//! A cold stream from the bucket.

use std::time::Duration;

use super::cluster::{Cluster, Setup};
use super::files::{self, TestFile};
use super::table::{Goal, Table, in_turns};
use super::{Binary, MIB, Run};
use crate::harness::s3::S3;

/// Starts a cluster with an `s3-only` volume, and returns when the files are only in the bucket. The agent caches none of them.
pub fn offloaded(run: &Run<'_>, binary: &Binary, files: &[TestFile]) -> anyhow::Result<(Cluster, S3)> {
    let dir = run.home(&format!("{} with a bucket", binary.name));
    let s3 = S3::start(&dir.join("s3"), false)?;
    let (store, key) = s3.flags()?;
    let setup = Setup {
        metadata_flags: [&store[..], &[key, "--rpo-seconds=2".into()]].concat(),
        agent_flags: [&store[..], &["--bucket-cache=0".into()]].concat(),
        volume_flags: &["--tier=s3-only"],
        ..Setup::default()
    };
    let mut cluster = Cluster::start(&dir, binary, setup)?;
    cluster.mounted(|_, mount| files::write(mount, files, 1))?;
    let bytes = files.iter().map(|file| file.bytes).sum();
    cluster.wait_for("offloaded", &["status"], |status| {
        status["bucket"]["uploaded_bytes"].as_u64() >= Some(bytes) && status["disks"][0]["fragments"] == 0
    })?;
    Ok((cluster, s3))
}

/// Measures each binary.
pub fn run(run: &Run<'_>) -> anyhow::Result<String> {
    let stream = TestFile::set("stream", 1, run.scaled(256 * MIB));
    let clusters = run.binaries.iter().map(|binary| Ok((binary.name, offloaded(run, binary, &stream)?)));
    let mut clusters = clusters.collect::<anyhow::Result<Vec<_>>>()?;
    let rounds = in_turns("bucket", run.args.rounds, &mut clusters, |(cluster, s3), _| {
        cluster.mounted(|_, mount| {
            let before = s3.gets();
            let moved = files::read(mount, &stream, 1, Duration::MAX)?;
            anyhow::ensure!(s3.gets() > before, "the stream did not come from the bucket");
            Ok([moved.rate(), (s3.gets() - before) as f64 / moved.gib()])
        })
    })?;
    let (mut table, figure) =
        (Table::of_comparisons(), |at: usize| rounds.iter().map(move |of| of.medians()[at]));
    table.compare_with_old("a cold stream from the bucket", "MB/s", figure(0), Goal::None);
    table.compare_with_old("its requests", "GETs/GiB", figure(1), Goal::AtMost(200.0));
    Ok(table.0)
}
