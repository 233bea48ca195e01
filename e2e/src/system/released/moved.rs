//! Migration from one machine to a cluster (docs/install/one-machine.md): what `holdfast up` has written is served
//! by processes of their own for metadata, disks and mounts.

use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use tooling::{shell, tree};

use crate::harness::child::OwnedChild;
use crate::harness::served::{Served, Up};
use crate::harness::wait;
use crate::system::crash::Load;
use crate::system::nodes::has_voters;

/// A start, or an end, that takes longer than this has failed.
const WITHIN: Duration = Duration::from_secs(60);

/// So much was acknowledged before the kill.
const SYNCS: u64 = 300;

/// Any free port of this machine.
const ANY_PORT: &str = "127.0.0.1:0";

/// One process of the cluster. Dropped, it is killed.
struct Part(OwnedChild);

impl Part {
    /// Starts it; answers where it serves, which it says when it does.
    fn start(log: &Path, listen: &str, args: &[&str]) -> anyhow::Result<(Part, String)> {
        let out = File::create(log).with_context(|| format!("make {}", log.display()))?;
        let mut command = Command::new(tree::holdfast());
        command.args(args).args(["--listen", listen]).stdin(Stdio::null());
        let mut part = Part(OwnedChild::spawn(command.stdout(out.try_clone()?).stderr(out))?);
        let at = wait::until_some(WITHIN, "ready", || {
            let said = std::fs::read_to_string(log)?;
            if let Some(status) = part.0.try_wait()? {
                bail!("it ended: {status}\n{said}");
            }
            let ready = said.lines().find(|line| line.starts_with("ready"));
            Ok(ready.and_then(|line| line.rsplit_once(" on ")).map(|(_, at)| at.to_string()))
        })?;
        let at = at.split(' ').next().context("it says where it serves")?;
        Ok((part, at.to_string()))
    }

    fn stop(mut self) -> anyhow::Result<()> {
        kill_process(Pid::from_child(&self.0), Signal::INT).context("send SIGINT")?;
        let status = wait::until_some(WITHIN, "gone", || Ok(self.0.try_wait()?))?;
        ensure!(status.success(), "it stopped with {status}");
        Ok(())
    }
}

/// A directory that is a cluster's from now on.
pub struct Moved {
    scratch: PathBuf,
    /// What `up` had.
    data: PathBuf,
    disks: Vec<PathBuf>,
}

impl Moved {
    /// Makes the certificates. Each of the `disks` gets a node of its own.
    pub fn new(scratch: &Path, data: &Path, disks: &[PathBuf]) -> anyhow::Result<Moved> {
        let moved = Moved { scratch: scratch.to_path_buf(), data: data.to_path_buf(), disks: disks.to_vec() };
        let text = shell::read(holdfast().args(["dump", "--data"]).arg(data).arg("cluster"))?;
        let identity: serde_json::Value = serde_json::from_str(&text).context("read the identity")?;
        let cluster = identity["cluster"].as_str().context("it has a cluster")?;
        let ca = moved.path("ca");
        shell::read(holdfast().args(["cert", "create-ca", &ca, "--cluster", cluster]))?;
        let agents = (1..=disks.len()).map(|number| (format!("agent-{number}"), "agent", number));
        let replicas = (1..=3).map(|number| (format!("metadata-{number}"), "metadata", number));
        for (name, role, number) in agents.chain(replicas).chain([("client".to_string(), "operator", 9)]) {
            let (certs, node) = (moved.path(&format!("{name}-certs")), format!("node-{number}"));
            shell::read(
                holdfast().args(["cert", "create", &certs, "--ca", &ca, "--role", role, "--node", &node]),
            )?;
        }
        Ok(moved)
    }

    fn path(&self, name: &str) -> String {
        self.scratch.join(name).display().to_string()
    }

    /// Serves, runs `look` on the mount, and stops all in order.
    pub fn serve(&self, look: impl FnOnce(&Path) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let (metadata, at) = self.replica(1, ANY_PORT, &[])?;
        self.mount(&at, look)?;
        metadata.stop().context("stop the metadata")
    }

    /// Grows the metadata to three replicas, and runs `look` on a mount that only the two new ones serve.
    pub fn grow(&self, look: impl FnOnce(&Path) -> anyhow::Result<()>) -> anyhow::Result<()> {
        // Outgoing connections take their ports from 127.0.0.1, so these stay free.
        let free = |number| Ok(TcpListener::bind(format!("127.0.1.{number}:0"))?.local_addr()?.to_string());
        let addresses = (1..=3).map(free).collect::<anyhow::Result<Vec<_>>>()?;
        let all = addresses.join(",");
        let start = |(at, number): (&String, u8)| Ok(self.replica(number, at, &["--replicas", &all])?.0);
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
    fn replica(&self, number: u8, listen: &str, more: &[&str]) -> anyhow::Result<(Part, String)> {
        let name = format!("metadata-{number}");
        let data = if number == 1 { self.data.display().to_string() } else { self.path(&name) };
        let certs = self.path(&format!("{name}-certs"));
        let args = [&["metadata", "serve", "--data", &data, "--certs", &certs], more].concat();
        Part::start(&self.scratch.join(format!("{name}.log")), listen, &args).context(name)
    }

    /// Starts agents and a client of the metadata `at`, runs `look` on the mount, and stops them in order.
    fn mount(&self, at: &str, look: impl FnOnce(&Path) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let mut agents = Vec::new();
        for (disk, number) in self.disks.iter().zip(1..) {
            let (name, disk) = (format!("agent-{number}"), disk.display().to_string());
            let (data, certs) = (self.path(&name), self.path(&format!("{name}-certs")));
            let args = ["agent", "--data", &data, "--disk", &disk, "--metadata", at, "--certs", &certs];
            agents.push(
                Part::start(&self.scratch.join(format!("{name}.log")), ANY_PORT, &args).context(name)?.0,
            );
        }
        let client = self.client(at).start().context("the client")?;
        look(client.mount())?;
        client.stop()?;
        agents.into_iter().try_for_each(Part::stop).context("stop an agent")
    }

    fn client(&self, metadata: &str) -> Up {
        let args = ["--metadata", metadata, "--certs", &self.path("client-certs")].map(String::from).to_vec();
        Up { data: self.scratch.join("client"), args, ..Up::in_folder(&self.scratch, "1GiB") }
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
