//! A real Prometheus server, and its linter.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tooling::shell;

use super::child::OwnedChild;
use super::net::Netns;
use super::wait;

/// A fixed port is safe, because the server runs in a network namespace of the test.
const ADDRESS: &str = "127.0.0.1:9090";

const START_MAX: Duration = Duration::from_secs(60);

/// A running server, which is killed when this is dropped.
pub struct Prometheus {
    dir: PathBuf,
    network: Netns,
    process: OwnedChild,
}

impl Prometheus {
    /// Starts a server in the network namespace `network`, with one scrape job and the content of a rule file.
    pub fn start(dir: &Path, network: &Path, mut job: Value, rules: &Value) -> anyhow::Result<Prometheus> {
        job["file_sd_configs"] = json!([{"files": [dir.join("targets.json")]}]);
        let config = json!({"rule_files": ["rules.json"], "scrape_configs": [job]});
        fs::write(dir.join("config.json"), config.to_string())?;
        fs::write(dir.join("rules.json"), rules.to_string())?;
        let network = Netns(network.into());
        let mut command = network.command("prometheus");
        command.args([
            "--config.file=config.json",
            "--storage.tsdb.path=data",
            "--web.listen-address",
            ADDRESS,
        ]);
        let process = OwnedChild::spawn_logged(command.current_dir(dir), &dir.join("log"))?;
        let mut server = Prometheus { dir: dir.to_owned(), network, process };
        wait::until(START_MAX, "was Prometheus ready", || {
            let log = server.log()?;
            ensure!(server.process.try_wait()?.is_none(), "Prometheus exited:\n{log}");
            Ok(log.contains("Server is ready"))
        })?;
        Ok(server)
    }

    /// Replaces the target groups of the job.
    pub fn set_targets(&self, groups: &[Value]) -> anyhow::Result<()> {
        let new = self.dir.join("targets.new");
        fs::write(&new, serde_json::to_vec(groups)?)?;
        fs::rename(new, self.dir.join("targets.json")).context("replace the targets")
    }

    /// The labels of each series that an instant query returns.
    pub fn query(&self, query: &str) -> anyhow::Result<Vec<Value>> {
        let mut command = self.network.command("promtool");
        command.args(["query", "instant", "--format=json", &format!("http://{ADDRESS}"), query]);
        let series: Vec<Value> = serde_json::from_str(&shell::read(&mut command)?)?;
        Ok(series.into_iter().map(|mut one| one["metric"].take()).collect())
    }

    /// Everything that the server has logged.
    pub fn log(&self) -> anyhow::Result<String> {
        fs::read_to_string(self.dir.join("log")).context("read the log of Prometheus")
    }
}

/// Runs `promtool check metrics` on a scrape, which it saves in `dir`.
///
/// promtool reads only Prometheus' older text format. Unlike OpenMetrics, that format includes `_total` in a counter's
/// `HELP` and `TYPE` lines, so this adds it there.
pub fn lint(dir: &Path, scrape: &str) -> anyhow::Result<()> {
    ensure!(scrape.contains("\nholdfast_") && scrape.ends_with("# EOF\n"), "incomplete scrape:\n{scrape}");
    let mut text = scrape.to_owned();
    for name in scrape.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter")) {
        for kind in ["HELP", "TYPE"] {
            text = text.replace(&format!("# {kind} {name} "), &format!("# {kind} {name}_total "));
        }
    }
    let file = dir.join("scrape");
    fs::write(&file, text)?;
    let output = Command::new("promtool").args(["check", "metrics"]).stdin(File::open(&file)?).output();
    let output = output.context("start promtool")?;
    ensure!(output.status.success(), "promtool rejects the metrics:\n{}", shell::printed(&output));
    Ok(())
}
