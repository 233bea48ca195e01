//! Data that arrives by replication or from a backup follows the placement of the volume that receives it.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, ensure};
use status::Report;
use status::admin::Policy;
use tooling::tree;

use super::cluster::{Cluster, MIB, Marked};
use crate::harness::cluster::Shape;
use crate::harness::s3::S3;
use crate::harness::sites::{Options, Site, Sites, poll};
use crate::system::volumes::refused;
use crate::system::{Run, Tally};

const S3_SERVER: Ipv4Addr = Ipv4Addr::new(10, 77, 9, 1);

/// Each volume with its flags at east and at west. East has an SSD in `node-1`. West has an NVMe drive in `node-2`, where its
/// replicator runs, and a hard disk in `node-3`.
const VOLUMES: [(&str, &str, &str); 4] = [
    ("strict", "--locality strict --node node-1", "--locality strict --node node-3"),
    ("class", "--device-class ssd", "--device-class hdd"),
    ("near", "--locality preferred", "--locality preferred --node node-3"),
    ("narrow", "--node node-1", "--node node-3"),
];

/// Runs the suite.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    for (title, kind, roles) in [
        ("a secondary has its own placement, also through a failover", "one-way", ["primary", "secondary"]),
        ("each site of a two-way replication has its own placement", "two-way", ["arbiter", "member"]),
    ] {
        tally.test("placement", title, || {
            let options = Options { tuning: "follow_ms=1000", ..Options::default() };
            replication(&Sites::start(&run.scratch(kind)?, &tree::holdfast(), options)?, roles)
        });
    }
    tally.test("placement", "a restored volume has the placement of its flags", || {
        let dir = run.scratch("restore")?;
        let mut cluster = Cluster::start(&dir, &tree::holdfast(), &["ssd", "hdd"], Shape::for_tests())?;
        let network = cluster.lab.add_outsider(S3_SERVER)?;
        let s3 = S3::start_in(&dir.join("s3"), &network, SocketAddr::from((S3_SERVER, 9_000)), false)?;
        restore(&mut cluster, &s3).and_then(|()| cluster.lab.down())
    });
    Ok(())
}

fn set_class(site: Site<'_>, node: &str, class: &str) -> anyhow::Result<()> {
    poll("a disk with its class", || {
        let Report { disks, .. } = serde_json::from_str(&site.holdfast("status --json")?)?;
        let disk = disks.iter().find(|disk| disk.node.as_deref() == Some(node));
        Ok(disk.and_then(|disk| site.holdfast(&format!("disk class {} {class}", disk.uuid)).ok()))
    })
    .map(drop)
}

/// Requires that all data of a volume is on a node, and that no job has brought it there.
fn lies_on(site: Site<'_>, volume: &str, node: &str) -> anyhow::Result<()> {
    let policy: Policy = serde_json::from_str(&site.holdfast(&format!("policy get {volume} --json"))?)?;
    let shares = policy.stored.and_then(|stored| stored.location).context("the location is unknown")?.nodes;
    ensure!(!shares.is_empty() && shares.iter().all(|share| share.node == node), "{volume} is on {shares:?}");
    let jobs = site.holdfast("job list")?;
    ensure!(!jobs.contains(volume), "data was moved: {jobs}");
    Ok(())
}

fn replication(sites: &Sites, roles: [&str; 2]) -> anyhow::Result<()> {
    let (east, west) = (sites.east(), sites.west());
    let agent = "exec holdfast agent --join /etc/holdfast/token --node node-3 --data /var/lib/node-3";
    let mut agent = west.machine.spawn(&format!("{agent} --listen {}:7411", west.machine.address))?;
    agent.wait_ready()?;
    set_class(east, "node-1", "ssd")?;
    set_class(west, "node-2", "nvme")?;
    set_class(west, "node-3", "hdd")?;
    for (volume, at_east, at_west) in VOLUMES {
        for (site, flags) in [(east, at_east), (west, at_west)] {
            site.holdfast(&format!("volume create {volume} --size 256MiB --redundancy replica:1 {flags}"))?;
        }
        east.mount(volume, "--shared")?;
        east.machine.run(&format!("dd if=/dev/urandom of=/mnt/{volume}/file bs=1M count=8 conv=fsync"))?;
    }
    // Each volume's transfer takes longer than a volume waits before it follows a mount.
    east.holdfast("site set west --bandwidth-limit 3MiB")?;
    let mut names = VOLUMES.map(|(volume, ..)| volume);
    for (site, role) in [(west, roles[1]), (east, roles[0])] {
        // The sites list the volumes in different orders.
        names.reverse();
        let names = names.join(" ");
        site.holdfast(&format!(
            "replication create all {names} --site {} --role {role} --rpo 7d",
            site.other().name
        ))?;
    }
    east.holdfast("replication sync all")?;
    west.holdfast("replication verify all")?;
    VOLUMES.into_iter().try_for_each(|(volume, ..)| lies_on(west, volume, "node-3"))?;

    if roles[0] == "primary" {
        VOLUMES.into_iter().try_for_each(|(volume, ..)| east.unmount(volume))?;
        east.holdfast("replication demote all")?;
        west.holdfast("replication promote all")?;
    }
    for (volume, ..) in VOLUMES {
        west.mount(volume, "--shared")?;
        west.machine.run(&format!("dd if=/dev/urandom of=/mnt/{volume}/more bs=1M count=1 conv=fsync"))?;
    }
    west.holdfast("replication sync all")?;
    east.holdfast("replication verify all")?;
    VOLUMES.into_iter().try_for_each(|(volume, ..)| lies_on(east, volume, "node-1"))?;
    sites.on_both(|site| site.holdfast("fsck").map(drop))
}

fn restore(cluster: &mut Cluster, s3: &S3) -> anyhow::Result<()> {
    let file = Marked { volume: "db", path: "file", len: 8 * MIB };
    cluster.create("db", "--redundancy replica:2 --device-class ssd --locality preferred --node node-1")?;
    cluster.mount(1, &["db"])?;
    cluster.write(1, file)?;
    cluster.unmount(1)?;
    cluster.lab.add_replicator(9, &[])?;
    let (flags, key) = s3.flags()?;
    let key = key.replace("--recovery-key", "--backup-key");
    cluster.eventually(|| cluster.ask(&format!("backup target add main {} {key}", flags.join(" "))))?;
    cluster.ask("backup plan create main --target main --volume db --schedule none")?;
    cluster.ask("backup now main")?;
    let restore = |name: &str, flags: &str| {
        cluster.ask(format!("backup restore main@latest --as {name} {flags}").trim_end())
    };

    restore("plain", "")?;
    for option in ["locality", "node", "deviceClass"] {
        let (restored, saved) = (cluster.option("plain", option)?, cluster.option("db", option)?);
        ensure!(restored != saved, "the restored volume has the {option} of its source");
    }
    restore("slow", "--device-class hdd")?;
    cluster.reports("slow", |at| at.classes.keys().eq(["hdd"]))?;
    restore("local", "--locality strict --node node-3")?;
    cluster.reports("local", |at| at.node_count == 1 && at.nodes[0].node == "node-3")?;
    restore("near", "--locality preferred --node node-2")?;
    cluster.reports("near", |at| at.stored_bytes > 0 && at.remote_bytes == 0)?;
    ensure!(cluster.option("near", "node")? == "node-2", "the volume has followed the replicator");
    refused(restore("a", "--device-class nvme"), "nvme")?;
    refused(restore("b", "--locality strict --node node-7"), "node-7")?;
    refused(restore("c", "--locality strict"), "needs a node")?;

    let restored = ["plain", "slow", "local", "near"];
    cluster.mount(2, &restored)?;
    let read = |volume| std::fs::read(cluster.lab.mount(2).join(volume).join(file.path));
    for volume in restored {
        ensure!(read(volume)? == file.bytes(), "{volume} has other bytes");
    }
    cluster.unmount(2)
}
