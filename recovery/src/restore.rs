//! `holdfast metadata restore`: replaces the metadata of a stopped data directory with a backup, with the newest recovery point
//! of a bucket, or with the copy on the data disks. The disks are not changed.
//!
//! On one machine, the new metadata is built next to the old, advanced past every session ID and epoch found on the
//! disks, checked against the disks, and only then installed. The old metadata is kept. `cluster` restores a replica, and
//! `bucket` and `copy` read the bucket and the disks for either.

mod bucket;
mod cluster;
mod copy;
mod disks;

use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use clock::SystemClock;
use daemon::data_dir::{DataDir, Found, inspect};
use daemon::tuning::Tuning;
use metadata::owner::{self, Owner};
use metadata::{Options, Reader, Restored};
use uuid::Uuid;

pub use self::bucket::FromBucket;
pub use self::copy::has_copy_of_machine;
use self::disks::Disks;
use crate::advance::advance;
use crate::backup_file::{STANDARD_STREAM, verify};
use crate::{Terminal, runtime};

/// What is restored.
pub enum Source<'a> {
    /// A metadata backup. A replica can also read it from [`STANDARD_STREAM`].
    File(&'a Path),
    /// The newest recovery point of a bucket.
    Bucket(FromBucket),
    /// The newest copy on these data disks.
    Disks(&'a [PathBuf]),
}

/// A restore that is complete and durable.
pub struct Outcome {
    /// One line that says what was restored.
    pub headline: String,
    /// Where the previous metadata is kept.
    pub replaced: Option<PathBuf>,
    /// What the directory is now.
    pub target: Target,
}

/// The kind of data directory that was restored.
pub enum Target {
    /// It has the disks too. The lines say what data they lack.
    OneMachine(String),
    /// It is the only metadata replica of its cluster. No data was checked.
    Replica {
        /// The directory.
        data: PathBuf,
        /// The number of its partitions. It has several only if the cluster has several sets of servers.
        partitions: u8,
    },
}

/// Restores into a data directory that is not running. With `one_partition`, and on one machine, all volumes stay in partition 0
/// even if the cluster had several sets of servers.
pub fn run(
    source: Source<'_>,
    data: &Path,
    one_partition: bool,
    terminal: &dyn Terminal,
) -> anyhow::Result<Outcome> {
    let tuning = Tuning::from_env()?;
    let options = Options { reclaim: false, ..Options::tuned(&tuning, Arc::new(SystemClock::new()))? };
    ensure!(
        !owner::is_drill(data),
        "{} is a drill, and a restore would let it write to the bucket; to look at a backup, use `holdfast rebuild --read-only \
         --backup FILE` with a new directory",
        data.display()
    );
    let is_one_machine = match inspect(data)? {
        // The directory of a machine that has lost its metadata can look like an agent's.
        Found::Ours(identity) => matches!(owner::of(data, &identity), Owner::OneMachine | Owner::Agent),
        Found::Blank => false,
    };
    match source {
        Source::Bucket(from) => {
            bucket::run(from, data, is_one_machine, one_partition, &tuning, options, terminal)
        }
        Source::Disks(disks) => copy::run(disks, data, one_partition, &tuning, options, terminal),
        Source::File(file) if is_one_machine => on_one_machine(file, data, &tuning, options, terminal),
        Source::File(file) => cluster::run(file, data, one_partition, options, terminal),
    }
}

fn on_one_machine(
    file: &Path,
    data: &Path,
    tuning: &Tuning,
    options: Options,
    terminal: &dyn Terminal,
) -> anyhow::Result<Outcome> {
    let dir = DataDir::open_whole(data)?;
    ensure!(
        file != Path::new(STANDARD_STREAM),
        "{} has disks, so its backup cannot come from standard input; save the backup to a file first",
        data.display()
    );
    let (head, totals) = verify(file, terminal)?;
    must_be_of_cluster(&file.display().to_string(), Uuid::from_bytes(head.cluster), &dir)?;
    let runtime = runtime()?;
    let disks = runtime.block_on(Disks::open(&dir, tuning))?;

    let cannot = || format!("cannot read {}", file.display());
    let read = File::open(file).with_context(cannot)?;
    let all = read.metadata().with_context(cannot)?.len();
    let reader = Reader::open(BufReader::with_capacity(1 << 20, read)).with_context(cannot)?;
    // It was verified, but it may have been replaced since.
    ensure!(*reader.head() == head, "{} changed during the restore; run the restore again", file.display());
    let mut progress = terminal.progress("bytes restored");
    let restored = Restored::build(data, &options, reader, &mut |done| progress(done, all));
    drop(progress);
    let restored = restored.context("cannot restore the backup")?;

    // The disks alone would give two restores the same generation if no data was written between them.
    let mut seen = disks.survey();
    seen.epoch = seen.epoch.max(namespace::epoch_by_clock(options.clock.now()).unwrap_or_default());
    advance(&runtime, &restored, options, seen, Vec::new(), true)?;
    let report = runtime.block_on(disks.compare_and_close(&restored, terminal))?;
    let headline = format!("restored {} rows up to log entry {}", totals.rows, head.position.index);
    Ok(Outcome { headline, replaced: restored.install()?, target: Target::OneMachine(report) })
}

/// `source` is the backup or the bucket.
fn must_be_of_cluster(source: &str, of: Uuid, dir: &DataDir) -> anyhow::Result<()> {
    let into = dir.identity().cluster;
    ensure!(
        of == into,
        "{source} is a backup of cluster {of}, but {} belongs to cluster {into}; use a backup of that cluster",
        dir.path().display()
    );
    Ok(())
}
