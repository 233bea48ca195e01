//! pNFS with Linux's client, a gateway and two data servers.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, ensure};
use tooling::{shell, tree};

use super::lockers::{self, PATIENCE};
use crate::harness::gateway::{Gateway, GatewaySite};
use crate::harness::guest::{Guest, HOST, Network, OTHER_HOSTS, SUBNET, TAP};
use crate::harness::wait;
use crate::system::{Run, Tally};

const STAGE: &str = "nfs";

const GATEWAY: &str = OTHER_HOSTS[0];
const DATA_SERVERS: [&str; 2] = [HOST, OTHER_HOSTS[1]];

const READ: &str = "holdfast_gateway_read_bytes_total";
const WRITTEN: &str = "holdfast_gateway_written_bytes_total";
const REVOKED: &str = r#"holdfast_gateway_refused_total{reason="layout"}"#;

/// Enough that hashing all of them to one data server is out of the question.
const FILES: usize = 24;

/// The size of `/run/source` in the guest.
const SIZE: usize = 2 << 20;

struct Setup {
    guest: Guest,
    gateway: Gateway,
    servers: Vec<Gateway>,
    _site: GatewaySite,
    mount: PathBuf,
    source: Vec<u8>,
}

pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let network = Network::enter()?;
    let mut setup = Setup::start(run, &network)?;
    tally.test(STAGE, "data bypasses the gateway", || setup.spread());
    tally.test(STAGE, "pnfs at a full quota", || setup.quota());
    tally.test(STAGE, "a revoked layout", || setup.revoke());
    tally.test(STAGE, "a killed data server", || setup.kill_data_server());
    tally.test(STAGE, "layouts across a restart", || setup.restart_gateway());
    tally.test(STAGE, "a lost data server", || setup.lose_data_server());
    setup.guest.run("umount /mnt")?;
    setup.servers.iter_mut().try_for_each(Gateway::stop)?;
    setup.gateway.stop()
}

pub(super) fn wait_for_data_servers(gateway: &Gateway, count: u32) -> anyhow::Result<()> {
    wait::until(PATIENCE, "registered", || {
        Ok(gateway.metric(r#"holdfast_gateway_state{kind="data_servers"}"#)? == f64::from(count))
    })
}

impl Setup {
    fn start(run: &Run, network: &Network) -> anyhow::Result<Setup> {
        let guest = Guest::boot(network, &run.scratch("guest")?)?;
        let site = GatewaySite::start(&run.scratch("site")?, &["data"])?;
        let start = |protocol, address: &str, own: &[&str]| {
            let common = ["--volume=data", &format!("--allow={SUBNET}"), &format!("--listen={address}:2049")];
            site.gateway(protocol, "nfs", &[&common, own].concat())
        };
        let gateway = start("nfs", GATEWAY, &["--pnfs", "--squash=none", "--lease-seconds=10"])?;
        let servers =
            DATA_SERVERS.map(|address| start("nfs-data", address, &[&format!("--gateway={GATEWAY}:2049")]));
        let servers = servers.into_iter().collect::<anyhow::Result<_>>()?;
        wait_for_data_servers(&gateway, 2)?;
        let (mount, source) = (site.mount("data"), random::content(run.seed, SIZE));
        fs::write(mount.join("source"), &source)?;
        guest.run(&format!("mount -t nfs -o vers=4.1 {GATEWAY}:/data /mnt; cp /mnt/source /run/source"))?;
        Ok(Setup { guest, gateway, servers, _site: site, mount, source })
    }

    fn of_servers(&self, metric: &str) -> anyhow::Result<Vec<f64>> {
        self.servers.iter().map(|server| server.metric(metric)).collect()
    }

    fn verify(&self, name: &str, copies: usize) -> anyhow::Result<()> {
        ensure!(
            fs::read(self.mount.join(name))? == self.source.repeat(copies),
            "the pod reads other bytes in {name}"
        );
        Ok(())
    }

    fn spread(&self) -> anyhow::Result<()> {
        self.guest.run(&format!(
            "grep -q pnfs=LAYOUT_FLEX_FILES /proc/self/mountstats
             for file in /mnt/{{1..{FILES}}}; do cp /run/source $file; done
             for file in /mnt/{{1..{FILES}}}; do dd if=$file iflag=direct bs=1M status=none | cmp - /run/source; done"
        ))?;
        (1..=FILES).try_for_each(|number| self.verify(&number.to_string(), 1))?;
        for metric in [WRITTEN, READ] {
            let (servers, gateway, total) =
                (self.of_servers(metric)?, self.gateway.metric(metric)?, (FILES * SIZE) as f64);
            println!("{STAGE}: {metric} is {servers:?} on the data servers and {gateway} on the gateway");
            ensure!(servers.iter().all(|bytes| *bytes > 0.0), "a data server is not in use");
            ensure!(
                servers.iter().sum::<f64>() >= total && gateway < total / 100.0,
                "the gateway carries the data"
            );
        }
        Ok(())
    }

    /// Linux retries any error of a data server, so the error must reach it through the gateway.
    fn quota(&self) -> anyhow::Result<()> {
        fs::create_dir(self.mount.join("small"))?;
        shell::read(
            Command::new(tree::holdfast())
                .args(["quota", "set", "--bytes=1MiB"])
                .arg(self.mount.join("small")),
        )?;
        let printed = self.guest.run("! dd if=/dev/zero of=/mnt/small/file bs=1M count=8 conv=fsync")?;
        ensure!(printed.contains("quota exceeded"), "dd printed {printed}");
        Ok(())
    }

    /// The client is cut off from the gateway but not from the data servers, and believes that it still has its lock.
    fn revoke(&self) -> anyhow::Result<()> {
        let (mut client, pod) = lockers::open(&self.guest, &self.mount, "revoked")?;
        client.expect("lock", "ok")?;
        client.expect("write", "ok")?;
        self.guest.run(&format!("ip neighbour replace {GATEWAY} lladdr 02:00:00:00:00:01 dev eth0"))?;
        client.expect("write", "ok")?;
        wait::until(PATIENCE, "unlocked by the client's expiry", || pod.try_lock())?;
        pod.0.write_all_at(b"pod", 0)?;

        let refused = self.of_servers(REVOKED)?;
        client.0.send("write")?;
        let fenced =
            wait::until(PATIENCE, "refused by a data server", || Ok(self.of_servers(REVOKED)? != refused));
        self.guest.run(&format!("ip neighbour delete {GATEWAY} dev eth0"))?;
        fenced?;
        let answer = client.0.line()?;
        ensure!(answer == "EIO", "the write without the lock gave {answer}");
        client.0.finish()?;
        ensure!(
            fs::read(self.mount.join("revoked"))?.starts_with(b"pod"),
            "the client overwrote the pod's data"
        );
        Ok(())
    }

    /// Writes a file until `fault` has returned, and verifies it. `fault` gets the index of the file's data server.
    fn write_during(
        &mut self,
        name: &str,
        fault: impl FnOnce(&mut Setup, usize) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let before = self.of_servers(WRITTEN)?;
        // A low limit on dirty pages keeps unstable writes in flight.
        let mut writer = self.guest.spawn(&format!(
            "set -o pipefail; echo {SIZE} > /proc/sys/vm/dirty_background_bytes
             {{ count=1; until read -rt 0.1; do cat /run/source; ((count++)); done; cat /run/source; echo $count >&2; }} |
                 dd of=/mnt/{name} bs=1M conv=fsync status=none"
        ))?;
        let busy = wait::until_some(PATIENCE, "written to a data server", || {
            Ok(self
                .of_servers(WRITTEN)?
                .iter()
                .zip(&before)
                .position(|(now, before)| now - before > SIZE as f64))
        });
        let outcome = busy.and_then(|index| fault(self, index));
        writer.send("")?;
        let printed = writer.finish()?;
        outcome?;
        self.verify(name, printed.trim().parse().context(printed.clone())?)
    }

    fn kill_data_server(&mut self) -> anyhow::Result<()> {
        let mut killed = 0;
        self.write_during("killed", |setup, index| {
            killed = index;
            setup.servers[index].kill()
        })?;
        wait_for_data_servers(&self.gateway, 1)?;
        self.servers[killed].restart()?;
        self.write_until_used(killed)
    }

    /// A data server's address disappears without a reset. The client must time out and write through the gateway.
    fn lose_data_server(&self) -> anyhow::Result<()> {
        let lost = &self.servers[1];
        let mut number = 0;
        let (mut client, pod) = wait::until_some(PATIENCE, "a file on the second data server", || {
            number += 1;
            let (mut client, pod) = lockers::open(&self.guest, &self.mount, &format!("lost-{number}"))?;
            let before = lost.metric(WRITTEN)?;
            client.expect("write", "ok")?;
            if lost.metric(WRITTEN)? > before {
                Ok(Some((client, pod)))
            } else {
                client.0.finish().map(|_| None)
            }
        })?;
        pod.0.write_all_at(b"pod", 0)?;
        shell::read(shell::program("ip").args([
            "address",
            "delete",
            &format!("{}/24", DATA_SERVERS[1]),
            "dev",
            TAP,
        ]))?;
        let (start, before) = (Instant::now(), self.gateway.metric(WRITTEN)?);
        client.expect("write", "ok")?;
        println!("{STAGE}: the client gave up on the data server after {:.1?}", start.elapsed());
        ensure!(self.gateway.metric(WRITTEN)? > before, "the write did not pass through the gateway");
        ensure!(
            fs::read(self.mount.join(format!("lost-{number}")))?.starts_with(b"nfs"),
            "the write is lost"
        );
        client.0.finish().map(drop)
    }

    fn restart_gateway(&mut self) -> anyhow::Result<()> {
        self.write_during("restarted", |setup, _| setup.gateway.restart())?;
        self.write_until_used(0)
    }

    /// Checks that the client returns to a data server after a fault.
    fn write_until_used(&self, index: usize) -> anyhow::Result<()> {
        let before = self.servers[index].metric(WRITTEN)?;
        wait::until(PATIENCE, "in use again", || {
            self.guest.run("echo data > $(mktemp -p /mnt)")?;
            Ok(self.servers[index].metric(WRITTEN)? > before)
        })
    }
}
