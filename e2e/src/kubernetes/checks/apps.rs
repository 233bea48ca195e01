//! Pods with controllers, which run on another node when theirs is lost or drained. Each has a claim, and notes on the disk of its node how
//! much it has synced.

use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;

use super::namespace_of;
use crate::harness::wait;
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::lab::Lab;

/// Until pods run that nothing keeps from it.
pub const START_MAX: Duration = Duration::from_secs(60);

/// The pods of one manifest.
pub struct Apps<'a> {
    cluster: &'a Cluster,
    namespace: String,
    /// What the names of their pods begin with: one pod each.
    names: Vec<String>,
    selector: String,
}

/// A pod that is ready.
#[derive(Clone, PartialEq, Debug)]
pub struct Pod {
    /// Of a StatefulSet the next one has it too.
    pub name: String,
    /// No other pod has it: the name of its notes.
    uid: String,
    /// Where it runs.
    pub node: String,
    /// Another one after each start.
    pub container: String,
}

impl<'a> Apps<'a> {
    /// Starts a StatefulSet and a Deployment of one pod each on a node. They append lines to a file.
    pub fn lines(
        cluster: &'a Cluster,
        test: &str,
        name: &str,
        image: &str,
        node: &str,
    ) -> anyhow::Result<Apps<'a>> {
        let script = Value::from(include_str!("load/moving.sh")).to_string();
        let manifest = include_str!("failover.yaml").replace("PLACE", node);
        let manifest = manifest.replace("NAME", name).replace("IMAGE", image).replace("SCRIPT", &script);
        let names = vec![format!("{name}-set"), format!("{name}-one")];
        let selector = format!("--selector=app in ({})", names.join(", "));
        let apps = Apps { cluster, namespace: namespace_of(test), names, selector };
        apps.apply(&manifest)?;
        wait::until(START_MAX, &format!("did both pods run on {node}"), || {
            Ok(apps.pods()?.iter().filter(|pod| pod.node == node).count() == apps.names.len())
        })?;
        Ok(apps)
    }

    /// Starts a StatefulSet of SQLite databases, each on a node of its own.
    pub fn databases(
        cluster: &'a Cluster,
        test: &str,
        image: &str,
        count: usize,
    ) -> anyhow::Result<Apps<'a>> {
        Apps::stateful_set(cluster, test, image, count, include_str!("load/database.sh"))
    }

    /// Starts a StatefulSet whose pods write and verify files.
    pub fn files(cluster: &'a Cluster, test: &str, image: &str, count: usize) -> anyhow::Result<Apps<'a>> {
        Apps::stateful_set(cluster, test, image, count, include_str!("load/files.sh"))
    }

    fn stateful_set(
        cluster: &'a Cluster,
        test: &str,
        image: &str,
        count: usize,
        script: &str,
    ) -> anyhow::Result<Apps<'a>> {
        let script = Value::from(script).to_string();
        let manifest = include_str!("drain.yaml").replace("IMAGE", image);
        let manifest = manifest.replace("SCRIPT", &script).replace("COUNT", &count.to_string());
        let names = (0..count).map(|number| format!("db-{number}")).collect();
        let selector = "--selector=app=db".to_owned();
        let apps = Apps { cluster, namespace: namespace_of(test), names, selector };
        apps.apply(&manifest)?;
        wait::until(START_MAX, "did all pods run", || Ok(apps.pods()?.len() == count))?;
        Ok(apps)
    }

    fn apply(&self, manifest: &str) -> anyhow::Result<()> {
        self.cluster.feed(&["apply", "--namespace", &self.namespace, "--filename=-"], manifest.as_bytes())
    }

    /// Those that are ready, and are not being deleted.
    pub fn pods(&self) -> anyhow::Result<Vec<Pod>> {
        let listed = ["get", "pods", "--namespace", &self.namespace, &self.selector, "--output=json"];
        let listed: Value = serde_json::from_str(&self.cluster.ask(&listed)?).context("read pods")?;
        Ok(listed["items"].as_array().into_iter().flatten().filter_map(ready).collect())
    }

    /// What a shell script prints in a pod.
    pub fn exec(&self, pod: &Pod, script: &str) -> anyhow::Result<String> {
        self.cluster.ask(&["exec", "--namespace", &self.namespace, &pod.name, "--", "sh", "-c", script])
    }

    /// Ends the lines, sees that they are in order, and returns a checksum of each file.
    pub fn sums(&self, pods: &[Pod]) -> anyhow::Result<Vec<String>> {
        let script = "touch /data/stop; until [ -e /tmp/stopped ]; do sleep 0.1; done
            awk '$0 != \"line \" NR { exit 1 }' /data/lines && md5sum /data/lines";
        let mut sums = pods.iter().map(|pod| self.exec(pod, script)).collect::<anyhow::Result<Vec<_>>>()?;
        sums.sort();
        Ok(sums)
    }

    /// Deletes a pod, for its controller to start another one.
    pub fn delete(&self, pod: &Pod) -> anyhow::Result<()> {
        self.cluster.ask(&["delete", "pod", "--namespace", &self.namespace, &pod.name]).map(drop)
    }

    /// Checks that a pod has found all that the one before it had synced; `old` are the earlier pods.
    pub fn check(&self, pod: &Pod, old: &[Pod], lab: &Lab) -> anyhow::Result<()> {
        let app = self.names.iter().find(|name| pod.name.starts_with(*name)).context("it is of an app")?;
        let before = old.iter().find(|pod| pod.name.starts_with(app)).context("there was one before")?;
        let synced = synced(lab, before)?;
        let starts = self.exec(pod, "cat /data/starts")?;
        let found =
            starts.lines().last().and_then(|line| line.split_once(' ')).context("it has not started")?;
        ensure!(found.0 == pod.node, "the last start was on {}, not on {}", found.0, pod.node);
        let found: u64 = found.1.parse().context("read how much there was")?;
        ensure!(found >= synced, "{app}: {synced} were synced, and {found} were there");
        println!("{}: {app} had synced {synced}, and found {found}", self.test());
        Ok(())
    }

    fn test(&self) -> &str {
        self.namespace.trim_start_matches(&namespace_of(""))
    }
}

/// How much a pod has synced, by the disk of its node.
pub fn synced(lab: &Lab, pod: &Pod) -> anyhow::Result<u64> {
    let noted = lab.run(&format!("tail -n 2 /srv/{}/var/tmp/noted/{}", pod.node, pod.uid))?;
    // The last number may be cut off.
    let whole = noted.rsplit_once('\n').map_or("", |(whole, _)| whole);
    whole.lines().last().context("nothing was noted")?.parse().context("read what was noted")
}

fn ready(pod: &Value) -> Option<Pod> {
    let container = &pod["status"]["containerStatuses"][0];
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let (name, node) = (text(&pod["metadata"]["name"])?, text(&pod["spec"]["nodeName"])?);
    let stays = pod["metadata"]["deletionTimestamp"].is_null();
    (stays && container["ready"] == true).then_some(Pod {
        name,
        uid: text(&pod["metadata"]["uid"])?,
        node,
        container: text(&container["containerID"])?,
    })
}
