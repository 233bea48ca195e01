//! The fixture of two sites that have joined by token, with a one-way and a two-way replication.
//!
//! Both replications have changes that are not sent yet, and the two-way one has an unresolved conflict.

use std::path::Path;

use anyhow::ensure;
use tooling::tree;

use super::stored::{pack, unpack_archive};
use crate::harness::sites::{Options, Process, Site, Sites, poll};

/// The name of the archive, which releases before 9d007024 lack.
pub const ARCHIVE: &str = "sites.tar.xz";

/// Writes the fixture with `binary`.
pub fn record(scratch: &Path, binary: &Path, fixture: &Path) -> anyhow::Result<()> {
    let sites = Sites::start(scratch, binary, Options::default())?;
    let (east, west) = (sites.east(), sites.west());
    for (site, one_way, two_way) in [(west, "secondary", "member"), (east, "primary", "arbiter")] {
        for (name, volume, role) in [("shop", "db", one_way), ("team", "docs", two_way)] {
            site.holdfast(&format!("volume create {volume} --size 64MiB"))?;
            let other = site.other().name;
            site.holdfast(&format!(
                "replication create {name} {volume} --site {other} --role {role} --rpo 7d"
            ))?;
        }
        site.mount("docs", "--shared")?;
    }
    east.mount("db", "")?;
    east.machine.run("seq 20000 | tee /mnt/db/sent > /mnt/docs/sent")?;
    east.holdfast("replication sync shop")?;
    east.holdfast("replication sync team")?;

    sites.cut()?;
    sites.on_both(|site| site.machine.run(&format!("echo {} > /mnt/docs/both", site.name)).map(drop))?;
    sites.heal()?;
    sites.on_both(|site| site.holdfast("replication sync team").map(drop))?;
    east.until("team", "the conflict", |report| report.conflicts == 1)?;

    east.machine.run("seq 30000 > /mnt/db/unsent")?;
    west.machine.run("seq 30000 > /mnt/docs/unsent")?;
    east.unmount("db")?;
    sites.on_both(|site| site.unmount("docs"))?;
    sites.on_both(Site::crash)?;
    drop(sites);
    let parts = "node-*/etc/holdfast node-*/var/lib/holdfast/{metadata,agent,replicator,mount-*}";
    pack(scratch, parts, &fixture.join(ARCHIVE))
}

/// Starts both sites with the current binary. The replications must continue where they were.
pub fn resumes(scratch: &Path, fixture: &Path) -> anyhow::Result<()> {
    unpack_archive(&fixture.join(ARCHIVE), scratch)?;
    let sites = Sites::resume(scratch, &tree::holdfast(), Options::default())?;
    sites.on_both(|site| {
        [Process::Metadata, Process::Agent, Process::Replicator]
            .into_iter()
            .try_for_each(|one| site.start(one))
    })?;
    sites.on_both(|site| poll("connected", || Ok(site.link()?.link.connected.then_some(()))))?;
    let (east, west) = (sites.east(), sites.west());
    ensure!(east.replication("team")?.conflicts == 1, "the conflict is gone");
    west.holdfast("replication sync team")?;
    east.holdfast("replication demote shop")?;
    west.holdfast("replication promote shop")?;
    // This mount is a new member, and the recorded token has expired.
    west.holdfast("token create --role client > /etc/holdfast/token")?;
    west.mount("db", "")?;
    east.mount("docs", "--shared")?;
    for (site, volume) in [(west, "db"), (east, "docs")] {
        site.machine.run(&format!("cd /mnt/{volume}; seq 20000 | cmp - sent; seq 30000 | cmp - unsent"))?;
        site.unmount(volume)?;
    }
    sites.on_both(Site::fsck)
}
