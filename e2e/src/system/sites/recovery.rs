//! PostgreSQL under load loses its site twice. The commands of the manual bring it up at the other site, and back.

use std::time::Instant;

use anyhow::{Context, ensure};
use status::replication::ReplicationState;
use tooling::tree;

use crate::harness::sites::{Options, Process, Site, Sites, poll};
use crate::system::manual::{follow_section, install_scp};
use crate::system::{Run, Tally};

const SETUP: &str = "docs/operate/replication.md";
const RECOVERY: &str = "docs/operate/disaster-recovery.md";

/// Runs a program of PostgreSQL as its user.
const PG: &str = r#"#!/bin/bash
bins=(/usr/lib/postgresql/*/bin); cd /
PATH=${bins[-1]}:$PATH PGHOST=127.0.0.1 exec setpriv --reuid postgres --regid postgres --clear-groups "$@"
"#;

/// Returns the number of transactions if all balances agree with the history.
const BALANCED: &str = "select count(*) from pgbench_history having sum(delta) = all (values
    ((select sum(abalance) from pgbench_accounts)), ((select sum(tbalance) from pgbench_tellers)),
    ((select sum(bbalance) from pgbench_branches)))";

/// Runs the suite.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let sites = Sites::start_apart(&run.scratch("sites")?, &tree::holdfast(), Options::default())?;
    install_scp(&sites.machines)?;
    sites.machines.install("pg", PG)?;
    tally.test("sites", "PostgreSQL survives the loss of its site", || survive(&sites));
    Ok(())
}

fn survive(sites: &Sites) -> anyhow::Result<()> {
    let (east, west) = (sites.east(), sites.west());
    let follow = |page, heading| follow_section(page, heading, &sites.machines);
    create_database(east)?;
    follow(SETUP, "Connect the sites")?;
    follow(SETUP, "Replicate a volume")?;
    follow(RECOVERY, "Rehearse a recovery")?;
    recover(west, "rehearsal")?;
    stop(west, "rehearsal")?;

    fail_over(sites, || east.crash())?;
    [Process::Metadata, Process::Agent, Process::Replicator]
        .into_iter()
        .try_for_each(|one| east.start(one))?;
    // The application returns with its site, and the copies diverge further.
    recover(east, "db")?;
    let diverged = stop(east, "db")?;
    let epoch = east.replication("shop")?.epoch;
    follow(RECOVERY, "Bring the old primary back")?;
    east.holdfast(&format!("volume clone db@diverged-{epoch} rescued"))?;
    ensure!(recover(east, "rescued")? == diverged, "the resync did not keep the diverged state");
    stop(east, "rescued")?;
    fail_back(sites)?;

    fail_over(sites, || east.destroy())?;
    east.create()?;
    east.start(Process::Replicator)?;
    follow(RECOVERY, "Replace a destroyed site")?;
    fail_back(sites)?;
    sites.on_both(Site::fsck)
}

/// Loses east in the middle of a transfer.
fn fail_over(sites: &Sites, disaster: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let (east, west) = (sites.east(), sites.west());
    let mut load = east.machine.spawn("pg pgbench --no-vacuum --client 4 --rate 200 --time 600")?;
    let replicated = after_more_transactions(east)?;
    east.holdfast("replication sync shop")?;
    east.holdfast("site set west --bandwidth-limit 512KiB")?;
    after_more_transactions(east)?;
    query(east, "checkpoint")?;
    let received = west.link()?.link.received_bytes;
    let mut sync = east.spawn_holdfast("replication sync shop")?;
    poll("in the middle of a transfer", || {
        let has_data = west.link()?.link.received_bytes > received + (1 << 20);
        Ok((has_data && west.replication("shop")?.state == ReplicationState::Syncing).then_some(()))
    })?;
    sites.cut()?;
    east.holdfast("site set west --bandwidth-limit none")?;
    let committed = transactions(east)?;
    ensure!(load.is_running()? && sync.is_running()?, "the load or the transfer ended before the disaster");
    disaster()?;
    load.wait().and(sync.wait())?;

    let began = Instant::now();
    follow_section(RECOVERY, "Fail over after a disaster", &sites.machines)?;
    let (took, recovered) = (began.elapsed(), recover(west, "db")?);
    println!("sites: promotion took {took:.2?}; {recovered} of {committed} transactions recovered");
    ensure!(recovered >= replicated, "the recovery point should have {replicated} transactions");
    sites.heal()
}

fn fail_back(sites: &Sites) -> anyhow::Result<()> {
    let committed = stop(sites.west(), "db")?;
    let began = Instant::now();
    follow_section(RECOVERY, "Fail back, or fail over as planned", &sites.machines)?;
    let (took, found) = (began.elapsed(), recover(sites.east(), "db")?);
    println!("sites: failback took {took:.2?}; {found} of {committed} transactions arrived");
    ensure!(found == committed, "the failback changed the database");
    Ok(())
}

fn create_database(site: Site<'_>) -> anyhow::Result<()> {
    site.holdfast("volume create db --size 1GiB")?;
    site.mount("db", "")?;
    site.machine
        .run("install -d -o postgres -m 700 /mnt/db/pg; pg initdb --no-sync --data-checksums /mnt/db/pg")?;
    start(site, "db")?;
    site.machine.run("pg pgbench --initialize; pg pgbench --no-vacuum").map(drop)
}

fn start(site: Site<'_>, volume: &str) -> anyhow::Result<()> {
    // The machines share System V IPC and /dev/shm, where the servers must neither meet nor leave anything behind.
    let options = "-h 127.0.0.1 -k '' -c dynamic_shared_memory_type=sysv -c shared_buffers=16MB";
    let script = format!(
        "rm -f /mnt/{volume}/pg/postmaster.pid
         unshare --ipc pg pg_ctl start --timeout 110 -D /mnt/{volume}/pg -o \"{options}\""
    );
    site.machine.run(&script).map(drop)
}

/// Mounts a volume, starts its database, checks it, and counts its transactions.
fn recover(site: Site<'_>, volume: &str) -> anyhow::Result<u64> {
    site.mount(volume, "")?;
    start(site, volume)?;
    site.machine.run("pg pg_amcheck --install-missing --heapallindexed")?;
    transactions(site)
}

/// Commits a little more, stops the database and unmounts it. Returns the number of transactions.
fn stop(site: Site<'_>, volume: &str) -> anyhow::Result<u64> {
    site.machine.run("pg pgbench --no-vacuum --transactions 100")?;
    let count = transactions(site)?;
    site.machine.run(&format!("pg pg_ctl stop -D /mnt/{volume}/pg"))?;
    site.unmount(volume).map(|()| count)
}

fn after_more_transactions(site: Site<'_>) -> anyhow::Result<u64> {
    let before = transactions(site)?;
    poll("committed enough", || Ok(Some(transactions(site)?).filter(|count| *count > before + 500)))
}

fn transactions(site: Site<'_>) -> anyhow::Result<u64> {
    query(site, BALANCED)?.trim().parse().context("the balances do not agree with the history")
}

fn query(site: Site<'_>, sql: &str) -> anyhow::Result<String> {
    site.machine.run(&format!("pg psql -XAtc '{sql}'"))
}
