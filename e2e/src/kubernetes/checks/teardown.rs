//! Pods terminate and volumes move although another pod mounts the host's root, or the metadata has no majority.

use std::time::Duration;

use anyhow::ensure;
use serde_json::{Value, json};
use tooling::tree::NAMESPACE;

use super::ours::{self, Part};
use super::{Outcome, namespace_of, nodes};
use crate::harness::wait;
use crate::kubernetes::cluster::Cluster;

/// The time limit for a pod to start.
const READY_MAX: Duration = Duration::from_secs(90);

/// The time limit for a pod to terminate. It is shorter than kubelet's timeout for a call to the driver.
const GONE_MAX: Duration = Duration::from_secs(60);

/// The time limit for anything that kubelet retries: it pauses for up to two minutes.
const RETRIED_MAX: Duration = Duration::from_secs(180);

/// Kubelet repeats NodePublishVolume for every running pod within this time.
const REPUBLISH: Duration = Duration::from_secs(100);

/// The claims and pods of one test.
struct Site<'a> {
    cluster: &'a Cluster,
    image: &'a str,
    namespace: String,
}

impl Site<'_> {
    fn apply(&self, object: &Value) -> anyhow::Result<()> {
        let apply = ["apply", "--namespace", &self.namespace, "--filename=-"];
        self.cluster.feed(&apply, object.to_string().as_bytes())
    }

    fn claim(&self, name: &str, mode: &str) -> anyhow::Result<()> {
        let resources = json!({"requests": {"storage": "100Mi"}});
        let spec = json!({"storageClassName": "holdfast", "accessModes": [mode], "resources": resources});
        let metadata = json!({"name": name});
        self.apply(
            &json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec}),
        )
    }

    /// Creates an idle pod that has `volume` on /data.
    fn pod(&self, name: &str, node: &str, mut volume: Value, sub_path: &str) -> anyhow::Result<()> {
        volume["name"] = json!("data");
        let mounts = json!([{"name": "data", "mountPath": "/data", "subPath": sub_path}]);
        let container =
            json!({"name": "idle", "image": self.image, "command": ["sleep", "1d"], "volumeMounts": mounts});
        let spec = json!({
            "nodeSelector": {"kubernetes.io/hostname": node},
            "terminationGracePeriodSeconds": 1,
            "containers": [container],
            "volumes": [volume],
        });
        self.apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}))
    }

    fn ready(&self, pod: &str, within: Duration) -> anyhow::Result<()> {
        self.cluster
            .wait(within, &["wait", "pod", pod, "--namespace", &self.namespace, "--for=condition=Ready"])
    }

    fn delete(&self, pod: &str, within: Duration) -> anyhow::Result<()> {
        self.cluster
            .wait(within, &["delete", "pod", pod, "--namespace", &self.namespace, "--ignore-not-found"])
    }

    fn sh(&self, pod: &str, script: &str) -> anyhow::Result<String> {
        self.cluster.ask(&["exec", pod, "--namespace", &self.namespace, "--", "sh", "-ec", script])
    }
}

fn claimed(name: &str) -> Value {
    json!({"persistentVolumeClaim": {"claimName": name}})
}

/// A ReadWriteOnce volume moves while a pod has copies of its mounts, but only after that pod has closed its files there.
pub fn host_root(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if let Some(need) = super::missing_class(cluster)? {
        return Ok(Outcome::Skipped(need));
    }
    let nodes = nodes::names(cluster)?;
    let [old, new, ..] = &nodes[..] else {
        return Ok(Outcome::Skipped("the cluster has only one node".to_owned()));
    };
    let site = Site { cluster, image, namespace: namespace_of("host-root") };
    site.claim("data", "ReadWriteOnce")?;
    site.pod("first", old, claimed("data"), "sub")?;
    site.ready("first", READY_MAX)?;
    site.sh("first", "echo first > /data/file")?;
    site.pod("monitor", old, json!({"hostPath": {"path": "/"}}), "")?;
    site.ready("monitor", READY_MAX)?;

    // This fails unless the monitor has a copy of the pod's mount.
    let uid = cluster.ask(&[
        "get",
        "pod",
        "first",
        "--namespace",
        &site.namespace,
        "--output=jsonpath={.metadata.uid}",
    ])?;
    let writer = format!(
        "cd \"$(awk '/pods.{uid}.volumes.*fuse[a-z]*.holdfast/ {{print $2}}' /proc/mounts)\"; test -f sub/file
         (until [ -e /tmp/go ]; do sleep 0.2; done; echo monitor) >> sub/file 2> /dev/null &"
    );
    site.sh("monitor", &writer)?;
    site.delete("first", GONE_MAX)?;
    site.pod("second", new, claimed("data"), "sub")?;
    let logs = ["logs", "--namespace", NAMESPACE, "--all-containers", "--tail=200"];
    let logs = [&logs[..], &["--selector=app.kubernetes.io/component=client"]].concat();
    wait::until(GONE_MAX, "did the client name the process that uses the volume", || {
        Ok(cluster.ask(&logs)?.contains("is still in use (process "))
    })?;
    site.sh("monitor", "touch /tmp/go")?;
    site.ready("second", RETRIED_MAX)?;
    let found = site.sh("second", "cat /data/file")?;
    ensure!(found == "first\nmonitor\n", "the pod on the new node reads {found:?}");
    Ok(Outcome::Passed)
}

/// While the metadata is unavailable, idle pods terminate. Those with buffered writes or a subPath do so afterward.
pub fn outage(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if let Some(need) = super::missing_class(cluster)? {
        return Ok(Outcome::Skipped(need));
    }
    let nodes = nodes::names(cluster)?;
    let (Some(lab), [old, new, ..]) = (cluster.lab(), &nodes[..]) else {
        return Ok(Outcome::Skipped("the cluster is not a lab with several nodes".to_owned()));
    };
    let site = Site { cluster, image, namespace: namespace_of("delete-in-outage") };
    let pods = [
        ("exclusive", "ReadWriteOnce", ""),
        ("sub-path", "ReadWriteOnce", "sub"),
        ("shared", "ReadWriteMany", ""),
        ("writer", "ReadWriteOnce", ""),
    ];
    for (name, mode, sub_path) in pods {
        site.claim(name, mode)?;
        site.pod(name, old, claimed(name), sub_path)?;
    }
    for (name, ..) in pods {
        site.ready(name, READY_MAX)?;
        site.sh(name, "echo synced | dd of=/data/file conv=fsync 2> /dev/null")?;
    }
    let replicas = ours::pods(cluster, Part::Metadata)?;
    let deleted = replicas.iter().try_for_each(|pod| lab.freeze_metadata(&pod.name)).and_then(|()| {
        // These calls come first, because the mounts serve only for a few more seconds.
        site.sh("writer", "echo buffered >> /data/file")?;
        // Reading may change an access time, which must not count as a buffered write.
        site.sh("exclusive", "timeout -s KILL 5 sh -c 'true < /data/file' || true")?;
        std::thread::sleep(REPUBLISH);
        ["exclusive", "shared"].iter().try_for_each(|pod| site.delete(pod, GONE_MAX))?;
        // Kubelet examines a subPath with stat(2), which waits for the mount's lease.
        let _ = site.delete("sub-path", Duration::from_secs(5));
        ensure!(site.delete("writer", GONE_MAX).is_err(), "a pod terminated before its writes were stored");
        Ok(())
    });
    lab.thaw_metadata()?;
    deleted?;
    ours::wait_replicas(cluster, replicas.len())?;
    ["writer", "sub-path"].iter().try_for_each(|pod| site.delete(pod, RETRIED_MAX))?;
    site.pod("reader", new, claimed("writer"), "")?;
    site.ready("reader", RETRIED_MAX)?;
    let found = site.sh("reader", "cat /data/file")?;
    ensure!(found == "synced\nbuffered\n", "the pod on the new node reads {found:?}");
    ours::wait_whole(cluster)?;
    Ok(Outcome::Passed)
}
