//! The `nextAction` of a Cluster's status: what to do about a problem.

use k8s_api::Cluster;
use kube::ResourceExt;
use status::{disk_file, released};

use crate::cluster::observe::PodProblem;
use crate::cluster::report::{Disk, Report};

/// A warning if the disks are nearly full, and whether writes are about to fail.
pub fn capacity_warning(report: &Report) -> Option<(String, bool)> {
    let sum =
        |of: fn(&Disk) -> u64| report.disks.iter().filter(|disk| disk.is_measured()).map(of).sum::<u64>();
    doctor::capacity_warning(sum(|disk| disk.free_bytes), sum(|disk| disk.data_bytes))
}

/// The warning about disk files that are nearly full although their filesystems have room, and what to do.
pub fn larger_disk_files(report: &Report) -> Option<(String, String)> {
    let (problem, gib) =
        report.problems.iter().find_map(|one| Some((one, disk_file::suggested_gib(one)?)))?;
    let next = format!(
        "the nodes' filesystems have room for larger disk files: set the chart value {} to {gib}Gi; see \
         docs/install/directories.md#enlarge-the-disk-file",
        disk_file::CHART_VALUE
    );
    Some((problem.message.clone(), next))
}

/// What to do about a disk that an agent refuses to use.
pub fn about_disks(report: &Report, cluster: &Cluster) -> Option<String> {
    released::refused_disks(&report.problems, report.why.as_deref()).first().map(|_| {
        format!(
            "correct spec.storage.devices or deviceSets; or, as the disk may have a last copy, follow \
             docs/operate/devices.md#disks-with-data and then: kubectl -n {} rollout restart daemonset \
             {}-agent",
            cluster.namespace().unwrap_or_default(),
            cluster.name_any()
        )
    })
}

/// What to do about a pod that does not run.
pub fn next_action(problem: &PodProblem, cluster: &Cluster) -> String {
    let namespace = cluster.metadata.namespace.as_deref().unwrap_or("default");
    if problem.message.contains("violates PodSecurity") {
        return format!(
            "kubectl label --overwrite namespace {namespace} pod-security.kubernetes.io/enforce=privileged"
        );
    }
    if problem.message.contains("insufficient quota to match these scopes") {
        return "set the chart value `resourceQuota.create` to true, or create a ResourceQuota for the pod's \
                priority class"
            .to_owned();
    }
    if problem.message.contains("unable to validate against any security context constraint") {
        let name = cluster.name_any();
        return format!("set the chart values `openShift.enabled` to true and `cluster.name` to {name}");
    }
    match problem.reason.as_str() {
        "ErrImagePull" | "ImagePullBackOff" | "ErrImageNeverPull" | "InvalidImageName" => {
            "push the image to your registry or load it on the nodes, and set the chart value `image` \
             to match"
                .to_owned()
        }
        "FailedCreate" => {
            let kind = if problem.of.ends_with("-metadata") { "statefulset" } else { "daemonset" };
            format!("kubectl -n {namespace} describe {kind} {}", problem.of)
        }
        "Unschedulable" | "FailedMount" => format!("kubectl -n {namespace} describe pod {}", problem.of),
        _ => format!("kubectl -n {namespace} logs {} --previous", problem.of),
    }
}
