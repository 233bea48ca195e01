//! Network namespaces: one for each process, joined by a bridge in one that has no way out; partitions between them.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;

use tooling::shell;

/// The networks of a cluster.
#[derive(Clone, Debug)]
pub struct Net {
    /// What the names of all begin with, at most 8 letters.
    prefix: String,
}

fn ip(args: &[&str]) -> anyhow::Result<()> {
    shell::read(Command::new("ip").args(args)).map(|_| ())
}

impl Net {
    /// Those of the cluster in a folder.
    pub fn of(dir: &Path) -> Net {
        let sum = dir
            .as_os_str()
            .as_encoded_bytes()
            .iter()
            .fold(0xcbf2_9ce4_u32, |sum, byte| (sum ^ u32::from(*byte)).wrapping_mul(0x0100_0193));
        Net { prefix: format!("hf{:05x}", sum >> 12) }
    }

    /// Makes the one that joins all others.
    pub fn create(&self) -> anyhow::Result<()> {
        self.remove(&[]);
        let bridge = self.prefix.as_str();
        ip(&["netns", "add", bridge])?;
        ip(&["-n", bridge, "link", "add", "name", "br0", "type", "bridge"])?;
        ip(&["-n", bridge, "link", "set", "br0", "up"])
    }

    fn name(&self, host: &str) -> String {
        format!("{}-{host}", self.prefix)
    }

    /// Of `agent-2`: `hf12345a2`.
    fn port(&self, host: &str) -> String {
        let (role, number) = host.split_once('-').unwrap_or((host, ""));
        format!("{}{}{number}", self.prefix, &role[..1])
    }

    /// Adds the network of a process, with its address.
    pub fn add(&self, host: &str, address: Ipv4Addr) -> anyhow::Result<()> {
        let (bridge, name, port) = (self.prefix.as_str(), self.name(host), self.port(host));
        // A failed run in the same directory leaves its names behind.
        self.remove_one(host);
        ip(&["netns", "add", &name])?;
        ip(&["-n", &name, "link", "set", "lo", "up"])?;
        ip(&[
            "-n", bridge, "link", "add", "name", &port, "type", "veth", "peer", "name", "eth0", "netns",
            &name,
        ])?;
        ip(&["-n", bridge, "link", "set", &port, "master", "br0", "up"])?;
        ip(&["-n", &name, "addr", "add", &format!("{address}/16"), "dev", "eth0"])?;
        ip(&["-n", &name, "link", "set", "eth0", "up"])
    }

    /// Where the network of a process is found.
    pub fn path(&self, host: &str) -> PathBuf {
        PathBuf::from("/run/netns").join(self.name(host))
    }

    /// Where the network of the bridges is found.
    pub fn hub(&self) -> PathBuf {
        PathBuf::from("/run/netns").join(&self.prefix)
    }

    /// Creates another bridge, and moves these processes to it. [`Net::heal`] would move one back.
    pub fn add_bridge(&self, bridge: &str, hosts: &[String]) -> anyhow::Result<()> {
        ip(&["-n", &self.prefix, "link", "add", "name", bridge, "up", "type", "bridge"])?;
        hosts.iter().try_for_each(|host| self.attach(&self.port(host), bridge))
    }

    /// Connects a device to a bridge.
    pub fn attach(&self, device: &str, bridge: &str) -> anyhow::Result<()> {
        ip(&["-n", &self.prefix, "link", "set", device, "master", bridge, "up"])
    }

    /// Takes the network of a process away.
    pub fn remove_one(&self, host: &str) {
        // It may be gone already.
        let _ = ip(&["netns", "del", &self.name(host)]);
    }

    /// A command that runs in the network of a process, and nowhere else than others do.
    pub fn command(&self, host: &str, program: &Path) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.path(host).display())).arg("--").arg(program);
        command
    }

    /// Partitions a process: all its packets are dropped, without an error.
    pub fn cut(&self, host: &str) -> anyhow::Result<()> {
        self.set(host, "nomaster")
    }

    /// Ends the partition.
    pub fn heal(&self, host: &str) -> anyhow::Result<()> {
        self.set(host, "master")
    }

    /// Ends all connections of a process; what is on its way in them is lost. Answers how many there were.
    pub fn break_connections(&self, host: &str) -> anyhow::Result<usize> {
        let name = self.name(host);
        let args = [
            "netns",
            "exec",
            &name,
            "ss",
            "--kill",
            "--tcp",
            "--numeric",
            "--no-header",
            "state",
            "established",
        ];
        let told = shell::read(Command::new("ip").args(args))?;
        Ok(told.lines().filter(|line| !line.trim().is_empty()).count())
    }

    fn set(&self, host: &str, master: &str) -> anyhow::Result<()> {
        let port = self.port(host);
        let to: &[&str] = if master == "master" { &["master", "br0"] } else { &["nomaster"] };
        ip(&[&["-n", &self.prefix, "link", "set", &port], to].concat())
    }

    /// Takes all away; what is not there is passed over.
    pub fn remove(&self, hosts: &[String]) {
        for host in hosts {
            self.remove_one(host);
        }
        let _ = ip(&["netns", "del", &self.prefix]);
    }
}
