//! All servers of set 1 stand still, so nothing is known about their volumes.

use std::fs;
use std::process::Command;

use anyhow::{Context, anyhow, bail, ensure};
use serde_json::Value;
use tooling::{shell, tree};

use super::{DEADLINE, Lab, Run, Tally, await_home, create, eventually, shape, start, target, volume};
use crate::system::nodes::file_sets::{check_set, write_set};

/// The partition on the paused set.
const PAUSED: u8 = 1;

/// A volume in it that has one copy.
const SINGLE: &str = "single";

/// A volume of another set that is in the trash.
const DELETED: &str = "deleted";

/// One that only the second client mounts.
const EVICTED: &str = "evicted";

/// Runs the test on three sets: set 0, the paused one, and another.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test(
        "nodes",
        "a paused set stops only its own volumes, which are neither called safe nor freed",
        || {
            let mut lab = start(&run.scratch("paused")?, shape(), 2)?;
            lab.set_servers(6)?;
            await_home(&lab, PAUSED, 1)?;
            lab.add_partitions(3)?;
            lab.set_servers(9)?;
            create(&lab, &volume(2), 2, "replica:2")?;
            create(&lab, SINGLE, PAUSED, "replica:1")?;
            create(&lab, DELETED, 2, "replica:2")?;
            lab.ask_leader(&["volume", "delete", DELETED, "--yes"])?;
            create(&lab, EVICTED, 2, "replica:2")?;
            lab.start_client(2, &[EVICTED.to_owned()], &[])?;
            pause(&mut lab)?;
            lab.down()
        },
    );
    Ok(())
}

fn pause(lab: &mut Lab) -> anyhow::Result<()> {
    // One client has them all, so a mount that waits must not hold up the others.
    let volumes = [volume(0), volume(PAUSED), volume(2), SINGLE.to_owned()];
    lab.start_client(1, &volumes, &[])?;
    let mounts = volumes.map(|volume| lab.mount(1).join(volume));
    mounts.iter().try_for_each(|mount| write_set(mount, "first"))?;
    eventually(|| {
        let data = &lab.status(&lab.leader()?)?["data"];
        ensure!(data["at_risk"] == false, "the data is at risk before the pause: {data}");
        Ok(())
    })?;

    let set = lab.servers_of(1).iter().map(|name| target(name)).collect::<anyhow::Result<Vec<_>>>()?;
    set.iter().try_for_each(|server| lab.freeze(server))?;
    let mount = mounts[1].clone();
    let waiting = std::thread::spawn(move || write_set(&mount, "meanwhile"));
    let served = while_paused(lab, [&mounts[0], &mounts[2]]);
    let has_waited = !waiting.is_finished();
    set.iter().try_for_each(|server| lab.thaw(server))?;
    waiting.join().map_err(|_| anyhow!("a thread panicked"))?.context("the write that has waited")?;
    served?;
    ensure!(has_waited, "a paused set has acknowledged a sync");

    eventually(|| lab.ask_leader(&["fsck"]))?;
    eventually(|| {
        let data = &lab.status(&lab.leader()?)?["data"];
        ensure!(data["at_risk"] == false, "the data stays at risk after the pause: {data}");
        Ok(())
    })?;
    lab.restart(&target("client-1")?)?;
    mounts.iter().try_for_each(|mount| check_set(mount, "first"))?;
    mounts[..3].iter().try_for_each(|mount| check_set(mount, "meanwhile"))
}

fn while_paused(lab: &mut Lab, others: [&std::path::PathBuf; 2]) -> anyhow::Result<()> {
    others.iter().try_for_each(|mount| write_set(mount, "meanwhile"))?;
    reports_nothing_as_safe(lab, false).context("on the leader that has known the volumes")?;
    serves_single_volumes(lab)?;

    // A new leader has never read the partition, and sweeps the disks at once.
    let logs = |lab: &Lab| -> usize {
        let log = |name: String| fs::read_to_string(lab.home(&name).join("log")).unwrap_or_default();
        lab.servers_of(0)
            .into_iter()
            .map(|name| log(name).matches("the sweep has left the fragments").count())
            .sum()
    };
    let before = logs(lab);
    lab.kill(&target("leader")?)?;
    others.iter().try_for_each(|mount| write_set(mount, "under-a-new-leader"))?;
    eventually(|| {
        ensure!(logs(lab) > before, "no sweep has met the fragments of the paused set");
        Ok(())
    })?;
    reports_nothing_as_safe(lab, true).context("on a new leader")
}

/// Runs a command on the leader, and returns whether it succeeded and what it printed. It must not hang.
fn attempt(lab: &Lab, args: &[&str]) -> anyhow::Result<(bool, String)> {
    let mut command = Command::new("timeout");
    command.arg(DEADLINE.as_secs().to_string()).arg(tree::holdfast()).args(args);
    let output = shell::output(command.arg("--data").arg(lab.data(&lab.leader()?)?))?;
    let printed = shell::printed(&output);
    ensure!(matches!(output.status.code(), Some(0..=2)), "{args:?} ended with {}: {printed}", output.status);
    Ok((output.status.success(), printed))
}

fn reports_nothing_as_safe(lab: &Lab, may_be_restarted: bool) -> anyhow::Result<()> {
    let status = eventually(|| {
        let status = lab.status(&lab.leader()?)?;
        let (data, one) =
            (&status["data"], &status["metadata"]["partitions"]["partitions"][usize::from(PAUSED)]);
        let is_unknown = data["at_risk"] == true && data["unread_partitions"] == serde_json::json!([PAUSED]);
        ensure!(is_unknown && one["state"] == "unavailable", "the status has {data} and {one}");
        Ok(status)
    })?;

    lists_volumes_as_unread(lab, may_be_restarted)?;
    let (_, told) = attempt(lab, &["doctor"])?;
    ensure!(told.contains(&format!("metadata partition {PAUSED} is unavailable")), "doctor says: {told}");
    let backup = lab.home("metadata-1").join("incomplete.backup").display().to_string();
    let disk = status["disks"][0]["uuid"].as_str().context("the status lists no disk")?;
    let (_, told) = attempt(lab, &["disk", "fail", disk, "--dry-run"])?;
    let is_qualified = told.contains("not checked") && !told.contains("no file or snapshot would lose data");
    ensure!(is_qualified, "`disk fail --dry-run` says: {told}");
    for args in [vec!["fsck"], vec!["policy", "get", SINGLE], vec!["metadata", "backup", &backup]] {
        let (has_succeeded, printed) = attempt(lab, &args)?;
        println!("nodes: {args:?} says: {}", printed.lines().last().unwrap_or_default());
        ensure!(!has_succeeded, "{args:?} has succeeded without a partition: {printed}");
    }
    Ok(())
}

/// Lists of all volumes show what they can, and fail with advice that works.
fn serves_single_volumes(lab: &Lab) -> anyhow::Result<()> {
    let fails_with_advice = |args: &[&str]| {
        let (has_succeeded, told) = attempt(lab, args)?;
        let has_advice = told.contains("needs set 1 of the metadata servers, so name a volume");
        ensure!(!has_succeeded && has_advice, "{args:?} says: {told}");
        anyhow::Ok(told)
    };
    for what in ["session", "lock", "snapshot"] {
        let told = fails_with_advice(&[what, "list"])?;
        let has_others = what != "session" || told.contains(&format!("{EVICTED}/"));
        ensure!(told.contains("the list is incomplete") && has_others, "`{what} list` says: {told}");
        for healthy in [volume(0), volume(2)] {
            lab.ask_leader(&[what, "list", &healthy])?;
        }
        let (has_succeeded, told) = attempt(lab, &[what, "list", SINGLE])?;
        ensure!(!has_succeeded, "`{what} list` has succeeded for a volume of the paused set: {told}");
    }

    let sessions: Vec<Value> =
        serde_json::from_str(&lab.ask_leader(&["session", "list", EVICTED, "--json"])?)?;
    let [session] = &sessions[..] else { bail!("one mount has the sessions {sessions:?}") };
    let id = session["id"].as_str().context("a session has no ID")?;
    lab.ask_leader(&["session", "show", id])?;
    lab.ask_leader(&["session", "evict", id, "--yes"])?;
    let left = lab.ask_leader(&["session", "list", EVICTED, "--json"])?;
    ensure!(!left.contains(id), "the evicted session is still there: {left}");

    let source = volume(2);
    for args in [&["create", "new"][..], &["clone", &source, "new"][..], &["undelete", DELETED][..]] {
        let (has_succeeded, told) = attempt(lab, &[&["volume"][..], args].concat())?;
        let names_set = told.contains("set 1 of the metadata servers, and the name may be in use there");
        ensure!(!has_succeeded && names_set, "{args:?} says: {told}");
    }

    let told = fails_with_advice(&["volume", "list", "--deleted"])?;
    let name = told.split_whitespace().find(|word| word.starts_with(&format!("{DELETED}~")));
    let name = name.with_context(|| format!("no deleted volume in: {told}"))?;
    ensure!(told.contains("in the trash for"), "the trash is not shown: {told}");
    let told = fails_with_advice(&["volume", "purge", DELETED, "--yes"])?;
    ensure!(told.contains(&format!("volume purge {name}")), "`volume purge` says: {told}");
    lab.ask_leader(&["volume", "purge", name, "--yes"])?;
    Ok(())
}

/// A leader that has restarted during the pause knows none of the set's volumes, and must fail rather than omit them.
fn lists_volumes_as_unread(lab: &Lab, may_be_restarted: bool) -> anyhow::Result<()> {
    let names_partition =
        |error: &anyhow::Error| format!("{error:#}").contains(&format!("partition {PAUSED}"));
    let listed: Vec<Value> = match lab.ask_leader(&["volume", "list", "--json"]) {
        Err(error) if may_be_restarted && names_partition(&error) => return Ok(()),
        listed => serde_json::from_str(&listed?)?,
    };
    for one in &listed {
        let is_paused = one["name"] == SINGLE || one["name"] == volume(PAUSED);
        ensure!(is_paused == (one["unread"] == true), "`volume list` has {one}");
    }
    ensure!(listed.iter().any(|one| one["name"] == volume(2)), "`volume list` lacks a volume of another set");
    Ok(())
}
