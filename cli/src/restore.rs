//! `holdfast metadata restore`: replaces the metadata of a stopped data directory with a backup, or with the newest recovery point
//! of a bucket. The disks are not changed.
//!
//! On one machine, the new metadata is built next to the old, advanced past every session ID and epoch found on the
//! disks, checked against the disks, and only then installed. The old metadata is kept. [`cluster`] restores a replica, and
//! [`bucket`] reads the bucket for either.

mod bucket;
mod cluster;
mod disks;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::BufReader;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clock::SystemClock;
use daemon::data_dir::{DataDir, Found, inspect};
use daemon::tuning::Tuning;
use meta_client::MetaService;
use metadata::owner::{self, Owner};
use metadata::{Offline, Options, Reader, Restored, Service};
use namespace::{Answer, Command, Envelope, Query, Reply};
use tokio::runtime::Runtime;
use types::{Epoch, Nanos, SessionId, VolumeId};
use uuid::Uuid;

use self::disks::Disks;
use crate::args::RestoreArgs;
use crate::backup::{STANDARD_STREAM, verify};
use crate::output::{print, print_line};
use crate::progress::Progress;

/// How long data written since the backup stays on the disks: long enough to notice that the wrong backup was restored.
const KEEP: Duration = Duration::from_secs(24 * 3600);

/// What a restore or a recovery says that cannot see the disks.
pub(crate) const NOT_CHECKED: &str = "not checked: the data of files and snapshots, which is on the agents' disks; delete nothing \
     until every agent runs, the job `restore` has ended, and `holdfast fsck` on the leader lists the file as damaged";

/// The node of a new directory until `metadata serve` reads the real one from its certificate.
pub(crate) const NO_NODE: u64 = 0;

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

/// The runtime of a restore or a rebuild.
pub(crate) fn runtime() -> anyhow::Result<Runtime> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    runtime.context("cannot start a runtime")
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

/// The highest session IDs and epoch found on the disks.
#[derive(Default)]
pub(crate) struct Seen {
    /// The newest session of each volume.
    pub(crate) sessions: BTreeMap<VolumeId, SessionId>,
    /// The highest epoch of any group.
    pub(crate) epoch: Epoch,
}

/// Makes restored metadata ready for use: it skips the IDs in `seen`, and applies `commands`. Returns its new generation.
pub(crate) fn advance(
    runtime: &Runtime,
    restored: &Restored,
    options: Options,
    seen: Seen,
    commands: Vec<Command>,
) -> anyhow::Result<u32> {
    let clock = Arc::clone(&options.clock);
    let service = Service::open(restored.path(), options).context("cannot open the restored metadata")?;
    runtime.block_on(async {
        pass_over(&service, seen, clock.now()).await?;
        for command in commands {
            let cannot = "cannot change the restored metadata";
            let reply = service.call(Envelope { slot: None, command }).await.context(cannot)?;
            ensure!(
                reply == Reply::Done,
                "{cannot}: unexpected response from the metadata service: {reply:?}"
            );
        }
        let stopped = service.close().await;
        ensure!(stopped.closed, "the restored metadata service failed: {stopped}");
        Ok(())
    })?;
    drop(service);
    let rows = Offline::open(restored.path()).context("cannot read the restored metadata")?;
    Ok(namespace::generation(&rows)?.0)
}

/// Advances the restored metadata past the IDs in `seen`, so that none is reused.
async fn pass_over(service: &Service, seen: Seen, now: Nanos) -> anyhow::Result<()> {
    let Seen { sessions, epoch } = seen;
    // A takeover of the bucket may have raised its generation above that of the metadata.
    let ((question, parse), cannot) =
        (namespace::bucket_counters(), "cannot read the generation of the bucket");
    let epoch = match service.read(question).await.context(cannot)? {
        Answer::Rows(rows) => epoch.max(Epoch(parse(&rows).context(cannot)?.generation)),
        other => bail!("{cannot}: unexpected response from the metadata service: {other:?}"),
    };
    let cannot = "cannot read the time of the last change";
    // The grace period is measured in the metadata's time, which may be ahead of this machine's clock. An empty command
    // lets it step back first, if it is going to.
    let nothing = Command::DropExtents { ids: Vec::new() };
    service.call(Envelope { slot: None, command: nothing }).await.context(cannot)?;
    let now = match service.read(Query::Time).await.context(cannot)? {
        Answer::Time(last) => now.max(last),
        other => bail!("{cannot}: unexpected response from the metadata service: {other:?}"),
    };
    let keep_until = Nanos(now.0.saturating_add(KEEP.as_nanos() as i64));
    let command = Command::Restored { epoch, sessions: sessions.into_iter().collect(), keep_until };
    let passed = "cannot skip the session IDs and epochs used since the backup";
    match service.call(Envelope { slot: None, command }).await.context(passed)? {
        Reply::Done => {}
        other => bail!("{passed}: unexpected response from the metadata service: {other:?}"),
    }
    // Data deleted before the backup may have been freed since. Reclaim its rows too, or it would be reported as lost.
    let cleared = "cannot reclaim files deleted before the backup";
    for volume in service.volumes().context(cleared)? {
        loop {
            let command = Command::Reclaim { volume: volume.id, steps: 1000 };
            match service.call(Envelope { slot: None, command }).await.context(cleared)? {
                Reply::Left(0) => break,
                Reply::Left(_) => {}
                other => bail!("{cleared}: unexpected response from the metadata service: {other:?}"),
            }
        }
    }
    Ok(())
}
