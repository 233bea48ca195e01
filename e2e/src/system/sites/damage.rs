//! A change rots on its only disk before it is sent. Both kinds of replication continue, and lose no good version.

use anyhow::{Context, ensure};
use status::replication::ReplicationState;
use tooling::tree;

use super::create_shop;
use crate::harness::sites::{Options, Process, Site, Sites, poll};
use crate::system::volumes::refused;
use crate::system::{Run, Tally};

/// Replaces its first argument by the second in the agent's disk files.
const REPLACE: &str = r#"#!/usr/bin/python3
import glob, os, sys
old, new, found = sys.argv[1].encode(), sys.argv[2].encode(), False
for path in glob.glob("/var/lib/holdfast/agent/**", recursive=True):
    if not os.path.isfile(path):
        continue
    disk, at = os.open(path, os.O_RDWR), 0
    # Otherwise, what was read ahead of preallocated space would count as data.
    os.posix_fadvise(disk, 0, 0, os.POSIX_FADV_RANDOM)
    while True:
        try:
            at = os.lseek(disk, at, os.SEEK_DATA)
        except OSError:
            break
        block = os.pread(disk, 1 << 20, at)
        if old in block:
            os.pwrite(disk, block.replace(old, new), at)
            found = True
        at += len(block)
    os.fsync(disk)
sys.exit(not found)
"#;

const VOLUMES: [(&str, &str); 2] = [("shop", "db"), ("team", "docs")];

/// Runs the suite.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let sites = Sites::start(&run.scratch("sites")?, &tree::holdfast(), Options::default())?;
    sites.machines.install("replace", REPLACE)?;
    tally.prerequisite("sites", "other files cross, and both sites name the damaged one", || damage(&sites));
    tally.test("sites", "a demotion names the incomplete file", || switch_over_and_back(&sites));
    tally.test("sites", "the file is sent once it is repaired", || repair(&sites));
    tally.test("sites", "a promotion names the incomplete file, and a snapshot has its last version", || {
        promote(&sites)
    });
    Ok(())
}

fn on_disk(site: Site<'_>, old: &str, new: &str) -> anyhow::Result<()> {
    // After a kill, recovery would take a damaged fragment of the last 10 ms for a torn write, and drop it.
    site.stop(Process::Agent)?;
    site.machine.run(&format!("replace {old} {new}"))?;
    site.start(Process::Agent)
}

/// Overwrites `file` in both volumes of east with a word, and damages that.
fn write_and_rot(sites: &Sites, word: &str) -> anyhow::Result<()> {
    let east = sites.east();
    let on_both_replications = |verb: &str| {
        VOLUMES
            .iter()
            .try_for_each(|(name, _)| east.holdfast(&format!("replication {verb} {name}")).map(drop))
    };
    on_both_replications("pause")?;
    east.machine.run(&format!(
        "printf '{word}-intact\\n%.0s' {{1..50000}} > /run/file
         for volume in db docs; do cp /run/file /mnt/$volume/file; sync /mnt/$volume/file; done"
    ))?;
    on_disk(east, &format!("{word}-intact"), &format!("{word}-rotten"))?;
    on_both_replications("resume")
}

fn damage(sites: &Sites) -> anyhow::Result<()> {
    let (east, west) = (sites.east(), sites.west());
    create_shop(sites, "")?;
    east.mount("db", "")?;
    for (site, role) in [(east, "arbiter"), (west, "member")] {
        site.holdfast("volume create docs --size 1GiB")?;
        site.holdfast(&format!(
            "replication create team docs --site {} --role {role} --rpo 7d",
            site.other().name
        ))?;
        site.mount("docs", "--shared")?;
    }
    east.machine.run("seq 9000 | tee /mnt/{db,docs}/file > /dev/null")?;
    VOLUMES.iter().try_for_each(|(name, _)| east.holdfast(&format!("replication sync {name}")).map(drop))?;

    write_and_rot(sites, "first")?;
    east.machine.run("echo east | tee /mnt/{db,docs}/other")?;
    west.machine.run("echo west > /mnt/docs/reply")?;
    for (name, volume) in VOLUMES {
        let named = format!("in volume {volume}, /file is damaged");
        refused(east.holdfast(&format!("replication sync {name}")), &named)?;
        sites.on_both(|site| {
            let report = site.until(name, "degraded", |now| now.state == ReplicationState::Degraded)?;
            ensure!(
                report.message.is_some_and(|why| why.contains(&named)),
                "the status does not name the file"
            );
            let is_counted = |line: &str| {
                line.starts_with("holdfast_replication_skipped_files{")
                    && line.contains(name)
                    && line.ends_with(" 1")
            };
            poll("counted", || Ok(site.metrics()?.lines().any(is_counted).then_some(())))?;
            let doctor = site.machine.run("holdfast doctor --data /var/lib/holdfast/metadata || true")?;
            ensure!(doctor.contains(&format!("replication {name} skips files")), "the doctor says {doctor}");
            Ok(())
        })?;
    }
    east.machine.run("grep -x west /mnt/docs/reply")?;
    west.machine.run("grep -x east /mnt/docs/other; seq 9000 | cmp - /mnt/docs/file").map(drop)
}

fn switch_over_and_back(sites: &Sites) -> anyhow::Result<()> {
    let (east, west) = (sites.east(), sites.west());
    east.unmount("db")?;
    let said = east.holdfast("replication demote shop")?;
    for (site, verb) in [(west, "promote"), (west, "demote"), (east, "promote")] {
        site.holdfast(&format!("replication {verb} shop"))?;
    }
    east.mount("db", "")?;
    ensure!(said.contains("warning") && said.contains("/file is damaged"), "the demotion says {said}");
    Ok(())
}

fn repair(sites: &Sites) -> anyhow::Result<()> {
    let (east, west) = (sites.east(), sites.west());
    on_disk(east, "first-rotten", "first-intact")?;
    for (name, _) in VOLUMES {
        poll("synced", || Ok(east.holdfast(&format!("replication sync {name}")).ok()))?;
        east.holdfast(&format!("replication verify {name}"))?;
        sites
            .on_both(|site| site.until(name, "idle", |now| now.state == ReplicationState::Idle).map(drop))?;
    }
    ensure!(
        west.machine.run("cksum < /mnt/docs/file")? == east.machine.run("cksum < /run/file")?,
        "the file differs"
    );
    Ok(())
}

fn promote(sites: &Sites) -> anyhow::Result<()> {
    let (east, west) = (sites.east(), sites.west());
    let last_good = east.machine.run("cksum < /run/file")?;
    write_and_rot(sites, "second")?;
    refused(east.holdfast("replication sync shop"), "/file is damaged")?;
    east.crash()?;
    west.kill(Process::Replicator)?;
    let said = west.holdfast("replication promote shop --force")?;
    ensure!(said.contains("warning") && said.contains("/file is damaged"), "the promotion says {said}");
    west.mount("db", "")?;
    west.machine.run("grep -x east /mnt/db/other")?;
    refused(west.machine.run("cat /mnt/db/file > /dev/null"), "Input/output error")?;
    let checked = west.machine.run("! holdfast fsck --data /var/lib/holdfast/metadata 2>&1")?;
    ensure!(checked.contains("/file"), "fsck says {checked}");

    let snapshots = west.holdfast("snapshot list")?;
    let kept = snapshots.split_whitespace().filter_map(|word| Some(word.split_once("before-damage-")?.1));
    let mut versions = Vec::new();
    for id in kept {
        let clone = format!("earlier-{}", versions.len());
        west.holdfast(&format!("volume clone db@before-damage-{id} {clone}"))?;
        west.mount(&clone, "")?;
        versions.push(west.machine.run(&format!("cksum < /mnt/{clone}/file"))?);
    }
    versions
        .contains(&last_good)
        .then_some(())
        .with_context(|| format!("no snapshot has the file: {snapshots}"))
}
