//! `holdfast metadata restore`: replaces the metadata of a stopped data directory with a backup, or with the newest recovery point
//! of a bucket. The disks are not changed.
//!
//! On one machine, the new metadata is built next to the old, advanced past every session ID and epoch found on the
//! disks, checked against the disks, and only then installed. The old metadata is kept. [`cluster`] restores a replica, and
//! [`bucket`] reads the bucket for either.

mod bucket;
mod cluster;
mod disks;

use std::fs::File;
use std::io::BufReader;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, ensure};
use clock::SystemClock;
use daemon::data_dir::{DataDir, Found, inspect};
use daemon::tuning::Tuning;
use metadata::owner::{self, Owner};
use metadata::{Options, Reader, Restored};
use uuid::Uuid;

use self::disks::Disks;
use crate::args::RestoreArgs;
use crate::backup::{STANDARD_STREAM, verify};
use crate::output::{print, print_line};
use crate::progress::Progress;
use crate::recovery::{KEEP, advance, runtime};

/// What a restore or a recovery says that cannot see the disks.
pub(crate) const NOT_CHECKED: &str = "not checked: the data of files and snapshots, which is on the agents' disks; delete nothing \
     until every agent runs, the job `restore` has ended, and `holdfast fsck` on the leader lists the file as damaged";

/// Restores into a data directory that is not running.
pub fn run(args: &RestoreArgs) -> anyhow::Result<ExitCode> {
    let tuning = Tuning::from_env()?;
    let options = Options { reclaim: false, ..Options::tuned(&tuning, Arc::new(SystemClock::new()))? };
    ensure!(
        !owner::is_drill(&args.data),
        "{} is a drill, and a restore would let it write to the bucket; to look at a backup, use `holdfast rebuild --read-only \
         --backup FILE` with a new directory",
        args.data.display()
    );
    let is_one_machine = match inspect(&args.data)? {
        // The directory of a machine that has lost its metadata can look like an agent's.
        Found::Ours(identity) => matches!(owner::of(&args.data, &identity), Owner::OneMachine | Owner::Agent),
        Found::Blank => false,
    };
    match &args.file {
        None => bucket::run(args, is_one_machine, &tuning, options),
        Some(file) if is_one_machine => on_one_machine(file, &args.data, &tuning, options),
        Some(file) => cluster::run(file, &args.data, options),
    }?;
    Ok(ExitCode::SUCCESS)
}

fn on_one_machine(file: &Path, data: &Path, tuning: &Tuning, options: Options) -> anyhow::Result<()> {
    let dir = DataDir::open_whole(data)?;
    ensure!(
        file != Path::new(STANDARD_STREAM),
        "{} has disks, so its backup cannot come from standard input; save the backup to a file first",
        data.display()
    );
    let (head, totals) = verify(file)?;
    must_be_of_cluster(&file.display().to_string(), Uuid::from_bytes(head.cluster), &dir)?;
    let runtime = runtime()?;
    let disks = runtime.block_on(Disks::open(&dir, tuning))?;

    let cannot = || format!("cannot read {}", file.display());
    let read = File::open(file).with_context(cannot)?;
    let all = read.metadata().with_context(cannot)?.len();
    let reader = Reader::open(BufReader::with_capacity(1 << 20, read)).with_context(cannot)?;
    // It was verified, but it may have been replaced since.
    ensure!(*reader.head() == head, "{} changed during the restore; run the restore again", file.display());
    let mut progress = Progress::new("bytes restored");
    let restored = Restored::build(data, &options, reader, &mut |done| progress.at(done, all));
    drop(progress);
    let restored = restored.context("cannot restore the backup")?;

    // The disks alone would give two restores the same generation if no data was written between them.
    let mut seen = disks.survey();
    seen.epoch = seen.epoch.max(namespace::epoch_by_clock(options.clock.now()).unwrap_or_default());
    advance(&runtime, &restored, options, seen, Vec::new())?;
    let report = runtime.block_on(disks.compare_and_close(&restored))?;
    install(restored, &format!("restored {} rows up to log entry {}", totals.rows, head.position.index))?;
    print(report)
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

/// Puts the restored metadata in place, and says so, beginning with `headline`.
fn install(restored: Restored, headline: &str) -> anyhow::Result<()> {
    let replaced = restored.install()?;
    print_line(headline)?;
    if let Some(replaced) = replaced {
        print_line(format_args!("the previous metadata is kept in {}", replaced.display()))?;
    }
    print_line(format_args!(
        "data written since the backup stays on the disks for {} hours, in case you need to restore another backup",
        KEEP.as_secs() / 3600
    ))
}
