//! A read cache from the chart, the manual's init container, and a limit from a VolumeAttributesClass. The steps are in `cache.sh`.

use std::fs;

use anyhow::Context;
use tooling::tree;

use super::Outcome;
use super::steps::Steps;
use crate::kubernetes::cluster::Cluster;

const MANUAL: &str = "docs/use/read-cache.md";

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    let Some(lab) = cluster.lab() else {
        return Ok(Outcome::Skipped("the cluster is not a lab on this machine".to_owned()));
    };
    let steps = Steps::new(&lab, "cache", MANUAL, image)?;
    let page = fs::read_to_string(tree::root().join(MANUAL)).with_context(|| format!("read {MANUAL}"))?;
    let block = page
        .split("```")
        .filter_map(|block| block.strip_prefix("yaml\n"))
        .find(|block| block.starts_with("initContainers:"));
    fs::write(lab.dir().join("cache/init.yaml"), block.context("the page has no init container")?)?;
    steps.run("turn_on")?;
    for step in ["warm", "limit", "lose_disk"] {
        let printed = steps.run(step)?;
        println!("cache: {}", printed.lines().last().unwrap_or_default());
    }
    steps.run("turn_off")?;
    Ok(Outcome::Passed)
}
