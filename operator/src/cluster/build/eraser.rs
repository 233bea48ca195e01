//! The DaemonSet that erases what a metadata replica has left on one node.

use k8s_api::Cluster;
use k8s_openapi::api::apps::v1::{DaemonSet, DaemonSetSpec};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use uuid::Uuid;

use super::component_meta;
use super::pods::{erase_pod, host_directory, mount, words};
use crate::api::string_map;
use crate::cluster::directories::data_dir;
use crate::cluster::nodes::HOSTNAME;
use crate::settings::Settings;

/// What to erase. The directories are those on the node.
#[derive(Clone, Copy)]
pub enum Erasure<'a> {
    /// A data directory, and perhaps the certificate that all replicas of the node have shared.
    Replica { dir: &'a str, with_certificate: bool },
    /// The scheduled backups from before a time in seconds since 1970, up to a log entry.
    Backups { dir: &'a str, made_before: i64, max_entry: u64 },
}

/// The DaemonSet for the node with this hostname. Its pod becomes ready once it is done, and erases nothing after `until`.
pub fn eraser(
    cluster: &Cluster,
    id: Uuid,
    hostname: &str,
    what: Erasure<'_>,
    until: i64,
    settings: &Settings,
) -> DaemonSet {
    let mut command = words(&format!("holdfast operator erase-replica --cluster={id} --until={until}"));
    let mut dirs = Vec::new();
    match what {
        Erasure::Replica { dir, with_certificate } => {
            // A mount point could not be removed.
            let (parent, name) = dir.rsplit_once('/').unwrap_or(("", dir));
            dirs.push(("left", if parent.is_empty() { "/" } else { parent }.to_owned()));
            command.push(format!("--data=/left/{name}"));
            if with_certificate {
                dirs.push(("certs", format!("{}/certs", data_dir(cluster))));
                command.push("--certs=/certs/metadata".to_owned());
            }
        }
        Erasure::Backups { dir, made_before, max_entry } => {
            dirs.push(("left", dir.to_owned()));
            command.extend(words(&format!(
                "--backups=/left --made-before={made_before} --max-entry={max_entry}"
            )));
        }
    }
    let mut pod = erase_pod(cluster, id, &[], settings);
    pod.node_selector = Some(string_map([(HOSTNAME, hostname)]));
    pod.volumes = Some(dirs.iter().map(|(name, path)| host_directory(name, path)).collect());
    if let Some(erase) = pod.init_containers.iter_mut().flatten().next() {
        erase.command = Some(command);
        erase.volume_mounts = Some(dirs.iter().map(|(name, _)| mount(name, &format!("/{name}"))).collect());
    }
    // The application name differs from that of the other pods, so that monitors and the Cluster's status ignore this one.
    let labels = string_map([
        ("app.kubernetes.io/name", "holdfast-eraser"),
        ("holdfast.io/until", &until.to_string()),
    ]);
    let selector = LabelSelector { match_labels: Some(labels.clone()), match_expressions: None };
    let metadata = Some(ObjectMeta { labels: Some(labels), ..ObjectMeta::default() });
    let template = PodTemplateSpec { metadata, spec: Some(pod) };
    let spec = DaemonSetSpec { selector, template, ..DaemonSetSpec::default() };
    DaemonSet { metadata: component_meta(cluster, "eraser"), spec: Some(spec), status: None }
}
