//! `holdfast fsck`: checks the metadata rows against each other and against the disks, and verifies all checksums.
//!
//! It reads a stopped data directory as the next start would find it, with the log's tail applied in memory and the
//! disks' journals replayed in memory, and changes nothing. In a cluster, a directory holds only the rows or only disks;
//! [`doctor::fsck::online`] compares the two through the running leader, or through a running `holdfast up`.

mod bucket;
mod on_disks;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::Context;
use daemon::data_dir::{DataDir, DiskRecord, SetupState};
use daemon::tuning::Tuning;
use doctor::damage;
use doctor::fsck::Findings;
use extents::Group;
use metadata::Offline;
use metadata::owner::{self, Owner};
use namespace::{ExtentRow, Query, Rows, query};
use node_agent::{NodeAgent, offline};
use object::ObjectStore;
use placement::check::offline::Faults;
use placement::verify::Problem;
use store::DiskId;
use types::{ExtentId, VolumeId};

use self::on_disks::OnDisks;
use crate::search::search_disks;
use crate::{Terminal, runtime};

/// How to check the files of a cluster.
const CHECK_ONLINE: &str = "to check that every file has its copies, run `holdfast fsck` on the data directory \
     of the metadata leader while the cluster is running";

/// Checks a stopped data directory. With a `store`, it also looks for every blob in the bucket.
pub fn offline(
    dir: &DataDir,
    store: Option<Arc<dyn ObjectStore>>,
    tuning: &Tuning,
    terminal: &dyn Terminal,
) -> anyhow::Result<Findings> {
    runtime()?.block_on(check(dir, store, tuning, terminal))
}

fn list_damage(findings: &mut Findings, faults: Faults, rows: &dyn Rows) -> anyhow::Result<()> {
    let has_placeholders = faults.has_placeholders();
    findings.damage = faults.list(rows).context("cannot list the damaged files")?.into();
    findings.damaged_files = findings.damage.lost_files().map(damage::by_path).collect();
    findings.lines = findings.damage.lines(damage::by_path);
    if has_placeholders && !findings.damaged_files.is_empty() {
        findings.problems.push("some files lack data that their backup or their primary did not have".into());
    }
    Ok(())
}

async fn check(
    dir: &DataDir,
    store: Option<Arc<dyn ObjectStore>>,
    tuning: &Tuning,
    terminal: &dyn Terminal,
) -> anyhow::Result<Findings> {
    let mut findings = Findings::default();
    if dir.identity().state == SetupState::Creating {
        // The first start was interrupted, so the directory never held data.
        return Ok(findings);
    }
    let owner = owner::of(dir.path(), dir.identity());
    match owner {
        Owner::OneMachine | Owner::Replica => {}
        Owner::Agent => return check_agent(dir, tuning, terminal).await,
        Owner::Client => {
            anyhow::bail!("{} contains neither metadata nor disks; {CHECK_ONLINE}", dir.path().display())
        }
    }
    let offline = Offline::open(dir.path()).context("cannot read the metadata")?;
    // A replica that has not joined its group yet has a vote in its log, but no entry.
    let is_waiting = owner == Owner::Replica && offline.report().records > 0;
    if offline.report().last.is_none() && offline.report().synced.is_none() && !is_waiting {
        let log = dir.meta().join("raft.log");
        findings.problems.push(format!("the metadata log {} has lost all of its entries", log.display()));
    }
    let rows: &dyn Rows = &offline;
    check_rows(rows, &mut findings, terminal)?;
    let missing = bucket::check(store, dir.identity().cluster, rows, &mut findings, terminal).await?;
    if owner == Owner::Replica {
        bucket::name_files(rows, &missing, &mut findings)?;
        findings.not_checked = Some(format!("file data, which is on the agents' disks; {CHECK_ONLINE}"));
        return Ok(findings);
    }

    let agent = open_disks(rows, dir, tuning, &mut findings).await?;
    check_disks(&agent, &mut findings, terminal).await?;
    let group_rows =
        query(rows, &Query::Groups).context("cannot read the placement groups")?.into_groups()?;
    let groups = agent.groups(group_rows);
    check_extents(rows, &agent, &groups, &missing, &mut findings, terminal).await?;
    agent.close().await.context("cannot close the disks")?;
    Ok(findings)
}

/// Verifies the fragments and the space allocation of an agent's disks.
async fn check_agent(dir: &DataDir, tuning: &Tuning, terminal: &dyn Terminal) -> anyhow::Result<Findings> {
    let rest = format!("files, because this directory has disks but no metadata; {CHECK_ONLINE}");
    let mut findings = Findings { not_checked: Some(rest), ..Findings::default() };
    let unavailable = |record: &DiskRecord, why| {
        findings.problems.push(format!("disk {} is unavailable: {why}", record.uuid));
    };
    let agent = offline::open_disks(dir, tuning, |_| true, |_| true, unavailable).await?;
    check_disks(&agent, &mut findings, terminal).await?;
    agent.close().await.context("cannot close the disks")?;
    Ok(findings)
}

/// Opens the disks that are in use, and reports unavailable ones as problems.
async fn open_disks(
    rows: &dyn Rows,
    dir: &DataDir,
    tuning: &Tuning,
    findings: &mut Findings,
) -> anyhow::Result<NodeAgent> {
    let disks = query(rows, &Query::Disks).context("cannot read the disk list")?.into_disks()?;
    let retired = |uuid: &[u8; 16]| disks.iter().any(|row| row.retired && row.disk == *uuid);
    let in_use = |record: &DiskRecord| !retired(record.uuid.as_bytes());
    offline::open_disks(
        dir,
        tuning,
        in_use,
        |_| true,
        |record, why| {
            findings.problems.push(format!("disk {} is unavailable: {why}", record.uuid));
        },
    )
    .await
}

fn volumes(rows: &dyn Rows) -> anyhow::Result<Vec<VolumeId>> {
    let volumes = query(rows, &Query::Volumes).context("cannot read the volumes")?.into_volumes()?;
    Ok(volumes.into_iter().map(|volume| volume.id).collect())
}

fn check_rows(rows: &dyn Rows, findings: &mut Findings, terminal: &dyn Terminal) -> anyhow::Result<()> {
    // Volume 0 holds the cluster's own rows.
    for volume in std::iter::once(VolumeId(0)).chain(volumes(rows)?) {
        let mut progress = terminal.progress("rows");
        let problems = namespace::check(rows, volume, &mut |done| progress(done, done))
            .context("cannot check the metadata rows")?;
        findings.problems.extend(problems.iter().map(|problem| format!("volume {volume}: {problem}")));
    }
    findings.volumes = volumes(rows)?.len() as u64;
    Ok(())
}

async fn check_disks(
    agent: &NodeAgent,
    findings: &mut Findings,
    terminal: &dyn Terminal,
) -> anyhow::Result<()> {
    for disk in agent.disks() {
        let mut progress = terminal.progress("fragments");
        let report = disk.store().verify(|done| progress(done.fragments, done.fragments_total)).await;
        let report = report.with_context(|| format!("cannot read {}", disk.path().display()))?;
        let at = disk.path().display();
        findings.problems.extend(disk.recovery().rebuilt_after.iter().map(|cause| {
            format!("{at}: {cause}; the next start rebuilds its index from the fragments, as this check has done in memory")
        }));
        let damaged = report.damaged.iter().map(|(id, why)| format!("{at}: fragment {id}: {why}"));
        findings.problems.extend(damaged);
        let taken = report
            .not_allocated
            .iter()
            .map(|id| format!("{at}: fragment {id} occupies blocks that are marked free"));
        findings.problems.extend(taken);
        if report.blocks_leaked > 0 {
            findings.problems.push(format!(
                "{at}: {} blocks are allocated but belong to no fragment",
                report.blocks_leaked
            ));
        }
        findings.fragments += report.fragments;
        findings.bytes += report.bytes;
    }
    Ok(())
}

async fn check_extents(
    rows: &dyn Rows,
    agent: &NodeAgent,
    groups: &[Group],
    missing: &bucket::Missing,
    findings: &mut Findings,
    terminal: &dyn Terminal,
) -> anyhow::Result<()> {
    let (mut lacking, mut out_of_reach) = (BTreeMap::<DiskId, u64>::new(), BTreeMap::<DiskId, u64>::new());
    let open: Vec<DiskId> = agent.disks().iter().map(|disk| disk.store().disk()).collect();
    let mut faults = Faults::of_machine(rows, &open, &[]).context("cannot read the disk list")?;
    let mut corrupt = BTreeSet::new();
    for volume in volumes(rows)? {
        let mut progress = terminal.progress("extents");
        let mut on_disks = 0;
        namespace::extents(rows, volume, &mut |row, alive| {
            findings.uses_bucket |= alive && row.blob.is_some();
            match alive {
                true if faults.note_if_placeholder(&row) => {}
                true if row.is_offloaded() => {
                    findings.offloaded_extents += 1;
                    faults.note(row.id, 1, missing.spares(&row).into(), 0);
                }
                true => on_disks += 1,
                false => {}
            }
            true
        })
        .context("cannot read the extents")?;
        let (mut live, mut done) = (OnDisks::new(rows, volume), 0);
        while let Some(row) = &live.next_extent()? {
            progress(done, on_disks);
            done += 1;
            let problems = placement::verify::extent(groups, row).await;
            // It was deleted or evicted after the restored backup. The next start reads it from the bucket.
            let is_freed =
                |problem: &Problem| matches!(problem, Problem::Unreadable { .. }) && !problem.is_corruption();
            if missing.spares(row)
                && faults.is_bucket_unknown()
                && !problems.is_empty()
                && problems.iter().all(is_freed)
            {
                findings.offloaded_extents += 1;
                continue;
            }
            if !missing.spares(row) && !problems.is_empty() {
                let group = groups.iter().find(|group| group.id == row.group);
                let (needed, slots) = group.map_or((1, 0), |group| (group.needed.into(), group.slots.len()));
                let silent =
                    problems.iter().filter(|problem| matches!(problem, Problem::Away { .. })).count();
                faults.note(row.id, needed, slots.saturating_sub(problems.len()), silent);
                if let Some(group) = group.filter(|_| problems.iter().any(Problem::is_corruption)) {
                    corrupt.insert(row.id);
                    if let Some(lost) = placement::verify::lost_blocks(group, row).await {
                        faults.narrow(row.id, lost);
                    }
                }
                if problems.iter().any(Problem::is_read_error) {
                    faults.note_read_error(row.id);
                }
            }
            for problem in problems {
                match problem {
                    // Report these once per disk instead of once per extent.
                    Problem::Lacks { disk, .. } => *lacking.entry(disk).or_default() += 1,
                    Problem::Away { disk, .. } => *out_of_reach.entry(disk).or_default() += 1,
                    problem => findings.problems.push(format!("{:#}", anyhow::Error::new(problem))),
                }
            }
            findings.extents += 1;
        }
    }
    search_disks(&mut faults, agent, |extent: ExtentId| corrupt.contains(&extent));
    list_damage(findings, faults, rows)?;
    let lacks =
        |(disk, count): (&DiskId, &u64)| format!("disk {disk} is missing its copies of {count} extents");
    findings.problems.extend(lacking.iter().map(lacks));
    let away = |(disk, count): (&DiskId, &u64)| {
        format!("disk {disk} is unavailable and holds copies of {count} extents")
    };
    findings.problems.extend(out_of_reach.iter().map(away));
    let garbage = placement::verify::garbage(groups, |ids| live_rows(rows, ids)).await;
    let garbage = garbage.context("cannot list the fragments")?;
    findings.garbage_fragments = garbage.fragments;
    findings.garbage_bytes = garbage.bytes;
    Ok(())
}

fn live_rows(rows: &dyn Rows, ids: Vec<ExtentId>) -> anyhow::Result<Vec<ExtentRow>> {
    Ok(query(rows, &Query::ExtentRows { ids }).context("cannot read the extents")?.into_extents()?)
}
