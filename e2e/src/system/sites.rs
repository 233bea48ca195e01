//! Stage `sites`: replication between two real clusters.
//!
//! | module | has |
//! |---|---|
//! | `recovery` | PostgreSQL through two disasters, with the commands of the manual |
//! | `faults` | the link, a replicator or a leader fails during a round |
//! | `damage` | a file rots before it is sent, in both kinds of replication |
//! | `restore` | a site restores a metadata backup, and resyncs as the manual says |
//! | `speed` | one-way replication over a slow link, beside rsync |
//! | `trust` | what the other site's certificate reaches; bad input; the rotation of a CA |
//! | `two_way` | both sites write, through a partition and kills |
//! | `programs` | Git, Vim, rsync and a Maildir at both sites, while the link comes and goes |
//! | `upgrade` | two sites of the last release are upgraded one after the other |

pub mod damage;
pub mod faults;
pub mod programs;
pub mod recovery;
pub mod restore;
pub mod speed;
pub mod trust;
pub mod two_way;
pub mod upgrade;

use anyhow::ensure;
use tooling::tree;

use super::volumes::refused;
use super::{Run, Tally};
use crate::harness::sites::{Options, Sites};

/// Replicates an encrypted volume and fails over.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    fail_over(run, tally, 0)
}

/// The same outside metadata partition 0.
pub fn partitioned(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    fail_over(run, tally, 1)
}

fn fail_over(run: &Run, tally: &mut Tally, partition: u8) -> anyhow::Result<()> {
    let sites = Sites::start(&run.scratch("sites")?, &tree::holdfast(), Options::default())?;
    sites
        .on_both(|site| site.holdfast(&format!("metadata partitions --count {}", partition + 1)).map(drop))?;
    let (east, west) = (sites.east(), sites.west());
    tally.test("sites", "a planned failover keeps every file", || {
        const CONTENT: &str = "cd /mnt/db; cksum *; stat -c '%n %i %h %a %y' *";
        create_shop(&sites, &format!("--encryption aes-256-gcm --partition {partition}"))?;
        east.mount("db", "")?;
        east.machine.run("cd /mnt/db; seq 300000 > large; echo text > small; ln large link")?;
        east.holdfast("replication sync shop")?;
        refused(west.holdfast("replication promote shop"), "force")?;
        refused(east.holdfast("replication demote shop"), "mount")?;
        let written = east.machine.run(&format!("echo more >> /mnt/db/large; {CONTENT}"))?;
        east.unmount("db")?;
        east.holdfast("replication demote shop")?;
        west.holdfast("replication promote shop")?;
        west.mount("db", "")?;
        let found = west.machine.run(CONTENT)?;
        ensure!(found == written, "east had\n{written}west has\n{found}");
        Ok(())
    });
    Ok(())
}

/// Creates the replication `shop` of a new volume `db`, from east to west. After the first round, it waits for requests.
pub(super) fn create_shop(sites: &Sites, volume_flags: &str) -> anyhow::Result<()> {
    for (site, role) in [(sites.west(), "secondary"), (sites.east(), "primary")] {
        site.holdfast(&format!("volume create db --size 1GiB {volume_flags}"))?;
        site.holdfast(&format!(
            "replication create shop db --site {} --role {role} --rpo 7d",
            site.other().name
        ))?;
    }
    Ok(())
}
