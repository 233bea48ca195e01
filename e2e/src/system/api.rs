//! The JSON API on admin sockets: the overview, `top`, `volume describe`, and quotas from outside a mount.

mod cluster;

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use serde_json::{Value, json};
use tooling::{shell, tree};

use super::volumes::refused;
use super::{Run, Tally};
use crate::harness::http;
use crate::harness::served::Up;
use crate::harness::wait::until;

pub use cluster::in_cluster;

const STAGE: &str = "api";
const PATIENCE: Duration = Duration::from_secs(60);

/// The tests beside a standalone `holdfast up`.
pub fn on_one_machine(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let scratch = run.scratch(STAGE)?;
    let mut up = Up::in_folder(&scratch, "1GiB");
    let mount = up.also_mount("busy")?;
    let served = up.start()?;
    tally.test(STAGE, "without a server, commands name what they need", || without_a_server(&scratch));
    tally.test(STAGE, "no operating task of the manual needs kubectl exec", manual_needs_no_exec);
    tally.test(STAGE, "top and describe show a writer", || {
        until(PATIENCE, "did top show the writes", || {
            fs::write(mount.join("file"), [1; 100_000])?;
            let top: Value = serde_json::from_str(&up.ask("top --json --limit 1")?)?;
            Ok(top[0]["volume"] == "busy" && top[0]["traffic"]["written_bytes_per_second"].as_u64() > Some(0))
        })?;
        let text = up.ask("volume describe busy")?;
        ensure!(text.contains("healthy") && text.contains("this machine"), "{text}");
        refused(up.ask("volume describe shop/db"), "without Kubernetes")?;
        for list in
            ["findings", "causes", "claims", "nodes", "jobs", "snapshots", "sessions", "locks", "history"]
        {
            ensure!(get(served.data(), list)?["items"].is_array(), "{list} is no list");
        }
        Ok(())
    });
    tally.test(STAGE, "a refused change of a volume has its exact code", || {
        for (volume, compression, code) in [("missing", "lz4", "not-found"), ("busy", "zip", "invalid")] {
            let changes = json!({"compression": compression});
            let body = json!({"type": "modify-volume", "volume": volume, "changes": changes}).to_string();
            let error: Value = http::admin(served.data(), "POST /api/v1/admin", &body)?.json()?;
            ensure!(error["code"] == code, "{volume}: {error}");
        }
        Ok(())
    });
    tally.test(STAGE, "quotas are set by path, with and without a mount", || {
        fs::create_dir(mount.join("dir"))?;
        (0..1_500).try_for_each(|name| fs::write(mount.join(format!("dir/{name}")), ""))?;
        up.ask("volume clone busy idle")?;
        for volume in ["busy", "idle"] {
            up.ask(&format!("quota set /dir --in {volume} --inodes 1501"))?;
            let quota: Value =
                serde_json::from_str(&up.ask(&format!("quota get dir --in {volume} --json"))?)?;
            ensure!(quota["inodes"] == 1_501 && quota["state"] == "set", "{volume}: {quota}");
        }
        up.ask("quota set / --in idle --user 0 --inodes 2000")?;
        ensure!(is_at_its_limit(&mount.join("dir")), "the mount ignores the quota");
        ensure!(get(served.data(), "sessions?volume=idle")?["total"] == 0, "a session was left open");
        refused(up.ask("quota get /dir/0 --in idle"), "not a directory")?;
        refused(up.ask("quota get /none --in idle"), "does not exist")
    });
    served.stop()?;
    up.fsck()
}

fn without_a_server(scratch: &Path) -> anyhow::Result<()> {
    for line in [
        "status",
        "top",
        "volume list",
        "fsck",
        "metadata backup file",
        "quota list --in a/b",
        "job -n a list --data b",
    ] {
        let mut command = Command::new(tree::holdfast());
        command.args(line.split(' ')).current_dir(scratch).env("KUBECONFIG", scratch.join("missing"));
        let output = shell::output(&mut command)?;
        let text = shell::printed(&output);
        ensure!(
            output.status.code() == Some(2) && text.contains("--data") && text.contains("kubeconfig"),
            "{line}: {text}"
        );
    }
    Ok(())
}

/// Examples may still run something in an application's own pod.
fn manual_needs_no_exec() -> anyhow::Result<()> {
    let mut grep = Command::new("grep");
    grep.args(["-rE", "kubectl.* (exec|cp) ", "docs", "README.md", "charts"]).current_dir(tree::root());
    let found = shell::read(&mut grep)?;
    let is_operating = |line: &&str| {
        line.contains("holdfast") || !["docs/use/", "docs/install/"].iter().any(|dir| line.starts_with(dir))
    };
    // These run when no API is left: in the last pod of an installation, and in the pods that recover several sets.
    let lacks_api = |line: &&str| line.contains("client abandon") || line.contains(" recover-");
    let tasks: Vec<&str> = found.lines().filter(is_operating).filter(|line| !lacks_api(line)).collect();
    ensure!(tasks.is_empty(), "{tasks:#?}");
    Ok(())
}

fn is_at_its_limit(dir: &Path) -> bool {
    fs::write(dir.join("one more"), "").is_err_and(|error| error.kind() == ErrorKind::QuotaExceeded)
}

/// The document of a route under `/api/v1`, from the admin socket in a data directory.
fn get(data: &Path, route: &str) -> anyhow::Result<Value> {
    http::admin(data, &format!("GET /api/v1/{route}"), "")?.json()
}
