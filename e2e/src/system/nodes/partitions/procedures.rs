//! The procedures of the manual, in a cluster with several partitions.

use std::fs;
use std::process::Command;

use anyhow::{Context, ensure};
use tooling::{shell, tree};

use super::{
    COUNT, DEADLINE, Lab, REPLACED_WITHIN, REPLICAS, Run, ask, check_all, check_set, client, is_clean,
    is_whole, partitions, settle, target, until, volume, write_set,
};

pub(super) fn features(_: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let (name, mount) = (volume(3), lab.mount(client(3)));
    let group = lab.ask_leader(&["snapshot", "create", "both", &name, &volume(1)]).err();
    ensure!(format!("{group:?}").contains("different metadata partitions"), "a group snapshot: {group:?}");

    // The mount must be asked to flush this.
    fs::write(mount.join("unsynced"), "kept")?;
    ask(lab, &["snapshot", "create", "one", &name])?;
    let clone = ask(lab, &["volume", "clone", &format!("{name}@one"), "clone"])?;
    ensure!(clone["partition"] == 3, "a clone is not beside its source: {clone}");
    let cloned = lab.add_client_as("client", 8, "clone", "replica:2")?;
    check_set(&cloned, "first")?;
    ensure!(fs::read_to_string(cloned.join("unsynced"))? == "kept", "the snapshot lacks a write");

    // The next node takes the volume of one that is cut off.
    lab.cut(&target("client-8")?)?;
    check_set(&lab.add_client_as("client", 9, "clone", "replica:2")?, "first")?;
    lab.heal(&target("client-8")?)?;
    ensure!(write_set(&cloned, "fenced").is_err(), "a fenced mount can still write");
    let sessions = lab.sessions()?;
    let session = sessions.iter().find(|one| one["volume"] == "clone").context("the clone has no session")?;
    lab.ask_leader(&["session", "evict", session["id"].as_str().context("a session has an ID")?, "--yes"])?;
    ensure!(write_set(&lab.mount(9), "evicted").is_err(), "an evicted mount can still write");
    [8, 9].into_iter().try_for_each(|number| lab.remove_client(number))?;
    lab.ask_leader(&["volume", "delete", "clone", "--yes"])?;

    // This moves extents to other placement groups, which only partition 0 knows.
    lab.ask_leader(&["policy", "set", &volume(1), "--redundancy", "replica:3"])?;
    until(DEADLINE, "the end of all jobs", || {
        let jobs = ask(lab, &["job", "list"])?;
        Ok(jobs
            .as_array()
            .is_some_and(|jobs| !jobs.is_empty() && jobs.iter().all(|job| job["state"] == "done")))
    })?;
    ["agent-1", "agent-2"].into_iter().try_for_each(|name| lab.stop(&target(name)?))?;
    lab.restart(&target(&format!("client-{}", client(1)))?)?;
    check_set(&lab.mount(client(1)), "first").context("from the third copy")?;
    lab.resume(&target("all")?)?;
    is_clean(lab)
}

pub(super) fn replace(_: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let (new, old) = (target(REPLICAS[0])?, target(REPLICAS[1])?);
    lab.stop(&new)?;
    lab.wipe(&new)?;
    lab.resume(&new)?;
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
    lab.ask_leader(&["metadata", "backup", backup.to_str().context("a path")?])?;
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
