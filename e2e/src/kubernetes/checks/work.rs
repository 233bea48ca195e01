//! Workloads that must see no fault of Holdfast: on each node one that notes every line that it has synced, and beside
//! them fio and fsx, which check every byte.

use std::path::Path;

use anyhow::{Context, ensure};

use super::loads::{self, Load};
use crate::kubernetes::cluster::Cluster;
use crate::system::fsx;
use tooling::setup;

/// The longest time that a pod may wait for one sync, in seconds.
pub const PAUSE_MAX: f64 = 10.0;

/// So many lines are synced after a fault before the next one.
const SETTLED: u64 = 20;

const FIO: &str = "/usr/bin/fio";

/// What the pods are called that note their lines.
const LINES: &str = "lines";

/// The pods.
pub struct Work<'a> {
    cluster: &'a Cluster,
    test: &'static str,
    image: &'a str,
    /// Where they run; none: anywhere.
    nodes: Vec<String>,
    pods: Vec<Load<'a>>,
}

/// What this machine lacks for it.
pub fn missing() -> Option<String> {
    [(Path::new(FIO), "apt-get install fio"), (&setup::program("fsx"), "cargo xtask test --only fsx")]
        .into_iter()
        .find(|(program, _)| !program.exists())
        .map(|(program, way)| format!("there is no {}: `{way}` installs it", program.display()))
}

impl<'a> Work<'a> {
    /// Begins, and returns when every pod has done something.
    pub fn start(
        cluster: &'a Cluster,
        test: &'static str,
        image: &'a str,
        nodes: Vec<String>,
    ) -> anyhow::Result<Work<'a>> {
        let lines = include_str!("load/lines.sh");
        let mut scripts: Vec<(String, &str)> = lines_of(&nodes).map(|name| (name, lines)).collect();
        scripts.push(("fio".to_owned(), include_str!("load/fio.sh")));
        scripts.push(("fsx".to_owned(), include_str!("load/fsx.sh")));
        let mut work = Work { cluster, test, image, nodes, pods: Vec::new() };
        work.pods = loads::make_on(cluster, test, image, &scripts, |name| work.node_of(name))?;
        let named = |name: &str| work.pods.iter().find(|pod| pod.name == name).context("it was made");
        named("fio")?.bring(Path::new(FIO))?;
        named("fsx")?.put("/test/fsx.toml", fsx::CONFIG.as_bytes())?;
        named("fsx")?.bring(&setup::program("fsx"))?;
        work.pods.iter().try_for_each(|pod| pod.wait_beyond(0, 1))?;
        Ok(work)
    }

    /// Each line's pod has a node of its own; fio has the first one and fsx the last one beside them.
    fn node_of(&self, name: &str) -> Option<String> {
        let at = match name {
            "fio" => 0,
            "fsx" => self.nodes.len().checked_sub(1)?,
            lines => lines_of(&self.nodes).position(|name| name == lines)?,
        };
        self.nodes.get(at).cloned()
    }

    fn writers(&self) -> impl Iterator<Item = &Load<'a>> {
        self.pods.iter().filter(|pod| pod.name.starts_with(LINES))
    }

    fn numbers(&self) -> anyhow::Result<Vec<u64>> {
        self.writers().map(|pod| Ok(pod.last()?.context("nothing was noted")?.number)).collect()
    }

    /// For how long a line waited at most because of a fault, in seconds. Every pod has to go on afterwards.
    pub fn pause(&self, strike: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<f64> {
        let before = self.numbers()?;
        strike()?;
        let after = self.numbers()?;
        for (pod, after) in self.writers().zip(after) {
            pod.wait_beyond(after, SETTLED)?;
        }
        for pod in &self.pods {
            ensure!(pod.is_running()?, "{} has ended:\n{}", pod.name, pod.log()?);
        }
        let pauses = self.writers().zip(before).map(|(pod, before)| pod.pause_since(before));
        Ok(pauses.collect::<anyhow::Result<Vec<_>>>()?.into_iter().fold(0.0, f64::max))
    }

    /// Ends, and reads every line again that was synced: by other pods, so from the disks and not from pages that the kernel has kept.
    pub fn finish(self) -> anyhow::Result<()> {
        let noted = self.numbers()?;
        for pod in &self.pods {
            let rounds = pod.last()?.map_or(0, |last| last.number);
            pod.stop()?;
            println!("{}: {} did {rounds} rounds without an error", self.test, pod.name);
        }
        self.writers().try_for_each(Load::delete)?;
        let readers: Vec<_> = lines_of(&self.nodes).map(|name| (name, "sleep 3600")).collect();
        let readers = loads::make(self.cluster, self.test, self.image, &readers)?;
        for (reader, noted) in readers.iter().zip(noted) {
            let found = reader.ask("awk '$0 != \"line \" NR { exit 1 } END { print NR }' /data/lines")?;
            let found: u64 = found.trim().parse().context("count the lines")?;
            ensure!(found >= noted, "{}: {noted} lines were synced, and {found} are there", reader.name);
            println!("{}: all {found} lines of {} are there", self.test, reader.name);
        }
        Ok(())
    }
}

/// The names of the pods that note their lines.
fn lines_of(nodes: &[String]) -> impl Iterator<Item = String> + use<> {
    (1..=nodes.len().max(1)).map(|number| format!("{LINES}-{number}"))
}
