//! A cluster, this machine's or another, as `kubectl` reaches it.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use tooling::shell;

use super::lab::Lab;

/// What a command takes that only asks or orders something.
const ASK_MAX: Duration = Duration::from_secs(30);

/// What it takes to make all objects of a test, hundreds perhaps, on a busy machine.
const FEED_MAX: Duration = Duration::from_secs(120);

/// A cluster.
pub struct Cluster {
    kubeconfig: PathBuf,
    kubectl: PathBuf,
    helm: PathBuf,
}

impl Cluster {
    /// The cluster of `kubeconfig`, with the programs that a lab left beside it, or else those of this machine.
    pub fn new(kubeconfig: &Path) -> anyhow::Result<Cluster> {
        let kubeconfig = std::path::absolute(kubeconfig)?;
        ensure!(kubeconfig.is_file(), "there is no {}", kubeconfig.display());
        let program = |name: &str| {
            let of_lab = kubeconfig.with_file_name("bin").join(name);
            if of_lab.exists() { of_lab } else { name.into() }
        };
        let (kubectl, helm) = (program("kubectl"), program("helm"));
        Ok(Cluster { kubeconfig, kubectl, helm })
    }

    /// How programs reach it.
    pub fn kubeconfig(&self) -> &Path {
        &self.kubeconfig
    }

    /// The lab, if the cluster is one of this machine.
    pub fn lab(&self) -> Option<Lab> {
        Lab::in_folder(self.kubeconfig.parent()?).ok()
    }

    /// `kubectl`, ended after `within`.
    pub fn kubectl(&self, within: Duration, args: &[&str]) -> Command {
        self.program(&self.kubectl, within, args)
    }

    /// What `helm` prints, ended after `within`; `input` is for `--values=-`.
    pub fn helm(&self, within: Duration, args: &[&str], input: &str) -> anyhow::Result<String> {
        fed(&mut self.program(&self.helm, within, args), input.as_bytes())
    }

    fn program(&self, program: &Path, within: Duration, args: &[&str]) -> Command {
        let mut command = Command::new("timeout");
        command.args(["--kill-after=5", &within.as_secs().to_string()]).arg(program);
        command.env("KUBECONFIG", &self.kubeconfig).args(args);
        command
    }

    /// What `kubectl` prints for a question or an order.
    pub fn ask(&self, args: &[&str]) -> anyhow::Result<String> {
        shell::read(&mut self.kubectl(ASK_MAX, args))
    }

    /// Waits until `kubectl` says that something is so: `args` are those of its commands `wait` and `rollout status`.
    pub fn wait(&self, within: Duration, args: &[&str]) -> anyhow::Result<()> {
        let timeout = format!("--timeout={}s", within.as_secs());
        shell::read(self.kubectl(within + ASK_MAX, args).arg(timeout))?;
        Ok(())
    }

    /// Runs `kubectl` with `input`.
    pub fn feed(&self, args: &[&str], input: &[u8]) -> anyhow::Result<()> {
        fed(&mut self.kubectl(FEED_MAX, args), input).map(drop)
    }

    /// What can be seen of a namespace whose pods do not do what they should.
    pub fn explain(&self, namespace: &str) -> String {
        let mut told = String::new();
        for args in [
            &["get", "pods,persistentvolumeclaims", "--output=wide"][..],
            &["get", "clusters.holdfast.io,volumes.holdfast.io,snapshots.holdfast.io"],
            &["events", "--types=Warning"],
            &[
                "logs",
                "--selector=app.kubernetes.io/name=holdfast",
                "--all-containers",
                "--prefix",
                "--tail=8",
            ],
        ] {
            let args = [&["--namespace", namespace], args].concat();
            match shell::output(&mut self.kubectl(ASK_MAX, &args)) {
                Ok(output) => told.push_str(&shell::printed(&output)),
                Err(error) => told.push_str(&format!("{error:#}\n")),
            }
        }
        told
    }
}

/// What a command prints that reads `input`; an exit other than 0 is an error that carries all that was printed.
fn fed(command: &mut Command, input: &[u8]) -> anyhow::Result<String> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().with_context(|| format!("start `{}`", shell::shown(command)))?;
    // What is wrong is told by what it prints, not by the broken pipe.
    let _ = child.stdin.take().context("the command has no input")?.write_all(input);
    let output = child.wait_with_output().context("wait for a command")?;
    ensure!(output.status.success(), "`{}` failed: {}", shell::shown(command), shell::printed(&output));
    String::from_utf8(output.stdout).context("read what a command printed")
}
