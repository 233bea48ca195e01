//! Two sites of the last release are upgraded one after the other, while applications write and rounds are running.

use std::path::Path;

use anyhow::{Context, ensure};
use serde_json::Value;
use status::replication::ReplicationState;
use tooling::tree;

use super::two_way::{LISTING, check_equal, shell};
use crate::harness::machines::Job;
use crate::harness::sites::{Options, Site, Sites, poll};
use crate::system::nodes::upgrade::old_binary;
use crate::system::{Run, Tally};

/// A volume that is replicated one way, under its own name.
#[derive(Clone, Copy)]
struct OneWay {
    volume: &'static str,
    primary: &'static str,
    is_encrypted: bool,
}

/// Whichever site is upgraded first, each release is the primary of the other.
const ONE_WAY: [OneWay; 3] = [
    OneWay { volume: "db", primary: "east", is_encrypted: false },
    OneWay { volume: "logs", primary: "west", is_encrypted: false },
    OneWay { volume: "vault", primary: "east", is_encrypted: true },
];

/// Appends, saves by rename, and makes and removes directories, until it is stopped. Prints how often. Argument: the volume.
const WRITER: &str = r#"#!/bin/bash -eu
mkdir -p /mnt/$1/$HOSTNAME; cd /mnt/$1/$HOSTNAME; n=0
until [ -e /run/stop ]; do
    n=$((n + 1)); echo $n >> log; echo $HOSTNAME-$n >> ../journal
    mkdir $n; seq $n 9000 > new; mv new $n/file; rm -rf ./$((n - 10)); sleep 0.3
done
seq $n | cmp - log
echo $n
"#;

/// Requests one round after the other. Argument: the replication.
const ROUNDS: &str = r#"#!/bin/bash
until [ -e /run/stop ]; do holdfast replication sync $1 --data /var/lib/holdfast/metadata; sleep 0.5; done
"#;

/// Runs the suite.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let old = old_binary(run)?;
    for first in ["east", "west"] {
        tally.test("sites", &format!("replication survives an upgrade that begins at {first}"), || {
            let sites = Sites::start(&run.scratch(first)?, &old, Options::default())?;
            upgrade(&sites, named(&sites, first), &tree::holdfast())
        });
    }
    Ok(())
}

fn named<'a>(sites: &'a Sites, name: &str) -> Site<'a> {
    if name == "east" { sites.east() } else { sites.west() }
}

fn upgrade(sites: &Sites, first: Site<'_>, new: &Path) -> anyhow::Result<()> {
    set_up(sites)?;
    let write = |site: Site<'_>, volume: &str| site.machine.spawn(&format!("writer {volume}"));
    let both = [sites.east(), sites.west()];
    let two_way = both.iter().map(|site| write(*site, "docs")).collect::<anyhow::Result<Vec<Job>>>()?;
    let mut others = vec![first.machine.spawn("rounds docs")?];
    for OneWay { volume, primary, .. } in ONE_WAY {
        let site = named(sites, primary);
        others.extend([write(site, volume)?, site.machine.spawn(&format!("rounds {volume}"))?]);
    }
    check_progress(sites, false).context("before the upgrade")?;
    for (site, is_mixed) in [(first, true), (first.other(), false)] {
        let level = feature_level(site)?;
        site.upgrade(new)?;
        poll("at the new feature level", || Ok((feature_level(site)? > level).then_some(())))?;
        check_progress(sites, is_mixed).with_context(|| format!("after the upgrade of {}", site.name))?;
    }

    sites.on_both(|site| site.machine.run("touch /run/stop").map(drop))?;
    let counts = two_way.into_iter().map(Job::finish).collect::<anyhow::Result<Vec<String>>>()?;
    others.into_iter().try_for_each(|job| job.finish().map(drop))?;
    sites.on_both(|site| (0..2).try_for_each(|_| sync(site, "docs")))?;
    check_equal(sites)?;
    for (site, count) in both.into_iter().zip(counts) {
        // Both sites append to the journal, so some of its lines are in losers.
        let (host, count) = (&site.machine.name, count.trim());
        let lines = format!("grep -rhx '{host}-[0-9]*' journal .holdfast-conflicts | sort -u | wc -l");
        let found = shell(site.other(), &lines)?;
        ensure!(found.trim() == count, "{} of the {count} lines of {} are left", found.trim(), site.name);
    }
    first.holdfast("replication verify docs")?;
    ONE_WAY.into_iter().try_for_each(|one| fail_over(named(sites, one.primary), one.volume))
}

fn set_up(sites: &Sites) -> anyhow::Result<()> {
    sites.machines.install("writer", WRITER)?;
    sites.machines.install("rounds", ROUNDS)?;
    sites.on_both(|site| {
        let create = |volume: &str, flags: &str, role: &str| {
            let other = site.other().name;
            site.holdfast(&format!("volume create {volume} --size 1GiB {flags}"))?;
            site.holdfast(&format!(
                "replication create {volume} {volume} --site {other} --role {role} --rpo 30s"
            ))
        };
        create("docs", "", if site.name == "east" { "arbiter" } else { "member" })?;
        site.mount("docs", "--shared")?;
        for OneWay { volume, primary, is_encrypted } in ONE_WAY {
            let flags = if is_encrypted { "--encryption aes-256-gcm" } else { "" };
            create(volume, flags, if site.name == primary { "primary" } else { "secondary" })?;
            if site.name == primary {
                site.mount(volume, "")?;
            }
        }
        Ok(())
    })
}

fn feature_level(site: Site<'_>) -> anyhow::Result<u64> {
    let status: Value = serde_json::from_str(&site.holdfast("status --json")?)?;
    status["metadata"]["feature_level"].as_u64().context("the status has no feature level")
}

fn sync(site: Site<'_>, name: &str) -> anyhow::Result<()> {
    let synced = poll("synced", || Ok(site.holdfast(&format!("replication sync {name}")).ok()));
    synced.map(drop).with_context(|| format!("{} reports {:?}", site.name, site.replication(name)))
}

/// Every replication completes a round. Between the releases, an encrypted one may instead say why it waits.
fn check_progress(sites: &Sites, is_mixed: bool) -> anyhow::Result<()> {
    sites.on_both(|site| {
        let marker = shell(site, "mktemp marker.XXXXXX")?;
        sync(site, "docs")?;
        shell(site.other(), &format!("test -e {marker}")).map(drop)
    })?;
    for OneWay { volume, primary, is_encrypted } in ONE_WAY {
        let site = named(sites, primary);
        if is_mixed && is_encrypted {
            let requested = site.replication(volume)?.syncs.requested;
            let report = site.until(volume, "continued or stalled", |now| {
                now.syncs.finished > requested
                    || (now.state == ReplicationState::Stalled && now.message.is_some())
            })?;
            println!("between the releases, {volume} is {:?}: {:?}", report.state, report.message);
        } else {
            sync(site, volume)?;
        }
    }
    Ok(())
}

/// The secondary has the files of the primary.
fn fail_over(primary: Site<'_>, volume: &str) -> anyhow::Result<()> {
    let list = |site: Site<'_>| site.machine.run(&format!("cd /mnt/{volume}; {LISTING}"));
    let (written, secondary) = (list(primary)?, primary.other());
    primary.unmount(volume)?;
    primary.holdfast(&format!("replication demote {volume}"))?;
    secondary.holdfast(&format!("replication promote {volume}"))?;
    secondary.mount(volume, "")?;
    let found = list(secondary)?;
    ensure!(
        found == written,
        "{volume} differs: {:?}",
        written.lines().zip(found.lines()).find(|(a, b)| a != b)
    );
    Ok(())
}
