//! Restores a backup as the only metadata replica of a cluster. The other replicas then join it with empty directories.
//!
//! The disks are on other nodes, so the restore cannot survey or check them. It skips IDs by the clock instead.

use std::fs::File;
use std::io::{BufReader, Read};
use std::path::Path;

use anyhow::Context;
use daemon::data_dir::{DataDir, SetupState};
use metadata::{Options, Reader, Restored, owner};
use uuid::Uuid;

use super::{Outcome, Target, must_be_of_cluster};
use crate::advance::{Seen, advance};
use crate::backup_file::{STANDARD_STREAM, verify};
use crate::{NO_NODE, Terminal, runtime};

/// Restores into the directory of a stopped replica, or into a missing or empty one.
pub(super) fn run(
    file: &Path,
    data: &Path,
    one_partition: bool,
    options: Options,
    terminal: &dyn Terminal,
) -> anyhow::Result<Outcome> {
    let (input, bytes): (Box<dyn Read>, u64) = if file == Path::new(STANDARD_STREAM) {
        (Box::new(std::io::stdin()), 0)
    } else {
        // Reject a damaged file before the directory is created.
        let (_, totals) = verify(file, terminal)?;
        let input = File::open(file).with_context(|| format!("cannot read {}", file.display()))?;
        (Box::new(input), totals.bytes)
    };
    let reader = Reader::open(BufReader::with_capacity(1 << 20, input)).context("cannot read the backup")?;
    let head = *reader.head();
    let cluster = Uuid::from_bytes(head.cluster);
    let dir = directory(data, &file.display().to_string(), cluster)?;

    if options.clock.now() < head.made {
        terminal.note(
            "warning: the backup is newer than this machine's time; if the clock is wrong, set it and restore again",
        );
    }
    let mut progress = terminal.progress("bytes restored");
    let built = Restored::build_for_cluster(dir.path(), &options, reader, &mut |done| {
        progress(done, bytes.max(done))
    });
    drop(progress);
    let restored = built.context("cannot restore the backup")?;
    let advanced = advance(&runtime()?, &restored, options, Seen::default(), Vec::new(), one_partition)?;
    install(
        dir,
        restored,
        advanced.partitions,
        format!("restored cluster {cluster} to {} (log entry {})", head.time(), head.position.index),
    )
}

/// Opens or creates the directory of the replica. `source` is the backup or the bucket.
pub(super) fn directory(data: &Path, source: &str, cluster: Uuid) -> anyhow::Result<DataDir> {
    let mut dir = DataDir::create(data, NO_NODE)?;
    if dir.identity().state == SetupState::Creating {
        dir.clear_unfinished()?;
        dir.update(|identity| identity.cluster = cluster)?;
    }
    must_be_of_cluster(source, cluster, &dir)?;
    Ok(dir)
}

/// Makes the directory the only replica.
pub(super) fn install(
    mut dir: DataDir,
    restored: Restored,
    partitions: u8,
    headline: String,
) -> anyhow::Result<Outcome> {
    // First, so that `metadata serve` never takes the directory for a new one and clears it.
    dir.update(|identity| identity.state = SetupState::Ready)?;
    owner::mark_replica(dir.path())?;
    let target = Target::Replica { data: dir.path().to_owned(), partitions };
    Ok(Outcome { headline, replaced: restored.install()?, target })
}
