//! Backs up the claims of three namespaces in one lab, and restores them in a new one with a command that is killed once.
//!
//! The bucket and the list of the files stay on this machine between the two checks.

use std::fs;
use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, ensure};
use tooling::tree;

use super::Outcome;
use super::steps::Steps;
use crate::harness::s3::{ACCESS_KEY, BUCKET, S3, SECRET_KEY};
use crate::kubernetes::cluster::Cluster;

const MANUAL: &str = "docs/operate/disaster.md";

/// On the nodes' gateway in an IPv4 lab.
const SERVER: &str = "10.99.0.1:9000";

fn dir() -> anyhow::Result<PathBuf> {
    Ok(tree::scratch()?.join("disaster"))
}

/// Runs `work` in a lab that has the bucket as its target.
fn with_target(
    cluster: &Cluster,
    image: &str,
    test: &str,
    work: impl FnOnce(&Steps<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<Outcome> {
    let Some(lab) = cluster.lab() else {
        return Ok(Outcome::Skipped("the cluster is not a lab on this machine".to_owned()));
    };
    let _s3 = S3::start_in(&dir()?, &lab.network_path()?, SERVER.parse()?, true)?;
    let steps = Steps::new(&lab, test, MANUAL, image)?;
    steps.run(&format!("add_target s3://{BUCKET}/volumes http://{SERVER} {ACCESS_KEY} {SECRET_KEY}"))?;
    work(&steps)?;
    Ok(Outcome::Passed)
}

pub fn before(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    let claims = std::env::var("HOLDFAST_DISASTER_CLAIMS").map_or(Ok(50), |text| text.parse::<usize>());
    let claims =
        claims.ok().filter(|claims| *claims >= 3).context("HOLDFAST_DISASTER_CLAIMS must be 3 or more")?;
    let dir = dir()?;
    if dir.exists() {
        fs::remove_dir_all(&dir).with_context(|| format!("remove {}", dir.display()))?;
    }
    with_target(cluster, image, "disaster-before", |steps| {
        steps.run(&format!("create_claims {claims}"))?;
        steps.run("fill_claims")?;
        steps.run("back_up")?;
        let trees = steps.run("trees")?;
        ensure!(trees.matches("/dir/large").count() >= claims, "void: the claims have only {trees}");
        Ok(fs::write(dir.join("trees"), trees)?)
    })
}

pub fn after(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    let dir = dir()?;
    let expected =
        fs::read_to_string(dir.join("trees")).context("run disaster-before in another lab first")?;
    let claims = expected.lines().filter(|line| line.starts_with("claim ")).count();
    let outcome = with_target(cluster, image, "disaster-after", |steps| {
        let began = Instant::now();
        let when = steps.run(&format!("restore_and_kill {claims}"))?;
        steps.run(&format!("restore_again {claims}"))?;
        println!("disaster: {claims} claims in {:.1} s; {when}", began.elapsed().as_secs_f64());
        steps.run("start_pods")?;
        let found = steps.run("trees")?;
        let first = expected.lines().zip(found.lines()).find(|(expected, found)| expected != found);
        ensure!(found == expected, "the restored trees differ, first in {first:?}");
        steps.run(&format!("restore_after_new_backups {claims}")).map(drop)
    })?;
    fs::remove_dir_all(&dir).with_context(|| format!("remove {}", dir.display()))?;
    Ok(outcome)
}
