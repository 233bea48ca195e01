//! Two sites, each a small cluster on one simulated machine, and a link between them that can be cut, limited and delayed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow};
use parking_lot::{Mutex, MutexGuard};
use status::replication::{ReplicationReport, SiteReport};

use crate::harness::launch::Launcher;
use crate::harness::machines::{DEADLINE, Job, Machine, Machines, TEST_DIR};
use crate::harness::net::{self, Wan};
use crate::harness::{http, wait};

/// The file with each site's own master key.
pub const KEY_FILE: &str = "/etc/holdfast/keys";

const DATA: &str = "/var/lib/holdfast";
const METRICS: &str = "127.0.0.1:7490";
const CLOCK: &str = "/run/clock";
const JOIN: &str = "--join /etc/holdfast/token";

/// The pause between two commands that poll a state.
const POLL: Duration = Duration::from_millis(200);

/// How the sites differ from the default.
#[derive(Clone, Copy, Default)]
pub struct Options {
    /// How many seconds the clocks of `west` are ahead.
    pub west_clock: i64,
    /// The value of `HOLDFAST_TEST_TUNING`.
    pub tuning: &'static str,
    /// The congestion control of TCP, instead of the host's.
    pub congestion_control: Option<&'static str>,
}

/// A server of a site.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Process {
    /// The only metadata replica, and so the leader.
    Metadata,
    /// The only agent.
    Agent,
    /// The replicator.
    Replicator,
}

impl Process {
    fn name(self) -> &'static str {
        match self {
            Process::Metadata => "metadata",
            Process::Agent => "agent",
            Process::Replicator => "replicator",
        }
    }
}

/// The sites `east` and `west`. Dropping them kills all their processes.
pub struct Sites {
    /// `east` is the first machine, and `west` the second.
    pub machines: Machines,
    options: Options,
    jobs: [Mutex<BTreeMap<String, Job>>; 2],
    wan: Mutex<Option<Wan>>,
}

impl Sites {
    /// Starts two clusters whose replicators are connected.
    pub fn start(dir: &Path, binary: &Path, options: Options) -> anyhow::Result<Sites> {
        let sites = Sites::start_apart(dir, binary, options)?;
        sites.on_both(|site| {
            site.start(Process::Replicator)?;
            site.holdfast(&format!("site export > {TEST_DIR}/{}.json", site.name)).map(drop)
        })?;
        sites.on_both(|site| {
            site.holdfast(&format!("site add {0} {TEST_DIR}/{0}.json", site.other().name))?;
            poll("connected", || Ok(site.link()?.link.connected.then_some(())))
        })?;
        Ok(sites)
    }

    /// Starts two clusters without replicators.
    pub fn start_apart(dir: &Path, binary: &Path, options: Options) -> anyhow::Result<Sites> {
        let sites = Sites::resume(dir, binary, options)?;
        sites.on_both(Site::create)?;
        Ok(sites)
    }

    /// Starts the two machines with the files that `dir` has, and no process on them.
    pub fn resume(dir: &Path, binary: &Path, options: Options) -> anyhow::Result<Sites> {
        let machines = Machines::start(dir, 2, binary)?;
        std::fs::write(machines.all[1].path(CLOCK), format!("{:+}s\n", options.west_clock))?;
        if let Some(name) = options.congestion_control {
            for machine in &machines.all {
                machine.run(&format!("echo {name} > /proc/sys/net/ipv4/tcp_congestion_control"))?;
            }
        }
        Ok(Sites { machines, options, jobs: Default::default(), wan: Mutex::default() })
    }

    /// The site on `node-1`.
    pub fn east(&self) -> Site<'_> {
        self.site(0)
    }

    /// The site on `node-2`.
    pub fn west(&self) -> Site<'_> {
        self.site(1)
    }

    fn site(&self, index: usize) -> Site<'_> {
        Site { name: ["east", "west"][index], machine: &self.machines.all[index], sites: self, index }
    }

    /// Does something at both sites at once.
    pub fn on_both<'a>(&'a self, work: impl Fn(Site<'a>) -> anyhow::Result<()> + Sync) -> anyhow::Result<()> {
        std::thread::scope(|scope| {
            let west = scope.spawn(|| work(self.west()));
            work(self.east()).and(west.join().map_err(|_| anyhow!("the thread panicked"))?)
        })
    }

    /// Drops all packets between the sites.
    pub fn cut(&self) -> anyhow::Result<()> {
        self.machines.set_connected(0, false)
    }

    /// Ends the partition.
    pub fn heal(&self) -> anyhow::Result<()> {
        self.machines.set_connected(0, true)
    }

    /// Limits each direction of the link, and delays its packets. Call it once.
    pub fn shape(&self, mbit_per_second: u32, round_trip: Duration) -> anyhow::Result<()> {
        let zones = [0, 1].map(|index| std::slice::from_ref(&self.machines.all[index].name));
        *self.wan.lock() = Some(Wan::start(&self.machines.switch, zones, [round_trip; 2])?);
        // Without segmentation offload, the device counts the headers of every packet. The flush applies that to open connections.
        let script = format!(
            "ip link set eth0 gso_max_segs 1; ip route flush cache
             tc qdisc add dev eth0 root tbf rate {mbit_per_second}mbit burst 256kb latency 100ms"
        );
        self.on_both(|site| site.machine.run(&script).map(drop))
    }
}

/// One of the two sites.
#[derive(Clone, Copy)]
pub struct Site<'a> {
    /// The name by which the other site knows it.
    pub name: &'static str,
    /// Its machine.
    pub machine: &'a Machine,
    sites: &'a Sites,
    index: usize,
}

impl<'a> Site<'a> {
    /// The other site.
    pub fn other(self) -> Site<'a> {
        self.sites.site(1 - self.index)
    }

    /// Creates a cluster on the machine, without a replicator.
    pub fn create(self) -> anyhow::Result<()> {
        self.machine.run(&format!(
            "mkdir -p {DATA} /etc/holdfast /var/log/holdfast
             echo 1:$(head -c 32 /dev/urandom | base64) > {KEY_FILE}"
        ))?;
        self.start(Process::Metadata)?;
        self.holdfast("token create --role agent,client,replicator > /etc/holdfast/token")?;
        self.start(Process::Agent)?;
        poll("joined", || Ok(self.holdfast("node list")?.contains(&self.machine.name).then_some(())))
    }

    /// Runs an administrative command and returns its output.
    pub fn holdfast(self, args: &str) -> anyhow::Result<String> {
        self.spawn_holdfast(args)?.finish()
    }

    /// Starts an administrative command.
    pub fn spawn_holdfast(self, args: &str) -> anyhow::Result<Job> {
        self.machine.spawn(&format!("exec holdfast {args} --data {DATA}/metadata"))
    }

    /// Starts a server and waits until it is ready.
    pub fn start(self, process: Process) -> anyhow::Result<()> {
        let words = match process {
            Process::Metadata => {
                format!("metadata serve --init --listen {}:7400 --metrics {METRICS}", self.machine.address)
            }
            Process::Agent => format!("agent {JOIN}"),
            Process::Replicator => format!("replicator {JOIN} --key-file {KEY_FILE}"),
        };
        self.serve(process.name(), &words)
    }

    /// Kills a server with SIGKILL.
    pub fn kill(self, process: Process) -> anyhow::Result<()> {
        self.machine.kill(self.take(process.name())?)
    }

    /// Stops a server cleanly.
    pub fn stop(self, process: Process) -> anyhow::Result<()> {
        self.machine.stop(self.take(process.name())?)
    }

    /// Installs another binary, restarts the servers with it one at a time, and lets it take over the mounts.
    pub fn upgrade(self, binary: &Path) -> anyhow::Result<()> {
        self.machine
            .run(&format!("mount -n --bind '{}' /run/bin/holdfast", binary.canonicalize()?.display()))?;
        for process in [Process::Metadata, Process::Agent, Process::Replicator] {
            self.stop(process)?;
            self.start(process)?;
        }
        let mounts: Vec<String> =
            self.jobs().keys().filter(|name| name.starts_with("mount-")).cloned().collect();
        let take_over =
            |name| self.machine.run(&format!("holdfast client upgrade --data {DATA}/{name}")).map(drop);
        mounts.into_iter().try_for_each(take_over)
    }

    /// Mounts a volume at `/mnt/VOLUME` with further flags of `up`. Returns the path under which the test sees it.
    pub fn mount(self, volume: &str, flags: &str) -> anyhow::Result<PathBuf> {
        let (name, dir) = (format!("mount-{volume}"), format!("/mnt/{volume}"));
        self.machine.run(&format!("mkdir -p {dir}"))?;
        self.serve(
            &name,
            &format!("up {JOIN} --node {name} --mount {volume}={dir} --key-file {KEY_FILE} {flags}"),
        )?;
        Ok(self.machine.path(&dir))
    }

    /// Unmounts a volume cleanly.
    pub fn unmount(self, volume: &str) -> anyhow::Result<()> {
        self.machine.stop(self.take(&format!("mount-{volume}"))?)
    }

    /// Kills all processes of the machine at once. Their data directories stay.
    pub fn crash(self) -> anyhow::Result<()> {
        self.machine.crash()?;
        std::mem::take(&mut *self.jobs()).into_values().try_for_each(|mut job| job.wait().map(drop))
    }

    /// Crashes the machine and erases its cluster.
    pub fn destroy(self) -> anyhow::Result<()> {
        self.crash()?;
        self.machine.run(&format!("rm -r {DATA}")).map(drop)
    }

    /// The state of a replication.
    pub fn replication(self, name: &str) -> anyhow::Result<ReplicationReport> {
        self.only(&format!("replication status {name} --json"))
    }

    /// Waits until the state of a replication meets a condition.
    pub fn until(
        self,
        name: &str,
        what: &str,
        is: impl Fn(&ReplicationReport) -> bool,
    ) -> anyhow::Result<ReplicationReport> {
        let found = poll(what, || Ok(Some(self.replication(name)?).filter(&is)));
        found.with_context(|| format!("{} reports {:?}", self.name, self.replication(name)))
    }

    /// How this site sees the other one.
    pub fn link(self) -> anyhow::Result<SiteReport> {
        self.only("site list --json")
    }

    /// The bytes that this site has put on the link, with all headers.
    pub fn sent_bytes(self) -> anyhow::Result<u64> {
        net::sent_bytes(&self.machine.path("/proc/1"))
    }

    /// The metrics of the metadata server.
    pub fn metrics(self) -> anyhow::Result<String> {
        self.machine.in_network(|| http::scrape(METRICS.parse()?))
    }

    /// Checks that all files have their data, then stops the metadata server, checks its rows and starts it again.
    pub fn fsck(self) -> anyhow::Result<()> {
        self.holdfast("fsck")?;
        self.machine.stop(self.take(Process::Metadata.name())?)?;
        self.holdfast("fsck")?;
        self.start(Process::Metadata)
    }

    fn only<T: serde::de::DeserializeOwned>(self, args: &str) -> anyhow::Result<T> {
        let [one] = serde_json::from_str::<[T; 1]>(&self.holdfast(args)?)
            .with_context(|| format!("parse `{args}`"))?;
        Ok(one)
    }

    fn serve(self, name: &str, words: &str) -> anyhow::Result<()> {
        let Options { west_clock, tuning, .. } = self.sites.options;
        let mut launcher = Launcher::new("holdfast").tuned(tuning);
        if self.index == 1 && west_clock != 0 {
            launcher = launcher.with_clock(Path::new(CLOCK))?;
        }
        let mut job = self.machine.spawn(&launcher.script(&format!("{words} --data {DATA}/{name}")))?;
        job.wait_ready()?;
        self.jobs().insert(name.to_owned(), job);
        Ok(())
    }

    fn take(self, name: &str) -> anyhow::Result<Job> {
        self.jobs().remove(name).with_context(|| format!("{name} is not running at {}", self.name))
    }

    fn jobs(self) -> MutexGuard<'a, BTreeMap<String, Job>> {
        self.sites.jobs[self.index].lock()
    }
}

/// Waits for a value that takes a command to read.
pub fn poll<T>(what: &str, look: impl FnMut() -> anyhow::Result<Option<T>>) -> anyhow::Result<T> {
    wait::every(POLL).until_some(DEADLINE, what, look)
}
