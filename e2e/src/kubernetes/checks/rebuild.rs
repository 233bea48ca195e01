//! A mirrored claim under load gets a new recovery key, loses all disks and metadata, and comes back from the bucket. Both
//! procedures use the commands of the manual.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use tooling::{shell, tree};

use super::ours::{self, Part};
use super::restore::{commands, follow, procedure, wait_clean};
use super::{Outcome, loads};
use crate::harness::s3::{ACCESS_KEY, BUCKET, RECOVERY_KEY, S3, SECRET_KEY};
use crate::harness::wait;
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::{NAMESPACE, release};

const MANUAL: &str = "docs/operate/rebuild.md";
const KEY_MANUAL: &str = "docs/operate/bucket-owner.md";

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
    wait_for("--for=jsonpath={.status.tier}=mirror", "volumes.holdfast.io")?;
    change_key(cluster, &dir).context(KEY_MANUAL)?;
    wait::until(DEADLINE, "was the volume covered", || {
        let bucket = &ours::status(cluster, Part::Metadata)?["bucket"];
        Ok(bucket["state"] == "current" && bucket["syncing"][0].is_null() && bucket["blobs"] != 0)
    })?;
    // Longer than the objective, so that only recovery points that were made under the load can meet it.
    std::thread::sleep(Duration::from_secs(70));
    let replicas = ours::pods(cluster, Part::Metadata)?;
    let erased: u64 = pods[0].ask("date +%s")?.trim().parse()?;
    let erase = "rm -rf /var/lib/holdfast/agent/* /var/lib/holdfast/metadata*/*";
    for node in 1..=replicas.len() {
        shell::read(Command::new(lab.dir().join("bin/on-node")).args([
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
    let printed = follow(cluster, &dir, &script.join("\n")).context(MANUAL)?;
    println!("{printed}");
    ensure!(printed.contains("rebuilt cluster"), "the rebuild has failed");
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

/// Follows the manual's change of the recovery key. `dir` has the files of the S3 endpoint.
fn change_key(cluster: &Cluster, dir: &Path) -> anyhow::Result<()> {
    let manual = commands(KEY_MANUAL, "Change the recovery key")?;
    let line = |part: &str| {
        manual
            .lines()
            .find(|line| line.contains(part))
            .with_context(|| format!("no command contains {part:?}"))
    };
    follow(cluster, dir, line("> new.key")?)?;
    follow(cluster, dir, line("patch secret")?)?;
    let replicas = ours::pods(cluster, Part::Metadata)?;
    for old in &replicas {
        follow(
            cluster,
            dir,
            &line("delete pod holdfast-metadata-0")?.replace("holdfast-metadata-0", &old.name),
        )?;
        wait::until(DEADLINE, &format!("was there a new pod {}", old.name), || {
            Ok(ours::pods(cluster, Part::Metadata)?
                .iter()
                .any(|pod| pod.name == old.name && pod.id != old.id))
        })?;
        ours::wait_replicas(cluster, replicas.len())?;
        let list = line("metadata replicas")?;
        wait::until(DEADLINE, "did the plugin list the replicas", || Ok(follow(cluster, dir, list).is_ok()))?;
    }
    wait::until(DEADLINE, "was the new key refused", || {
        let bucket = &ours::status(cluster, Part::Metadata)?["bucket"];
        Ok(bucket["state"] == "refused"
            && bucket["error"].as_str().is_some_and(|why| why.contains("change-key")))
    })?;
    println!("{}", follow(cluster, dir, &format!("{} --yes", line("kubectl holdfast bucket change-key")?))?);

    // The lab's endpoint cannot be reached from here, so a second one on loopback serves the same files.
    let local = S3::start(dir, false)?;
    let (store, old_key) = local.flags()?;
    // The lab's plugin is a link to the program under test.
    let program = fs::canonicalize(cluster.kubeconfig().with_file_name("bin").join("kubectl-holdfast"))?;
    let rehearse = |key: &str| {
        let output = Command::new(&program).args(["rebuild", "--rehearse", key]).args(&store).output()?;
        anyhow::Ok((output.status.success(), shell::printed(&output)))
    };
    let (new_key, mut said) = (format!("--recovery-key={}", dir.join("new.key").display()), String::new());
    let waited = wait::pausing(Duration::from_secs(2)).until(
        DEADLINE,
        "did a rehearsal with the new key succeed without a warning",
        || {
            let (has_succeeded, printed) = rehearse(&new_key)?;
            said = printed;
            Ok(has_succeeded && !said.contains("warning"))
        },
    );
    waited.with_context(|| said)?;
    let (_, said) = rehearse(&old_key)?;
    ensure!(said.contains("no recovery point opens with this recovery key"), "with the old key: {said}");
    Ok(())
}
