//! One partition is stopped on every replica, so that the leader knows nothing of its volumes, while disks are swept and rebuilt.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, anyhow, ensure};
use tooling::{shell, tree};

use super::{
    CODED, COUNT, DEADLINE, Lab, REPLICAS, Run, ask, check_all, client, is_clean, partitions, settle, target,
    until, write_set,
};

pub(super) const STOPPED: u8 = CODED;

/// Where a replica has the log of the stopped partition, and where that is hidden.
pub(super) fn logs(lab: &Lab, name: &str) -> anyhow::Result<(PathBuf, PathBuf)> {
    let log = lab.data(name)?.join(format!("meta/partitions/{STOPPED}/meta/raft.log"));
    Ok((log.clone(), log.with_extension("hidden")))
}

pub(super) fn run(_: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    // It shares its placement groups with the volumes of the other partitions.
    let create = ["volume", "create", "copied", "--size=256MiB", "--redundancy=replica:2", "--partition"];
    ask(lab, &[&create[..], &[&STOPPED.to_string()]].concat())?;
    let copied = lab.add_client_as("client", 8, "copied", "replica:2")?;
    write_set(&copied, "first")?;

    for name in REPLICAS {
        let (log, hidden) = logs(lab, name)?;
        fs::rename(log, hidden).context("hide a log")?;
        lab.restart(&target(name)?)?;
    }
    until(DEADLINE, "an unavailable partition", || {
        Ok(partitions(lab).is_ok_and(|all| all[usize::from(STOPPED)]["state"] == "unavailable"))
    })?;
    let mount = lab.mount(client(STOPPED));
    let waiting = std::thread::spawn(move || write_set(&mount, "meanwhile"));
    let served = while_stopped(lab);
    let has_waited = !waiting.is_finished();

    // No restart is needed.
    for name in REPLICAS {
        let (log, hidden) = logs(lab, name)?;
        fs::rename(hidden, log).context("put a log back")?;
    }
    waiting.join().map_err(|_| anyhow!("a thread panicked"))?.context("the write that has waited")?;
    served?;
    ensure!(has_waited, "a stopped partition has acknowledged a sync");
    settle(lab)?;
    is_clean(lab)?;

    // What is read now includes the rebuilt copies.
    lab.stop(&target("agent-2")?)?;
    check_all(lab, &["first", "meanwhile"])?;
    lab.restart(&target("client-8")?)?;
    super::check_set(&copied, "first")?;
    lab.remove_client(8)?;
    lab.resume(&target("agent-2")?)
}

fn while_stopped(lab: &mut Lab) -> anyhow::Result<()> {
    let data = |lab: &Lab, what: &str| anyhow::Ok(lab.status(&lab.leader()?)?["data"][what].clone());
    // A new leader sweeps at once.
    until(DEADLINE, "a sweep that meets fragments of the stopped partition", || {
        let log = |name| fs::read_to_string(lab.home(name).join("log")).unwrap_or_default();
        Ok(REPLICAS.into_iter().any(|name| log(name).contains("the sweep has left the fragments")))
    })?;
    let (agent, before) = (target("agent-1")?, data(lab, "filled_bytes")?.as_u64().unwrap_or(0));
    lab.stop(&agent)?;
    lab.wipe(&agent)?;
    lab.resume(&agent)?;
    for partition in (0..COUNT).filter(|partition| *partition != STOPPED) {
        write_set(&lab.mount(client(partition)), "meanwhile")?;
    }
    until(DEADLINE, "the end of a rebuild", || {
        let is_whole = data(lab, "slots_absent")? == 0 && data(lab, "slots_filling")? == 0;
        Ok(data(lab, "filled_bytes")?.as_u64() > Some(before) && is_whole)
    })?;
    until(DEADLINE, "an unread partition", || {
        Ok(data(lab, "unread_partitions")? == serde_json::json!([STOPPED]))
    })?;
    ensure!(data(lab, "at_risk")? == true, "the volumes of the stopped partition are called safe");
    println!("nodes: {} bytes were rebuilt while a partition was stopped", data(lab, "filled_bytes")?);

    let mut doctor = Command::new(tree::holdfast());
    doctor.args(["doctor", "--check=quorum", "--data"]).arg(lab.data(&lab.leader()?)?);
    let told = shell::printed(&shell::output(&mut doctor)?);
    ensure!(told.contains(&format!("metadata partition {STOPPED} is unavailable")), "doctor says: {told}");
    ensure!(lab.ask_leader(&["fsck"]).is_err(), "fsck has passed without a partition");
    Ok(())
}
