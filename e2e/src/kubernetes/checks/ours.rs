//! Holdfast's own pods: what runs in them, and how it is ended. Where a part has a pod on each node, any of them is meant if none is named.

use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;

use super::namespace_of;
use crate::harness::wait;
use crate::kubernetes::NAMESPACE;
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::lab::Lab;
use crate::kubernetes::release;

/// Until a pod that was ended has a successor that is ready. Pods may take 90 s to end.
const READY_MAX: Duration = Duration::from_secs(150);

/// Until all pods are replaced, one after the other.
const UPGRADED_MAX: Duration = Duration::from_secs(400);

/// Until a disk that comes back has what was written without it.
const WHOLE_MAX: Duration = Duration::from_secs(120);

/// Until a process that was killed has a successor.
const STARTED_MAX: Duration = Duration::from_secs(30);

/// Prints number and words of each process of the container: others of the node are visible too.
const PROCESSES: &str = r#"for p in /proc/[0-9]*; do
  cmp -s $p/cgroup /proc/self/cgroup && echo ${p#/proc/} $(tr '\0' ' ' < $p/cmdline)
done 2> /dev/null; true"#;

/// One of the pods.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Part {
    /// Has the metadata.
    Metadata,
    /// Serves disks.
    Agent,
    /// Serves the mounts.
    Client,
    /// The CSI driver of a node: mounts volumes.
    Driver,
    /// The CSI controller: makes volumes for claims.
    Controller,
    /// Makes the pods of all others but the driver.
    Operator,
}

impl Part {
    /// All there are.
    pub const ALL: [Part; 6] =
        [Part::Metadata, Part::Agent, Part::Client, Part::Driver, Part::Controller, Part::Operator];

    /// As the label of its pod says.
    pub fn component(self) -> &'static str {
        match self {
            Part::Metadata => "metadata",
            Part::Agent => "agent",
            Part::Client => "client",
            Part::Driver => "csi",
            Part::Controller => "csi-controller",
            Part::Operator => "operator",
        }
    }

    fn is_on_each_node(self) -> bool {
        matches!(self, Part::Agent | Part::Client | Part::Driver)
    }

    fn container(self) -> &'static str {
        match self {
            Part::Driver | Part::Controller => "driver",
            _ => self.component(),
        }
    }
}

/// A pod that is ready.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pod {
    /// It changes with each pod, but for the metadata's.
    pub name: String,
    /// Where it runs.
    pub node: String,
    /// Another one for each pod, and for each start of its container.
    pub id: String,
    /// What its container is made of.
    pub image: String,
}

/// The pods that are ready and stay.
pub fn pods(cluster: &Cluster, part: Part) -> anyhow::Result<Vec<Pod>> {
    let selector = format!("--selector=app.kubernetes.io/component={}", part.component());
    let pods = cluster.ask(&["get", "pods", "--namespace", NAMESPACE, &selector, "--output=json"])?;
    let pods: Value = serde_json::from_str(&pods).context("read what kubectl says of pods")?;
    Ok(pods["items"].as_array().into_iter().flatten().filter_map(|pod| ready(pod, part)).collect())
}

/// One of them, if there is any.
fn find(cluster: &Cluster, part: Part) -> anyhow::Result<Option<Pod>> {
    Ok(pods(cluster, part)?.into_iter().next())
}

fn ready(pod: &Value, part: Part) -> Option<Pod> {
    let metadata = &pod["metadata"];
    let containers = pod["status"]["containerStatuses"].as_array()?;
    let container = containers.iter().find(|one| one["name"] == part.container())?;
    let images = pod["spec"]["containers"].as_array()?;
    let image = images.iter().find(|one| one["name"] == part.container())?["image"].as_str()?;
    let stays = metadata["deletionTimestamp"].is_null();
    let is_ready = stays && containers.iter().all(|one| one["ready"] == true);
    let id = format!("{} {}", metadata["uid"].as_str()?, container["containerID"].as_str()?);
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let (name, node) = (text(&metadata["name"])?, text(&pod["spec"]["nodeName"])?);
    is_ready.then_some(Pod { name, node, id, image: image.to_owned() })
}

/// The pod, once it is ready.
pub fn pod(cluster: &Cluster, part: Part) -> anyhow::Result<Pod> {
    wait::until_some(READY_MAX, &format!("was the {} pod ready", part.component()), || find(cluster, part))
}

/// Runs a shell script in the pod's container.
pub fn run(cluster: &Cluster, part: Part, script: &str) -> anyhow::Result<String> {
    run_in(cluster, part, &pod(cluster, part)?, script)
}

/// The same in this pod.
pub fn run_in(cluster: &Cluster, part: Part, pod: &Pod, script: &str) -> anyhow::Result<String> {
    let container = part.container();
    let exec = ["exec", "--namespace", NAMESPACE, &pod.name, "--container", container, "--", "sh", "-c"];
    cluster.ask(&[&exec[..], &[script]].concat())
}

/// What a pod has logged.
pub fn log(cluster: &Cluster, part: Part) -> anyhow::Result<String> {
    let pod = pod(cluster, part)?;
    cluster.ask(&["logs", "--namespace", NAMESPACE, &pod.name, "--container", part.container()])
}

/// What the metadata service, an agent or the client tells of itself.
pub fn status(cluster: &Cluster, part: Part) -> anyhow::Result<Value> {
    match part {
        Part::Metadata => leader(cluster).map(|(_, status)| status),
        _ => status_of(cluster, part, &pod(cluster, part)?),
    }
}

/// The same of one pod.
pub fn status_of(cluster: &Cluster, part: Part, pod: &Pod) -> anyhow::Result<Value> {
    let status = format!("holdfast status --data /var/lib/holdfast/{} --json", part.component());
    serde_json::from_str(&run_in(cluster, part, pod, &status)?).context("read the status")
}

/// The pod of the replica that leads the metadata, once there is one, and what it tells of itself.
pub fn leader(cluster: &Cluster) -> anyhow::Result<(Pod, Value)> {
    wait::until_some(READY_MAX, "did a replica of the metadata lead", || {
        let all = pods(cluster, Part::Metadata)?.into_iter();
        // One that is just ending does not answer.
        let mut answers =
            all.filter_map(|pod| status_of(cluster, Part::Metadata, &pod).ok().map(|status| (pod, status)));
        // Only the leader looks after the disks.
        Ok(answers.find(|(_, status)| !status["scrub"].is_null()))
    })
}

/// The operator that leads, if there is one.
pub fn leading_operator(cluster: &Cluster) -> anyhow::Result<Option<Pod>> {
    let holder = "--output=jsonpath={.spec.holderIdentity}";
    let holder = cluster.ask(&["get", "lease", "holdfast-operator", "--namespace", NAMESPACE, holder])?;
    Ok(pods(cluster, Part::Operator)?.into_iter().find(|pod| pod.name == holder))
}

/// How many pods of a test Holdfast has deleted, by the audit log of the API server.
pub fn deletions(lab: &Lab, test: &str) -> anyhow::Result<usize> {
    let of_test = format!("\"namespace\":\"{}\"", namespace_of(test));
    let log = lab.run(&format!("grep -F '{of_test}' /srv/log/audit.log || true"))?;
    let is_deletion =
        |line: &&str| line.contains("\"verb\":\"delete\"") && line.contains("\"resource\":\"pods\"");
    Ok(log.lines().filter(is_deletion).count())
}

/// Waits until so many replicas of the metadata have everything.
pub fn wait_replicas(cluster: &Cluster, count: usize) -> anyhow::Result<()> {
    wait::until(WHOLE_MAX, &format!("had {count} replicas all metadata"), || {
        let (_, status) = leader(cluster)?;
        let all = status["metadata"]["replicas"].as_array().cloned().unwrap_or_default();
        // Those that follow a busy leader always lack a few entries.
        let is_near = |one: &Value| one["behind"].as_u64().is_some_and(|behind| behind < 1_000);
        let is_whole = |one: &Value| (one["state"] == "leads" || one["state"] == "follows") && is_near(one);
        Ok(all.len() == count && all.iter().all(is_whole))
    })
}

/// How many disks the metadata service knows.
pub fn disks(cluster: &Cluster) -> anyhow::Result<usize> {
    Ok(status(cluster, Part::Metadata)?["disks"].as_array().map_or(0, Vec::len))
}

/// How many of them have everything that they should.
pub fn disks_here(cluster: &Cluster) -> anyhow::Result<usize> {
    let status = status(cluster, Part::Metadata)?;
    Ok(status["disks"].as_array().into_iter().flatten().filter(|disk| disk["state"] == "ok").count())
}

/// Waits until every disk is there, and every file has its copies.
pub fn wait_whole(cluster: &Cluster) -> anyhow::Result<()> {
    let mut last = Value::Null;
    let whole = wait::until(WHOLE_MAX, "had all files their copies", || {
        last = status(cluster, Part::Metadata)?;
        let mut disks = last["disks"].as_array().into_iter().flatten();
        Ok(disks.all(|disk| disk["state"] == "ok") && last["data"]["at_risk"] == false)
    });
    whole.with_context(|| format!("the data is {}, on the disks {}", last["data"], last["disks"]))
}

/// Numbers of the client's processes of these kinds: `up`, `holder`, `engine`.
fn processes(cluster: &Cluster, kinds: &[&str]) -> anyhow::Result<Vec<u32>> {
    Ok(numbers(&run(cluster, Part::Client, PROCESSES)?, kinds))
}

fn numbers(listed: &str, kinds: &[&str]) -> Vec<u32> {
    let number = |line: &str| {
        let mut words = line.split(' ');
        let number = words.next()?.parse().ok()?;
        let is_ours = words.next()?.rsplit('/').next() == Some("holdfast");
        (is_ours && kinds.contains(&words.next()?)).then_some(number)
    };
    listed.lines().filter_map(number).collect()
}

/// The number of the client's `holder` or `engine`, once there is one.
pub fn process(cluster: &Cluster, kind: &str) -> anyhow::Result<u32> {
    let what = format!("was there one process `{kind}`");
    wait::until_some(STARTED_MAX, &what, || match processes(cluster, &[kind])?[..] {
        [number] => Ok(Some(number)),
        _ => Ok(None),
    })
}

/// Ends something with SIGKILL, and waits for its successor.
pub fn kill(cluster: &Cluster, kind: &str) -> anyhow::Result<()> {
    let old = process(cluster, kind)?;
    run(cluster, Part::Client, &format!("kill -9 {old}"))?;
    wait::until(STARTED_MAX, &format!("was there another `{kind}`"), || Ok(process(cluster, kind)? != old))
}

/// Ends all of the client's container at once, as the kernel does when a group is out of memory.
pub fn kill_all(cluster: &Cluster) -> anyhow::Result<()> {
    replaced(cluster, Part::Client, &pod(cluster, Part::Client)?, || {
        let all = processes(cluster, &["up", "holder", "engine"])?;
        ensure!(all.len() == 3, "the client has other processes than expected: {all:?}");
        let all: Vec<String> = all.iter().map(u32::to_string).collect();
        // The shell that does it may end with the container.
        let _ = run(cluster, Part::Client, &format!("kill -9 {}", all.join(" ")));
        Ok(())
    })
}

/// Deletes a pod, and waits for the next one.
pub fn delete(cluster: &Cluster, part: Part, by_force: bool) -> anyhow::Result<()> {
    delete_pod(cluster, part, &pod(cluster, part)?, by_force)
}

/// The same for this one.
pub fn delete_pod(cluster: &Cluster, part: Part, pod: &Pod, by_force: bool) -> anyhow::Result<()> {
    let mut delete = vec!["delete", "pod", "--namespace", NAMESPACE, &pod.name, "--wait=false"];
    if by_force {
        delete.extend(["--force", "--grace-period=0"]);
    }
    replaced(cluster, part, pod, || cluster.ask(&delete).map(drop))
}

/// Upgrades the release to an image with another tag, and waits until every pod is made of it.
pub fn upgrade(cluster: &Cluster, tag: &str) -> anyhow::Result<()> {
    replace_all(cluster, &format!(":{tag}"), || {
        release::upgrade(cluster, &["--reuse-values", "--set-string", &format!("image.tag={tag}")])
    })
}

/// Starts an upgrade, and waits until the name of every pod's image ends with `suffix`.
pub fn replace_all(
    cluster: &Cluster,
    suffix: &str,
    start: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let count = |part| Ok::<_, anyhow::Error>((part, pods(cluster, part)?.len()));
    let before = Part::ALL.into_iter().map(count).collect::<anyhow::Result<Vec<_>>>()?;
    start()?;
    let is_new = |pod: &&Pod| pod.image.ends_with(suffix);
    wait::until(UPGRADED_MAX, &format!("was every pod made of an image named *{suffix}"), || {
        for (part, count) in &before {
            if pods(cluster, *part)?.iter().filter(is_new).count() < *count {
                return Ok(false);
            }
        }
        Ok(true)
    })
}

/// Does something that ends the pod or its container, and waits until another one is ready in its place.
fn replaced(
    cluster: &Cluster,
    part: Part,
    old: &Pod,
    end: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let count = pods(cluster, part)?.len();
    end()?;
    wait::until(READY_MAX, "was there another pod", || {
        let pods = pods(cluster, part)?;
        let is_next = |pod: &Pod| match part {
            // Each replica has its own name.
            Part::Metadata => pod.name == old.name,
            _ => !part.is_on_each_node() || pod.node == old.node,
        };
        Ok(pods.len() >= count && pods.iter().all(|pod| pod.id != old.id) && pods.iter().any(is_next))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{Part, numbers, ready};

    #[test]
    fn processes_are_told_apart() {
        let listed = "7 holdfast up --data /d \n12 /bin/holdfast holder --begin=join \n\
                      40 /bin/holdfast engine --data /d \n41 sh -c holdfast engine \n";
        assert_eq!(numbers(listed, &["engine"]), [40]);
        assert_eq!(numbers(listed, &["up", "holder", "engine"]), [7, 12, 40]);
    }

    #[test]
    fn a_pod_that_ends_or_starts_is_not_ready() {
        let mut pod = json!({
            "metadata": {"name": "a", "uid": "u"},
            "spec": {"nodeName": "n", "containers": [{"name": "driver", "image": "i:1"}]},
            "status": {"containerStatuses": [{"name": "driver", "containerID": "c", "ready": true}]},
        });
        assert_eq!(ready(&pod, Part::Driver).expect("it is ready").id, "u c");
        assert_eq!(ready(&pod, Part::Client), None);
        pod["status"]["containerStatuses"][0]["ready"] = false.into();
        assert_eq!(ready(&pod, Part::Driver), None);
        pod["status"]["containerStatuses"][0]["ready"] = true.into();
        pod["metadata"]["deletionTimestamp"] = "now".into();
        assert_eq!(ready(&pod, Part::Driver), None);
    }
}
