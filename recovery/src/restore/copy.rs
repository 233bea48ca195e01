//! Restores the copy of the metadata that the data disks have.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use clock::{Clock, SystemClock};
use daemon::data_dir::{DataDir, DiskRecord, SetupState};
use daemon::tuning::Tuning;
use metadata::disk_copies::{FoundCopies, StoredCopy};
use metadata::owner::{self, Owner};
use metadata::{Offline, Options, Reader, Restored};
use namespace::{Query, RowsError, RowsMut};
use node_agent::NodeAgent;
use status::text::time;
use tokio::runtime::Runtime;
use uuid::Uuid;
use volumes::FixedSizes;

use super::{Disks, Outcome, Target, cluster};
use crate::advance::{Seen, advance};
use crate::pieces::Pieces;
use crate::{Terminal, runtime};

/// Opens disks without a data directory, and without changing them. They must all be of the first one's cluster.
async fn open(paths: &[PathBuf], tuning: &Tuning) -> anyhow::Result<(Uuid, NodeAgent, FoundCopies)> {
    let first = paths.first().context("give a disk with --disk")?;
    let cluster = node_agent::cluster_of(first, tuning.device()).await?;
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    let options = node_agent::Options { cluster, read_only: true, device: tuning.device() };
    let agent = NodeAgent::open(paths, &clock, options).await?;
    let found = FoundCopies::on(agent.stores().into_iter().map(|(_, store)| store).collect()).await?;
    Ok((Uuid::from_bytes(cluster.0), agent, found))
}

/// Whether this disk has a copy of the metadata of one machine; `None` if it cannot be read, or is blank. Changes nothing.
#[border::boxed]
pub async fn has_copy_of_machine(disk: PathBuf, tuning: &Tuning) -> Option<bool> {
    let (_, agent, found) = open(&[disk], tuning).await.ok()?;
    // Other disks may have the rest of a damaged one.
    let has_copy = found.has_damage || found.newest.is_some_and(|copy| copy.machine_copies().is_some());
    // The caller reports what is wrong with the disk when it opens it.
    let _ = agent.close().await;
    Some(has_copy)
}

pub(super) fn run(
    paths: &[PathBuf],
    data: &Path,
    one_partition: bool,
    tuning: &Tuning,
    options: Options,
    terminal: &dyn Terminal,
) -> anyhow::Result<Outcome> {
    let runtime = runtime()?;
    let paths: Vec<PathBuf> = paths.iter().map(std::path::absolute).collect::<io::Result<_>>()?;
    let (cluster, agent, FoundCopies { newest, has_damage }) =
        runtime.block_on(open(&paths, tuning)).context(
            "cannot read the disks; stop the process that uses them, and leave out those that are lost",
        )?;
    let copy = newest.context(match has_damage {
        true => {
            "the copy of the metadata on these disks is damaged; add the other disks, or restore a backup"
        }
        false => "these disks have no copy of the metadata; add the other disks, or restore a backup",
    })?;
    let when = time(copy.time().unix_secs());
    if has_damage {
        terminal.note(&format!(
            "warning: a copy on these disks is damaged, and may be newer than that of {when}; another disk may have it intact"
        ));
    }
    let machine_copies = copy.machine_copies();
    let mut dir = cluster::directory(data, &paths[0].display().to_string(), cluster)?;
    ensure!(
        machine_copies.is_some() || owner::of(dir.path(), dir.identity()) != Owner::Agent,
        "{} is the data directory of an agent; give the metadata a directory of its own",
        data.display()
    );
    if let Some(copies) = machine_copies.filter(|_| dir.identity().state == SetupState::Creating) {
        let record = |disk: &node_agent::Disk| DiskRecord {
            uuid: Uuid::from_bytes(disk.store().disk().0),
            path: disk.path().to_owned(),
        };
        let disks = agent.disks().iter().map(record).collect();
        // At once, because `up` would give an unfinished directory empty metadata.
        dir.update(|identity| {
            (identity.copies, identity.disks, identity.state) = (copies, disks, SetupState::Ready)
        })?;
    }
    let restored =
        build(&runtime, &copy, dir.path(), &options, terminal).context("cannot restore the copy")?;
    drop(copy);
    runtime.block_on(agent.close()).context("cannot close the disks")?;

    let headline = format!("restored cluster {cluster} to {when}, from the copy on the disks");
    if machine_copies.is_none() {
        let advanced = advance(&runtime, &restored, options, Seen::default(), Vec::new(), one_partition)?;
        return cluster::install(dir, restored, advanced.partitions, headline);
    }
    let disks = runtime.block_on(Disks::open(&dir, tuning))?;
    advance(&runtime, &restored, options, disks.survey(), Vec::new(), true)?;
    let report = runtime.block_on(disks.compare_and_close(&restored, terminal))?;
    fix_sizes_if_unknown(&dir, &restored)?;
    Ok(Outcome { headline, replaced: restored.install()?, target: Target::OneMachine(report) })
}

fn build(
    runtime: &Runtime,
    copy: &StoredCopy,
    data: &Path,
    options: &Options,
    terminal: &dyn Terminal,
) -> anyhow::Result<Restored> {
    let base =
        (0..copy.base_pieces()).map(|piece| runtime.block_on(copy.base(piece)).map_err(io::Error::other));
    let mut amend = |rows: &mut dyn RowsMut| {
        let amended = runtime.block_on(copy.amend(|batch| anyhow::Ok(rows.write(batch)?)));
        amended.map_err(|error| RowsError(error.to_string()))
    };
    let (backup, mut progress) = (Reader::open(Pieces::new(base))?, terminal.progress("bytes of metadata"));
    Ok(Restored::build_amended(data, options, backup, &mut amend, &mut |done| progress(done, done))?)
}

/// Only the lost directory knew which sizes a user had chosen. None of those may grow to the size of the disks.
fn fix_sizes_if_unknown(dir: &DataDir, restored: &Restored) -> anyhow::Result<()> {
    if dir.identity().starts > 0 {
        return Ok(());
    }
    let rows = Offline::open(restored.path()).context("cannot read the restored metadata")?;
    let volumes =
        namespace::query(&rows, &Query::Volumes).context("cannot read the volumes")?.into_volumes()?;
    volumes.iter().try_for_each(|volume| FixedSizes::of(dir.path()).set(volume.id, true))
}
