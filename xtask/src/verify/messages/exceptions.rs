//! The matches on text that the check allows.

/// The one module that may look inside Holdfast's own messages, because released peers have no codes.
pub const FALLBACK: &str = "crates/api/status/src/released.rs";

/// The file, the pattern as it is written there, and why rewording our messages does not affect the match.
pub const EXCEPTIONS: &[(&str, &str, &str)] = &[
    // Texts of other programs.
    ("crates/admin/bench/src/machine.rs", "model name", "/proc/cpuinfo"),
    ("crates/admin/doctor/src/checks/workloads.rs", "volume \\\"kubelet\\\"", "kubelet"),
    ("crates/admin/doctor/src/redact.rs", "PRIVATE KEY", "PEM"),
    ("crates/gateways/smb-gateway/src/users.rs", "missing field", "serde"),
    ("crates/gateways/smb-gateway/src/users.rs", "unknown field", "serde"),
    ("crates/mount/fuse-mount/src/fusermount.rs", "busy", "fusermount3"),
    ("operator/src/api.rs", "failed to convert new object", "the API server"),
    ("operator/src/cluster/advice.rs", "insufficient quota to match these scopes", "the API server"),
    (
        "operator/src/cluster/advice.rs",
        "unable to validate against any security context constraint",
        "OpenShift",
    ),
    ("operator/src/cluster/advice.rs", "violates PodSecurity", "the API server"),
    ("operator/src/diagnosis.rs", "\"", "kubelet quotes the volume's name"),
    ("operator/src/gateway/probes.rs", "\"", "kubelet quotes the volume's name"),
    // Our texts, whatever their words.
    ("crates/admin/doctor/src/checks/metadata.rs", "why", "avoids printing a message twice"),
    ("crates/admin/doctor/src/checks/workloads.rs", "kubectl ", "tells a command line from a sentence"),
    ("crates/backup/backup-format/src/marker.rs", "HEADING", "the first line of a stored format"),
    ("csi-driver/src/staged.rs", "cause", "avoids printing a message twice"),
    ("metadata/src/backend/overview/nodes.rs", "THIS_MACHINE", "the name of a node"),
];
