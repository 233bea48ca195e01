//! A mirrored claim under load loses all disks and metadata, and comes back from the bucket by the commands of the manual.

use std::fs;
use std::time::Duration;

use anyhow::{Context, ensure};
use tooling::tree;

use super::ours::{self, Part};
use super::restore::{commands, follow, procedure, wait_clean};
use super::{Outcome, loads};
use crate::harness::s3::{ACCESS_KEY, BUCKET, RECOVERY_KEY, S3, SECRET_KEY};
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::{NAMESPACE, release};

const MANUAL: &str = "docs/operate/rebuild.md";

/// On the nodes' gateway in an IPv4 lab.
const SERVER: &str = "10.99.0.1:9000";

const DEADLINE: Duration = Duration::from_secs(300);

/// Each file is named after the second in which it was written.
const WRITE: &str = "while :; do seq 30000 > /data/new; sync /data/new; mv /data/new /data/t$(date +%s); sync /data; sleep 1; done";

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    let Some(lab) = cluster.lab() else {
        return Ok(Outcome::Skipped("the cluster is not a lab on this machine".to_owned()));
    };
    let dir = tree::scratch()?.join(format!("rebuild-{}", std::process::id()));
    let _s3 = S3::start_in(&dir, &lab.network_path()?, SERVER.parse()?, true)?;
    let (bucket, endpoint) = (format!("s3://{BUCKET}/prefix"), format!("http://{SERVER}"));
    let keys = [
        ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
        ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
        ("recoveryKey", RECOVERY_KEY),
    ];
    let keys = keys.map(|(name, value)| format!("--from-literal={name}={value}"));
    cluster.ask(&[
        "create",
        "secret",
        "generic",
        "holdfast-bucket",
        "--namespace",
        NAMESPACE,
        &keys[0],
        &keys[1],
        &keys[2],
    ])?;
    let values = [("bucket", bucket.as_str()), ("endpoint", &endpoint), ("secretName", "holdfast-bucket")];
    let values = values.map(|(name, value)| format!("--set=cluster.objectStore.{name}={value}"));
    release::upgrade(cluster, &["--reuse-values", &values[0], &values[1], &values[2]])?;
    let wait_for = |what: &str, resources: &str| {
        cluster.wait(DEADLINE, &["wait", "--namespace", NAMESPACE, what, resources, "--all"])
    };
    wait_for("--for=condition=RecoveryPointCurrent", "clusters.holdfast.io")?;
    release::wait_ready(cluster)?;

    let get = |what: &str, path: &str| {
        cluster.ask(&["get", what, "--namespace", NAMESPACE, &format!("--output=jsonpath={{{path}}}")])
    };
    let secret = get("daemonset/holdfast-agent", "..secretName")?;
    ensure!(
        !get(&format!("secret/{}", secret.trim()), ".data")?.contains("recoveryKey"),
        "agents have the recovery key"
    );

    let pods = loads::make(cluster, "rebuild", image, &[("kept".to_owned(), WRITE)])?;
    let volume = cluster.ask(&["get", "volumes.holdfast.io", "--namespace", NAMESPACE, "--output=name"])?;
    cluster.ask(&[
        "patch",
        volume.trim(),
        "--namespace",
        NAMESPACE,
        "--type=merge",
        r#"--patch={"spec": {"tier": "mirror"}}"#,
    ])?;
    wait_for("--for=jsonpath={.status.tier}=mirror", "volumes.holdfast.io")?;
    std::thread::sleep(Duration::from_secs(70));
    let replicas = ours::pods(cluster, Part::Metadata)?;
    let erased: u64 = pods[0].ask("date +%s")?.trim().parse()?;
    let erase = "rm -rf /var/lib/holdfast/agent/* /var/lib/holdfast/metadata*/*";
    for node in 1..=replicas.len() {
        tooling::shell::read(std::process::Command::new(lab.dir().join("bin/on-node")).args([
            &node.to_string(),
            "sh",
            "-c",
            erase,
        ]))?;
    }
    cluster.ask(&[
        "delete",
        "pod",
        "--force",
        "--namespace",
        NAMESPACE,
        "--selector=app.kubernetes.io/component in (agent, metadata)",
    ])?;
    cluster.ask(&[
        "delete",
        "pod",
        "kept",
        "--namespace",
        &super::namespace_of("rebuild"),
        "--wait=false",
    ])?;

    let step = commands(MANUAL, "Rebuild on Kubernetes")?
        .replace("s3://backups/holdfast", &bucket)
        .replace("https://s3.example.com", &endpoint);
    let restore = procedure(&replicas[0].node)?;
    let kept =
        restore.lines().filter(|line| !line.contains("--for=condition=Ready") && !line.contains(" attach "));
    let script: Vec<&str> =
        kept.map(|line| if line.starts_with("command=") { &step } else { line }).collect();
    println!("{}", follow(cluster, &dir, &script.join("\n")).context(MANUAL)?);
    ours::wait_replicas(cluster, replicas.len())?;
    cluster.wait(
        DEADLINE,
        &["delete", "pod", "kept", "--namespace", &super::namespace_of("rebuild"), "--ignore-not-found"],
    )?;
    let pods = loads::make(cluster, "rebuild", image, &[("kept".to_owned(), "sleep 1d")])?;
    let newest =
        pods[0].ask("cd /data; for file in t*; do seq 30000 | cmp - $file || exit; done; echo ${file#t}")?;
    let lost = erased.saturating_sub(newest.trim().parse()?);
    println!("rebuild: the newest file was {lost} s old when everything was erased");
    ensure!(lost <= 60, "that is beyond the recovery point objective");
    pods[0].ask("seq 30000 | dd of=/data/again conv=fsync").context("write after the rebuild")?;
    wait_clean(cluster)?;
    wait_for("--for=condition=RecoveryPointCurrent", "clusters.holdfast.io")?;
    fs::remove_dir_all(&dir).with_context(|| format!("remove {}", dir.display()))?;
    Ok(Outcome::Passed)
}
