//! A real metadata replica, and what it uses.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fmt, fs};

use anyhow::Context;
use status::Report;

use crate::harness::machines::{Job, Machine};

pub const ADDRESSES: [&str; 3] = ["127.0.0.1:7400", "127.0.0.1:7401", "127.0.0.1:7402"];

/// The length of a measurement.
const WINDOW: Duration = Duration::from_secs(15);

/// What the leader uses.
#[derive(Clone, Copy)]
pub struct Cost {
    pub cores: f64,
    /// In both directions, with TCP/IP headers.
    pub bytes_per_second: f64,
    /// The most at any time.
    pub sockets: usize,
}

pub fn status(machine: &Machine, number: usize) -> anyhow::Result<Report> {
    let text = machine.run(&format!("holdfast status --json --data /var/lib/metadata-{number} || true"))?;
    serde_json::from_str(&text).context("read the status")
}

pub struct Replica {
    pub job: Job,
    /// Its directory in /proc.
    proc: PathBuf,
}

impl Replica {
    /// Starts it with the usual soft limit of open files, which is too low for 500 nodes. Replica 0 starts alone, and the others join it.
    pub fn start(machine: &Machine, number: usize) -> anyhow::Result<Replica> {
        let address = ADDRESSES[number];
        let others = if number == 0 { String::new() } else { format!("--replicas {}", ADDRESSES.join(",")) };
        let mut job = machine.spawn(&format!(
            "echo $$ > /run/replica.pid; ulimit -Sn 1024
             exec holdfast metadata serve --data /var/lib/metadata-{number} --certs /etc/metadata-{number} \
             --listen {address} {others}"
        ))?;
        job.wait_ready()?;
        let pid = fs::read_to_string(machine.path("/run/replica.pid"))?;
        Ok(Replica { job, proc: machine.path(&format!("/proc/{}", pid.trim())) })
    }

    /// Measures for one [`WINDOW`], and calls `each_second` meanwhile.
    pub fn cost(&self, each_second: impl Fn()) -> anyhow::Result<Cost> {
        let (began, cpu, bytes, mut sockets) = (Instant::now(), self.cpu_time()?, self.traffic()?, 0);
        while began.elapsed() < WINDOW {
            each_second();
            std::thread::sleep(Duration::from_secs(1));
            sockets = sockets.max(self.sockets()?);
        }
        let seconds = began.elapsed().as_secs_f64();
        let cores = (self.cpu_time()? - cpu).as_secs_f64() / seconds;
        Ok(Cost { cores, bytes_per_second: (self.traffic()? - bytes) as f64 / seconds, sockets })
    }

    /// User and system time of all its threads.
    pub fn cpu_time(&self) -> anyhow::Result<Duration> {
        let stat = fs::read_to_string(self.proc.join("stat")).context("read the leader's CPU time")?;
        let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
        let ticks = fields.skip(11).take(2).map(str::parse::<u64>).sum::<Result<u64, _>>()?;
        // Linux reports hundredths of a second, whatever its own tick.
        Ok(Duration::from_millis(10 * ticks))
    }

    /// Bytes that have crossed the loopback device.
    pub fn traffic(&self) -> anyhow::Result<u64> {
        let devices = fs::read_to_string(self.proc.join("net/dev"))?;
        let counters = devices.lines().find_map(|line| line.trim().strip_prefix("lo:"));
        Ok(counters.and_then(|line| line.split_whitespace().next()).context("no loopback device")?.parse()?)
    }

    pub fn sockets(&self) -> anyhow::Result<usize> {
        sockets(&self.proc)
    }
}

/// The open sockets of the process with this directory in /proc.
pub fn sockets(proc: &Path) -> anyhow::Result<usize> {
    let files = fs::read_dir(proc.join("fd"))?.filter_map(|file| fs::read_link(file.ok()?.path()).ok());
    Ok(files.filter(|file| file.to_string_lossy().starts_with("socket:")).count())
}

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (percent, kilobytes) = (self.cores * 100.0, self.bytes_per_second / 1e3);
        write!(f, "{percent:.1}% of a core, {kilobytes:.0} kB/s, {} sockets", self.sockets)
    }
}
