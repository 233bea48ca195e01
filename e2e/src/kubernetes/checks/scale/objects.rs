//! Objects of the sizes that a cloud cluster has.

use serde_json::{Map, Value, json};

use crate::kubernetes::NAMESPACE;

/// The label of the Volumes and PersistentVolumes that were created together.
pub const BATCH_LABEL: &str = "holdfast.test/batch";

/// The most images that a kubelet reports.
const IMAGES: usize = 50;

fn node_name(number: usize) -> String {
    format!("simulated-{number:03}.eu-central-1.compute.internal")
}

/// The name that csi-provisioner would give. The names sort by number.
fn volume_name(number: usize) -> String {
    format!("pvc-{number:08}-5f0c-4d6e-9a41-7c2be1d0a953")
}

/// A Node of about 15 kB. It claims to run Windows, so that no DaemonSet waits for it.
pub fn node(number: usize) -> Value {
    let name = node_name(number);
    let label =
        |at: usize| (format!("node.example.com/property-{at}"), json!(format!("value-of-property-{at}")));
    let annotations: Map<String, Value> = (0..8).map(label).collect();
    let mut labels: Map<String, Value> = (0..20).map(label).collect();
    labels.insert("kubernetes.io/os".into(), "windows".into());
    labels.insert("kubernetes.io/hostname".into(), name.as_str().into());
    labels.insert("topology.kubernetes.io/zone".into(), format!("zone-{}", number % 3).into());
    let image = |at: usize| {
        let repository = format!("registry.example.com/some-team/some-application-{at}");
        json!({"names": [format!("{repository}@sha256:{at:064}"), format!("{repository}:v1.2.3")], "sizeBytes": 1 << 28})
    };
    let conditions = ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"].map(|aspect| {
        let status = if aspect == "Ready" { "True" } else { "False" };
        json!({"type": aspect, "status": status, "reason": "Simulated", "message": "the kubelet has nothing to report"})
    });
    let resources = json!({"cpu": "16", "memory": "64Gi", "ephemeral-storage": "500Gi", "pods": "0"});
    json!({
        "apiVersion": "v1", "kind": "Node",
        "metadata": {"name": name, "labels": labels, "annotations": annotations},
        "spec": {"providerID": format!("example:///zone/i-{number:017}")},
        "status": {
            "capacity": resources, "allocatable": resources, "conditions": conditions,
            "images": (0..IMAGES).map(image).collect::<Vec<_>>(),
            "nodeInfo": {
                "operatingSystem": "windows", "architecture": "amd64", "kernelVersion": "10.0.20348.2700",
                "machineID": format!("{number:032}"), "systemUUID": format!("{number:036}"), "bootID": format!("{number:036}"),
            },
        },
    })
}

/// A node's Lease. Its long duration allows for slow renewals on a busy machine.
pub fn lease(node: usize, now: &str) -> Value {
    let name = node_name(node);
    json!({
        "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": {"name": name, "namespace": "kube-node-lease"},
        "spec": {"holderIdentity": name, "leaseDurationSeconds": 240, "renewTime": now},
    })
}

/// A copy of one of Holdfast's pods on a simulated node. No workload selects it, and it never starts.
pub fn pod(real: &Value, component: &str, node: usize) -> Value {
    let (mut spec, mut labels) = (real["spec"].clone(), real["metadata"]["labels"].clone());
    labels["app.kubernetes.io/component"] = "simulated".into();
    spec["nodeName"] = node_name(node).into();
    for field in ["priority", "priorityClassName"] {
        spec[field] = Value::Null;
    }
    let metadata =
        json!({"name": format!("simulated-{component}-{node}"), "namespace": NAMESPACE, "labels": labels});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
}

pub fn volume(number: usize, batch: usize) -> Value {
    json!({
        "apiVersion": "holdfast.io/v1alpha1", "kind": "Volume",
        "metadata": {"name": volume_name(number), "namespace": NAMESPACE, "labels": {BATCH_LABEL: batch.to_string()}},
        "spec": {"capacity": "100Mi", "accessModes": ["ReadWriteOnce"], "claim": format!("applications/data-{number}")},
    })
}

/// A PersistentVolume as csi-provisioner creates it, reserved for a claim that does not exist.
pub fn persistent_volume(number: usize, batch: usize, handle: &str) -> Value {
    let annotations = json!({
        "pv.kubernetes.io/provisioned-by": "csi.holdfast.io",
        "volume.kubernetes.io/provisioner-deletion-secret-name": "",
        "volume.kubernetes.io/provisioner-deletion-secret-namespace": "",
    });
    let attributes =
        json!({"storage.kubernetes.io/csiProvisionerIdentity": "1700000000000-8081-csi.holdfast.io"});
    json!({
        "apiVersion": "v1", "kind": "PersistentVolume",
        "metadata": {"name": volume_name(number), "labels": {BATCH_LABEL: batch.to_string()}, "annotations": annotations},
        "spec": {
            "capacity": {"storage": "100Mi"}, "accessModes": ["ReadWriteOnce"], "storageClassName": "holdfast",
            "persistentVolumeReclaimPolicy": "Retain",
            "claimRef": {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": "applications", "name": format!("data-{number}")},
            "csi": {"driver": "csi.holdfast.io", "volumeHandle": handle, "volumeAttributes": attributes},
        },
    })
}

pub fn claim(namespace: &str, name: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name, "namespace": namespace},
        "spec": {"storageClassName": "holdfast", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "100Mi"}}},
    })
}
