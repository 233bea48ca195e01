//! Three machines rotate their CA under load: undisturbed, through the deaths of leaders, and while one is away.

use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use anyhow::{Context, ensure};

use super::{INIT, JOIN, ROLES, Site};
use crate::harness::machines::DEADLINE;
use crate::harness::wait;
use crate::system::{Run, Tally};

/// Runs the suite.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let dir = run.scratch("rotation")?;
    tally.test("join", "rotate-ca", || rotations(&dir));
    Ok(())
}

fn rotations(dir: &Path) -> anyhow::Result<()> {
    let mut site = Site::new(dir, 3)?;
    site.start(1, "metadata", INIT)?;
    site.token("--role metadata,agent,operator --uses 8")?;
    let began = Instant::now();
    // The first agent joins while there is one replica, and has to learn of the others.
    for (node, role) in [(1, "agent"), (2, "metadata"), (3, "metadata"), (2, "agent"), (3, "agent")] {
        site.start(node, role, JOIN)?;
    }
    site.until("node list", "had three storage nodes", |nodes| super::items(nodes).count() == 3)?;
    (1..=3).try_for_each(|node| site.start(node, "client", &format!("{JOIN} --redundancy replica:2")))?;
    println!("join: 8 processes joined, one after the other, in {:.1} s", began.elapsed().as_secs_f64());
    site.leader_of_three()?;
    site.on(3).run("cp -r /var/lib/agent/membership old")?;

    under_load(&mut site, "undisturbed", 3, |site| site.admin("cert rotate-ca --wait").map(drop))?;
    for (process, job) in &site.running {
        ensure!(
            !job.printed().contains("another CA"),
            "a handshake of {process:?} failed:\n{}",
            job.printed()
        );
    }
    let with_old = "cp /var/lib/agent/membership/ca.crt old; mkdir mnt
        holdfast up --data stale --mount mnt --certs old --metadata 10.0.0.1:7400";
    site.refuses(3, with_old, "rejected this process's certificate")?;
    ensure!(site.admin("token list")?.contains("superseded"), "a token has survived the rotation");

    under_load(&mut site, "with two leaders killed", 2, through_leader_changes)?;
    under_load(&mut site, "with a machine away", 2, without_a_machine)?;
    site.on(3).run("cat /mnt/shared/*/* > /dev/null; sync /mnt/shared").map(drop)
}

/// Calls `rotate` while the first `writers` machines use the volume, and checks that all members have a new CA afterwards.
fn under_load(
    site: &mut Site,
    title: &str,
    writers: usize,
    rotate: fn(&mut Site) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let before = site.settled(9)?;
    let (stop, began) = (Arc::new(AtomicBool::new(false)), Instant::now());
    let start = |node: usize| {
        let [own, other] =
            [node, node % writers + 1].map(|at| site.on(at).path(&format!("/mnt/shared/{node}")));
        let stop = Arc::clone(&stop);
        std::thread::spawn(move || load(&own, &other, &stop))
    };
    let loads: Vec<_> = (1..=writers).map(start).collect();
    let after = rotate(site).and_then(|()| site.settled(9));
    stop.store(true, Ordering::Relaxed);
    ensure!(after.context(title.to_owned())? != before, "the CA has not changed");
    let (took, mut files) = (began.elapsed().as_secs_f64(), 0);
    for load in loads {
        files += load.join().ok().context("the load has panicked")??;
    }
    ensure!(files > writers as u64, "the load did not run");
    println!("join: rotation {title}: {took:.1} s, {files} files written and verified, 0 errors");
    Ok(())
}

/// Writes and syncs files on one machine and reads them on another, until `stop` or the first error. Returns their number.
fn load(own: &Path, other: &Path, stop: &AtomicBool) -> anyhow::Result<u64> {
    fs::create_dir_all(own)?;
    let (new, mut count) = (own.join("new"), 0u64);
    while !stop.load(Ordering::Relaxed) {
        let (name, data) = ((count % 20).to_string(), count.to_le_bytes().repeat(2048));
        fs::write(&new, &data).context("write")?;
        File::open(&new)?.sync_all().context("fsync")?;
        fs::rename(&new, own.join(&name)).context("rename")?;
        ensure!(fs::read(other.join(&name)).context("read")? == data, "file {count} has other contents");
        count += 1;
    }
    Ok(count)
}

/// Kills the leader at the start of a rotation, and another one after the first phase.
fn through_leader_changes(site: &mut Site) -> anyhow::Result<()> {
    // The first phase cannot end without this client.
    site.stop(3, "client")?;
    let leader = site.leader_of_three()?;
    site.admin("cert rotate-ca")?;
    replace_leader(site, leader)?;
    let leader = site.leader_of_three()?;
    site.until("cert status", "kept the phase", |report| report["phase"] == "trust")?;
    site.start(3, "client", "")?;
    site.until("cert status", "ended the first phase", |report| report["phase"] != "trust")?;
    replace_leader(site, leader)
}

/// Kills a replica, and starts it without a token once another one leads.
fn replace_leader(site: &mut Site, node: usize) -> anyhow::Result<()> {
    let job = site.running.remove(&(node, "metadata")).context("the leader is not running")?;
    site.on(node).kill(job)?;
    let status = site
        .on(node % 3 + 1)
        .run("until holdfast cert status --data /var/lib/metadata; do sleep 0.2; done")?;
    println!(
        "join: after the leader on node-{node} was killed: {}",
        status.lines().next().unwrap_or_default()
    );
    site.start(node, "metadata", "")
}

/// The third machine is cut off for a whole rotation, and returns with a new token.
fn without_a_machine(site: &mut Site) -> anyhow::Result<()> {
    site.leader_of_three()?;
    site.stop(3, "client")?;
    site.on(3).run("ip link set eth0 down")?;
    site.until("cert status", "had a leader", |_| true)?;
    let rotation = site.on(1).spawn("holdfast cert rotate-ca --wait --data /var/lib/metadata")?;
    let named =
        "(trust the new CA): waiting for agent node-3 (away), client node-3 (away), metadata node-3 (away)";
    wait::until(DEADLINE, "named the absent members", || Ok(rotation.printed().contains(named)))
        .with_context(|| rotation.printed())?;
    site.forget(3, ROLES.len())?;
    site.refuses(1, "holdfast cert forget node-2 --data /var/lib/metadata", "stop them first")?;
    rotation.finish()?;

    site.on(3).run("ip link set eth0 up")?;
    site.refuses(3, &Site::command("client", ""), "add --join with a new token")?;
    site.token("--role metadata,agent,operator")?;
    site.on(3).run(
        "for role in metadata agent; do holdfast cert rejoin /run/test/token --data /var/lib/$role; done",
    )?;
    site.start(3, "client", JOIN)?;
    site.leader_of_three().map(drop)
}
