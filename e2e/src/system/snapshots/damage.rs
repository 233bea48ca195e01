//! A snapshot that has lost data is named by every tool.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use random::content;
use serde_json::{Value, json};
use tooling::tree;

use super::{BACKGROUND_MAX, MIB, fragments};
use crate::harness::served::Up;
use crate::harness::wait::until;

/// The JSON of a command, whatever its exit code.
fn document(up: &Up, words: &[&str]) -> anyhow::Result<Value> {
    let mut command = Command::new(tree::holdfast());
    let output =
        command.args(words).args(["--json", "--data"]).arg(&up.data).output().context("run holdfast")?;
    serde_json::from_slice(&output.stdout).with_context(|| format!("{words:?} printed no JSON: {output:?}"))
}

/// Whether fsck lists the snapshot as lost, with its one file and nothing else.
fn is_listed(found: &Value) -> bool {
    found["snapshots"] == json!([{"volume": "home", "name": "precious", "fault": "lost"}])
        && found["files"].as_array().is_some_and(|files| files.len() == 1 && files[0]["path"] == "/old")
        && found["damaged_files"] == json!([])
        && found["problems"] != json!([])
}

/// The snapshot is deleted after a backup, and returns with the restore.
pub(super) fn after_a_restore(dir: &Path) -> anyhow::Result<()> {
    let mut up = Up::in_folder(dir, "512MiB");
    let (mount, backup) = (up.also_mount("home")?, dir.join("backup"));
    let served = up.start()?;
    up.ask("snapshot create intact home")?;
    fs::write(mount.join("old"), content(1, MIB))?;
    up.ask("snapshot create precious home")?;
    fs::remove_file(mount.join("old"))?;
    up.ask(&format!("metadata backup {}", backup.display()))?;
    up.ask("snapshot delete home@precious")?;
    until(BACKGROUND_MAX, "the snapshot's data freed", || Ok(fragments(&served)? == 0))?;
    served.stop()?;

    let said = up.ask(&format!("metadata restore {}", backup.display()))?;
    ensure!(
        said.contains("damaged: snapshot home@precious: /old") && !said.contains("no file is missing"),
        "{said}"
    );
    let found = document(&up, &["fsck"])?;
    ensure!(is_listed(&found), "the offline check: {found}");

    let served = up.start()?;
    until(BACKGROUND_MAX, "the online check", || Ok(is_listed(&document(&up, &["fsck"])?)))?;
    served.status_until(BACKGROUND_MAX, "the snapshot in the status", |status| {
        let all = &status["data"]["readability"];
        let volume = &all["volumes"][0];
        Ok(all["is_current"] == true
            && volume["fault"] == "lost"
            && volume["snapshots"] == json!(["precious"]))
    })?;
    let listed = document(&up, &["snapshot", "list"])?;
    ensure!(listed[0]["data"] == "readable" && listed[1]["data"] == "lost", "{listed}");
    let policy = document(&up, &["policy", "get", "home"])?;
    ensure!(policy["stored"]["fewest_copies"] == 0, "{policy}");
    let findings = document(&up, &["doctor", "--check", "readability,corruption"])?["findings"].take();
    ensure!(findings[0]["summary"].to_string().contains("precious") && findings[1].is_null(), "{findings}");

    up.ask("snapshot delete home@precious")?;
    let found = up.ask("fsck")?;
    ensure!(!found.contains("clean"), "the online check reads no checksums: {found}");
    served.stop().map(drop)
}
