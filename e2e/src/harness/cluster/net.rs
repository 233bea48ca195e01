//! The network namespaces of a lab: one for each process, and one for the switch. They have names, so they outlast a command.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

use tooling::shell;

use crate::harness::net::{Netns, Switch};

/// The networks of a cluster.
pub struct Net {
    /// The name of the switch's namespace, with which all others begin.
    prefix: String,
    pub switch: Switch,
}

fn netns(verb: &str, name: &str) -> anyhow::Result<()> {
    shell::read(Command::new("ip").args(["netns", verb, name])).map(drop)
}

fn named(name: &str) -> Netns {
    Netns(Path::new("/run/netns").join(name))
}

impl Net {
    /// Those of the cluster in a folder.
    pub fn of(dir: &Path) -> Net {
        let sum = dir
            .as_os_str()
            .as_encoded_bytes()
            .iter()
            .fold(0xcbf2_9ce4_u32, |sum, byte| (sum ^ u32::from(*byte)).wrapping_mul(0x0100_0193));
        let prefix = format!("hf{:05x}", sum >> 12);
        Net { switch: Switch::at(named(&prefix)), prefix }
    }

    /// Makes the one that joins all others.
    pub fn create(&self) -> anyhow::Result<()> {
        self.remove(&[]);
        netns("add", &self.prefix)?;
        self.switch.add_bridge("br0")
    }

    fn name(&self, host: &str) -> String {
        format!("{}-{host}", self.prefix)
    }

    /// Adds the network of a process, with its address.
    pub fn add(&self, host: &str, address: Ipv4Addr) -> anyhow::Result<()> {
        // A failed run in the same directory leaves its names behind.
        self.remove_one(host);
        // The kernel destroys a namespace in the background, so the port of an earlier one may still exist.
        let _ = self.switch.hub.ip(&format!("link del dev {host}"));
        netns("add", &self.name(host))?;
        self.switch.plug(host, &self.host(host), &format!("{address}/16"))
    }

    /// The network of a process.
    pub fn host(&self, host: &str) -> Netns {
        named(&self.name(host))
    }

    /// Takes the network of a process away.
    pub fn remove_one(&self, host: &str) {
        // It may be gone already.
        let _ = netns("del", &self.name(host));
    }

    /// Takes all away; what is not there is passed over.
    pub fn remove(&self, hosts: &[String]) {
        for host in hosts {
            self.remove_one(host);
        }
        let _ = netns("del", &self.prefix);
    }
}
