//! Outages in a lab: power cuts and network partitions of a node, and servers that do not answer.

use std::time::Duration;

use anyhow::Context;

use super::lab::Lab;
use super::lab::loop_devices::LoopDevices;
use crate::harness::wait;

/// The kernel ends many processes, and closes what they had open.
const OFF_MAX: Duration = Duration::from_secs(30);

/// A process stops only when its system calls return.
const STOPPED_MAX: Duration = Duration::from_secs(30);

/// Prints the PIDs of all metadata servers. The lab's PID namespace contains no other cluster.
const METADATA_SERVERS: &str = "pgrep -f '^(/bin/)?holdfast metadata serve'";

impl Lab {
    /// Cuts the power of a node: all that runs on it ends at once, and its disk stays.
    pub fn power_off(&self, node: &str) -> anyhow::Result<()> {
        let devices = LoopDevices::of_node(&self.dir().join(node));
        self.run(&format!("kill -9 $(cat /srv/{node}/pid)"))?;
        let is_off = format!("[ ! -d /proc/$(cat /srv/{node}/pid) ] && echo off; true");
        wait::until(OFF_MAX, &format!("was {node} off"), || Ok(self.run(&is_off)? == "off\n"))?;
        devices.detach()
    }

    /// Turns a node on again. It takes a while until Kubernetes knows it.
    pub fn power_on(&self, node: &str) -> anyhow::Result<()> {
        let number = node.trim_start_matches("node");
        let log = format!("/srv/log/{node}.log");
        self.run(&format!("setsid /srv/boot.sh {number} >> {log} 2>&1 < /dev/null &")).map(drop)
    }

    /// Partitions a node from all others and from the API server. Its processes go on.
    pub fn cut_off(&self, node: &str) -> anyhow::Result<()> {
        self.run(&format!("ip link set {node} down")).map(drop)
    }

    /// Heals the partition.
    pub fn rejoin(&self, node: &str) -> anyhow::Result<()> {
        self.run(&format!("ip link set {node} up")).map(drop)
    }

    /// Partitions a node from the API server alone.
    pub fn cut_from_api(&self, node: &str) -> anyhow::Result<()> {
        self.blackhole_api(node, "add")
    }

    /// Heals that partition.
    pub fn back_to_api(&self, node: &str) -> anyhow::Result<()> {
        self.blackhole_api(node, "del")
    }

    /// Adds or deletes blackhole routes for the API server's own address and that of its Service.
    fn blackhole_api(&self, node: &str, verb: &str) -> anyhow::Result<()> {
        let route = format!("ip -netns {node} route {verb} blackhole");
        self.run(&format!(". /srv/network.sh; {route} $api; {route} $api_service")).map(drop)
    }

    /// Stops the API server from answering, until it is thawed.
    pub fn freeze_api(&self) -> anyhow::Result<()> {
        self.run("kill -STOP $(cat /srv/kube-apiserver.pid)").map(drop)
    }

    /// Lets it go on.
    pub fn thaw_api(&self) -> anyhow::Result<()> {
        self.run("kill -CONT $(cat /srv/kube-apiserver.pid)").map(drop)
    }

    /// Stops the metadata server of a pod. As PID 1 of its container, it would ignore a signal from inside.
    pub fn freeze_metadata(&self, pod: &str) -> anyhow::Result<()> {
        let is_in_pod = format!("grep -qzx HOSTNAME={pod} /proc/$pid/environ");
        let found =
            self.run(&format!("for pid in $({METADATA_SERVERS}); do ! {is_in_pod} || echo $pid; done"))?;
        let pid: u32 =
            found.trim().parse().with_context(|| format!("find the server of {pod}: {found:?}"))?;
        self.run(&format!("kill -STOP {pid}"))?;
        wait::until(STOPPED_MAX, &format!("was the server of {pod} stopped"), || {
            Ok(self.run(&format!("ps -o state= -p {pid}"))? == "T\n")
        })
    }

    /// Resumes all metadata servers.
    pub fn thaw_metadata(&self) -> anyhow::Result<()> {
        self.run(&format!("kill -CONT $({METADATA_SERVERS})")).map(drop)
    }
}
