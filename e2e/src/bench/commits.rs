//! Commits of three replicas of the metadata beside those of three members of etcd: both on this machine and one disk, in turn.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde::Deserialize;
use tooling::go_tools::Module;
use tooling::{shell, tree};

use crate::harness::child::OwnedChild;
use crate::harness::launch::Launcher;
use crate::harness::net::free_addresses;
use crate::harness::wait;

/// The name of the table.
pub const TABLE: &str = "commits";

/// Commands in flight.
const CLIENTS: [u16; 3] = [1, 64, 256];

const ROUNDS: usize = 5;

/// How long each is measured in a round, in seconds.
const SECONDS: u32 = 4;

/// Connections that the clients of etcd share, at most.
const CONNECTIONS: u16 = 8;

const STARTS_WITHIN: Duration = Duration::from_secs(60);

/// What a run of either client prints.
#[derive(Clone, Copy, Deserialize)]
pub struct Figures {
    per_second: f64,
    /// The median latency.
    pub p50_us: f64,
    /// The 99th percentile of the latency.
    pub p99_us: f64,
}

/// Measures in a folder, and makes the table.
pub fn run(dir: &Path) -> anyhow::Result<String> {
    let (put, etcd) = (Module::EtcdPut.build()?.join("etcd-put"), Module::Cluster.build()?.join("etcd"));
    let (replicas, certs, _replicas) = start_replicas(dir)?;
    let (members, _members) = start_etcd(dir, &etcd)?;
    let mut table = String::from(
        "| clients | holdfast, commits/s | etcd, commits/s | ratio | holdfast p50 and p99, ms | etcd p50 and p99, ms |\n|---|---|---|---|---|---|\n",
    );
    for clients in CLIENTS {
        let ours = || measure(&replicas, &certs, clients, SECONDS);
        let theirs = || {
            let mut command = Command::new(&put);
            command.args(["-endpoints", &members, "-clients", &clients.to_string()]);
            let connections = clients.min(CONNECTIONS).to_string();
            figures(command.args(["-connections", &connections, "-seconds", &SECONDS.to_string()]))
        };
        let (mut holdfast, mut etcd) = (Vec::new(), Vec::new());
        for round in 0..ROUNDS {
            if round.is_multiple_of(2) {
                holdfast.push(ours()?);
                etcd.push(theirs()?);
            } else {
                etcd.push(theirs()?);
                holdfast.push(ours()?);
            }
        }
        let (holdfast, etcd) = (median(&holdfast), median(&etcd));
        let ms = |one: &Figures| format!("{:.1}, {:.1}", one.p50_us / 1e3, one.p99_us / 1e3);
        let ratio = holdfast.per_second / etcd.per_second;
        let row = format!(
            "| {clients} | {:.0} | {:.0} | {ratio:.2} | {} | {} |\n",
            holdfast.per_second,
            etcd.per_second,
            ms(&holdfast),
            ms(&etcd)
        );
        print!("{row}");
        table.push_str(&row);
    }
    Ok(table)
}

/// Runs `holdfast bench-commits` against the metadata replicas, with an operator's certificate.
pub fn measure(replicas: &str, certs: &Path, clients: u16, seconds: u32) -> anyhow::Result<Figures> {
    let mut command = Command::new(tree::holdfast());
    command.args(["bench-commits", "--metadata", replicas, "--certs"]).arg(certs);
    figures(command.args(["--clients", &clients.to_string(), "--seconds", &seconds.to_string()]))
}

fn figures(command: &mut Command) -> anyhow::Result<Figures> {
    serde_json::from_str(&shell::read(command)?).context("read the figures")
}

/// The median of each figure.
fn median(rounds: &[Figures]) -> Figures {
    let of = |figure: fn(&Figures) -> f64| super::median(rounds.iter().map(figure).collect());
    Figures {
        per_second: of(|one| one.per_second),
        p50_us: of(|one| one.p50_us),
        p99_us: of(|one| one.p99_us),
    }
}

/// Starts three replicas; answers where they are, and the certificate of an operator.
fn start_replicas(dir: &Path) -> anyhow::Result<(String, PathBuf, Vec<OwnedChild>)> {
    let (launcher, ca) = (Launcher::built(), dir.join("ca"));
    let places = free_addresses::<3>()?.map(|address| address.to_string());
    launcher.create_ca(&ca)?;
    let certificate = |name: &str, role: &str| {
        let certs = dir.join(format!("{name}-certs"));
        launcher.certify(&ca, &certs, role, name).map(|()| certs)
    };
    let all = places.join(",");
    let mut running = Vec::new();
    for (number, place) in places.iter().enumerate() {
        let name = format!("metadata-{number}");
        let mut serve = launcher.command(None);
        serve.args(["metadata", "serve", "--listen", place, "--replicas", &all]);
        serve.arg("--data").arg(dir.join(&name)).arg("--certs").arg(certificate(&name, "metadata")?);
        running.push(OwnedChild::spawn_logged(&mut serve, &dir.join(format!("{name}.log")))?);
    }
    Ok((all, certificate("client", "operator")?, running))
}

/// Starts three members with default settings; answers where clients reach them.
fn start_etcd(dir: &Path, program: &Path) -> anyhow::Result<(String, Vec<OwnedChild>)> {
    let places = free_addresses::<6>()?.map(|place| format!("http://{place}"));
    let (clients, peers) = places.split_at(3);
    let cluster: Vec<String> =
        peers.iter().enumerate().map(|(number, peer)| format!("etcd-{number}={peer}")).collect();
    let mut running = Vec::new();
    for (number, (client, peer)) in clients.iter().zip(peers).enumerate() {
        let name = format!("etcd-{number}");
        let mut serve = Command::new(program);
        serve.args(["--name", &name, "--log-level", "error"]).arg("--data-dir").arg(dir.join(&name));
        serve.args(["--listen-client-urls", client, "--advertise-client-urls", client]);
        serve.args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]);
        serve.args(["--initial-cluster", &cluster.join(",")]);
        running.push(OwnedChild::spawn_logged(&mut serve, &dir.join(format!("{name}.log")))?);
    }
    wait::until(STARTS_WITHIN, "etcd", || {
        let is_there = |name: &str| fs::exists(dir.join(name).join("member/snap/db"));
        Ok(is_there("etcd-0")? && is_there("etcd-1")? && is_there("etcd-2")?)
    })?;
    let ended = running.iter_mut().any(|one| one.try_wait().is_ok_and(|status| status.is_some()));
    ensure!(!ended, "a member of etcd has ended; see {}", dir.display());
    Ok((clients.join(","), running))
}
