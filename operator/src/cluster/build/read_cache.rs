//! The read cache in the pods of clients, and in the pod that erases a node.

use k8s_api::{Cluster, ReadCache};
use k8s_openapi::api::core::v1::{Container, PodSpec};

use super::pods::{host_directory, mount};

/// Where `hostPath` is mounted.
const DIR: &str = "/var/cache/holdfast";

const VOLUME: &str = "read-cache";

/// The settings of the cache, if the spec has any.
pub fn read_cache(cluster: &Cluster) -> Option<&ReadCache> {
    cluster.spec.client.as_ref()?.read_cache.as_ref()
}

/// Adds the cache to a client's pod. A host path without a size is mounted too, so that the client deletes the cache there.
pub(super) fn add(pod: &mut PodSpec, cluster: &Cluster) {
    let Some(cache) = read_cache(cluster) else { return };
    let bytes = cache.size.as_ref().and_then(k8s_api::Quantity::bytes).unwrap_or(0);
    if bytes > 0 || cache.host_path.is_some() {
        pod.containers[0].command.get_or_insert_default().push(format!("--read-cache={bytes}"));
    }
    if let Some(path) = &cache.host_path {
        pod.volumes.get_or_insert_default().push(host_directory(VOLUME, path));
        name_dir(&mut pod.containers[0]);
    }
}

/// Lets the pod that erases a node delete a cache outside the data directory.
pub(super) fn add_to_erase(pod: &mut PodSpec, cluster: &Cluster) {
    let path = read_cache(cluster).and_then(|cache| cache.host_path.as_deref());
    // No client has used an invalid path, and it must not stop the erasure.
    if let Some(path) = path.filter(|path| is_host_path(path)) {
        pod.volumes.get_or_insert_default().push(host_directory(VOLUME, path));
        pod.init_containers.iter_mut().flatten().for_each(name_dir);
    }
}

/// Whether `path` is absolute, has no `..`, and is not the root directory.
pub fn is_host_path(path: &str) -> bool {
    let names = || path.split('/').filter(|name| !["", "."].contains(name));
    path.starts_with('/') && names().next().is_some() && names().all(|name| name != "..")
}

fn name_dir(container: &mut Container) {
    container.command.get_or_insert_default().push(format!("--read-cache-dir={DIR}"));
    container.volume_mounts.get_or_insert_default().push(mount(VOLUME, DIR));
}

#[cfg(test)]
mod tests {
    use k8s_api::Cluster;
    use k8s_openapi::api::core::v1::{Container, PodSpec};
    use serde_json::{Value, json};

    use super::super::pods::erase_pod;
    use super::{DIR, add};
    use crate::settings::Settings;

    fn cluster(cache: &Value) -> Cluster {
        Cluster::new("c", serde_json::from_value(json!({"client": {"readCache": cache}})).expect("a spec"))
    }

    /// The last flags of the container, and the host path that it has at the cache's directory.
    fn summary(pod: &PodSpec, container: &Container) -> (String, Option<String>) {
        let flags = container.command.iter().flatten().filter(|word| word.starts_with("--read-cache"));
        let mount = container.volume_mounts.iter().flatten().find(|mount| mount.mount_path == DIR);
        let volume =
            pod.volumes.iter().flatten().find(|volume| Some(&volume.name) == mount.map(|one| &one.name));
        (
            flags.cloned().collect::<Vec<_>>().join(" "),
            volume.and_then(|one| Some(one.host_path.clone()?.path)),
        )
    }

    #[test]
    fn a_client_changes_only_with_a_size_or_a_host_path() {
        let plain = PodSpec { containers: vec![Container::default()], ..PodSpec::default() };
        let with = |cache: Value| {
            let mut pod = plain.clone();
            add(&mut pod, &cluster(&cache));
            (pod != plain).then(|| summary(&pod, &pod.containers[0]))
        };
        assert_eq!([json!(null), json!({}), json!({"size": "0"})].map(with), [None, None, None]);
        assert_eq!(with(json!({"size": "1 GiB"})), Some(("--read-cache=1073741824".into(), None)));
        let freeing = (format!("--read-cache=0 --read-cache-dir={DIR}"), Some("/mnt/a b".into()));
        assert_eq!(with(json!({"hostPath": "/mnt/a b"})), Some(freeing));
    }

    #[test]
    fn an_erasure_reaches_a_valid_host_path() {
        let erased = |path: &str| {
            let pod =
                erase_pod(&cluster(&json!({"hostPath": path})), uuid::Uuid::nil(), &[], &Settings::default());
            summary(&pod, &pod.init_containers.as_ref().expect("an init container")[0])
        };
        assert_eq!(erased("/mnt/nvme"), (format!("--read-cache-dir={DIR}"), Some("/mnt/nvme".into())));
        assert_eq!(erased("nvme"), (String::new(), None));
    }
}
