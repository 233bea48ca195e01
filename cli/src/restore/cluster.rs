//! Restores a backup as the only metadata replica of a cluster. The other replicas then join it with empty directories.
//!
//! The disks are on other nodes, so the restore cannot survey or check them. It skips IDs by the clock instead.

use std::fs::File;
use std::io::{BufReader, Read, Write};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, ensure};
use clock::{Clock, SystemClock};
use daemon::data_dir::{DataDir, SetupState};
use daemon::runtime::on_this_thread;
use daemon::tuning::Tuning;
use metadata::{Options, Reader, Restored, Service, owner};
use uuid::Uuid;

use super::{KEEP, NO_NODE, Seen, must_be_of_cluster, pass_over};
use crate::args::RestoreArgs;
use crate::backup::{STANDARD_STREAM, verify};
use crate::output::{note, write};
use crate::progress::Progress;

/// Restores into the directory of a stopped replica, or into a missing or empty one.
pub(super) fn run(args: &RestoreArgs, tuning: &Tuning) -> anyhow::Result<ExitCode> {
    let (input, bytes): (Box<dyn Read>, u64) = if args.file == Path::new(STANDARD_STREAM) {
        (Box::new(std::io::stdin()), 0)
    } else {
        // Reject a damaged file before the directory is created.
        let (_, totals) = verify(&args.file)?;
        let file = File::open(&args.file).with_context(|| format!("cannot read {}", args.file.display()))?;
        (Box::new(file), totals.bytes)
    };
    let reader = Reader::open(BufReader::with_capacity(1 << 20, input)).context("cannot read the backup")?;
    let head = *reader.head();
    let cluster = Uuid::from_bytes(head.cluster);

    let mut dir = DataDir::create(&args.data, NO_NODE)?;
    if dir.identity().state == SetupState::Creating {
        dir.clear_unfinished()?;
        dir.update(|identity| identity.cluster = cluster)?;
    }
    must_be_of_cluster(args, &head, &dir)?;

    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    if clock.now() < head.made {
        note(
            "warning: the backup is newer than this machine's time; if the clock is wrong, set it and restore again",
        );
    }
    let options = Options { reclaim: false, ..Options::tuned(tuning, clock.clone())? };
    let mut progress = Progress::new("bytes restored");
    let built = Restored::build_for_cluster(dir.path(), &options, reader, &mut |done| {
        progress.at(done, bytes.max(done))
    });
    drop(progress);
    let restored = built.context("cannot restore the backup")?;
    let service = Service::open(restored.path(), options).context("cannot open the restored metadata")?;
    on_this_thread()?.block_on(async {
        pass_over(&service, Seen::default(), clock.now()).await?;
        let stopped = service.close().await;
        ensure!(stopped.closed, "the restored metadata service failed: {stopped}");
        Ok(())
    })?;
    drop(service);
    // First, so that `metadata serve` never takes the directory for a new one and clears it.
    dir.update(|identity| identity.state = SetupState::Ready)?;
    owner::mark_replica(dir.path())?;
    let replaced = restored.install()?;

    write(|out| {
        writeln!(out, "restored cluster {cluster} to {} (log entry {})", head.time(), head.position.index)?;
        if let Some(replaced) = &replaced {
            writeln!(out, "the previous metadata is kept in {}", replaced.display())?;
        }
        writeln!(
            out,
            "data written since the backup stays on the disks for {} hours, in case you need to restore \
             another backup",
            KEEP.as_secs() / 3600
        )?;
        writeln!(out, "{}", super::NOT_CHECKED)?;
        writeln!(out, "{} is now the only metadata replica; next:", args.data.display())?;
        writeln!(out, "  1. start it, and then start any other replicas with empty data directories")?;
        writeln!(out, "  2. restart all clients")?;
        Ok(writeln!(
            out,
            "  3. on the leader, wait until `holdfast job list` shows no running restore job, and run `holdfast fsck`"
        )?)
    })?;
    Ok(ExitCode::SUCCESS)
}
