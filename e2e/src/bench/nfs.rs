//! Streams with libnfs through the gateway, against a shared mount and against NFS-Ganesha over that mount.

mod ganesha;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use tooling::{setup, shell};

use super::bucket::{MIB, STREAM, rate, read_stream, write_stream};
use super::median;
use crate::harness::gateway::GatewaySite;
use crate::harness::guest::Network;
use crate::system::nfs::url;
use ganesha::Ganesha;

/// A way to a file.
enum Subject {
    Mount(PathBuf),
    Nfs(String),
}

/// Measures everything, and returns the table.
pub fn run(dir: &Path, rounds: usize) -> anyhow::Result<String> {
    setup::packages(setup::NFS_BENCH)?;
    let client = build_client(dir)?;
    let network = Network::enter()?;
    let site = GatewaySite::start(dir, &["data"])?;
    let gateway = site.gateway("nfs", "nfs", &["--volume=data", "--allow=127.0.0.1", "--squash=none"])?;
    let ganesha = Ganesha::start(&network, dir, &site.mount("data"))?;

    let (mut writes, mut reads) = <([Vec<f64>; 3], [Vec<f64>; 3])>::default();
    for round in 0..rounds {
        for turn in (round..round + 3).map(|turn| turn % 3) {
            let name = format!("stream-{round}-{turn}");
            let path = site.mount("data").join(&name);
            let subject = match turn {
                0 => Subject::Nfs(url(gateway.address(), &format!("/data/{name}"))),
                1 => Subject::Mount(path.clone()),
                _ => Subject::Nfs(ganesha.url(&name)),
            };
            writes[turn].push(subject.write(&client)?);
            // Every subject must read from the agent, not from the mount's page cache.
            rustix::fs::fadvise(fs::File::open(&path)?, 0, None, rustix::fs::Advice::DontNeed)?;
            reads[turn].push(subject.read(&client)?);
            // Truncated instead of removed, because Ganesha keeps the file open.
            fs::File::create(&path)?;
        }
    }
    let mut table = format!(
        "Medians of {rounds} rounds, in MB/s.\n\n| row | gateway | shared mount | ratio | Ganesha over the mount | ratio |\n|{}\n",
        "---|".repeat(6)
    );
    for (row, rates) in [("write and sync", writes), ("read", reads)] {
        let [ours, mount, peer] = rates.map(median);
        table += &format!(
            "| {row} | {ours:.0} | {mount:.0} | {:.2} | {peer:.0} | {:.2} |\n",
            ours / mount,
            ours / peer
        );
    }
    Ok(table)
}

impl Subject {
    fn write(&self, client: &Path) -> anyhow::Result<f64> {
        match self {
            Subject::Mount(path) => rate(|| write_stream(path)),
            Subject::Nfs(url) => transfer(client, "write", url),
        }
    }

    fn read(&self, client: &Path) -> anyhow::Result<f64> {
        match self {
            Subject::Mount(path) => rate(|| read_stream(path)),
            Subject::Nfs(url) => transfer(client, "read", url),
        }
    }
}

fn build_client(dir: &Path) -> anyhow::Result<PathBuf> {
    fs::write(dir.join("stream.c"), include_str!("nfs/stream.c"))?;
    shell::read(Command::new("cc").args(["-O2", "-o", "stream", "stream.c", "-lnfs"]).current_dir(dir))?;
    Ok(dir.join("stream"))
}

/// The rate of one stream in MB/s.
fn transfer(client: &Path, direction: &str, url: &str) -> anyhow::Result<f64> {
    let mut command = Command::new(client);
    // Otherwise glibc maps and unmaps each of libnfs's buffers, and the client becomes the bottleneck.
    command
        .env("MALLOC_TOP_PAD_", (64 * MIB).to_string())
        .env("MALLOC_MMAP_THRESHOLD_", (16 * MIB).to_string());
    let seconds = shell::read(command.args([direction, url, &STREAM.to_string()]))?;
    Ok((STREAM * MIB) as f64 / 1e6 / seconds.trim().parse::<f64>().context("read the client's time")?)
}
