//! `holdfast metadata restore`: replaces the metadata of a stopped data directory with a backup. The disks are not
//! changed.
//!
//! On one machine, the new metadata is built next to the old, advanced past every session ID and epoch found on the
//! disks, checked against the disks, and only then installed. The old metadata is kept. [`cluster`] restores a replica.

mod cluster;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, Write};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clock::{Clock, SystemClock};
use daemon::data_dir::{DataDir, Found, inspect};
use daemon::tuning::Tuning;
use extents::Group;
use meta_client::MetaService;
use metadata::owner::{self, Owner};
use metadata::{Head, Offline, Reader, Restored, Service};
use namespace::{Answer, Command, Envelope, ExtentRow, Query, Reply, Rows, SlotState, query};
use node_agent::{NodeAgent, OpenError, offline};
use placement::check::offline::Faults;
use status::admin::FileFault;
use store::DiskId;
use types::{Epoch, Nanos, SessionId, VolumeId};
use uuid::Uuid;

use crate::args::RestoreArgs;
use crate::backup::{STANDARD_STREAM, verify};
use crate::damage::{self, Damage};
use crate::output::{print_line, write};
use crate::progress::Progress;
use crate::text::count;

/// How long data written since the backup stays on the disks: long enough to notice that the wrong backup was restored.
const KEEP: Duration = Duration::from_secs(24 * 3600);

/// What a restore or a recovery says that cannot see the disks.
pub(crate) const NOT_CHECKED: &str = "not checked: the data of files and snapshots, which is on the agents' disks; delete nothing \
     until every agent runs, the job `restore` has ended, and `holdfast fsck` on the leader lists the file as damaged";

/// The node of a new directory until `metadata serve` reads the real one from its certificate.
pub(crate) const NO_NODE: u64 = 0;

/// Restores a backup into a data directory that is not running.
pub fn run(args: &RestoreArgs) -> anyhow::Result<ExitCode> {
    let tuning = Tuning::from_env()?;
    let is_one_machine = match inspect(&args.data)? {
        // The directory of a machine that has lost its metadata can look like an agent's.
        Found::Ours(identity) => matches!(owner::of(&args.data, &identity), Owner::OneMachine | Owner::Agent),
        Found::Blank => false,
    };
    if !is_one_machine {
        return cluster::run(args, &tuning);
    }
    let dir = DataDir::open_whole(&args.data)?;
    ensure!(
        args.file != Path::new(STANDARD_STREAM),
        "{} has disks, so its backup cannot come from standard input; save the backup to a file first",
        args.data.display()
    );
    let (head, totals) = verify(&args.file)?;
    must_be_of_cluster(args, &head, &dir)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let (damage, moved) =
        runtime.context("cannot start a runtime")?.block_on(restore(&dir, &args.file, head, &tuning))?;
    write(|out| {
        writeln!(out, "restored {} rows up to log entry {}", totals.rows, head.position.index)?;
        writeln!(
            out,
            "data written since the backup stays on the disks for {} hours, in case you need to restore \
             another backup",
            KEEP.as_secs() / 3600
        )?;
        Ok(write!(out, "{}", report(&damage, moved))?)
    })?;
    Ok(ExitCode::SUCCESS)
}

fn must_be_of_cluster(args: &RestoreArgs, head: &Head, dir: &DataDir) -> anyhow::Result<()> {
    let (of, into) = (Uuid::from_bytes(head.cluster), dir.identity().cluster);
    ensure!(
        of == into,
        "{} is a backup of cluster {of}, but {} belongs to cluster {into}; use a backup of that cluster",
        args.file.display(),
        args.data.display()
    );
    Ok(())
}

/// What the restored metadata lacks. `moved` extents are on the disks, but not where it expects them.
fn report(damage: &Damage, moved: usize) -> String {
    let mut lines = damage.lines(damage::by_path);
    lines.push("not checked: checksums, which `holdfast fsck` verifies, and any bucket".to_owned());
    if moved > 0 {
        lines.push(format!(
            "data in {} has moved since the backup, and can be read once the job `restore` has ended after the next start",
            count(moved as u64, "extent")
        ));
    }
    if !damage.files.is_empty() {
        lines.push(
            "the next start searches all disks and any bucket; delete nothing until `holdfast fsck` after it lists the file as damaged"
                .to_owned(),
        );
    }
    let faults = [FileFault::Lost, FileFault::Missing, FileFault::Unavailable].into_iter();
    lines.extend(faults.filter_map(|fault| {
        let state =
            if fault == FileFault::Lost { "missing; it was freed since the backup" } else { fault.phrase() };
        Some(format!("data of {} is {state}", damage.affected(fault)?))
    }));
    if damage.files.is_empty() && damage.skipped.is_empty() {
        lines.push("no file is missing data, in any volume or snapshot".to_owned());
    }
    lines.join("\n") + "\n"
}

async fn restore(dir: &DataDir, file: &Path, head: Head, tuning: &Tuning) -> anyhow::Result<(Damage, usize)> {
    let mut unavailable = Vec::new();
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    let agent = offline::open_disks(
        dir,
        tuning,
        |_| true,
        OpenError::is_broken,
        |record, error| {
            tracing::warn!(error, disk = %record.uuid, "a disk is unavailable; data stored only on that disk is not checked");
            unavailable.push(DiskId(record.uuid.into_bytes()));
        },
    )
    .await?;
    ensure!(!agent.disks().is_empty(), "none of the disks of {} can be opened", dir.path().display());
    let seen = survey(&agent);
    let mut options = metadata::Options::tuned(tuning, clock.clone())?;
    options.reclaim = false;
    let (data, backup) = (dir.path().to_path_buf(), file.to_path_buf());
    let made = tokio::task::spawn_blocking(move || -> anyhow::Result<(Restored, Service)> {
        let read = File::open(&backup).with_context(|| format!("cannot read {}", backup.display()))?;
        let all = read.metadata().with_context(|| format!("cannot read {}", backup.display()))?.len();
        let reader = Reader::open(BufReader::with_capacity(1 << 20, read));
        let reader = reader.with_context(|| backup.display().to_string())?;
        // It was verified, but it may have been replaced since.
        ensure!(
            *reader.head() == head,
            "{} changed during the restore; run the restore again",
            backup.display()
        );
        let mut progress = Progress::new("bytes restored");
        let restored = Restored::build(&data, &options, reader, &mut |done| progress.at(done, all));
        let restored = restored.context("cannot restore the backup")?;
        let service = Service::open(restored.path(), options).context("cannot open the restored metadata")?;
        Ok((restored, service))
    });
    let (restored, service) = made.await.context("cannot restore the backup")??;
    pass_over(&service, seen, clock.now()).await?;
    let stopped = service.close().await;
    ensure!(stopped.closed, "the restored metadata service failed: {stopped}");
    drop(service);
    let offline = Offline::open(restored.path()).context("cannot read the restored metadata")?;
    let damaged = compare(&offline, &agent, &unavailable)?;
    drop(offline);
    agent.close().await.context("cannot close the disks")?;
    if let Some(replaced) = restored.install()? {
        print_line(format_args!("the previous metadata is kept in {}", replaced.display()))?;
    }
    Ok(damaged)
}

/// The highest session IDs and epoch found on the disks.
#[derive(Default)]
pub(crate) struct Seen {
    /// The newest session of each volume.
    pub(crate) sessions: BTreeMap<VolumeId, SessionId>,
    /// The highest epoch of any group.
    pub(crate) epoch: Epoch,
}

fn survey(agent: &NodeAgent) -> Seen {
    let mut seen = Seen::default();
    for disk in agent.disks() {
        seen.epoch = seen.epoch.max(disk.store().highest_epoch());
        disk.store().each_fragment(&mut |id, entry| {
            let newest = seen.sessions.entry(id.extent.volume).or_insert(id.extent.session);
            *newest = id.extent.session.max(*newest);
            seen.epoch = seen.epoch.max(entry.epoch);
        });
    }
    seen
}

/// Advances the restored metadata past the IDs in `seen`, so that none is reused.
pub(crate) async fn pass_over(service: &Service, seen: Seen, now: Nanos) -> anyhow::Result<()> {
    let Seen { sessions, epoch } = seen;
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

/// The files and snapshots whose data is missing from the disks, and the number of extents that have only moved.
fn compare(rows: &dyn Rows, agent: &NodeAgent, unavailable: &[DiskId]) -> anyhow::Result<(Damage, usize)> {
    let Answer::Groups(groups) = query(rows, &Query::Groups).context("cannot read the placement groups")?
    else {
        bail!("unexpected result of the placement group query");
    };
    let groups = agent.groups(groups);
    let Answer::Volumes(volumes) = query(rows, &Query::Volumes).context("cannot read the volumes")? else {
        bail!("unexpected result of the volume query");
    };
    let open: Vec<DiskId> = agent.disks().iter().map(|disk| disk.store().disk()).collect();
    let mut faults = Faults::of_machine(rows, &open, unavailable).context("cannot read the disk list")?;
    let mut progress = Progress::new("extents checked");
    let mut done = 0;
    for volume in &volumes {
        namespace::extents(rows, volume.id, &mut |row, alive| {
            if alive && row.blob.is_none() {
                note_extent(&mut faults, &row, &groups, agent);
            }
            done += 1;
            progress.at(done, done);
            true
        })
        .context("cannot read the extents")?;
    }
    damage::search_disks(&mut faults, agent, |_| false);
    let moved = faults.take_moved();
    Ok((faults.list(rows).context("cannot list the damaged files")?.into(), moved))
}

/// Looks for an extent in the indexes of the disks that should have it.
fn note_extent(faults: &mut Faults, row: &ExtentRow, groups: &[Group], agent: &NodeAgent) {
    let Some(group) = extents::find_group(groups, row.group) else { return faults.note(row.id, 1, 0, 0) };
    let (mut found, mut silent) = (0, 0);
    for (index, slot) in group.slots.iter().enumerate().filter(|(_, slot)| slot.state == SlotState::In) {
        let fragment = group.fragment(row.id, row.layout, index);
        match agent.disks().iter().find(|disk| disk.store().disk() == slot.disk) {
            Some(disk) => found += usize::from(disk.store().entry(&fragment).is_some()),
            None => silent += 1,
        }
    }
    faults.note(row.id, group.needed.into(), found, silent);
}
