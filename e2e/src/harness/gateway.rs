//! A small cluster on the loopback interface with a shared mount of each volume, and gateways to it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::launch::Launcher;
use super::loopback::{Daemon, Loopback};
use super::served::{Served, Up};
use super::wait;

/// One metadata replica, one agent and one client. Dropping it kills them.
pub struct GatewaySite {
    _mounts: Served,
    pub servers: Loopback,
}

/// A running gateway.
pub type Gateway = Daemon;

impl GatewaySite {
    /// Starts the cluster in an empty directory, and creates and mounts the volumes.
    pub fn start(dir: &Path, volumes: &[&str]) -> anyhow::Result<GatewaySite> {
        GatewaySite::start_after(dir, volumes, &[])
    }

    /// The same, but runs these `holdfast` commands before it mounts. Each is repeated until the cluster is ready for it.
    pub fn start_after(dir: &Path, volumes: &[&str], commands: &[&str]) -> anyhow::Result<GatewaySite> {
        let mut servers = Loopback::start(dir, Launcher::built(), "node", &[], None)?;
        servers.add_agent("agent", "node", &[])?;
        for line in commands {
            wait::until(Duration::from_secs(60), line, || Ok(servers.ask(line.split(' ')).is_ok()))?;
        }
        GatewaySite::on(servers, volumes)
    }

    /// Mounts the volumes of a running cluster, which may have more agents or a delayed link.
    pub fn on(servers: Loopback, volumes: &[&str]) -> anyhow::Result<GatewaySite> {
        let (dir, shared) = (&servers.dir, ["--shared", "--consistency=cached"].map(String::from));
        let args = [servers.client_flags("operator", "node")?, shared].concat();
        let mut up = Up { args, mount: dir.join("mounts/default"), ..Up::in_folder(dir, "") };
        for volume in volumes.iter().filter(|volume| **volume != "default") {
            up.also_mount(volume)?;
        }
        Ok(GatewaySite { _mounts: up.start()?, servers })
    }

    /// The mount point of a volume.
    pub fn mount(&self, volume: &str) -> PathBuf {
        self.servers.dir.join("mounts").join(volume)
    }

    /// Runs a `holdfast` command against the metadata leader. The arguments are separated by spaces.
    pub fn ask(&self, line: &str) -> anyhow::Result<String> {
        self.servers.ask(line.split(' '))
    }

    /// The flags with which a client of this name reaches the cluster.
    pub fn client_flags(&self, node: &str) -> anyhow::Result<[String; 2]> {
        self.servers.client_flags("client", node)
    }

    /// Starts a gateway, as [`Daemon::start`] does.
    pub fn gateway(&self, protocol: &str, name: &str, flags: &[&str]) -> anyhow::Result<Gateway> {
        let [cluster, certs] = self.client_flags(&format!("{name}.gateway"))?;
        Daemon::start(&self.servers.dir, &[&["gateway", protocol, &cluster, &certs], flags].concat())
    }
}
