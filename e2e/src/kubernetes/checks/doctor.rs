//! `kubectl holdfast doctor` names real faults, and its commands fix them. The support bundle leaks no planted secret.

use anyhow::ensure;

use super::ours::{self, Part};
use super::{Outcome, namespace_of, secrets};
use crate::harness::doctor::{Doctor, contains};
use crate::harness::scratch;
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::{NAMESPACE, release};

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if cluster.lab().is_none() {
        return Ok(Outcome::Skipped("it needs a lab".into()));
    }
    let doctor = Doctor::of_kubeconfig(&scratch::empty("doctor")?, cluster.kubeconfig())?;
    doctor.passes("")?;
    claim(cluster, &doctor, image)?;
    without_operator(cluster, &doctor)?;
    settings(cluster, &doctor)?;
    release::wait_ready(cluster)?;
    doctor.passes("").map(|()| Outcome::Passed)
}

fn kubectl(doctor: &Doctor, words: &str) -> anyhow::Result<String> {
    doctor.run(&format!("kubectl -n {NAMESPACE} {words}"))
}

fn stop(doctor: &Doctor, component: &str) -> anyhow::Result<()> {
    kubectl(doctor, &format!("scale deployment/holdfast-{component} --replicas=0"))?;
    kubectl(
        doctor,
        &format!("wait pod --for=delete --timeout=90s -l app.kubernetes.io/component={component}"),
    )
    .map(drop)
}

/// A claim is not provisioned, then cannot be mounted, and then fills up.
fn claim(cluster: &Cluster, doctor: &Doctor, image: &str) -> anyhow::Result<()> {
    let (namespace, driver) = (namespace_of("doctor"), ours::pod(cluster, Part::Driver)?);
    let claim = format!("{namespace}/data");
    stop(doctor, "csi-controller")?;
    // The container's /dev is a tmpfs of its own, so the node keeps its device.
    ours::run_in(cluster, Part::Driver, &driver, "grep -q '^tmpfs /dev tmpfs' /proc/mounts && rm /dev/fuse")?;
    let manifest = include_str!("doctor.yaml").replace("IMAGE", image).replace("NODE", &driver.node);
    cluster.feed(&["apply", "--namespace", &namespace, "--filename=-"], manifest.as_bytes())?;
    doctor.names("pods", "holdfast-csi-controller has no pod", &[])?;
    doctor.fix(&doctor.names("pending-claims", "csi-controller", &[&claim])?)?;
    doctor.fix(&doctor.names("fuse", &driver.node, &[&claim])?)?;
    doctor.fix(&doctor.names("full-claims", "93% full", &[&claim])?)
}

/// Takes a bundle with the operator and one without it.
fn without_operator(cluster: &Cluster, doctor: &Doctor) -> anyhow::Result<()> {
    let mut secrets = secrets::of_pods(cluster)?;
    // The second is the first in Base64.
    secrets.extend(["PLANTED", "UExBTlRF"].map(String::from));
    let common = [
        ("resources/persistentvolumeclaims.json", "example.com/note"),
        ("resources/events.json", "/dev/fuse"),
        ("resources/clusters.json", "clusterID"),
        ("logs/holdfast-agent-", "ready:"),
        ("metrics/holdfast-metadata-0", "holdfast_ready"),
    ];
    let files = doctor.bundle("", &secrets)?;
    contains(&files, &common)?;
    contains(
        &files,
        &[("status/overview.json", &namespace_of("doctor")), ("logs/holdfast-operator-", "INFO")],
    )?;
    // Kubelet may have removed the log of an earlier container.
    ensure!(
        files["missing.txt"].lines().all(|line| line.contains(".previous.log")),
        "{}",
        files["missing.txt"]
    );

    stop(doctor, "operator")?;
    let finding = doctor.names("api", "scale deployment/holdfast-operator", &[])?;
    kubectl(doctor, "set env deployment/holdfast-operator NOTE=PLANTED")?;
    for kind in ["secret generic", "configmap"] {
        kubectl(doctor, &format!("create {kind} planted --from-literal=note=PLANTED"))?;
    }
    let files = doctor.bundle("", &secrets);
    kubectl(doctor, "delete secret/planted configmap/planted")?;
    kubectl(doctor, "set env deployment/holdfast-operator NOTE-")?;
    doctor.fix(&finding)?;
    let own = [
        ("resources/deployments.json", "\"NOTE\""),
        ("findings.txt", "FAILURE pods"),
        ("missing.txt", "status/: "),
    ];
    contains(&files?, &[&common[..], &own].concat())
}

/// A chart value and a field of the Cluster are wrong.
fn settings(cluster: &Cluster, doctor: &Doctor) -> anyhow::Result<()> {
    let redundancy = |value: &str| {
        kubectl(
            doctor,
            &format!(
                r#"patch clusters.holdfast.io holdfast --type merge -p '{{"spec": {{"redundancy": {value}}}}}'"#
            ),
        )
    };
    redundancy("\"replica:8\"")?;
    let named = doctor.names("cluster", "requires 8 copies", &[]);
    redundancy("null")?;
    named?;
    release::upgrade(cluster, &["--reuse-values", "--set=kubeletDir=/var/lib/no-kubelet"])?;
    doctor.fix(&doctor.names("kubelet-dir", "/var/lib/no-kubelet", &[])?)
}
