//! A network namespace that contains only the test's servers and a link to the guest.

use std::fs::File;
use std::os::fd::AsFd;

use anyhow::Context;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::harness::machines::Namespaces;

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
        let previous =
            File::open("/proc/thread-self/ns/net").context("open the current network namespace")?;
        let namespace = Namespaces::create(&["--net"], "echo started; read -r _", &[])?;
        namespace.ip(&format!("link set lo up\ntuntap add {TAP} mode tap\nlink set {TAP} up"))?;
        for address in std::iter::once(HOST).chain(OTHER_HOSTS) {
            namespace.ip(&format!("address add {address}/24 dev {TAP}"))?;
        }
        let namespace = File::open(namespace.file("ns/net"))?;
        switch_to(&namespace)?;
        Ok(Network { previous, namespace })
    }

    /// Runs `work` in the namespace that the thread came from, for example to install packages.
    pub fn outside<T: Send>(&self, work: impl FnOnce() -> anyhow::Result<T> + Send) -> anyhow::Result<T> {
        run_in(&self.previous, work)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        if let Err(error) = switch_to(&self.previous) {
            println!("{error:#}");
        }
    }
}

/// Runs `work` on a thread in a network namespace.
pub(super) fn run_in<T: Send>(
    namespace: &File,
    work: impl FnOnce() -> anyhow::Result<T> + Send,
) -> anyhow::Result<T> {
    let joined =
        std::thread::scope(|scope| scope.spawn(|| switch_to(namespace).and_then(|()| work())).join());
    joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn switch_to(namespace: &File) -> anyhow::Result<()> {
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
        .context("enter a network namespace")
}
