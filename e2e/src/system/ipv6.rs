//! A cluster outside Kubernetes on IPv6-only, dual-stack and IPv4-only networks.

use std::net::TcpStream;

use anyhow::{Context, ensure};
use tooling::tree;

use super::{Run, Tally};
use crate::harness::machines::{Job, Machine, Machines};

/// Sets up a machine's network. Arguments: the machine, and its number from 1.
type Setup = fn(&Machine, usize) -> anyhow::Result<()>;

pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test("ipv6", "IPv6 only", || {
        let setup: Setup = |machine, number| {
            add_ipv6(machine, number)?;
            machine.run("ip -4 addr flush dev eth0").map(drop)
        };
        // The list spells the addresses differently from `--listen`.
        let replicas = "[FD00:0::1]:7400,[FD00:0::2]:7400,[FD00:0::3]:7400";
        serve(run, setup, "--listen '[fd00::N]:7400'", replicas, "[fd00::N]", &["::1"])
    });
    tally.test("ipv6", "names with two families", || {
        // The resolver returns the IPv6 address first, but the replicas listen only on IPv4.
        let setup: Setup = |machine, number| {
            add_ipv6(machine, number)?;
            let hosts = "for n in 1 2 3; do echo fd00::$n node-$n; echo 10.0.0.$n node-$n; done > /etc/hosts";
            machine.run(&format!("{hosts}; echo multi on > /etc/host.conf")).map(drop)
        };
        let (replica, replicas) =
            ("--listen 0.0.0.0:7400 --advertise node-N:7400", "node-1:7400,node-2:7400,node-3:7400");
        serve(run, setup, replica, replicas, "10.0.0.N", &["::1", "127.0.0.1"])
    });
    tally.test("ipv6", "IPv6 disabled", || {
        let setup: Setup =
            |machine, _| machine.run("echo 1 > /proc/sys/net/ipv6/conf/all/disable_ipv6").map(drop);
        let (replica, replicas) =
            ("--listen '[::]:7400' --advertise 10.0.0.N:7400", "10.0.0.1:7400,10.0.0.2:7400,10.0.0.3:7400");
        serve(run, setup, replica, replicas, "10.0.0.N", &["127.0.0.1"])
    });
    Ok(())
}

fn add_ipv6(machine: &Machine, number: usize) -> anyhow::Result<()> {
    let add = format!("ip addr add fd00::{number}/64 dev eth0 nodad");
    machine.run(&format!("{add}; echo 1 > /proc/sys/net/ipv6/bindv6only")).map(drop)
}

/// Starts three replicas with the flags `replica`, and three agents that advertise `host`; `N` stands for the machine's
/// number. Then one machine writes a file and another reads it, and the agents' metrics must be open on `loopbacks`.
fn serve(
    run: &Run,
    setup: Setup,
    replica: &str,
    replicas: &str,
    host: &str,
    loopbacks: &[&str],
) -> anyhow::Result<()> {
    let machines = Machines::start(&run.scratch("ipv6")?, 3, &tree::holdfast())?;
    machines.issue_certificates("/etc", "")?;
    let flags = |role: &str| format!("--data /var/lib/{role} --certs /etc/{role}");
    let mut servers = Vec::new();
    for (machine, number) in machines.all.iter().zip(1..) {
        setup(machine, number)?;
        let [replica, host] = [replica, host].map(|text| text.replace('N', &number.to_string()));
        let metadata = format!("metadata serve {} {replica} --replicas '{replicas}'", flags("metadata"));
        let agent = format!(
            "agent {} --capacity 256MiB --listen '[::]:7401' --advertise '{host}:7401' --metrics '[::]:7490' \
             --metadata '{replicas}'",
            flags("agent")
        );
        for command in [metadata, agent] {
            servers.push(machine.spawn(&format!("exec holdfast {command}"))?);
        }
    }
    servers.iter_mut().try_for_each(Job::wait_ready)?;
    // Each client knows only its own replica, so at least one of them has to follow a redirect.
    let mut sums = Vec::new();
    for (machine, seed) in machines.all.iter().zip(replicas.split(',')).take(2) {
        let up = format!("up {} --metadata '{seed}' --redundancy replica:2 --mount /mnt/v", flags("client"));
        let mut client = machine.spawn(&format!("mkdir /mnt/v; exec holdfast {up}"))?;
        client.wait_ready()?;
        if sums.is_empty() {
            machine.run("dd if=/dev/urandom of=/mnt/v/file bs=1M count=2 conv=fsync")?;
        }
        sums.push(machine.run("cksum /mnt/v/file")?);
        machine.stop(client)?;
        for address in loopbacks {
            let connect = || Ok(TcpStream::connect((*address, 7490))?);
            machine.in_network(connect).with_context(|| format!("connect to the metrics on {address}"))?;
        }
    }
    ensure!(sums[0] == sums[1], "the two machines read different files: {sums:?}");
    Ok(())
}
