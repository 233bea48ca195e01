//! The procedures of the manual, in a cluster with several partitions.

use std::process::Command;

use anyhow::{Context, ensure};
use serde_json::Value;
use tooling::{shell, tree};

use super::{
    COUNT, DEADLINE, Lab, REPLACED_WITHIN, REPLICAS, Run, ask, check_all, client, is_clean, is_whole,
    partitions, settle, target, until, volume, write_set,
};

/// The IDs of the replicas at an address, if each partition has exactly one there.
fn replicas_at(address: &str, all: &[Value]) -> Option<Vec<Value>> {
    let only_replica = |partition: &Value| {
        let mut there = partition["replicas"].as_array()?.iter().filter(|one| one["address"] == address);
        let first = there.next()?;
        there.next().is_none().then(|| first["id"].clone())
    };
    let ids = Vec::from_iter(all.iter().filter_map(only_replica));
    (ids.len() == usize::from(COUNT)).then_some(ids)
}

pub(super) fn replace(_: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let (new, old) = (target(REPLICAS[0])?, target(REPLICAS[1])?);
    let address = lab.address(REPLICAS[0])?.to_string();
    let wiped = replicas_at(&address, &settle(lab)?).context("a partition has no replica to wipe")?;
    lab.stop(&new)?;
    lab.wipe(&new)?;
    lab.resume(&new)?;
    // For a moment, the other partitions still take the wiped replicas for working.
    until(REPLACED_WITHIN, "new replicas", || {
        let now = replicas_at(&address, &partitions(lab).unwrap_or_default());
        Ok(now.is_some_and(|now| now.iter().all(|id| !wiped.contains(id))))
    })?;
    settle(lab)?;
    // No partition has a majority without the new replica.
    lab.stop(&old)?;
    (0..COUNT).try_for_each(|partition| write_set(&lab.mount(client(partition)), "replaced"))?;
    let checked = lab.command(REPLICAS[1], &["fsck"]).context("check a stopped replica")?;
    let dumped = shell::read(
        Command::new(tree::holdfast()).args(["dump", "--data"]).arg(lab.data(REPLICAS[1])?).arg("rows"),
    )?;
    ensure!(
        (0..COUNT).all(|partition| dumped.contains(&volume(partition))),
        "a partition is missing: {checked}"
    );
    lab.resume(&old)?;
    settle(lab).map(drop)
}

pub(super) fn recover(_: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    REPLICAS.into_iter().try_for_each(|name| lab.stop(&target(name)?))?;
    REPLICAS[1..].iter().try_for_each(|name| lab.wipe(&target(name)?))?;
    lab.command(REPLICAS[0], &["metadata", "recover", "--give-up-others"])?;
    lab.resume(&target("all")?)?;
    settle(lab)?;
    check_all(lab, &["first", "replaced"])
}

pub(super) fn restore(_: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    (0..COUNT).try_for_each(|partition| write_set(&lab.mount(client(partition)), "last"))?;
    let backup = lab.home(REPLICAS[0]).with_file_name("holdfast.backup");
    for name in REPLICAS {
        lab.add_argument(name, format!("--backup-dir={}", lab.home(name).join("backups").display()))?;
        lab.restart(&target(name)?)?;
        until(DEADLINE, "a scheduled backup", || {
            Ok(lab.status(name)?["metadata"]["backup_age_seconds"].is_u64())
        })?;
        settle(lab)?;
    }
    until(DEADLINE, "all partitions protect the backups", || {
        let listed = lab.ask_leader(&["metadata", "backups", "--protected"])?;
        Ok(listed.matches("holdfast-metadata-").count() == REPLICAS.len())
    })?;
    lab.ask_leader(&["metadata", "backup", "--scheduled=latest", backup.to_str().context("a path")?])?;
    for name in REPLICAS {
        lab.stop(&target(name)?)?;
        lab.wipe(&target(name)?)?;
    }
    let mut restore = Command::new(tree::holdfast());
    shell::read(
        restore.args(["metadata", "restore"]).arg(&backup).arg("--data").arg(lab.data(REPLICAS[0])?),
    )?;
    lab.resume(&target("all")?)?;
    until(REPLACED_WITHIN, "three replicas that have everything", || is_whole(lab, 3))?;
    ensure!(partitions(lab)?.len() == 1, "a restored cluster has several partitions");
    ensure!(
        write_set(&lab.mount(client(1)), "fenced").is_err(),
        "a mount from before the restore can still write"
    );
    check_all(lab, &["first", "last"])?;

    // The old volumes stay in partition 0, whatever their IDs are.
    ask(lab, &["metadata", "partitions", "--count", &COUNT.to_string()])?;
    ask(lab, &["volume", "create", "anew", "--size=256MiB", "--redundancy=replica:2", "--partition=1"])?;
    write_set(&lab.add_client_as("client", 8, "anew", "replica:2")?, "first")?;
    check_all(lab, &["last"])?;
    is_clean(lab)
}

pub(super) fn remove(_: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    // Each replica leads a partition.
    settle(lab)?;
    let (staying, mount) = (lab.leader()?, lab.mount(8));
    let leaving: Vec<String> =
        REPLICAS.into_iter().filter(|name| *name != staying).map(str::to_owned).collect();
    lab.remove_metadata(&staying, &leaving)?;
    until(DEADLINE, "one replica in every partition", || {
        Ok(partitions(lab)?.iter().all(|one| one["replicas"].as_array().is_some_and(|all| all.len() == 1)))
    })?;
    write_set(&mount, "alone")?;
    let backup = lab.home(&staying).join("alone.backup");
    lab.ask_leader(&["metadata", "backup", backup.to_str().context("a path")?])?;
    is_clean(lab)
}
