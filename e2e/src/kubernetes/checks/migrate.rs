//! Moves a claim into Holdfast and back, with the commands of the manual. The steps are in `migrate.sh`.

use super::Outcome;
use super::steps::Steps;
use crate::kubernetes::cluster::Cluster;

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    let Some(lab) = cluster.lab() else {
        return Ok(Outcome::Skipped("the cluster is not a lab on this machine".to_owned()));
    };
    let steps = Steps::new(&lab, "migrate", "docs/use/migrate.md", image)?;
    let run = |step: &str| {
        let printed = steps.run(step)?;
        println!("migrate: {}", printed.lines().last().unwrap_or_default());
        anyhow::Ok(())
    };
    let result = ["prepare", "restricted", "too_small", "killed_copy", "interrupted_finish", "go_back"]
        .into_iter()
        .try_for_each(run);
    let cleaned = steps.run("clean_up");
    result.and(cleaned).map(|_| Outcome::Passed)
}
