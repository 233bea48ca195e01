//! Volumes without a PersistentVolumeClaim of the user: a generic ephemeral volume, and static provisioning.

use std::time::Duration;

use anyhow::ensure;

use super::{Outcome, namespace_of};
use crate::harness::wait;
use crate::kubernetes::NAMESPACE;
use crate::kubernetes::cluster::Cluster;

/// Until the pod has written and read.
const WRITTEN_MAX: Duration = Duration::from_secs(60);

const VOLUME: &str = "apiVersion: holdfast.io/v1alpha1
kind: Volume
metadata: {name: by-hand}
spec: {capacity: 100Mi}
";

/// A generic ephemeral volume: its claim is made and deleted with the pod.
pub fn ephemeral(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if let Some(need) = super::missing_class(cluster)? {
        return Ok(Outcome::Skipped(need));
    }
    write(cluster, "ephemeral", &include_str!("ephemeral.yaml").replace("IMAGE", image))?;
    let namespace = namespace_of("ephemeral");
    cluster.ask(&["delete", "pod", "ephemeral", "--namespace", &namespace])?;
    let gone = ["wait", "pvc", "ephemeral-data", "--namespace", &namespace, "--for=delete"];
    cluster.wait(WRITTEN_MAX, &gone)?;
    Ok(Outcome::Passed)
}

/// Static provisioning: a Volume is mounted by the manifest that the operator prints for it, and deleted with its data when that is asked for.
pub fn by_hand(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if let Some(need) = super::missing_class(cluster)? {
        return Ok(Outcome::Skipped(need));
    }
    let of_holdfast = ["--namespace", NAMESPACE];
    cluster.feed(&[&["apply", "--filename=-"], &of_holdfast[..]].concat(), VOLUME.as_bytes())?;
    let volume = "volumes.holdfast.io/by-hand";
    cluster.wait(WRITTEN_MAX, &[&["wait", volume, "--for=condition=Ready"], &of_holdfast[..]].concat())?;
    let exec = [&["exec", "deployment/holdfast-operator"], &of_holdfast[..]].concat();
    let namespace = namespace_of("by-hand");
    let claim = format!("--claim={namespace}/by-hand");
    let printed =
        cluster.ask(&[&exec[..], &["--", "holdfast", "operator", "pv", "by-hand", &claim]].concat())?;
    let pod = include_str!("by-hand.yaml").replace("IMAGE", image);
    write(cluster, "by-hand", &format!("{printed}---\n{pod}"))?;

    // The volume is not erased under its claim.
    let erase = ["patch", volume, "--type=merge", r#"--patch={"spec": {"erase": true}}"#];
    cluster.ask(&[&erase[..], &of_holdfast].concat())?;
    let get = ["get", volume, "--namespace", NAMESPACE, "--output=jsonpath={.spec.erase}{.spec.claim}"];
    wait::until(WRITTEN_MAX, "did the Volume lose spec.erase and name its claim", || {
        Ok(cluster.ask(&get)?.trim() == format!("{namespace}/by-hand"))
    })?;

    cluster.ask(&["delete", "pod/by-hand", "pvc/by-hand", "--namespace", &namespace])?;
    cluster.ask(&["delete", "persistentvolume", "holdfast-by-hand"])?;
    cluster.ask(&[&erase[..], &of_holdfast].concat())?;
    cluster.wait(WRITTEN_MAX, &[&["wait", volume, "--for=delete"], &of_holdfast[..]].concat())?;
    Ok(Outcome::Passed)
}

/// Makes a pod of the test's name, which has to find what it wrote to a volume of Holdfast.
fn write(cluster: &Cluster, test: &str, manifest: &str) -> anyhow::Result<()> {
    let namespace = namespace_of(test);
    cluster.feed(&["apply", "--namespace", &namespace, "--filename=-"], manifest.as_bytes())?;
    let ended = ["wait", "pod", test, "--namespace", &namespace, "--for=jsonpath={.status.phase}=Succeeded"];
    cluster.wait(WRITTEN_MAX, &ended)?;
    let told = cluster.ask(&["logs", "--namespace", &namespace, test])?;
    ensure!(told.contains(" /data fuse"), "{test} wrote to something else than Holdfast: {told}");
    ensure!(told.lines().any(|line| line == test), "{test} read back something else than its name: {told}");
    Ok(())
}
