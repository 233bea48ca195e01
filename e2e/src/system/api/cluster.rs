//! The leader answers for every node: their figures arrive with their polls, and its requests go back with the answers.

use std::fs::{self, File};
use std::io::Write;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, ensure};
use serde_json::Value;
use tooling::tree;

use super::{PATIENCE, STAGE, get, is_at_its_limit, refused};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::wait::{until, until_some};
use crate::system::bucket::write_synced;
use crate::system::shared::nodes::target;
use crate::system::{Run, Tally};

/// The tests on three nodes, of which the first has an exclusive mount.
pub fn in_cluster(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let shape = Shape { metadata: 3, clients: 1, plain_disks: true, ..Shape::for_tests() };
    let mut lab = Lab::start(&run.scratch(STAGE)?.join("lab"), &tree::holdfast(), &shape)?;
    tally.test(STAGE, "every process reports its version, certificate and clock", || reports(&mut lab));
    tally.test(STAGE, "a quota from outside takes effect once although the leader is killed", || {
        while_writing(&mut lab, quota_through_kills)
    });
    tally.test(STAGE, "a silent node is unknown, and no other can be turned off", || silence(&lab));
    tally.test(STAGE, "a quota that is set without a mount holds for the next", || {
        fs::create_dir(lab.mount(1).join("later"))?;
        lab.remove_client(1)?;
        lab.ask_leader(&["quota", "set", "/later", "--in=volume-1", "--inodes=1"])?;
        ensure!(lab.sessions()?.is_empty(), "a session was left open");
        ensure!(
            is_at_its_limit(&lab.add_client(2, "volume-1")?.join("later")),
            "the mount ignores the quota"
        );
        Ok(())
    });
    if tally.failed() == 0 { lab.down() } else { Ok(()) }
}

fn entries(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn await_overview(lab: &Lab, what: &str, is_so: impl Fn(&Value) -> bool) -> anyhow::Result<()> {
    let mut last = Value::Null;
    let waited = until(PATIENCE, what, || {
        last = lab.leader().and_then(|leader| get(lab.data(&leader)?, "overview")).unwrap_or_default();
        Ok(last["report"].is_object() && is_so(&last))
    });
    waited.with_context(|| last.to_string())
}

fn reports(lab: &mut Lab) -> anyhow::Result<()> {
    lab.set_clock("agent-2", 600)?;
    lab.kill(&target("agent-2")?)?;
    await_overview(lab, "did seven processes report, one with its clock ahead", |overview| {
        let members = entries(&overview["nodes"]).flat_map(|node| entries(&node["members"]));
        let complete = members.filter(|one| {
            one["figures"]["certificate"]["expires"].is_u64() && one["figures"]["kernel"] != ""
        });
        let mut minutes: Vec<i64> =
            complete.filter_map(|one| Some((one["clock_offset_ms"].as_i64()? + 30_000) / 60_000)).collect();
        minutes.sort_unstable();
        minutes == [0, 0, 0, 0, 0, 0, 10]
            && entries(&overview["nodes"])
                .all(|node| node["can_turn_off"] == true && node["health"] == "healthy")
    })
}

/// Runs `test` while a file in the directory `logs` grows. Its quota must then have counted each byte once.
fn while_writing(lab: &mut Lab, test: fn(&mut Lab) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let (dir, is_over) = (lab.mount(1).join("logs"), AtomicBool::new(false));
    fs::create_dir(&dir)?;
    let mut file = File::create(dir.join("log"))?;
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                file.write_all(&[7; 8192]).and_then(|()| file.sync_data())?;
                std::thread::sleep(std::time::Duration::from_millis(5));
            }
            anyhow::Ok(())
        });
        let tested = test(lab);
        is_over.store(true, Ordering::Relaxed);
        lab.heal(&target("client-1")?)?;
        writer.join().expect("the writer does not panic").context("the writer saw an error").and(tested)
    })?;
    let written = file.metadata()?.len();
    drop(file);
    until(PATIENCE, "did the quota count each byte once", || Ok(quota(lab)?["used_bytes"] == written))?;
    ensure!(written > 0 && is_at_its_limit(&dir), "the mount ignores the quota: {}", quota(lab)?);
    Ok(())
}

fn quota(lab: &Lab) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&lab.ask_leader(&["quota", "get", "/logs", "--in=volume-1", "--json"])?)?)
}

/// How often a process has logged a message.
fn logged(lab: &Lab, part: &str, message: &str) -> anyhow::Result<usize> {
    Ok(fs::read_to_string(lab.home(part).join("log"))?.matches(message).count())
}

/// Kills the leader while the mount is making a change, and then before a request has reached the mount.
fn quota_through_kills(lab: &mut Lab) -> anyhow::Result<()> {
    let (sent, received, client) = ("passing a quota change on", "changing a quota for", target("client-1")?);
    for (is_delivered, tries) in [(true, 10), (false, 1)] {
        let mut was_interrupted = false;
        for _ in 0..tries {
            await_overview(lab, "was the cluster whole", |all| {
                all["health"] == "healthy" && all["claims"][0]["health"] == "healthy"
            })?;
            let leader = lab.leader()?;
            let (part, message) = if is_delivered { ("client-1", received) } else { (leader.as_str(), sent) };
            let before = logged(lab, part, message)?;
            if !is_delivered {
                lab.cut(&client)?;
            }
            let mut command = Command::new(tree::holdfast());
            command
                .args(["quota", "set", "/logs", "--in=volume-1", "--inodes=100", "--data"])
                .arg(lab.data(&leader)?);
            let mut command = command.stdout(Stdio::null()).spawn()?;
            until(PATIENCE, message, || Ok(logged(lab, part, message)? > before))?;
            lab.kill(&target(&leader)?)?;
            lab.heal(&client)?;
            was_interrupted = !command.wait()?.success();
            if was_interrupted {
                break;
            }
        }
        ensure!(was_interrupted, "void: the command always ended before the leader did");
        if is_delivered {
            until(PATIENCE, "did the mount finish the change", || {
                Ok(quota(lab).is_ok_and(|quota| quota["limit_inodes"] == 100))
            })?;
        }
        // The interrupted request must never come back and undo this one.
        until_some(PATIENCE, "did the new leader set the quota", || {
            Ok(lab.ask_leader(&["quota", "set", "/logs", "--in=volume-1", "--inodes=2"]).ok())
        })?;
    }
    let requests: usize =
        (1..=3).map(|number| logged(lab, &format!("metadata-{number}"), sent)).sum::<anyhow::Result<_>>()?;
    let runs = logged(lab, "client-1", received)?;
    println!("api: leaders sent {requests} requests, and the mount ran {runs}");
    ensure!(runs <= requests, "a request ran twice");
    Ok(())
}

/// Writes a file that compaction leaves alone. Returns the number of a node that has much of it.
fn store_on_some_node(lab: &Lab) -> anyhow::Result<u8> {
    const BYTES: usize = 32 << 20;
    write_synced(&lab.mount(1).join("large"), &random::content(1, BYTES))?;
    until_some(PATIENCE, "was the location of the file reported", || {
        let policy: Value = serde_json::from_str(&lab.ask_leader(&["policy", "get", "volume-1", "--json"])?)?;
        let mut shares = entries(&policy["stored"]["location"]["nodes"]);
        let share = shares.find(|share| share["bytes"].as_u64() >= Some(BYTES as u64 / 2));
        Ok(share.and_then(|share| share["node"].as_str()?.strip_prefix("node-")?.parse().ok()))
    })
}

fn silence(lab: &Lab) -> anyhow::Result<()> {
    let (client, lost) = (target("client-1")?, store_on_some_node(lab)?);
    let agent = target(&format!("agent-{lost}"))?;
    lab.cut(&client)?;
    await_overview(lab, "was the claim unknown", |all| {
        all["claims"][0]["health"] == "unknown" && all["claims"][0]["mounts"][0]["figures"].is_null()
    })?;
    until(PATIENCE, "was a change refused", || {
        Ok(refused(lab.ask_leader(&["quota", "set", "/", "--in=volume-1", "--inodes=999"]), "silent").is_ok())
    })?;
    lab.heal(&client)?;
    lab.cut(&agent)?;
    await_overview(lab, "was only the node of the lost disk free to go", |all| {
        all["claims"][0]["health"] == "degraded"
            && entries(&all["nodes"])
                .map(|node| node["can_turn_off"] == true)
                .eq([1, 2, 3].map(|n| n == lost))
    })?;
    lab.heal(&agent)
}
