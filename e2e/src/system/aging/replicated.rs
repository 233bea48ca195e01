//! Databases in a one-way and a two-way replication, whose data both sites repack.

use anyhow::ensure;
use status::Report;
use tooling::tree;

use super::workload::{Application, Workload};
use super::{MIB, STAGE};
use crate::harness::sites::{Options, Sites};
use crate::system::sites::create_shop;
use crate::system::{Run, Tally};

/// Runs the test.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test(STAGE, "the other site gets every byte, and repacking sends nothing again", || replicate(run));
    Ok(())
}

fn replicate(run: &Run) -> anyhow::Result<()> {
    let options = Options { tuning: "repack_all=1", ..Options::default() };
    let sites = Sites::start(&run.scratch("sites")?, &tree::holdfast(), options)?;
    let (east, west) = (sites.east(), sites.west());
    create_shop(&sites, "--encryption aes-256-gcm")?;
    for (site, role) in [(east, "arbiter"), (west, "member")] {
        site.holdfast("volume create docs --size 1GiB")?;
        let other = site.other().name;
        site.holdfast(&format!("replication create team docs --site {other} --role {role} --rpo 7d"))?;
    }
    let (workload, copy) = (Workload::Database { is_skewed: false }, west.mount("docs", "--shared")?);
    let mut one_way = Application::start(workload, east.mount("db", "")?, 4 * MIB, run.seed)?;
    let mut two_way = Application::start(workload, east.mount("docs", "--shared")?, 4 * MIB, !run.seed)?;
    let sync = || {
        ["shop", "team"]
            .iter()
            .try_for_each(|name| east.holdfast(&format!("replication sync {name}")).map(drop))
    };
    sync()?;
    let before = east.sent_bytes()?;
    for _ in 0..run.count(8, 60) {
        // Some pages of the first day are dead before they are sent.
        (0..3).try_for_each(|_| one_way.play_day().and_then(|()| two_way.play_day()))?;
        sync()?;
        two_way.files.are_in(&copy)?;
    }
    let (sent, changed) = (east.sent_bytes()? - before, one_way.changed + two_way.changed);
    println!("{STAGE}: {sent} bytes were sent for {changed} changed ones");
    ensure!(sent <= changed + changed / 4, "too much was sent");
    east.unmount("db")?;
    east.holdfast("replication demote shop")?;
    west.holdfast("replication promote shop")?;
    one_way.files.are_in(&west.mount("db", "")?)?;
    sites.on_both(|site| {
        let status: Report = serde_json::from_str(&site.holdfast("status --json")?)?;
        ensure!(status.data.repacked_bytes > 0, "void: {} has repacked nothing", site.name);
        site.fsck()
    })
}
