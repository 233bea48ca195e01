//! `holdfast metadata restore`: says what was restored, and what to do next.

use std::process::ExitCode;

use anyhow::Context;
use placement::KEPT_AFTER_RESTORE;
use plugin::bucket::{recovery_key, store};
use recovery::restore::{FromBucket, Outcome, Source, Target};

use crate::args::RestoreArgs;
use crate::output::{print, print_line};
use crate::terminal::Stdio;

/// What a restore or a recovery says that cannot see the disks.
pub(crate) const NOT_CHECKED: &str = "not checked: the data of files and snapshots, which is on the agents' disks; delete nothing \
     until every agent runs, the job `restore` has ended, and `holdfast fsck` on the leader lists the file as damaged";

const NEXT_STEPS: &str = "  1. start it, and then start any other replicas with empty data directories
  2. restart all clients
  3. on the leader, wait until `holdfast job list` shows no running restore job, and run `holdfast fsck`";

/// Restores into a data directory that is not running.
pub fn run(args: &RestoreArgs) -> anyhow::Result<ExitCode> {
    let source = match &args.file {
        Some(file) => Source::File(file),
        None if !args.disks.is_empty() => Source::Disks(&args.disks),
        None => Source::Bucket(FromBucket {
            store: store(&args.store)?.context("give a backup file, --disk or --bucket")?,
            key: recovery_key(args.recovery_key.as_ref().context("give --recovery-key")?)?,
            allow_older: args.allow_older,
            yes: args.yes,
        }),
    };
    let Outcome { headline, replaced, target } =
        recovery::restore::run(source, &args.data, args.one_partition, &Stdio)?;
    print_line(headline)?;
    if let Some(replaced) = replaced {
        print_line(format_args!("the previous metadata is kept in {}", replaced.display()))?;
    }
    print_line(format_args!(
        "data written since the backup stays on the disks for {} hours, in case you need to restore another backup",
        KEPT_AFTER_RESTORE.as_secs() / 3600
    ))?;
    if let Target::Replica { partitions: partitions @ 2.., .. } = &target {
        print_line(recovery::partitions_note(*partitions))?;
    }
    match target {
        Target::OneMachine(report) => print(report),
        Target::Replica { data: dir, .. } => print_line(format_args!(
            "{NOT_CHECKED}\n{} is now the only metadata replica; next:\n{NEXT_STEPS}",
            dir.display()
        )),
    }?;
    Ok(ExitCode::SUCCESS)
}
