//! Workload pods: each works on a claim of its own until it is told to stop, and notes its progress outside of
//! Holdfast.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde_json::{Value, json};
use tooling::image::libraries;
use tooling::shell;

use super::namespace_of;
use crate::harness::wait;
use crate::kubernetes::cluster::Cluster;

/// Until all pods of a test run.
const START_MAX: Duration = Duration::from_secs(240);

/// A round of work, whatever happens meanwhile.
const ROUND_MAX: Duration = Duration::from_secs(120);

/// One of the pods.
pub struct Load<'a> {
    cluster: &'a Cluster,
    namespace: String,
    /// The name of the pod, and of its claim.
    pub name: String,
}

/// How far a pod was, and when: by its own clock, in seconds.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Noted {
    /// Counts from 1.
    pub number: u64,
    at: f64,
}

/// Makes the pods of a test, by their names and scripts, and waits until they run.
pub fn make<'a>(
    cluster: &'a Cluster,
    test: &str,
    image: &str,
    scripts: &[(String, &str)],
) -> anyhow::Result<Vec<Load<'a>>> {
    make_on(cluster, test, image, scripts, |_| None)
}

/// The same with the nodes that pods are to run on, by the pods' names.
pub fn make_on<'a>(
    cluster: &'a Cluster,
    test: &str,
    image: &str,
    scripts: &[(String, &str)],
    node_of: impl Fn(&str) -> Option<String>,
) -> anyhow::Result<Vec<Load<'a>>> {
    make_in_class(cluster, test, (image, "holdfast"), scripts, node_of)
}

/// The same with the StorageClass of their claims.
pub fn make_in_class<'a>(
    cluster: &'a Cluster,
    test: &str,
    (image, class): (&str, &str),
    scripts: &[(String, &str)],
    node_of: impl Fn(&str) -> Option<String>,
) -> anyhow::Result<Vec<Load<'a>>> {
    let one = include_str!("load.yaml").replace("CLASS", class).replace("IMAGE", image);
    let manifest = |(name, script): &(String, &str)| {
        let node = node_of(name).map_or(json!({}), |node| json!({"kubernetes.io/hostname": node}));
        // JSON is YAML.
        let one = one.replace("NAME", name).replace("NODE", &node.to_string());
        one.replace("SCRIPT", &Value::from(*script).to_string())
    };
    let manifest: Vec<String> = scripts.iter().map(manifest).collect();
    let namespace = namespace_of(test);
    let apply = ["apply", "--namespace", &namespace, "--filename=-"];
    cluster.feed(&apply, manifest.join("---\n").as_bytes())?;
    let wait = ["wait", "--namespace", &namespace, "--for=condition=Ready", "pod"];
    let names = scripts.iter().map(|(name, _)| name.as_str());
    cluster.wait(START_MAX, &wait.into_iter().chain(names).collect::<Vec<_>>())?;
    let load =
        |(name, _): &(String, &str)| Load { cluster, namespace: namespace.clone(), name: name.clone() };
    Ok(scripts.iter().map(load).collect())
}

impl Load<'_> {
    /// `kubectl` words that run a shell script in the pod.
    fn exec<'a>(&'a self, script: &'a str) -> [&'a str; 9] {
        ["exec", "--stdin", "--namespace", &self.namespace, &self.name, "--", "sh", "-c", script]
    }

    /// What a shell script prints in the pod.
    pub fn ask(&self, script: &str) -> anyhow::Result<String> {
        self.cluster.ask(&self.exec(script))
    }

    /// Puts a program of this machine with its libraries into the pod's /test/tools.
    pub fn bring(&self, program: &Path) -> anyhow::Result<()> {
        let needs = shell::read(Command::new("ldd").arg(program))?;
        let mut tar = Command::new("tar");
        // Flat: the program's own loader finds them, whatever the image has.
        tar.args(["--create", "--dereference", "--absolute-names", "--transform=s,.*/,,"]);
        tar.arg(program).args(libraries(&needs));
        let output = shell::output(&mut tar)?;
        ensure!(output.status.success(), "tar failed: {}", String::from_utf8_lossy(&output.stderr));
        let unpack = "mkdir /test/new && tar x -C /test/new && mv /test/new /test/tools";
        self.cluster.feed(&self.exec(unpack), &output.stdout)
    }

    /// Makes a file in the pod.
    pub fn put(&self, path: &str, bytes: &[u8]) -> anyhow::Result<()> {
        self.cluster.feed(&self.exec(&format!("cat > {path}")), bytes)
    }

    /// How far it is; `None` if it was never through.
    pub fn last(&self) -> anyhow::Result<Option<Noted>> {
        Ok(noted(&self.ask("tail -n 1 /test/noted 2> /dev/null; true")?)?.pop())
    }

    /// Waits until it has done more than `from`, by `more`.
    pub fn wait_beyond(&self, from: u64, more: u64) -> anyhow::Result<()> {
        wait::until(ROUND_MAX, &format!("did {} go on after {from}", self.name), || {
            ensure!(self.is_running()?, "{} has ended:\n{}", self.name, self.log()?);
            Ok(self.last()?.is_some_and(|last| last.number >= from + more))
        })
    }

    /// The longest time between two notes from this one on, in seconds.
    pub fn pause_since(&self, from: u64) -> anyhow::Result<f64> {
        let noted = noted(&self.ask(&format!("tail -n +{} /test/noted", from.max(1)))?)?;
        Ok(noted.windows(2).map(|pair| pair[1].at - pair[0].at).fold(0.0, f64::max))
    }

    fn state(&self) -> anyhow::Result<String> {
        let state = "--output=jsonpath={.status.phase} {.status.containerStatuses[0].restartCount}";
        self.cluster.ask(&["get", "pod", "--namespace", &self.namespace, &self.name, state])
    }

    /// Whether it still works, and was never restarted.
    pub fn is_running(&self) -> anyhow::Result<bool> {
        Ok(self.state()? == "Running 0")
    }

    /// The end of what it printed.
    pub fn log(&self) -> anyhow::Result<String> {
        self.cluster.ask(&["logs", "--namespace", &self.namespace, &self.name, "--tail=8"])
    }

    /// Deletes the pod. The claim stays, for another pod of this name.
    pub fn delete(&self) -> anyhow::Result<()> {
        self.cluster.ask(&["delete", "pod", "--namespace", &self.namespace, &self.name]).map(drop)
    }

    /// Lets it end its round, which has to be without an error.
    pub fn stop(&self) -> anyhow::Result<()> {
        self.ask("touch /test/stop")?;
        wait::until(ROUND_MAX, &format!("did {} end", self.name), || match self.state()?.as_str() {
            "Running 0" => Ok(false),
            "Succeeded 0" => Ok(true),
            state => bail!("{} ended with an error ({state}):\n{}", self.name, self.log()?),
        })
    }
}

/// Lines with a number and a time. The last one may still be written.
fn noted(lines: &str) -> anyhow::Result<Vec<Noted>> {
    let whole = &lines[..lines.rfind('\n').map_or(0, |end| end + 1)];
    let one = |line: &str| -> Option<Noted> {
        let (number, at) = line.split_once(' ')?;
        Some(Noted { number: number.parse().ok()?, at: at.parse().ok()? })
    };
    whole.lines().map(|line| one(line).with_context(|| format!("{line:?} is no note"))).collect()
}

#[cfg(test)]
mod tests {
    use super::noted;

    #[test]
    fn notes_are_read_but_for_a_torn_last_one() {
        let read = noted("7 100.25\n8 100.5\n9 10").expect("notes");
        assert_eq!(
            read.iter().map(|one| (one.number, one.at)).collect::<Vec<_>>(),
            [(7, 100.25), (8, 100.5)]
        );
        assert!(noted("seven\n").is_err());
        assert!(noted("").expect("none").is_empty());
    }
}
