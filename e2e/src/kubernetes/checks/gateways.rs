//! S3, NFS, pNFS and SMB gateways on an encrypted claim, with the commands of the manual.
//!
//! Linux's own clients run in a guest outside the cluster. They keep their mounts while pods are deleted and a node is lost.

use std::process::Command;
use std::time::Instant;

use anyhow::{Context, ensure};
use tooling::{image, setup, shell, tree};

use super::steps::Steps;
use super::{Outcome, ours};
use crate::harness::guest::{Guest, HOST, Network, SUBNET};
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::lab::Lab;

const MANUAL: &str = "docs/use/gateways-on-kubernetes.md";

/// The node that is lost. The application's pod is on another one.
const LOST: &str = "node3";

/// The lab's address on its link to the guest's network.
const ROUTER: &str = "203.0.113.1";

/// Holds a lock over NFS until it reads a line. Linux fails the write if the lock was lost.
const HOLDER: &str = r#"exec python3 -uc '
import fcntl, os
file = os.open("/mnt/nfs/lock", os.O_RDWR | os.O_SYNC)
fcntl.lockf(file, fcntl.LOCK_EX)
print("locked")
input()
os.write(file, b"kept")'"#;

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    let Some(lab) = cluster.lab() else {
        return Ok(Outcome::Skipped("the cluster is not a lab on this machine".to_owned()));
    };
    setup::packages(&[("awscli", &["/usr/bin/aws"])])?;
    load_samba(cluster, &lab)?;
    let steps = Steps::new(&lab, "gateways", MANUAL, image)?;
    for step in ["prepare", "refusals", "serve_s3", "serve_nfs", "serve_smb", &format!("gather_on {LOST}")] {
        steps.run(step)?;
    }
    with_linux(&lab, &steps)?;
    ours::wait_whole(cluster)?;
    steps.run("missing_key")?;
    steps.run("clean_up")?;
    Ok(Outcome::Passed)
}

fn load_samba(cluster: &Cluster, lab: &Lab) -> anyhow::Result<()> {
    setup::packages(setup::SAMBA)?;
    let (running, archive) =
        (ours::pod(cluster, ours::Part::Operator)?.image, lab.images().join("samba.tar"));
    image::write_samba(&archive, &tree::holdfast(), &image::samba_name(&running))?;
    lab.import(&archive)
}

fn with_linux(lab: &Lab, steps: &Steps<'_>) -> anyhow::Result<()> {
    let network = Network::enter()?;
    let guest = boot(lab, &network)?;
    let (nfs, smb, password) =
        (steps.run("command_of nfs")?, steps.run("command_of smb")?, steps.run("cat password")?);
    guest.run(&format!(
        "mkdir -p /mnt/nfs /mnt/smb; {nfs}/nfs; PASSWD={password} {}/smb
         for way in nfs smb; do dd if=/mnt/$way/from-pod of=/mnt/$way/from-$way bs=1M conv=fsync; done",
        smb.replace("USER", "alice")
    ))?;
    steps.run("pod_has from-nfs; pod_has from-smb")?;
    guest.run(
        "showmount -e 198.51.100.2 | grep /data; mkdir /mnt/3
         mount -t nfs -o vers=3,nolock 198.51.100.2:/data /mnt/3; cmp /mnt/{3,nfs}/from-pod; umount /mnt/3",
    )?;
    let port = steps.run("field service/nfs-pnfs .spec.ports[0].nodePort")?;
    ensure!(
        guest.run("ss -tn state established")?.contains(&format!(":{port}")),
        "the client uses no data server"
    );

    let mut holder = guest.spawn(HOLDER)?;
    ensure!(holder.line()? == "locked", "the guest did not get the lock");
    steps.run("contend")?;
    let resumed = interrupt(&guest, "a lost node", || lab.power_off(LOST));
    let downloaded = steps.run("await s3 cp s3://data/from-nfs copy; cmp copy sample");
    lab.power_on(LOST)?;
    resumed.and(downloaded)?;
    steps.run("await has hfg/nfs .status.dataServers 3/3; await has hfc/holdfast .status.phase Ready")?;
    interrupt(&guest, "the deletion of its pod", || {
        steps.run("system delete pod {nfs,smb}-gateway-0").map(drop)
    })?;
    steps.run("test ! -e granted").context("a pod got the lock that an NFS client holds")?;
    holder.send("")?;
    holder.finish().context("write under the lock")?;
    steps.run("await test -e granted")?;
    guest.run("umount /mnt/nfs /mnt/smb").map(drop)
}

/// Routes the network to the lab, and starts a guest in it.
fn boot(lab: &Lab, network: &Network) -> anyhow::Result<Guest> {
    let link = format!(
        "ip link add lab type veth peer name clients netns {}; ip link set lab up
         ip route add default via {ROUTER} dev lab onlink; echo 1 > /proc/sys/net/ipv4/ip_forward",
        lab.network_path()?.display()
    );
    shell::read(Command::new("sh").args(["-ec", &link]))?;
    lab.run(&format!("ip addr add {ROUTER} dev clients; ip link set clients up; ip route add {SUBNET} via {HOST} dev clients onlink"))?;
    let guest = Guest::boot(network, &lab.dir().join("gateways"))?;
    guest.run(&format!("ip route replace default via {HOST}"))?;
    Ok(guest)
}

/// Causes a fault, and prints when each mount has completed its next synced write.
fn interrupt(guest: &Guest, what: &str, fault: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let began = Instant::now();
    fault()?;
    let mut writers = guest.spawn(
        "for way in nfs smb; do (date | dd of=/mnt/$way/$way-$RANDOM conv=fsync status=none && echo $way) 2>&1 & done; wait",
    )?;
    for _ in 0..2 {
        let way = writers.line()?;
        ensure!(
            way == "nfs" || way == "smb",
            "a write failed after {what}: {way}; the client's kernel says:\n{}",
            guest.run("dmesg | tail -20")?
        );
        println!("gateways: {way} resumed {:.1} s after {what}", began.elapsed().as_secs_f64());
    }
    writers.finish().map(drop)
}
