//! A site restores a metadata backup. The steps are those of "After a restore" in docs/operate/disaster-recovery.md.

use anyhow::ensure;
use status::replication::ReplicationState;
use tooling::tree;

use super::create_shop;
use super::two_way::{check_equal, conflicts, shell};
use crate::harness::sites::{Options, Process, Site, Sites, poll};
use crate::system::{Run, Tally};

/// Runs the suite.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let start = |name| Sites::start(&run.scratch(name)?, &tree::holdfast(), Options::default());
    tally.test("sites", "a restored secondary, and then a primary, continue with either site's data", || {
        one_way(&start("one-way")?)
    });
    tally.test("sites", "a restored site of a two-way replication gets the other's files back", || {
        two_way(&start("two-way")?)
    });
    Ok(())
}

fn back_up(site: Site<'_>) -> anyhow::Result<()> {
    site.holdfast("metadata backup /run/backup").map(drop)
}

/// Restores the backup, and waits until the replication `name` has noticed.
fn restore(site: Site<'_>, name: &str) -> anyhow::Result<()> {
    site.kill(Process::Metadata)?;
    site.holdfast("metadata restore /run/backup")?;
    site.start(Process::Metadata)?;
    poll("restored", || {
        let jobs = site.holdfast("job list").unwrap_or_default();
        Ok(jobs.lines().any(|job| job.contains("restore") && job.contains("done")).then_some(()))
    })?;
    poll("diverged", || {
        // These rounds run only on request.
        let mut both = [site, site.other()].into_iter();
        both.clone().for_each(|site| _ = site.holdfast(&format!("replication sync {name}")));
        Ok(both
            .all(|site| site.replication(name).is_ok_and(|now| now.state == ReplicationState::SplitBrain))
            .then_some(()))
    })
}

fn sync(site: Site<'_>, name: &str) -> anyhow::Result<()> {
    poll("synced", || Ok(site.holdfast(&format!("replication sync {name}")).ok())).map(drop)
}

/// Adds a file at east, and replicates it.
fn add(east: Site<'_>, file: &str) -> anyhow::Result<()> {
    east.mount("db", "")?;
    east.machine.run(&format!("seq 9000 > /mnt/db/{file}"))?;
    east.unmount("db")?;
    sync(east, "shop")
}

/// Both sites have exactly these files.
fn expect_files(sites: &Sites, files: &str) -> anyhow::Result<()> {
    let east = sites.east();
    sync(east, "shop")?;
    east.holdfast("replication verify shop")?;
    east.mount("db", "")?;
    let found = east.machine.run("cd /mnt/db; for file in *; do seq 9000 | cmp - $file; done; echo *")?;
    ensure!(found.trim() == files, "the volume has {found}");
    east.unmount("db")
}

fn one_way(sites: &Sites) -> anyhow::Result<()> {
    let (east, west) = (sites.east(), sites.west());
    create_shop(sites, "")?;
    add(east, "a")?;
    back_up(west)?;
    add(east, "b")?;
    restore(west, "shop")?;
    west.holdfast("replication resync shop")?;
    expect_files(sites, "a b")?;

    // The secondary's recovery point is newer than the primary's backup, and is kept.
    back_up(east)?;
    add(east, "c")?;
    restore(east, "shop")?;
    west.holdfast("replication promote shop --force")?;
    east.holdfast("replication resync shop")?;
    sync(west, "shop")?;
    west.holdfast("replication demote shop")?;
    east.holdfast("replication promote shop")?;
    expect_files(sites, "a b c")?;

    // The older data of the backup is kept.
    back_up(east)?;
    add(east, "d")?;
    restore(east, "shop")?;
    west.holdfast("replication resync shop")?;
    expect_files(sites, "a b c")
}

fn two_way(sites: &Sites) -> anyhow::Result<()> {
    let (east, west) = (sites.east(), sites.west());
    for (site, role) in [(east, "arbiter"), (west, "member")] {
        site.holdfast("volume create docs --size 1GiB")?;
        site.holdfast(&format!(
            "replication create team docs --site {} --role {role} --rpo 7d",
            site.other().name
        ))?;
        site.mount("docs", "--shared")?;
    }
    shell(east, "seq 9000 > same; for file in changed deleted; do echo old > $file; done")?;
    sync(east, "team")?;
    east.unmount("docs")?;
    back_up(east)?;
    shell(west, "echo new > changed; rm deleted; seq 9000 > added")?;
    sync(west, "team")?;
    restore(east, "team")?;
    east.mount("docs", "--shared")?;
    shell(east, "seq 9000 | cmp - same")?;
    sites.on_both(|site| site.holdfast("replication resync team").map(drop))?;
    sync(east, "team")?;
    sync(west, "team")?;
    check_equal(sites)?;
    shell(east, "cmp same added; grep -x new changed; grep -x old deleted")?;
    let found = Vec::from_iter(conflicts(east)?.into_iter().map(|conflict| conflict.winner.path));
    ensure!(found == ["/changed"], "the conflicts are {found:?}");
    // Not earlier: the restore revives a deleted snapshot of the replication, whose own data may be gone.
    poll("a clean check", || Ok(east.holdfast("fsck").ok())).map(drop)
}
