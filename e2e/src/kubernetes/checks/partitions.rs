//! Adds metadata partitions, uses claims outside partition 0, and replaces a replica whose copy of their partition is damaged.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use super::ours::{self, Part, Pod};
use super::{Namespace, Outcome, nodes};
use crate::harness::wait;
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::{NAMESPACE, release};

const PARTITIONS: usize = 4;
const REPLICAS: usize = 3;

/// A namespace's name decides its partition, so several may be needed to leave partition 0.
const NAMESPACES_MAX: usize = 8;

/// The deadline of each step.
const STEP_MAX: Duration = Duration::from_secs(120);

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if let Some(need) = super::missing_class(cluster)? {
        return Ok(Outcome::Skipped(need));
    }
    let nodes = nodes::names(cluster)?;
    if cluster.lab().is_none() || nodes.len() < REPLICAS {
        return Ok(Outcome::Skipped("it needs a lab of three nodes".into()));
    }
    let began = Instant::now();
    let done = |what: &str| println!("partitions: {what} after {:.0?}", began.elapsed());
    release::upgrade(
        cluster,
        &["--reuse-values", &format!("--set=cluster.metadata.partitions={PARTITIONS}")],
    )?;
    wait_for(cluster, "were the partitions added", is_whole)?;
    done("added");

    let mut namespaces = Vec::new();
    let (apps, partition) = loop {
        ensure!(namespaces.len() < NAMESPACES_MAX, "all claims are in partition 0");
        let namespace = Namespace::make(cluster, &format!("partitions-{}", namespaces.len()))?;
        let apps = Apps { cluster, image, namespace: namespace.name.clone() };
        namespaces.push(namespace);
        let partition = apps.create_claims()?;
        if partition != 0 {
            break (apps, partition);
        }
    };
    apps.start("writer", &nodes[0], &["rwo", "rwx"])?;
    apps.start("reader", &nodes[1], &["rwx"])?;
    let mut sums = apps.write("before")?;
    done(&format!("data written in partition {partition}"));

    let replica = damage(cluster, partition)?;
    sums.extend(apps.write("damaged")?);
    done(&format!("{} damaged", replica.name));
    replace(cluster, &replica)?;
    sums.extend(apps.write("replaced")?);
    done("replica replaced");

    // The third node has nothing cached.
    cluster.wait(STEP_MAX, &["delete", "pods", "--all", "--namespace", &apps.namespace])?;
    apps.start("verifier", &nodes[2], &["rwo", "rwx"])?;
    sums.iter().try_for_each(|sum| apps.verify("verifier", sum))?;
    done("data verified");

    let before = volumes(cluster)?[partition];
    namespaces.iter().try_for_each(|namespace| namespace.remove())?;
    ensure!(
        volumes(cluster)?[partition] + 2 == before,
        "the deleted volumes are still in partition {partition}"
    );
    Ok(Outcome::Passed)
}

/// The partitions, as the leader reports them.
fn partitions(cluster: &Cluster) -> anyhow::Result<Vec<Value>> {
    let status = ours::status(cluster, Part::Metadata)?;
    Ok(status["metadata"]["partitions"]["partitions"].as_array().cloned().unwrap_or_default())
}

/// The number of volumes in each partition.
fn volumes(cluster: &Cluster) -> anyhow::Result<[u64; PARTITIONS]> {
    let counts: Vec<u64> = partitions(cluster)?.iter().filter_map(|one| one["volumes"].as_u64()).collect();
    counts.try_into().ok().context("the leader does not report all partitions")
}

fn wait_for(cluster: &Cluster, what: &str, holds: impl Fn(&[Value]) -> bool) -> anyhow::Result<()> {
    let mut last = Vec::new();
    let waited = wait::pausing(Duration::from_millis(500)).until(STEP_MAX, what, || {
        last = partitions(cluster)?;
        Ok(last.len() == PARTITIONS && holds(&last))
    });
    waited.with_context(|| format!("the partitions are {}", json!(last)))
}

/// Whether each partition has three working voters and no other member.
fn is_whole(all: &[Value]) -> bool {
    let votes = |replica: &Value| replica["state"] == "leads" || replica["state"] == "follows";
    all.iter().all(|one| {
        one["state"] == "serving"
            && one["problem"].is_null()
            && one["replicas"].as_array().is_some_and(|all| all.len() == REPLICAS && all.iter().all(votes))
    })
}

/// Removes a partition's log from one replica, and restarts that replica.
fn damage(cluster: &Cluster, partition: usize) -> anyhow::Result<Pod> {
    let pod = ours::pod(cluster, Part::Metadata)?;
    let remove = format!("rm /var/lib/holdfast/metadata/meta/partitions/{partition}/meta/raft.log");
    ours::run_in(cluster, Part::Metadata, &pod, &remove)?;
    ours::delete_pod(cluster, Part::Metadata, &pod, false)?;
    wait::until(STEP_MAX, "did the replica log the damage", || {
        let log = cluster.ask(&["logs", "--namespace", NAMESPACE, &pod.name, "--container=metadata"])?;
        Ok(log.contains("cannot run this replica of a metadata partition"))
    })?;
    wait_for(cluster, "did the leader report the damage", |all| {
        all.iter().all(|one| one["state"] == "serving")
            && all[partition]["problem"].as_str().is_some_and(|text| text.contains("has no working replica"))
    })?;
    Ok(pod)
}

/// Replaces a replica as docs/operate/partitions.md says.
fn replace(cluster: &Cluster, replica: &Pod) -> anyhow::Result<()> {
    let (_, ordinal) = replica.name.rsplit_once('-').context("the pod has no ordinal")?;
    let selector = format!("--selector=holdfast.io/replica={ordinal}");
    cluster.ask(&["delete", "persistentvolume", "--wait=false", &selector])?;
    wait_for(cluster, "did the new replica have all partitions", is_whole)?;
    ours::wait_replicas(cluster, REPLICAS)?;
    release::wait_ready(cluster)
}

/// A namespace with the claims `rwo` and `rwx`, which its pods mount at `/data/rwo` and `/data/rwx`.
struct Apps<'a> {
    cluster: &'a Cluster,
    image: &'a str,
    namespace: String,
}

impl Apps<'_> {
    /// Creates an object, and waits for a condition of `kubectl wait`.
    fn create(&self, kind: &str, name: &str, spec: &Value, condition: &str) -> anyhow::Result<()> {
        let (cluster, namespace) = (self.cluster, self.namespace.as_str());
        let object = json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "spec": spec});
        cluster.feed(&["create", "--namespace", namespace, "--filename=-"], object.to_string().as_bytes())?;
        let wait = ["wait", kind, name, "--namespace", namespace, condition];
        cluster.wait(STEP_MAX, &wait).with_context(|| cluster.explain(namespace))
    }

    /// Creates the claims, and returns their partition.
    fn create_claims(&self) -> anyhow::Result<usize> {
        let before = volumes(self.cluster)?;
        for (name, mode) in [("rwo", "ReadWriteOnce"), ("rwx", "ReadWriteMany")] {
            let resources = json!({"requests": {"storage": "256Mi"}});
            let spec = json!({"storageClassName": "holdfast", "accessModes": [mode], "resources": resources});
            self.create("PersistentVolumeClaim", name, &spec, "--for=jsonpath={.status.phase}=Bound")?;
        }
        let after = volumes(self.cluster)?;
        let found = before.iter().zip(&after).position(|(before, after)| before + 2 == *after);
        found.with_context(|| {
            format!("the claims share no partition: the volumes went from {before:?} to {after:?}")
        })
    }

    fn start(&self, pod: &str, node: &str, claims: &[&str]) -> anyhow::Result<()> {
        let mount = |claim: &&str| json!({"name": claim, "mountPath": format!("/data/{claim}")});
        let volume = |claim: &&str| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}});
        let mounts: Vec<Value> = claims.iter().map(mount).collect();
        let volumes: Vec<Value> = claims.iter().map(volume).collect();
        let spec = json!({
            "nodeName": node, "restartPolicy": "Never", "terminationGracePeriodSeconds": 1, "volumes": volumes,
            "containers": [{"name": "app", "image": self.image, "command": ["sleep", "1d"], "volumeMounts": mounts}],
        });
        self.create("Pod", pod, &spec, "--for=condition=Ready")
    }

    fn exec(&self, pod: &str, script: &str) -> anyhow::Result<String> {
        self.cluster.ask(&["exec", "--namespace", &self.namespace, pod, "--", "sh", "-ec", script])
    }

    /// Writes a file to each claim, and reads the shared one on another node. Returns a line of `md5sum` for each.
    fn write(&self, name: &str) -> anyhow::Result<Vec<String>> {
        let write = |claim: &str| {
            let file = format!("/data/{claim}/{name}");
            let script = format!("head -c 4194304 /dev/urandom > {file}; sync {file}; md5sum {file}");
            self.exec("writer", &script)
        };
        let (exclusive, shared) = (write("rwo")?, write("rwx")?);
        self.verify("reader", &shared)?;
        Ok(vec![exclusive, shared])
    }

    fn verify(&self, pod: &str, sum: &str) -> anyhow::Result<()> {
        self.exec(pod, &format!("echo '{}' | md5sum -c -", sum.trim())).map(drop)
    }
}
