//! A corrupt arena among many: claims on one node are written at full speed when the engine dies, and the next one
//! finds an arena damaged.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, ensure};

use super::loads;
use super::ours::{self, Part};
use super::{Outcome, namespace_of};
use crate::harness::wait;
use crate::kubernetes::cluster::Cluster;

const CLAIMS: usize = 40;

/// What the client's container may take besides pages that the kernel can drop: what the manifest requests for it.
const MEMORY_MAX_MIB: u64 = 256;

/// A round of all, 4 MiB each.
const ROUNDS_MAX: Duration = Duration::from_secs(120);

/// Until the pod of the damaged arena has its error.
const TOLD_MAX: Duration = Duration::from_secs(60);

/// Overwrites the header of one arena that the holder keeps, while its engine cannot put it right, and ends the engine.
const DAMAGE: &str = r#"kill -STOP ENGINE
for file in /proc/HOLDER/fd/*; do
  case $(readlink $file) in */memfd:holdfast-arena*|/memfd:holdfast-arena*)
    dd if=/dev/zero of=$file bs=256 count=1 conv=notrunc 2> /dev/null && echo damaged
    break
  esac
done
kill -9 ENGINE"#;

/// Bytes of the container that are in use and cannot be dropped, in either version of cgroups.
const MEMORY: &str = "cat /sys/fs/cgroup/memory.stat /sys/fs/cgroup/memory/memory.stat 2> /dev/null; true";

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    if let Some(need) = super::missing_class(cluster)? {
        return Ok(Outcome::Skipped(need));
    }
    let full = |number| (format!("full-{number}"), include_str!("load/full.sh"));
    loads::make(cluster, "arenas", image, &(1..=CLAIMS).map(full).collect::<Vec<_>>())?;
    wait::until(ROUNDS_MAX, "were all claims written", || Ok(rounds(cluster)?.len() == CLAIMS))?;
    println!("arenas: {CLAIMS} claims are written; the client has {} MiB in use", memory_mib(cluster)?);

    let (holder, engine) = (ours::process(cluster, "holder")?, ours::process(cluster, "engine")?);
    let damage = DAMAGE.replace("HOLDER", &holder.to_string()).replace("ENGINE", &engine.to_string());
    let told = ours::run(cluster, Part::Client, &damage)?;
    ensure!(told.trim() == "damaged", "the holder keeps no arena: {told}");
    let failed = wait::until_some(TOLD_MAX, "had the pod of the damaged arena an error", || {
        Ok(failed(cluster)?.into_iter().next())
    })?;
    ensure!(ours::process(cluster, "engine")? != engine, "the engine did not die");

    let mut before = rounds(cluster)?;
    before.remove(&failed);
    let others = before.len();
    ensure!(others == CLAIMS - 1, "{others} pods go on, and {failed} alone had a damaged arena");
    wait::until(ROUNDS_MAX, "did the others go on", || {
        let now = rounds(cluster)?;
        Ok(before.iter().all(|(pod, round)| now.get(pod).is_some_and(|now| *now > round + 1)))
    })?;
    let now = self::failed(cluster)?;
    ensure!(now == [failed.as_str()], "these have errors, and not one alone: {}", now.join(", "));

    let volume = "--output=jsonpath={.spec.volumeName}";
    let volume = cluster.ask(&["get", "pvc", "--namespace", &namespace_of("arenas"), &failed, volume])?;
    let log = ours::log(cluster, Part::Client)?;
    let is_told = log.lines().any(|line| line.contains("cannot resume this mount") && line.contains(&volume));
    ensure!(is_told, "the log does not name the volume {volume} of {failed}");
    let mib = memory_mib(cluster)?;
    println!("arenas: {failed} has errors, {others} go on; the client has {mib} MiB in use");
    ensure!(mib <= MEMORY_MAX_MIB, "the client has {mib} MiB in use, and {MEMORY_MAX_MIB} are its most");
    Ok(Outcome::Passed)
}

/// How many rounds each pod has done, those without one left out.
fn rounds(cluster: &Cluster) -> anyhow::Result<BTreeMap<String, u64>> {
    let most = format!("--max-log-requests={CLAIMS}");
    let last = ["--selector=load", "--prefix", "--tail=1", &most];
    let told = cluster.ask(&[&["logs", "--namespace", &namespace_of("arenas")], &last[..]].concat())?;
    Ok(told.lines().filter_map(round).collect())
}

/// Reads `[pod/NAME/CONTAINER] ROUND`.
fn round(line: &str) -> Option<(String, u64)> {
    let (from, round) = line.strip_prefix("[pod/")?.split_once("] ")?;
    Some((from.split('/').next()?.to_owned(), round.parse().ok()?))
}

/// The pods that ended with an error.
fn failed(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let (failed, names) =
        ("--field-selector=status.phase=Failed", "--output=jsonpath={.items[*].metadata.name}");
    let names = cluster.ask(&["get", "pods", "--namespace", &namespace_of("arenas"), failed, names])?;
    Ok(names.split_whitespace().map(String::from).collect())
}

fn memory_mib(cluster: &Cluster) -> anyhow::Result<u64> {
    let bytes = in_use(&ours::run(cluster, Part::Client, MEMORY)?);
    Ok(bytes.context("the container does not tell its memory")? >> 20)
}

/// Adds up what memory.stat calls `anon` and `shmem`, or `rss` and `shmem` in version 1.
fn in_use(stat: &str) -> Option<u64> {
    let of = |names: &[&str]| {
        let figures = stat.lines().filter_map(|line| line.split_once(' '));
        figures.filter(|(name, _)| names.contains(name)).find_map(|(_, bytes)| bytes.parse::<u64>().ok())
    };
    Some(of(&["anon", "rss"])? + of(&["shmem"])?)
}

#[cfg(test)]
mod tests {
    use super::{in_use, round};

    #[test]
    fn the_round_of_a_pod_is_read() {
        assert_eq!(round("[pod/full-7/load] 12"), Some(("full-7".to_owned(), 12)));
        assert_eq!(round("[pod/full-7/load] dd: /data/1: Input/output error"), None);
    }

    #[test]
    fn memory_is_read_in_both_versions() {
        assert_eq!(in_use("anon 5\nfile 90\nshmem 7\n"), Some(12));
        assert_eq!(in_use("cache 90\nrss 5\nrss_huge 1\nshmem 7\n"), Some(12));
        assert_eq!(in_use(""), None);
    }
}
