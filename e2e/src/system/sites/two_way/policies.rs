//! Each site's policies apply to what arrives there.

use anyhow::{Context, ensure};
use status::replication::ReplicationState;

use super::{MIB, converge, shell};
use crate::harness::sites::{Site, Sites, poll};

/// The bytes on a site's disks.
fn stored(site: Site<'_>) -> anyhow::Result<u64> {
    let disks: Vec<serde_json::Value> = serde_json::from_str(&site.holdfast("disk list --json")?)?;
    let used = |disk: &serde_json::Value| Some(disk["data_bytes"].as_u64()? - disk["free_bytes"].as_u64()?);
    disks.iter().map(used).sum::<Option<u64>>().context("a disk has no size")
}

/// Without sharing or without the path's compression, `west` would store more than 40 MiB.
pub(super) fn arrivals(sites: &Sites) -> anyhow::Result<()> {
    let (east, west) = (sites.east(), sites.west());
    shell(east, "mkdir logs")?;
    converge(sites)?;
    west.holdfast("policy set docs --path /logs --compression lz4 --dedupe false")?;
    let before = stored(west)?;
    shell(
        east,
        "head -c 4M /dev/urandom > image; sync image; for n in 1 2 3 4 5; do cp image image-$n; done",
    )?;
    converge(sites)?;
    shell(
        east,
        "for n in 6 7 8 9; do cp image image-$n; done; mkdir logs/new
         dd if=<(yes) of=logs/new/log bs=1M count=40 iflag=fullblock",
    )?;
    converge(sites)?;
    let grown = poll("counted", || Ok(stored(west)?.checked_sub(before).filter(|grown| *grown >= 4 * MIB)))
        .with_context(|| {
        format!("west had {before} bytes before, and now has {:?}", stored(west).ok())
    })?;
    ensure!(grown < 8 * MIB, "west has stored {grown} bytes");
    for site in [east, west] {
        shell(site, &format!("echo unsent > {}", site.name))?;
        site.holdfast("replication verify team")?;
    }
    shell(east, "rm -r image* logs").map(drop)
}

pub(super) fn encryption(sites: &Sites) -> anyhow::Result<()> {
    let (east, west) = (sites.east(), sites.west());
    for (name, encrypted, plain) in [("secret-east", east, west), ("secret-west", west, east)] {
        encrypted.holdfast(&format!("volume create {name} --size 1GiB --encryption aes-256-gcm"))?;
        plain.holdfast(&format!("volume create {name} --size 1GiB"))?;
        sites.on_both(|site| site.mount(name, "--shared").map(drop))?;
        sites.on_both(|site| {
            site.machine.run(&format!("echo secret > /mnt/{name}/{}", site.name)).map(drop)
        })?;
        east.holdfast(&format!("replication create {name} {name} --site west --role arbiter --rpo 1h"))?;
        west.holdfast(&format!("replication create {name} {name} --site east --role member --rpo 1h"))?;
        sites.on_both(|site| {
            site.until(name, "refused", |now| {
                let why = now.message.as_deref().unwrap_or_default();
                now.state == ReplicationState::Stalled && why.contains("encrypted at only one site")
            })
            .map(drop)
        })?;
        sites.on_both(|site| {
            let names = site.machine.run(&format!("ls /mnt/{name}"))?;
            ensure!(names.trim() == site.name, "{} has {names}", site.name);
            site.holdfast(&format!("replication delete {name} --yes")).map(drop)
        })?;
    }
    Ok(())
}
