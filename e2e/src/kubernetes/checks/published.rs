//! A release that `cargo xtask release` signs and pushes, installed with the commands of the manual. The steps are in
//! `release.sh`.
//!
//! Two registry processes share one directory. The one on this machine's loopback requires a login, and takes the push. The one
//! in the lab has the same port, and lets everyone pull.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use tooling::image::VERSION;
use tooling::{conda, setup, shell, tree};

use super::steps::Steps;
use super::work::{self, Work};
use super::{Outcome, nodes, ours};
use crate::harness::child::OwnedChild;
use crate::harness::wait;
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::lab::Lab;
use crate::kubernetes::release;

const MANUAL: &str = "docs/install/release.md";

const PACKAGES: &[setup::Package] =
    &[("docker-registry", &["/usr/bin/docker-registry"]), ("skopeo", &["/usr/bin/skopeo"])];

/// The commit of the previous release, and the tag that its chart asks for.
const PREVIOUS: (&str, &str) = ("1afb8b3b", "0.4.0");

/// The registry's user, with the bcrypt hash of [`PASSWORD`].
const USERS: &str = "publisher:$2b$04$2flTxkXkAeb.B08Rh89boubhOqwSy8d5QVSYHLTpC0B3kldPJyMBm\n";

/// The password of that user and of the signing key.
const PASSWORD: &str = "for-tests";

/// The registry listens within a second.
const START_MAX: Duration = Duration::from_secs(30);

/// Verifies the release, serves files from its archive, installs its chart, and runs `helm test`.
pub fn install(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    let Some(lab) = empty_lab(cluster)? else { return Ok(needs_empty_lab()) };
    let steps = Steps::new(&lab, "release", MANUAL, image)?;
    let publisher = Publisher::start(&lab, "release")?;
    publisher.release()?;
    let again = publisher.release().err().context("a published version was replaced")?;
    ensure!(format!("{again:#}").contains("already has Holdfast"), "{again:#}");
    for step in ["serve", "verify", "use_archive", "install_chart", "run_samba", "all_have_pulled"] {
        steps.run(step).with_context(|| format!("the step {step}"))?;
    }
    Ok(Outcome::Passed)
}

/// Installs the previous release from its checkout, and upgrades it to this one under load. Node access stays enforced.
pub fn upgrade(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    const TEST: &str = "release-upgrade";
    let Some(lab) = empty_lab(cluster)? else { return Ok(needs_empty_lab()) };
    let (commit, tag) = PREVIOUS;
    let Some(old) = std::env::var_os("HOLDFAST_OLD_BINARY") else {
        return Ok(Outcome::Skipped(format!("set HOLDFAST_OLD_BINARY to a binary of {commit}")));
    };
    if let Some(need) = work::missing() {
        return Ok(Outcome::Skipped(need));
    }
    let steps = Steps::new(&lab, TEST, MANUAL, image)?;
    Publisher::start(&lab, TEST)?.release()?;
    crate::kubernetes::load(lab.dir(), Some(&fs::canonicalize(old)?), tag)?;
    let chart = lab.dir().join(TEST).join("previous.tar");
    shell::read(shell::program("git").args(["archive", "--output"]).arg(chart).args([commit, tree::CHART]))?;
    steps.run("serve; install_previous")?;
    release::wait_ready(cluster)?;

    let work = Work::start(cluster, TEST, image, nodes::names(cluster)?)?;
    let upgrade = || steps.run("upgrade_chart").map(drop);
    let pause = work.pause(|| ours::replace_all(cluster, &format!("/team/holdfast:{VERSION}"), upgrade))?;
    println!("{TEST}: the longest pause of a writer was {pause:.1} s");
    release::wait_ready(cluster)?;
    steps.run("stays_enforced")?;
    work.finish()?;
    release::wait_ready(cluster)?;
    steps.run("helm test holdfast --namespace holdfast-system; all_have_pulled")?;
    Ok(Outcome::Passed)
}

fn empty_lab(cluster: &Cluster) -> anyhow::Result<Option<Lab>> {
    let is_empty = super::missing_class(cluster)?.is_some();
    Ok(cluster.lab().filter(|_| is_empty))
}

fn needs_empty_lab() -> Outcome {
    Outcome::Skipped("it needs an IPv4 lab started with --empty".into())
}

/// The registry on loopback, with a login and a signing key.
struct Publisher {
    /// The check's directory in the lab.
    dir: PathBuf,
    host: String,
    _registry: OwnedChild,
}

impl Publisher {
    fn start(lab: &Lab, test: &str) -> anyhow::Result<Publisher> {
        setup::packages(PACKAGES)?;
        let dir = lab.dir().join(test);
        std::os::unix::fs::symlink(conda::cosign()?, dir.join("bin/cosign"))?;
        let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let host = format!("127.0.0.1:{port}");
        // The lab's certificate is valid for loopback and for the nodes' gateway.
        let config = |address: &str, more: &str| {
            format!(
                "version: 0.1\nstorage: {{filesystem: {{rootdirectory: registry}}}}\n\
                 http: {{addr: \"{address}\", tls: {{certificate: ../server.crt, key: ../ca.key}}}}\n{more}"
            )
        };
        fs::write(dir.join("push.yaml"), config(&host, "auth: {htpasswd: {realm: test, path: users}}\n"))?;
        fs::write(dir.join("pull.yaml"), config(&format!(":{port}"), ""))?;
        fs::write(dir.join("users"), USERS)?;
        fs::create_dir(dir.join("trusted"))?;
        fs::copy(lab.dir().join("ca.crt"), dir.join("trusted/ca.crt"))?;
        fs::write(dir.join("port"), port.to_string())?;

        let mut serve = Command::new("docker-registry");
        serve.current_dir(&dir).args(["serve", "push.yaml"]);
        let registry = OwnedChild::spawn_logged(&mut serve, &dir.join("push.log"))?;
        let publisher = Publisher { _registry: registry, dir, host };
        wait::until(
            START_MAX,
            "did the registry listen",
            || Ok(TcpStream::connect(&publisher.host).is_ok()),
        )?;
        let cosign = || publisher.command(&publisher.dir.join("bin/cosign"));
        shell::read(cosign().arg("generate-key-pair"))?;
        shell::read(cosign().args([
            "login",
            &publisher.host,
            "--username=publisher",
            "--password",
            PASSWORD,
        ]))?;
        Ok(publisher)
    }

    /// Releases the binary under test into the directory `files` and the registry.
    fn release(&self) -> anyhow::Result<()> {
        let mut xtask = self.command(&std::env::current_exe()?.with_file_name("xtask"));
        xtask.args(["release", "--output=files", "--key=cosign.key", "--no-sources", "--push"]);
        xtask.args(["--url=https://holdfast.test", "--trial"]);
        xtask.arg(format!("--registry={}/team", self.host));
        shell::read(xtask.arg("--binary").arg(std::path::absolute(tree::holdfast())?)).map(drop)
    }

    fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.dir).env("DOCKER_CONFIG", self.dir.join("login"));
        command.env("SSL_CERT_DIR", self.dir.join("trusted")).env("COSIGN_PASSWORD", PASSWORD);
        command
    }
}
