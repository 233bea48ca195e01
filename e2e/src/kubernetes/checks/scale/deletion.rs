//! Deletes the test's claims, and checks the time and the requests that this takes.

use std::time::{Duration, Instant};

use anyhow::ensure;

use super::audit::{self, Audit, Request};
use crate::kubernetes::NAMESPACE;
use crate::kubernetes::cluster::Cluster;

/// The limit until all claims, Volumes and PersistentVolumes are gone.
const DELETE_MAX: Duration = Duration::from_secs(60);

/// The time afterwards in which requests still count, because the operator reacts to a deleted Volume.
const AFTERMATH: Duration = Duration::from_secs(30);

/// What shows whom an object waits for.
const COLUMNS: &str = "--output=custom-columns=KIND:.kind,NAME:.metadata.name,PHASE:.status.phase,ERASE:.spec.erase,\
                       DELETED:.metadata.deletionTimestamp,FINALIZERS:.metadata.finalizers,MESSAGE:.status.message";

pub fn check(cluster: &Cluster, audit: &Audit, namespace: &str) -> anyhow::Result<()> {
    let (deleted, mut requests) =
        audit.around(|| delete(cluster, namespace).map(|()| std::thread::sleep(AFTERMATH)))?;
    println!("scale: requests during and after the deletion:\n{}", audit::summary(&requests));
    deleted?;
    ensure!(requests.iter().any(Request::concerns_volumes), "the audit log does not show the deletion");
    requests.retain(Request::is_large_list);
    ensure!(requests.is_empty(), "deleting claims causes these lists:\n{}", audit::summary(&requests));
    Ok(())
}

fn delete(cluster: &Cluster, namespace: &str) -> anyhow::Result<()> {
    let of_claims = |field: &str| {
        cluster.ask(&[
            "get",
            "pvc",
            "--namespace",
            namespace,
            &format!("--output=jsonpath={{.items[*].{field}}}"),
        ])
    };
    let (claims, volumes) = (of_claims("metadata.name")?, of_claims("spec.volumeName")?);
    // In the order in which they go. They are read by name, so that the test causes no large list either.
    let stages = [
        ("persistentvolumeclaims", namespace, &claims),
        ("volumes.holdfast.io", NAMESPACE, &volumes),
        ("persistentvolumes", NAMESPACE, &volumes),
    ];
    let left = |stage: usize| {
        let (resource, namespace, names) = stages[stage];
        let mut get = vec!["get", resource, "--namespace", namespace, "--ignore-not-found", COLUMNS];
        get.extend(names.split_whitespace());
        cluster.ask(&get)
    };
    let began = Instant::now();
    cluster.ask(&["delete", "pvc", "--all", "--namespace", namespace, "--wait=false"])?;
    for (stage, (resource, _, names)) in stages.iter().enumerate() {
        while left(stage)?.split_whitespace().any(|word| names.split_whitespace().any(|name| name == word)) {
            ensure!(
                began.elapsed() < DELETE_MAX,
                "these objects are left {DELETE_MAX:?} after the claims were deleted:\n{}\n{}",
                (stage..stages.len()).map(left).collect::<anyhow::Result<Vec<_>>>()?.join("\n"),
                controller_log(cluster),
            );
            std::thread::sleep(Duration::from_millis(500));
        }
        println!("scale: {resource} gone after {:.1?}", began.elapsed());
    }
    Ok(())
}

fn controller_log(cluster: &Cluster) -> String {
    let logs = [
        "logs",
        "deployment/holdfast-csi-controller",
        "--namespace",
        NAMESPACE,
        "--all-containers",
        "--tail=20",
    ];
    cluster.ask(&logs).unwrap_or_else(|error| format!("{error:#}"))
}
