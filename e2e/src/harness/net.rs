//! Network namespaces, and the switch that joins them. A [`Wan`] delays the links between namespaces, and a [`Proxy`] delays
//! the connections to one port.

mod proxy;
mod wan;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use parking_lot::Mutex;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tooling::shell;

pub use proxy::{Link, Proxy};
pub use wan::{Wan, open_tun};

/// A network namespace, by the path of its file.
pub struct Netns(pub PathBuf);

impl Netns {
    /// A command that runs in it, and sees the caller's files and mounts.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.0.display())).arg("--").arg(program);
        command
    }

    /// Runs ip(8) commands, one per line.
    pub fn ip(&self, commands: &str) -> anyhow::Result<()> {
        commands.lines().try_for_each(|line| shell::read(self.command("ip").args(line.split(' '))).map(drop))
    }

    /// Runs `work` on a thread in it.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> anyhow::Result<T> + Send) -> anyhow::Result<T> {
        run_in(&File::open(&self.0).with_context(|| format!("open {}", self.0.display()))?, work)
    }
}

/// Runs `work` on a thread in an open network namespace. The sockets and threads that it creates stay there.
pub fn run_in<T: Send>(
    namespace: &File,
    work: impl FnOnce() -> anyhow::Result<T> + Send,
) -> anyhow::Result<T> {
    let joined = std::thread::scope(|scope| scope.spawn(|| enter(namespace).and_then(|()| work())).join());
    joined.unwrap_or_else(|_| anyhow::bail!("the thread panicked"))
}

/// Moves the calling thread to an open network namespace.
pub fn enter(namespace: &File) -> anyhow::Result<()> {
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
        .context("enter a network namespace")
}

/// Bridges in a namespace that has no way out. Each host has a port of its name.
pub struct Switch {
    pub hub: Netns,
    /// The bridges of the hosts that a [`Wan`] has moved away from `br0`.
    bridges: Mutex<BTreeMap<String, &'static str>>,
}

impl Switch {
    pub fn at(hub: Netns) -> Switch {
        Switch { hub, bridges: Mutex::default() }
    }

    pub fn add_bridge(&self, name: &str) -> anyhow::Result<()> {
        self.hub.ip(&format!("link add name {name} up type bridge"))
    }

    /// Connects a host's new device `eth0`, with an address such as `10.0.0.1/24`.
    pub fn plug(&self, host: &str, network: &Netns, address: &str) -> anyhow::Result<()> {
        self.hub
            .ip(&format!("link add name {host} type veth peer name eth0 netns {}", network.0.display()))?;
        self.set_connected(host, true)?;
        network.ip(&format!("link set lo up\naddr add {address} dev eth0\nlink set eth0 up"))
    }

    /// Connects a host to the bridge of its zone, or drops all its packets without an error.
    pub fn set_connected(&self, host: &str, is_connected: bool) -> anyhow::Result<()> {
        let bridge = self.bridges.lock().get(host).copied().unwrap_or("br0");
        let setting = if is_connected { &format!("master {bridge} up") } else { "nomaster" };
        self.hub.ip(&format!("link set dev {host} {setting}"))
    }
}

/// The bytes that `eth0` has sent, with all headers, in the network of the process with this directory in `/proc`.
pub fn sent_bytes(process: &Path) -> anyhow::Result<u64> {
    let devices = fs::read_to_string(process.join("net/dev"))?;
    // The first eight columns count what was received.
    let bytes = devices.split_once("eth0:").and_then(|(_, counters)| counters.split_whitespace().nth(8));
    Ok(bytes.context("find the counters of eth0")?.parse()?)
}

/// Different loopback addresses that nothing listens on yet.
pub fn free_addresses<const N: usize>() -> anyhow::Result<[SocketAddr; N]> {
    let (mut addresses, mut held) = ([SocketAddr::from((Ipv4Addr::LOCALHOST, 0)); N], Vec::new());
    for address in &mut addresses {
        let listener = TcpListener::bind(*address).context("find a free port")?;
        *address = listener.local_addr()?;
        held.push(listener);
    }
    Ok(addresses)
}
