//! Volume churn: claims are made, used and deleted all at once, while the pods that make and mount volumes are ended
//! one after the other.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::Value;

use super::ours::{self, Part};
use super::{Outcome, namespace_of};
use crate::harness::wait;
use crate::kubernetes::NAMESPACE;
use crate::kubernetes::cluster::Cluster;

const PODS: usize = 20;

/// The claims of each pod.
const VOLUMES: [&str; 5] = ["a", "b", "c", "d", "e"];

const CLAIMS: usize = PODS * VOLUMES.len();

const CLAIM: &str = r#"---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: "NAME"}
spec: {storageClassName: holdfast-e2e-churn, accessModes: [ReadWriteOnce], resources: {requests: {storage: 100Mi}}}
"#;

/// Its volumes skip the trash, so their space must be free soon after their deletion.
const CLASS: &str = r#"
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: holdfast-e2e-churn}
provisioner: csi.holdfast.io
parameters: {trashRetention: "0"}
"#;

/// What is ended, in turn.
const ENDED: [Part; 4] = [Part::Driver, Part::Metadata, Part::Operator, Part::Controller];

/// One of them is ended whenever so many more are used, or deleted: sooner, and kubelet would wait longer and longer.
const BETWEEN: usize = 10;

/// Until so many more are.
const STEP_MAX: Duration = Duration::from_secs(240);

/// Until all space is free again.
const FREED_MAX: Duration = Duration::from_secs(120);

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if let Some(need) = super::missing_class(cluster)? {
        return Ok(Outcome::Skipped(need));
    }
    let before = reclaimed(cluster, |_| true).context("before the test")?;
    let namespace = namespace_of("churn");
    let pod = include_str!("churn.yaml").replace("IMAGE", image);
    let mut manifest = String::new();
    for number in (1..=PODS).map(|number| number.to_string()) {
        manifest.extend(VOLUMES.map(|volume| CLAIM.replace("NAME", &format!("{number}-{volume}"))));
        manifest.push_str("---\n");
        manifest.push_str(&pod.replace("NUMBER", &number));
    }
    cluster.feed(&["apply", "--filename=-"], CLASS.as_bytes())?;
    let began = Instant::now();
    cluster.feed(&["apply", "--namespace", &namespace, "--filename=-"], manifest.as_bytes())?;
    let ended = until_all(cluster, 0, "used", || used(cluster, &namespace))?;
    println!("churn: {CLAIMS} claims used after {:.1} s", began.elapsed().as_secs_f64());
    for kind in ["pod", "persistentvolumeclaim"] {
        cluster.ask(&["delete", kind, "--all", "--namespace", &namespace, "--wait=false"])?;
    }
    let deleted = || Ok(CLAIMS.saturating_sub(volumes(cluster, &namespace)?));
    let ended = until_all(cluster, ended, "deleted", deleted)?;
    println!(
        "churn: deleted after {:.1} s; pods of driver, metadata, operator and controller were ended {ended} times in turn",
        began.elapsed().as_secs_f64()
    );
    let after = reclaimed(cluster, |now| *now == before);
    after.with_context(|| format!("something is left of what was deleted; before there were {before:?}"))?;
    let claims = "--output=jsonpath={.items[*].spec.claim}";
    let claims = cluster.ask(&["get", "volumes.holdfast.io", "--namespace", NAMESPACE, claims])?;
    ensure!(!claims.contains(&namespace), "there are still Volumes of deleted claims: {claims}");
    cluster.feed(&["delete", "--filename=-"], CLASS.as_bytes())?;
    Ok(Outcome::Passed)
}

/// Ends a pod whenever some more `are` so, until all are. So many were ended `before`; tells the new count.
fn until_all(
    cluster: &Cluster,
    before: usize,
    what: &str,
    are: impl Fn() -> anyhow::Result<usize>,
) -> anyhow::Result<usize> {
    let mut times = before;
    loop {
        let next = (are()? + BETWEEN).min(CLAIMS);
        ours::delete(cluster, ENDED[times % ENDED.len()], true)?;
        times += 1;
        wait::until(STEP_MAX, &format!("were {next} claims {what}"), || Ok(are()? >= next))?;
        if next == CLAIMS {
            return Ok(times);
        }
    }
}

/// How many claims are of pods that have read what they wrote.
fn used(cluster: &Cluster, namespace: &str) -> anyhow::Result<usize> {
    let phases = "--output=jsonpath={.items[*].status.phase}";
    let phases = cluster.ask(&["get", "pods", "--namespace", namespace, phases])?;
    ensure!(!phases.contains("Failed"), "a pod did not find what it wrote");
    Ok(phases.split(' ').filter(|phase| *phase == "Succeeded").count() * VOLUMES.len())
}

/// How many volumes the cluster has for claims of a namespace.
fn volumes(cluster: &Cluster, namespace: &str) -> anyhow::Result<usize> {
    let owners = "--output=jsonpath={.items[*].spec.claimRef.namespace}";
    let owners = cluster.ask(&["get", "persistentvolumes", owners])?;
    Ok(owners.split(' ').filter(|owner| *owner == namespace).count())
}

/// What there is on the disks.
#[derive(PartialEq, Eq, Debug)]
struct Left {
    volumes: u64,
    mounts: usize,
    free_bytes: u64,
}

/// What there is when all that was deleted is freed, once it is as expected.
fn reclaimed(cluster: &Cluster, is_expected: impl Fn(&Left) -> bool) -> anyhow::Result<Left> {
    let mut last = None;
    let found = wait::until_some(FREED_MAX, "was all space free", || {
        let (metadata, client) =
            (ours::status(cluster, Part::Metadata)?, ours::status(cluster, Part::Client)?);
        let (left, deleted) = read(&metadata, &client).context("the status lacks what is asked for")?;
        last = Some(format!("{left:?}, and {deleted} deleted volumes that take space"));
        Ok((deleted == 0 && is_expected(&left)).then_some(left))
    });
    found.with_context(|| format!("there are {}", last.unwrap_or_default()))
}

/// What there is, and how many deleted volumes still take space outside the trash.
fn read(service: &Value, client: &Value) -> Option<(Left, u64)> {
    let metadata = &service["metadata"];
    let free = service["disks"].as_array()?.iter().map(|disk| disk["free_bytes"].as_u64());
    let left = Left {
        volumes: metadata["volumes"].as_u64()?,
        mounts: client["mounts"].as_array()?.len(),
        free_bytes: free.sum::<Option<u64>>()?,
    };
    let trashed = metadata["snapshots"]["trashed_volumes"].as_u64()?;
    Some((left, metadata["volumes_deleted"].as_u64()?.saturating_sub(trashed)))
}
