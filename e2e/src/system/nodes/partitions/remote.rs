//! The servers read all partitions over the network, as if those were on other servers.

use std::fs;

use anyhow::{Context, ensure};
use serde_json::json;

use super::{
    COUNT, Case, DEADLINE, Lab, REPLICAS, Run, Tally, ask, grows, outage, procedures, run_cases, settle,
    target, until, volume,
};

/// The cases, on a cluster of their own.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let cases: [(&str, Case); 3] = [
        ("partitions that are read remotely grow under load", grows),
        ("a partition that cannot be read is neither safe nor empty, and fails a backup", unread),
        ("a scheduled backup of remote partitions restores their volumes", procedures::restore),
    ];
    run_cases(run, tally, "remote-reads", "cold_ms=1000,remote_reads=1", &cases)
}

/// One partition loses its majority, while the main leader's process goes on.
fn unread(_: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let leader = lab.leader()?;
    let others: Vec<&str> = REPLICAS.into_iter().filter(|name| *name != leader).collect();
    let data = |lab: &Lab| anyhow::Ok(lab.status(&lab.leader()?)?["data"].clone());
    let backup = lab.home(&leader).join("remote.backup");
    let back_up = |lab: &Lab| lab.ask_leader(&["metadata", "backup", backup.to_str().context("a path")?]);
    for name in &others {
        let (log, hidden) = outage::logs(lab, name)?;
        fs::rename(log, hidden).context("hide a log")?;
        lab.restart(&target(name)?)?;
    }
    until(DEADLINE, "an unread partition", || {
        Ok(data(lab).is_ok_and(|data| data["unread_partitions"] == json!([outage::STOPPED])))
    })?;
    ensure!(data(lab)?["at_risk"] == true, "the data is called safe");
    let listed = ask(lab, &["volume", "list"])?.to_string();
    ensure!((0..COUNT).all(|partition| listed.contains(&volume(partition))), "a volume is missing: {listed}");
    let refusal = format!("{:#}", back_up(lab).err().context("a backup lacks a partition")?);
    ensure!(refusal.contains(&format!("partition {}", outage::STOPPED)), "{refusal}");

    for name in &others {
        let (log, hidden) = outage::logs(lab, name)?;
        fs::rename(hidden, log).context("put a log back")?;
    }
    settle(lab)?;
    until(DEADLINE, "safe data", || Ok(data(lab)?["at_risk"] == false))?;
    back_up(lab).map(drop)
}
