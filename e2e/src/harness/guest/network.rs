//! A network namespace that contains only the test's servers and a link to the guest.

use std::fs::File;

use anyhow::Context;

use crate::harness::machines::Namespaces;
use crate::harness::net::{enter, run_in};

/// The network between the test and the guest.
pub const SUBNET: &str = "192.0.2.0/24";
/// The address at which the guest reaches the test's servers.
pub const HOST: &str = "192.0.2.1";
/// More such addresses, for servers that should look like other machines.
pub const OTHER_HOSTS: [&str; 2] = ["192.0.2.2", "192.0.2.3"];
/// The guest's address.
pub const GUEST: &str = "192.0.2.100";

/// The interface that has these addresses.
pub const TAP: &str = "guest";

/// Keeps the current thread in a new network namespace, in which all ports are free.
///
/// Threads and processes that it starts meanwhile are in that namespace too.
pub struct Network {
    previous: File,
    pub(super) namespace: File,
}

impl Network {
    /// Creates the namespace and enters it.
    pub fn enter() -> anyhow::Result<Network> {
        crate::harness::net::open_tun()?;
        let previous =
            File::open("/proc/thread-self/ns/net").context("open the current network namespace")?;
        let namespace = Namespaces::create(&["--net"], "echo started; read -r _", &[])?;
        namespace.net().ip(&format!("link set lo up\ntuntap add {TAP} mode tap\nlink set {TAP} up"))?;
        for address in std::iter::once(HOST).chain(OTHER_HOSTS) {
            namespace.net().ip(&format!("address add {address}/24 dev {TAP}"))?;
        }
        let namespace = File::open(namespace.file("ns/net"))?;
        enter(&namespace)?;
        Ok(Network { previous, namespace })
    }

    /// Runs `work` in the namespace that the thread came from, for example to install packages.
    pub fn outside<T: Send>(&self, work: impl FnOnce() -> anyhow::Result<T> + Send) -> anyhow::Result<T> {
        run_in(&self.previous, work)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        if let Err(error) = enter(&self.previous) {
            println!("{error:#}");
        }
    }
}
