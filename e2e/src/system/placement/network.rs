//! File data uses the storage network, and nothing hangs when that fails.
//!
//! Three machines have an agent and a mount of one shared volume with three copies, and the first has the metadata service.
//! A fourth machine is not attached. The counters of the interfaces show where the bytes go.

use std::time::Instant;

use anyhow::{Context, ensure};
use serde_json::Value;
use tooling::tree;

use crate::harness::machines::{DEADLINE, Job, Machines};
use crate::harness::wait::until;
use crate::system::{Run, Tally};

const METADATA: &str = "10.0.0.1:7400";
const STORAGE_NETWORK: &str = "--storage-network 10.1.0.0/24";

/// The size of the files whose traffic is counted, in MiB.
const FILE_MIB: u64 = 32;

struct Cluster {
    agents: Vec<Job>,
    machines: Machines,
}

type Case = fn(&mut Cluster) -> anyhow::Result<()>;

/// The suite.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let cases: [(&str, Case); 6] = [
        ("writes, reads and rebuilds use the storage network", traffic),
        ("a client that is not on the storage network works", unattached),
        ("the leader's node loses the storage network", |cluster| {
            fault(cluster, 1, "nomaster", "master storage")
        }),
        ("the storage network drops large packets", |cluster| fault(cluster, 2, "mtu 1200", "mtu 1500")),
        ("an interface of the storage network loses its carrier", |cluster| fault(cluster, 3, "down", "up")),
        ("the storage network is turned off under load", turn_off),
    ];
    let mut cluster = Cluster::start(Machines::start(&run.scratch("network")?, 4, &tree::holdfast())?)?;
    for (name, case) in cases {
        if !tally.test("placement", name, || case(&mut cluster)) {
            break;
        }
    }
    Ok(())
}

impl Cluster {
    fn start(machines: Machines) -> anyhow::Result<Cluster> {
        machines.add_second_network(3)?;
        machines.issue_certificates("/etc", "")?;
        let serve =
            format!("metadata serve --data /var/lib/metadata --certs /etc/metadata --listen {METADATA}");
        machines.all[0].spawn(&format!("exec holdfast {serve}"))?.wait_ready()?;
        let mut cluster = Cluster { agents: Vec::new(), machines };
        for node in 1..=3 {
            cluster.agents.push(cluster.start_agent(node, STORAGE_NETWORK)?);
        }
        (1..=3).try_for_each(|node| cluster.mount(node))?;
        cluster.wait_until_whole()?;
        Ok(cluster)
    }

    fn run(&self, node: usize, script: &str) -> anyhow::Result<String> {
        self.machines.all[node - 1].run(script)
    }

    fn start_agent(&self, node: usize, flags: &str) -> anyhow::Result<Job> {
        // The second listens as a pod does. The others need a second listener.
        let listen = if node == 2 { "0.0.0.0:7401 --advertise " } else { "" };
        let mut agent = self.machines.all[node - 1].spawn(&format!(
            "exec holdfast agent --data /var/lib/agent --certs /etc/agent --metadata {METADATA} --capacity 1GiB \
             --listen {listen}10.0.0.{node}:7401 {flags}"
        ))?;
        agent.wait_ready().map(|()| agent)
    }

    fn stop_agent(&mut self, node: usize) -> anyhow::Result<()> {
        self.machines.all[node - 1].stop(self.agents.remove(node - 1))
    }

    fn mount(&self, node: usize) -> anyhow::Result<()> {
        let flags = format!("--data /var/lib/client --certs /etc/client --metadata {METADATA}");
        let up =
            format!("mkdir /mnt/v; exec holdfast up {flags} --shared --redundancy replica:3 --mount /mnt/v");
        self.machines.all[node - 1].spawn(&up)?.wait_ready()
    }

    /// Waits until the leader's status is as `is_reached` wants it.
    fn wait_for(&self, what: &str, is_reached: impl Fn(&Value) -> bool) -> anyhow::Result<()> {
        let mut status = Value::Null;
        let waited = until(DEADLINE, what, || {
            status = serde_json::from_str(
                &self.run(1, "sleep 0.3; holdfast status --json --data /var/lib/metadata || true")?,
            )?;
            Ok(is_reached(&status))
        });
        waited.with_context(|| format!("the problems are {}", status["problems"]))
    }

    fn wait_until_whole(&self) -> anyhow::Result<()> {
        self.wait_for("three copies, and no warning", |status| {
            has_all_copies(status) && warning(status).is_none()
        })
    }

    /// Writes a file on one node, and compares it on another.
    fn transfer(&self, from: usize, to: usize, mib: u64) -> anyhow::Result<()> {
        let written = self.run(
            from,
            &format!(
                "head -c {mib}M /dev/urandom > data; dd if=data of=/mnt/v/file bs=1M conv=fsync; cksum < data"
            ),
        )?;
        ensure!(
            self.run(to, "cksum < /mnt/v/file")? == written,
            "node-{to} reads other data than node-{from} wrote"
        );
        Ok(())
    }

    /// The bytes that all machines have sent on the primary network and on the storage network.
    fn sent(&self) -> anyhow::Result<[u64; 2]> {
        let mut sent = [0; 2];
        for machine in &self.machines.all {
            for line in machine.run("cat /proc/net/dev")?.lines() {
                let fields: Vec<&str> = line.split_whitespace().collect();
                if let Some(network) = ["eth0:", "eth1:"].iter().position(|name| *name == fields[0]) {
                    sent[network] += fields[9].parse::<u64>()?;
                }
            }
        }
        Ok(sent)
    }

    /// The percentage of the bytes of `work` that use the storage network. It must move a whole file.
    fn storage_share(&mut self, what: &str, work: Case) -> anyhow::Result<f64> {
        let before = self.sent()?;
        work(self)?;
        let after = self.sent()?;
        let [primary, storage] = [0, 1].map(|network| after[network] - before[network]);
        ensure!(primary + storage >= FILE_MIB << 20, "{what} sent only {primary} and {storage} bytes");
        let share = storage as f64 * 100.0 / (primary + storage) as f64;
        println!(
            "placement: {what}: {share:.1} % of {} MiB used the storage network",
            (primary + storage) >> 20
        );
        Ok(share)
    }

    fn must_use_storage_network(&mut self, what: &str, work: Case) -> anyhow::Result<()> {
        ensure!(self.storage_share(what, work)? >= 95.0, "{what} did not use the storage network");
        Ok(())
    }

    /// Runs `work` while each mount keeps writing and syncing a file. No writer may see an error, and all must finish.
    fn under_load(&mut self, work: impl FnOnce(&mut Cluster) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let script = "rm -f stop; head -c 512K /dev/urandom > small; echo ready
            until [ -e stop ]; do dd if=small of=/mnt/v/$HOSTNAME bs=512K conv=fsync status=none; sleep 0.3; done
            cmp small /mnt/v/$HOSTNAME";
        let writers = self.machines.all[..3].iter().map(|machine| machine.spawn(script));
        let mut writers = writers.collect::<anyhow::Result<Vec<_>>>()?;
        writers.iter_mut().try_for_each(Job::wait_ready)?;
        work(self)?;
        (1..=3).try_for_each(|node| self.run(node, "touch stop").map(drop))?;
        writers.into_iter().try_for_each(|writer| writer.finish().map(drop))
    }
}

fn has_all_copies(status: &Value) -> bool {
    let data = &status["data"];
    data["copies_now"] == 3 && data["slots_absent"] == 0 && data["slots_filling"] == 0
}

fn warning(status: &Value) -> Option<&Value> {
    status["problems"].as_array()?.iter().find(|problem| problem["code"] == "storage-network")
}

fn traffic(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.must_use_storage_network("a write and a read", |cluster| cluster.transfer(1, 2, FILE_MIB))?;
    cluster.stop_agent(3)?;
    cluster.transfer(2, 1, FILE_MIB)?;
    cluster.must_use_storage_network("a rebuild", |cluster| {
        cluster.agents.push(cluster.start_agent(3, STORAGE_NETWORK)?);
        cluster.wait_until_whole()
    })
}

fn unattached(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.mount(4)?;
    cluster.transfer(4, 1, 4)?;
    cluster.transfer(1, 4, 4)?;
    cluster.run(4, "umount /mnt/v")?;
    cluster.wait_until_whole()
}

/// Applies `fault` to a node's port of the switch, and later `repair`.
fn fault(cluster: &mut Cluster, node: usize, fault: &str, repair: &str) -> anyhow::Result<()> {
    cluster.under_load(|cluster| {
        cluster.machines.set_second_port(node - 1, fault)?;
        let began = Instant::now();
        (1..=3).try_for_each(|from| cluster.transfer(from, from % 3 + 1, 4))?;
        println!("placement: after `{fault}`, all nodes had written and read in {:.1?}", began.elapsed());
        let subject = format!("node-{node}");
        cluster.wait_for("a warning about the node, and three copies", |status| {
            has_all_copies(status) && warning(status).is_some_and(|warning| warning["subject"] == subject)
        })
    })?;
    cluster.machines.set_second_port(node - 1, repair)?;
    cluster.wait_until_whole()?;
    // Each client learns of the repair by itself, a moment after the others.
    until(DEADLINE, "the data back on the storage network", || {
        Ok(cluster.storage_share("after the repair", |cluster| cluster.transfer(1, 2, FILE_MIB))? >= 95.0)
    })
}

fn turn_off(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.under_load(|cluster| {
        (1..=3).try_for_each(|node| {
            cluster.stop_agent(node)?;
            cluster.agents.insert(node - 1, cluster.start_agent(node, "")?);
            cluster.wait_until_whole()
        })
    })?;
    let share = cluster.storage_share("without the flag", |cluster| cluster.transfer(1, 2, FILE_MIB))?;
    ensure!(share < 1.0, "the storage network is still in use");
    Ok(())
}
