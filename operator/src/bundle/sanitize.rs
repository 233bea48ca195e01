//! Removes the free-form parts of Kubernetes objects, in which users and admission webhooks may keep credentials.

use doctor::redact::REDACTED;
use serde_json::{Value, json};

/// The prefixes of the annotations whose values stay.
const ANNOTATIONS: [&str; 5] = [
    "holdfast.io/",
    "meta.helm.sh/",
    "pv.kubernetes.io/",
    "volume.kubernetes.io/",
    "storageclass.kubernetes.io/",
];

/// The environment variables whose values stay.
const VARIABLES: [&str; 9] = [
    "HOLDFAST_LOG",
    "HOLDFAST_THREADS",
    "HOLDFAST_MEMORY",
    "HOLDFAST_IMAGE",
    "HOLDFAST_FAILOVER",
    "HOLDFAST_DRAIN_PROTECTION",
    "HOLDFAST_ARCHITECTURES",
    "HOLDFAST_SELINUX_TYPE",
    "HOLDFAST_OPENSHIFT",
];

/// Whether the chart or the operator has defined a container.
pub fn is_ours(container: &Value) -> bool {
    container["command"][0] == "holdfast"
        || matches!(container["name"].as_str(), Some("csi-provisioner" | "csi-resizer" | "csi-snapshotter"))
}

/// Sanitizes an object, including the pod templates in it.
pub fn object(value: &mut Value) {
    if let Value::Array(values) = value {
        return values.iter_mut().for_each(object);
    }
    let Value::Object(fields) = value else { return };
    // A node's images name all applications. Attributes of inline volumes and headers of probes are free-form.
    fields.retain(|name, _| {
        !matches!(name.as_str(), "managedFields" | "images" | "httpHeaders" | "volumeAttributes")
    });
    for (name, value) in fields {
        match (name.as_str(), &mut *value) {
            ("annotations", Value::Object(annotations)) => {
                let foreign = annotations
                    .iter_mut()
                    .filter(|(key, _)| !ANNOTATIONS.iter().any(|known| key.starts_with(known)));
                foreign.for_each(|(_, value)| *value = REDACTED.into());
            }
            ("env", Value::Array(variables)) => {
                let foreign =
                    variables.iter_mut().filter(|one| !VARIABLES.iter().any(|known| one["name"] == *known));
                foreign.filter_map(|one| one.get_mut("value")).for_each(|value| *value = REDACTED.into());
            }
            ("containers" | "initContainers" | "ephemeralContainers", Value::Array(containers)) => {
                for container in containers.iter_mut().filter(|container| !is_ours(container)) {
                    *container = json!({"name": container["name"], "image": container["image"]});
                }
            }
            _ => {}
        }
        object(value);
    }
}
