//! Migration from one machine to a cluster (docs/install/one-machine.md): what `holdfast up` has written is served
//! by processes of their own for metadata, disks and mounts.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use tooling::{shell, tree};

use crate::harness::launch::Launcher;
use crate::harness::loopback::{self, Daemon};
use crate::harness::served::{Served, Up};
use crate::harness::wait;
use crate::system::crash::Load;
use crate::system::nodes::has_voters;

/// A start, or an end, that takes longer than this has failed.
const WITHIN: Duration = Duration::from_secs(60);

/// So much was acknowledged before the kill.
const SYNCS: u64 = 300;

/// A directory that is a cluster's from now on.
pub struct Moved {
    scratch: PathBuf,
    /// What `up` had.
    data: PathBuf,
    disks: Vec<PathBuf>,
}

impl Moved {
    /// Creates the CA. Each of the `disks` gets a node of its own.
    pub fn new(scratch: &Path, data: &Path, disks: &[PathBuf]) -> anyhow::Result<Moved> {
        let moved = Moved { scratch: scratch.to_path_buf(), data: data.to_path_buf(), disks: disks.to_vec() };
        let text = shell::read(holdfast().args(["dump", "--data"]).arg(data).arg("cluster"))?;
        let identity: serde_json::Value = serde_json::from_str(&text).context("read the identity")?;
        let cluster = identity["cluster"].as_str().context("it has a cluster")?;
        let ca = scratch.join("ca").display().to_string();
        shell::read(holdfast().args(["cert", "create-ca", &ca, "--cluster", cluster]))?;
        Ok(moved)
    }

    /// Serves, runs `look` on the mount, and stops all in order.
    pub fn serve(&self, look: impl FnOnce(&Path) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let mut metadata = self.replica(1, &[])?;
        self.mount(&metadata.address().to_string(), look)?;
        metadata.stop().context("stop the metadata")
    }

    /// Grows the metadata to three replicas, and runs `look` on a mount that only the two new ones serve.
    pub fn grow(&self, look: impl FnOnce(&Path) -> anyhow::Result<()>) -> anyhow::Result<()> {
        // Outgoing connections take their ports from 127.0.0.1, so these stay free.
        let free = |number| Ok(TcpListener::bind(format!("127.0.1.{number}:0"))?.local_addr()?.to_string());
        let addresses = (1..=3).map(free).collect::<anyhow::Result<Vec<_>>>()?;
        let all = addresses.join(",");
        let start =
            |(at, number): (&String, usize)| self.replica(number, &["--listen", at, "--replicas", &all]);
        let mut replicas = addresses.iter().zip(1..).map(start).collect::<anyhow::Result<Vec<_>>>()?;
        wait::until(WITHIN, "three replicas that have everything", || {
            let text = shell::read(holdfast().args(["status", "--json", "--data"]).arg(&self.data))?;
            Ok(has_voters(&serde_json::from_str(&text)?, 3))
        })?;
        // A commit after the change of membership: the new replicas then need the first one for nothing.
        self.mount(&all, |_| Ok(()))?;
        drop(replicas.remove(0));
        self.mount(&all, look)
    }

    /// Starts a replica of the metadata; the first one has the directory of `up`.
    fn replica(&self, number: usize, flags: &[&str]) -> anyhow::Result<Daemon> {
        let data = if number == 1 { self.data.display().to_string() } else { format!("metadata-{number}") };
        self.start(&data, number, &[&["metadata", "serve"], flags].concat())
    }

    fn start(&self, data: &str, node: usize, args: &[&str]) -> anyhow::Result<Daemon> {
        let args = Vec::from_iter(args.iter().map(ToString::to_string));
        loopback::serve(&Launcher::built(), &self.scratch, data, &format!("node-{node}"), &args)
    }

    /// Starts agents and a client of the metadata `at`, runs `look` on the mount, and stops them in order.
    fn mount(&self, at: &str, look: impl FnOnce(&Path) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let mut agents = Vec::new();
        for (disk, number) in self.disks.iter().zip(1..) {
            let args = ["agent", "--disk", &disk.display().to_string(), "--metadata", at];
            agents.push(self.start(&format!("agent-{number}"), number, &args)?);
        }
        let certs = loopback::certs(&Launcher::built(), &self.scratch, "operator", "node-9")?;
        let (data, args) = (self.scratch.join("client"), vec![format!("--metadata={at}"), certs]);
        let client = Up { data, args, ..Up::in_folder(&self.scratch, "") }.start().context("the client")?;
        look(client.mount())?;
        client.stop()?;
        agents.iter_mut().try_for_each(Daemon::stop).context("stop an agent")
    }
}

fn holdfast() -> Command {
    Command::new(tree::holdfast())
}

/// An `up` of this release with so many copies is killed while it writes, and goes on as a cluster.
pub fn killed(scratch: &Path, seed: u64, copies: usize) -> anyhow::Result<()> {
    let mut up = Up::in_folder(scratch, "512MiB");
    let disks: Vec<PathBuf> = match copies {
        1 => vec![up.data.join("disks/disk-0")],
        _ => (1..=copies).map(|number| scratch.join(format!("disk-{number}"))).collect(),
    };
    if copies > 1 {
        up.args.push(format!("--redundancy=replica:{copies}"));
        up.args.extend(disks.iter().map(|disk| format!("--disk={}", disk.display())));
    }
    let served = up.start()?;
    let mut load = Load::new(&up.mount, seed)?;
    load.run(&up.mount, |running| {
        ensure!(running.wait(WITHIN, || Ok(running.syncs() > SYNCS))?, "the writers do not write");
        running.begin();
        Served::kill(served)
    })?;
    let moved = Moved::new(scratch, &up.data, &disks)?;
    for start in ["first", "second"] {
        moved.serve(|_| load.check().map(|_| ())).with_context(|| format!("{start} start"))?;
    }
    Ok(())
}
