//! A cluster in the guest, whose client reaches the agents and the metadata service over Soft-RoCE.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use status::Report;
use status::network::{LinkReport, LinkTransport, NetworkReport};
use tooling::{setup, tree};

use super::{STAGE, add_device, boot};
use crate::harness::guest::{Guest, Job, Network};
use crate::harness::wait;
use crate::system::{Run, Tally, fsx};

/// RDMA is tried again after at most a minute, and the guest is slow.
const PATIENCE: Duration = Duration::from_secs(120);

/// Starts a process that can lock no memory.
const WITHOUT_MEMORY: &str = "prlimit --memlock=0:0 setpriv --bounding-set=-ipc_lock --inh-caps=-ipc_lock";

const LIBRARY: &str = "/usr/lib/x86_64-linux-gnu/librdmacm.so.1";

/// The client's peers.
const PEERS: [&str; 3] = ["agent-1", "agent-2", "metadata"];

pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let network = Network::enter()?;
    let cluster = Cluster(boot(run, &network)?);
    cluster.start()?;
    let scratch = run.scratch("logs")?;
    if tally.prerequisite(STAGE, "detection", || detection(&cluster)) {
        tally.test(STAGE, "fsx", || under_fsx(&cluster, run));
        tally.test(STAGE, "device removed", || device_removed(&cluster, run));
        tally.test(STAGE, "no libraries", || no_libraries(&cluster));
        tally.test(STAGE, "no lockable memory", || no_memory(&cluster));
        tally.test(STAGE, "turned off", || {
            cluster.run("stop client; start client env HOLDFAST_RDMA=off")?;
            cluster.until_links([Some("off"); 3]).map(drop)
        });
        if let Some(old) = std::env::var_os("HOLDFAST_OLD_BINARY") {
            tally.test(STAGE, "older release", || older_release(&cluster, Path::new(&old)));
        }
    }
    Ok(std::fs::write(scratch.join("all.log"), cluster.run("tail -n 200 *.log")?)?)
}

/// No process is told about RDMA. Status and metrics show that it is used.
fn detection(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.until_links([None; 3])?;
    let text = cluster.run("status client; busybox wget -qO- http://127.0.0.1:7490/metrics")?;
    let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let metric = r#"holdfast_rpc_links{peer_role="agent",peer="agent-2",transport="rdma",reason=""} 1"#;
    for expected in ["agent rdma - agent-1, agent-2", metric] {
        ensure!(words.contains(expected), "{expected} is missing from:\n{text}");
    }
    let agent = cluster.network("agent-1")?;
    ensure!(agent.rdma.accepted > 0 && agent.rdma.received_bytes > 0, "the agent reports {agent:?}");
    Ok(())
}

fn under_fsx(cluster: &Cluster, run: &Run) -> anyhow::Result<()> {
    let (before, operations) = (cluster.until_links([None; 3])?, run.count(500, 5_000));
    println!("{STAGE}: seed {}", run.seed);
    let sum = cluster.run(&format!("fsx {} {operations} > fsx.log; md5sum /mnt/v/fsx", run.seed))?;
    let after = cluster.network("client")?;
    let rdma = after.rdma.sent_bytes - before.rdma.sent_bytes;
    let tcp = after.tcp.sent_bytes - before.tcp.sent_bytes;
    println!("{STAGE}: {operations} operations of fsx sent {rdma} bytes over RDMA and {tcp} over TCP");
    ensure!(rdma > 10 * tcp, "RDMA did not carry the load");

    // A new client has no cache, so it reads from the agents.
    cluster.run("stop client; start client")?;
    let before = cluster.until_links([None; 3])?;
    ensure!(cluster.run("md5sum /mnt/v/fsx")? == sum, "a new client reads other data");
    let (size, after) = (cluster.run("stat -c %s /mnt/v/fsx")?, cluster.network("client")?);
    let received = after.rdma.received_bytes - before.rdma.received_bytes;
    println!("{STAGE}: reading the file of {} bytes again received {received} over RDMA", size.trim());
    Ok(())
}

/// Removes the device under fsx and synced writes, and adds another one.
fn device_removed(cluster: &Cluster, run: &Run) -> anyhow::Result<()> {
    let before = cluster.until_links([None; 3])?;
    let fsx = cluster.spawn(&format!(
        "seed={}; until [[ -e stop ]]; do echo seed $seed; fsx $seed 100; seed=$((seed + 1)); done",
        run.seed
    ))?;
    let mut writes = cluster.spawn("timed_writes")?;
    writes.line()?;
    let loaded = cluster.network("client")?;
    ensure!(loaded.rdma.sent_bytes > before.rdma.sent_bytes, "RDMA carries no load");
    // The device stops at once, but the command waits for librdmacm, which keeps its last device open.
    cluster.run("setsid rdma link delete rxe0 < /dev/null &> removal.log &")?;
    let fallen_back = wait::until_some(PATIENCE, "fell back to TCP", || {
        let now = cluster.network("client")?;
        let is_over = now.links.iter().all(|link| link.transport != LinkTransport::Rdma)
            && now.rdma_fallbacks > before.rdma_fallbacks
            && now.tcp.sent_bytes > loaded.tcp.sent_bytes + (2 << 20);
        Ok(is_over.then_some(now))
    });
    cluster.run("touch stop")?;
    let (operations, longest) = (fsx.finish()?.matches("A-OK").count() * 100, writes.finish()?);
    println!(
        "{STAGE}: {} connections fell back under {operations} operations of fsx; the longest synced write took {} ms",
        fallen_back?.rdma_fallbacks - before.rdma_fallbacks,
        longest.trim()
    );
    wait::until(PATIENCE, "released the buffers", || Ok(cluster.network("client")?.rdma_locked_bytes == 0))?;
    add_device(&cluster.0, 1)?;
    cluster.until_links([None; 3]).context("with the new device").map(drop)
}

fn no_libraries(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.run(&format!("stop client; mv {LIBRARY} {LIBRARY}.away; start client"))?;
    let without = cluster.until_links([Some("no-libraries"); 3]);
    cluster.run(&format!("mv {LIBRARY}.away {LIBRARY}"))?;
    without?;
    cluster.until_links([None; 3]).context("after the library was installed").map(drop)
}

fn no_memory(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.run(&format!("stop client; start client {WITHOUT_MEMORY}"))?;
    cluster.until_links([Some("no-memory"); 3])?;
    cluster.run(&format!("stop client; stop agent-2; start agent-2 {WITHOUT_MEMORY}; start client"))?;
    let links = cluster.until_links([None, Some("peer"), None])?.links;
    let is_explained = |link: &LinkReport| link.why.as_ref().is_some_and(|why| why.contains("cannot lock"));
    ensure!(links.iter().any(is_explained), "no link names the cause: {links:?}");
    Ok(())
}

/// A new client with an old agent, and an old client with a new agent.
fn older_release(cluster: &Cluster, old: &Path) -> anyhow::Result<()> {
    let old = format!("HOLDFAST='{}'", old.display());
    cluster.run(&format!("stop client; stop agent-2; {old} start agent-2; start client"))?;
    cluster.until_links([None, Some("peer"), None])?;
    cluster.run(&format!("stop client; {old} start client; cmp /mnt/v/file expected; round_trip")).map(drop)
}

/// The processes of `cluster.sh`.
struct Cluster(Guest);

impl Cluster {
    fn start(&self) -> anyhow::Result<()> {
        self.0.run(&format!(
            "cat > /run/cluster.sh <<'END'\nHOLDFAST='{}' FSX='{}'\n{}END\necho '{}' > /run/fsx.toml",
            std::path::absolute(tree::holdfast())?.display(),
            setup::program("fsx").display(),
            include_str!("cluster.sh"),
            fsx::CONFIG
        ))?;
        self.run("create; start metadata; start agent-1; start agent-2; start client").map(drop)
    }

    fn spawn(&self, script: &str) -> anyhow::Result<Job> {
        self.0.spawn(&format!("set -o pipefail; . /run/cluster.sh; {script}"))
    }

    fn run(&self, script: &str) -> anyhow::Result<String> {
        self.spawn(script)?.finish()
    }

    fn network(&self, process: &str) -> anyhow::Result<NetworkReport> {
        let report: Report = serde_json::from_str(&self.run(&format!("status {process} --json"))?)?;
        report.network.context("the status has no links")
    }

    /// Writes and verifies a file until the client's link to each of [`PEERS`] uses RDMA, or TCP for the given reason.
    fn until_links(&self, reasons: [Option<&str>; 3]) -> anyhow::Result<NetworkReport> {
        let mut last = NetworkReport::default();
        let waited = wait::until(PATIENCE, &format!("had links with the reasons {reasons:?}"), || {
            self.run("round_trip")?;
            last = self.network("client")?;
            Ok(PEERS.into_iter().zip(reasons).all(|(peer, reason)| {
                let transport = if reason.is_some() { LinkTransport::Tcp } else { LinkTransport::Rdma };
                let mut links = last.links.iter().filter(|link| link.peer() == peer);
                links.any(|link| link.transport == transport && link.reason.as_deref() == reason)
            }))
        });
        waited.with_context(|| format!("the client reports {last:#?}"))?;
        self.run("round_trip")?;
        self.network("client")
    }
}
