//! Scheduled backups, and a restore by the commands of the manual, which removes all metadata replicas.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use tooling::{shell, tree};

use super::ours::{self, Part};
use super::{Outcome, loads};
use crate::harness::wait;
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::release;

const MANUAL: &str = "docs/operate/backup-and-restore.md";

const DEADLINE: Duration = Duration::from_secs(600);

/// Too large to be stored in the metadata.
const WRITE: &str =
    "seq 100000 | dd of=/data/new conv=fsync && mv /data/new /data/kept && sync /data; sleep 1d";

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if let Some(need) = super::missing_class(cluster)? {
        return Ok(Outcome::Skipped(need));
    }
    let pods = loads::make(cluster, "restore", image, &[("kept".to_owned(), WRITE)])?;
    pods[0].ask("until [ -s /data/kept ]; do sleep 0.1; done")?;
    pods[0].delete()?;
    let replicas = ours::pods(cluster, Part::Metadata)?;

    release::upgrade(
        cluster,
        &["--reuse-values", "--set=cluster.metadata.backup.hostPath=/var/lib/holdfast/backups"],
    )?;
    wait::until(DEADLINE, "did every replica write a backup", || {
        let has_one = |pod: &ours::Pod| {
            let status = ours::status_of(cluster, Part::Metadata, pod);
            status.is_ok_and(|status| {
                ["backup_interval_seconds", "backup_age_seconds"]
                    .iter()
                    .all(|field| status["metadata"][field].is_u64())
            })
        };
        Ok(replicas.iter().all(has_one))
    })?;
    ours::wait_replicas(cluster, replicas.len())?;

    let dir = tree::scratch()?.join(format!("restore-{}", std::process::id()));
    fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
    let copy = "kubectl holdfast metadata backups\nkubectl holdfast metadata backup holdfast.meta --scheduled latest";
    let script = format!("{copy}\n{}", procedure(&replicas[0].node)?);
    follow(cluster, &dir, &script).context(MANUAL)?;
    fs::remove_dir_all(&dir).with_context(|| format!("remove {}", dir.display()))?;

    ours::wait_replicas(cluster, replicas.len())?;
    let pods = loads::make(cluster, "restore", image, &[("kept".to_owned(), "sleep 1d")])?;
    pods[0].ask("seq 100000 | cmp - /data/kept").context("read the file from before the backup")?;
    pods[0].ask("dd if=/data/kept of=/data/again conv=fsync").context("write after the restore")?;
    wait_clean(cluster).map(|()| Outcome::Passed)
}

/// Runs commands of the manual in a directory.
pub(super) fn follow(cluster: &Cluster, dir: &Path, script: &str) -> anyhow::Result<String> {
    let programs = cluster.kubeconfig().with_file_name("bin");
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default());
    let mut bash = Command::new("timeout");
    bash.args([&DEADLINE.as_secs().to_string(), "bash", "-ec", script]).current_dir(dir);
    shell::read(bash.env("KUBECONFIG", cluster.kubeconfig()).env("PATH", path))
}

/// Waits until `fsck` on the leader finds nothing.
pub(super) fn wait_clean(cluster: &Cluster) -> anyhow::Result<()> {
    wait::until(DEADLINE, "was fsck clean", || {
        Ok(follow(cluster, Path::new("/"), "kubectl holdfast fsck").is_ok())
    })
}

/// The commands in the numbered steps of a section or subsection of the manual.
pub(super) fn commands(page: &str, title: &str) -> anyhow::Result<String> {
    let text = fs::read_to_string(tree::root().join(page)).with_context(|| format!("read {page}"))?;
    let sections = || text.split("\n## ");
    let subsections = sections().flat_map(|section| section.split("\n### "));
    let section = sections().chain(subsections).find(|section| section.starts_with(title));
    let blocks = section.context("the manual has no such section")?.split("```").skip(1).step_by(2);
    let lines: Vec<&str> =
        blocks.flat_map(str::lines).map(|line| line.strip_prefix("   ").unwrap_or(line)).collect();
    Ok(lines.join("\n"))
}

/// The commands of a restore on this node.
pub(super) fn procedure(node: &str) -> anyhow::Result<String> {
    let commands = commands(MANUAL, "Restore on Kubernetes")?;
    ensure!(commands.contains("\nnode=NODE\n"), "the procedure in {MANUAL} does not choose a node");
    Ok(commands.replace("node=NODE", &format!("node={node}")))
}
