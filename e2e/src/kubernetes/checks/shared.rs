//! One claim on three nodes: pods append to one log and read each other's files at once, while what serves one of them is replaced.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::Value;

use super::ours::{self, Part};
use super::{Outcome, namespace_of, nodes};
use crate::harness::wait;
use crate::kubernetes::cluster::Cluster;

/// From the order to the last pod that has written.
const READY_MAX: Duration = Duration::from_secs(120);

/// A round takes milliseconds, and seconds while a pod of Holdfast is replaced.
const ROUNDS_MAX: Duration = Duration::from_secs(60);

/// Until a claim has its new size.
const GROWN_MAX: Duration = Duration::from_secs(60);

const PODS: usize = 3;

/// Rounds of each pod beside the others before and after each fault.
const ROUNDS: u64 = 20;

/// One of the pods.
struct Pod<'a> {
    cluster: &'a Cluster,
    name: String,
    node: String,
}

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if let Some(need) = super::missing_class(cluster)? {
        return Ok(Outcome::Skipped(need));
    }
    let nodes = nodes::names(cluster)?.len();
    if nodes < PODS {
        return Ok(Outcome::Skipped(format!("the cluster has {nodes} nodes, not {PODS}")));
    }
    let namespace = namespace_of("shared");
    let began = Instant::now();
    let script = Value::from(include_str!("load/shared.sh")).to_string();
    let manifest = include_str!("shared.yaml").replace("IMAGE", image).replace("SCRIPT", &script);
    cluster.feed(&["apply", "--namespace", &namespace, "--filename=-"], manifest.as_bytes())?;
    cluster.wait(READY_MAX, &["rollout", "status", "deployment/app", "--namespace", &namespace])?;
    cluster.wait(READY_MAX, &["wait", "pod/reader", "--for=condition=Ready", "--namespace", &namespace])?;
    println!(
        "shared: {PODS} pods on {PODS} nodes write to one claim after {:.1} s",
        began.elapsed().as_secs_f64()
    );

    let pods = pods(cluster)?;
    ensure!(pods.len() == PODS, "the Deployment has {} pods, not {PODS}", pods.len());
    sees_at_once(&pods)?;
    go_on(&pods)?;
    for part in [Part::Client, Part::Driver] {
        let began = Instant::now();
        let of_holdfast = ours::pods(cluster, part)?.into_iter().find(|pod| pod.node == pods[0].node);
        let of_holdfast = of_holdfast.with_context(|| format!("{} has no {part:?}", pods[0].node))?;
        ours::delete_pod(cluster, part, &of_holdfast, false)?;
        go_on(&pods)?;
        let seconds = began.elapsed().as_secs_f64();
        println!("shared: the {} of {} was replaced in {seconds:.1} s", part.component(), pods[0].node);
    }
    sees_at_once(&pods)?;
    grows(&pods)?;

    let mut rounds = BTreeMap::new();
    for pod in &pods {
        pod.ask("touch /test/stop")?;
    }
    for pod in &pods {
        wait::until(ROUNDS_MAX, &format!("did {} stop", pod.name), || {
            pod.is_unharmed()?;
            Ok(pod.ask("test -e /test/stopped && echo stopped; true")?.trim() == "stopped")
        })?;
        rounds.insert(pod.name.clone(), pod.rounds()?);
    }
    let reader = Pod { cluster, name: "reader".to_owned(), node: String::new() };
    let refused = reader.ask("{ echo x >> /data/log; echo x > /data/new; } 2>&1; true")?;
    ensure!(refused.matches("Read-only").count() == 2, "a pod that only reads writes: {refused}");
    check_log(&reader.ask("cat /data/log")?, &rounds)?;
    println!(
        "shared: every line of {} rounds is in the log, once and in order",
        rounds.values().sum::<u64>()
    );
    Ok(Outcome::Passed)
}

/// The pods of the Deployment.
fn pods(cluster: &Cluster) -> anyhow::Result<Vec<Pod<'_>>> {
    let each = r#"--output=jsonpath={range .items[*]}{.metadata.name} {.spec.nodeName}{"\n"}{end}"#;
    let listed =
        cluster.ask(&["get", "pods", "--selector=app=app", "--namespace", &namespace_of("shared"), each])?;
    let pod = |line: &str| {
        let (name, node) = line.split_once(' ').with_context(|| format!("{line:?} is no pod"))?;
        Ok(Pod { cluster, name: name.to_owned(), node: node.to_owned() })
    };
    listed.lines().map(pod).collect()
}

/// What a command has finished in one pod, the next one in any other finds: names, bytes, sizes and modes.
fn sees_at_once(pods: &[Pod<'_>]) -> anyhow::Result<()> {
    for (number, writer) in pods.iter().enumerate() {
        let text = format!("{} {number}", writer.name);
        writer.ask(&format!(
            "rm -f /data/told; umask 0; echo '{text}' > /data/told; chmod 64{number} /data/told"
        ))?;
        for reader in pods {
            let found = reader.ask("cat /data/told; stat -c '%a %s' /data/told")?;
            let wanted = format!("{text}\n64{number} {}", text.len() + 1);
            ensure!(found.trim_end() == wanted, "{} finds {found:?}, not {wanted:?}", reader.name);
        }
    }
    Ok(())
}

/// The claim gets larger while all use it.
fn grows(pods: &[Pod<'_>]) -> anyhow::Result<()> {
    let larger = r#"--patch={"spec": {"resources": {"requests": {"storage": "2Gi"}}}}"#;
    pods[0].cluster.ask(&["patch", "pvc", "data", "--namespace", &namespace_of("shared"), larger])?;
    for pod in pods {
        wait::until(GROWN_MAX, &format!("did {} see the new size", pod.name), || {
            Ok(pod.ask("df -Pm /data | awk 'NR == 2 {print $2}'")?.trim() == "2048")
        })?;
    }
    Ok(())
}

/// Waits until each pod has done some more rounds.
fn go_on(pods: &[Pod<'_>]) -> anyhow::Result<()> {
    let before = pods.iter().map(Pod::rounds).collect::<anyhow::Result<Vec<_>>>()?;
    for (pod, before) in pods.iter().zip(before) {
        wait::until(ROUNDS_MAX, &format!("did {} go on after round {before}", pod.name), || {
            pod.is_unharmed()?;
            Ok(pod.rounds()? >= before + ROUNDS)
        })?;
    }
    Ok(())
}

/// Each pod's lines are there, once and in order, up to its last round.
fn check_log(log: &str, rounds: &BTreeMap<String, u64>) -> anyhow::Result<()> {
    let mut found: BTreeMap<&str, u64> = BTreeMap::new();
    for line in log.lines() {
        let (pod, number) = line.split_once(' ').with_context(|| format!("{line:?} is torn"))?;
        let last = found.entry(pod).or_default();
        ensure!(number.parse() == Ok(*last + 1), "after line {last} of {pod} comes {line:?}");
        *last += 1;
    }
    let wanted: BTreeMap<&str, u64> = rounds.iter().map(|(pod, rounds)| (pod.as_str(), *rounds)).collect();
    ensure!(found == wanted, "the log has {found:?} lines, and {wanted:?} were written");
    Ok(())
}

impl Pod<'_> {
    fn ask(&self, script: &str) -> anyhow::Result<String> {
        let namespace = namespace_of("shared");
        self.cluster.ask(&["exec", "--namespace", &namespace, &self.name, "--", "bash", "-c", script])
    }

    fn rounds(&self) -> anyhow::Result<u64> {
        self.ask("tail -n 1 /test/rounds")?.trim().parse().context("read how far a pod is")
    }

    /// Its script ends at the first error, and its container is started again.
    fn is_unharmed(&self) -> anyhow::Result<()> {
        let restarts = "--output=jsonpath={.status.containerStatuses[0].restartCount}";
        let namespace = namespace_of("shared");
        let restarts = self.cluster.ask(&["get", "pod", &self.name, "--namespace", &namespace, restarts])?;
        if restarts == "0" {
            return Ok(());
        }
        let log =
            self.cluster.ask(&["logs", "--previous", "--tail=8", "--namespace", &namespace, &self.name])?;
        anyhow::bail!("{} has met an error:\n{log}", self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::check_log;

    #[test]
    fn lines_that_are_lost_doubled_torn_or_out_of_order_are_found() {
        let rounds = [("a".to_owned(), 2), ("b".to_owned(), 1)].into();
        check_log("a 1\nb 1\na 2\n", &rounds).expect("all are there");
        for (log, what) in [
            ("a 1\nb 1\n", "were written"),
            ("a 1\nb 1\na 1\na 2\n", "after line 1 of a comes \"a 1\""),
            ("b 1\na 2\na 1\n", "after line 0 of a"),
            ("a 1\na 2b\n 1\n", "after line 1 of a comes \"a 2b\""),
            ("a 1\nb 1\na\n", "torn"),
        ] {
            let found = check_log(log, &rounds).expect_err(log).to_string();
            assert!(found.contains(what), "{found}");
        }
    }
}
