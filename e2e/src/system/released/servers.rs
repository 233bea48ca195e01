//! The fixture of a cluster with two sets of metadata servers. Its volume is in the partition of the second set.

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use tooling::tree;

use super::listing::{self, Listing};
use super::sample;
use super::stored::{pack, unpack_archive};
use crate::harness::installation::{MOUNT, REPLICAS, Role, issue_certificates, json};
use crate::harness::machines::{DEADLINE, Job, Machines};
use crate::harness::wait;

/// The name of the archive, which releases before 1afb8b3b lack.
pub const ARCHIVE: &str = "servers.tar.xz";

/// In the archive.
const LISTING: &str = "volume.txt";

const SECOND_SET: &str = "10.0.0.4:7400,10.0.0.5:7400,10.0.0.6:7400";

/// A metadata server on each of six machines. The first also has the agent and the client.
struct Cluster {
    machines: Machines,
    jobs: Vec<Job>,
}

impl Cluster {
    fn start(dir: &Path, binary: &Path) -> anyhow::Result<Cluster> {
        let machines = Machines::start(dir, 6, binary)?;
        for machine in &machines.all {
            machine.run(&format!("mkdir -p /var/lib/holdfast {MOUNT}"))?;
        }
        issue_certificates(&machines)?;
        let mut cluster = Cluster { machines, jobs: Vec::new() };
        for (at, machine) in cluster.machines.all.iter().enumerate() {
            let sets = if at < 3 { REPLICAS.to_owned() } else { format!("{REPLICAS}/{SECOND_SET}") };
            let flags = format!("--listen {}:7400 --replicas {sets}", machine.address);
            cluster.jobs.push(machine.spawn(&command(Role::Metadata, "metadata serve", &flags))?);
        }
        cluster.add(Role::Agent, "agent", "--listen 10.0.0.1:7401 --capacity 256MiB")?;
        Ok(cluster)
    }

    fn add(&mut self, role: Role, words: &str, flags: &str) -> anyhow::Result<()> {
        let mut job =
            self.machines.all[0].spawn(&command(role, words, &format!("--metadata {REPLICAS} {flags}")))?;
        job.wait_ready().map(|()| self.jobs.push(job))
    }

    fn mount(&mut self) -> anyhow::Result<()> {
        self.add(Role::Client, "up", &format!("--mount moved={MOUNT}"))
    }

    /// Repeats a command until a server of the first set accepts it.
    fn ask(&self, words: &str) -> anyhow::Result<()> {
        let command = format!("holdfast {words} --data {}", Role::Metadata.data());
        let is_done = || self.machines.all[..3].iter().any(|machine| machine.run(&command).is_ok());
        wait::until(DEADLINE, &format!("a leader that accepts `{words}`"), || Ok(is_done()))
    }

    /// Waits until the leader knows that the second set serves partition 1.
    fn await_second_set(&self) -> anyhow::Result<()> {
        let command = format!("metadata partitions --json --data {}", Role::Metadata.data());
        wait::until(DEADLINE, "partition 1 on the second set", || {
            let mut reports =
                self.machines.all[..3].iter().filter_map(|machine| json(machine, &command).ok());
            Ok(reports
                .any(|all| all["partitions"][1]["set"] == 1 && all["partitions"][1]["state"] == "serving"))
        })
    }

    fn list(&self) -> anyhow::Result<Listing> {
        listing::read(&self.machines.all[0], Role::Client)
    }
}

fn command(role: Role, words: &str, flags: &str) -> String {
    format!("exec holdfast {words} --data {} --certs /etc/holdfast/{} {flags}", role.data(), role.name())
}

/// Writes the fixture with `binary`.
pub fn record(scratch: &Path, binary: &Path, fixture: &Path) -> anyhow::Result<()> {
    let mut cluster = Cluster::start(scratch, binary)?;
    cluster.ask("metadata partitions --count 2")?;
    cluster.ask("volume create moved --size 16GiB --redundancy replica:1 --partition 1")?;
    cluster.mount()?;
    sample::write(&cluster.machines.all[0], "before-the-move")?;
    cluster.ask(&format!("metadata servers --sets {REPLICAS}/{SECOND_SET}"))?;
    cluster.await_second_set()?;
    sample::write(&cluster.machines.all[0], "after-the-move")?;
    fs::write(scratch.join(LISTING), Vec::from_iter(cluster.list()?).join("\n"))?;
    drop(cluster);
    pack(scratch, &format!("node-*/var/lib {LISTING}"), &fixture.join(ARCHIVE))
}

/// Opens the fixture with the current binary, reads the volume and writes to it.
pub fn opens(scratch: &Path, fixture: &Path) -> anyhow::Result<()> {
    unpack_archive(&fixture.join(ARCHIVE), scratch)?;
    let recorded = fs::read_to_string(scratch.join(LISTING)).context("read the listing")?;
    ensure!(recorded.contains("large: data"), "the listing has no data");
    let mut cluster = Cluster::start(scratch, &tree::holdfast())?;
    cluster.await_second_set()?;
    cluster.mount()?;
    listing::compare(&recorded.lines().map(String::from).collect(), &cluster.list()?)?;
    sample::write(&cluster.machines.all[0], "added")?;
    cluster.ask("fsck")
}
