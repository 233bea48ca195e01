//! Helm upgrades our chart and an application's after each command that changes a resource. The steps are in `gitops.sh`.

use super::Outcome;
use super::steps::Steps;
use crate::kubernetes::cluster::Cluster;

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    let Some(lab) = cluster.lab() else {
        return Ok(Outcome::Skipped("the cluster is not a lab on this machine".to_owned()));
    };
    let steps = Steps::new(&lab, "gitops", "docs/install/gitops.md", image)?;
    let result = ["own_chart", "health", "application"].into_iter().try_for_each(|step| {
        println!("gitops: {}", steps.run(step)?.lines().last().unwrap_or_default());
        anyhow::Ok(())
    });
    let cleaned = steps.run("clean_up");
    result.and(cleaned).map(|_| Outcome::Passed)
}
