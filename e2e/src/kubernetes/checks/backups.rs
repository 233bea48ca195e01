//! Volume backups of encrypted claims whose namespace is then deleted. The steps are in `backups.sh` and `backups-*.sh`.

use std::fs;
use std::time::Instant;

use anyhow::Context;
use tooling::tree;

use super::Outcome;
use super::steps::Steps;
use crate::harness::s3::{ACCESS_KEY, BUCKET, S3, SECRET_KEY};
use crate::kubernetes::cluster::Cluster;

const MANUAL: &str = "docs/operate/volume-backups.md";

/// On the nodes' gateway in an IPv4 lab.
const SERVER: &str = "10.99.0.1:9000";

/// Backs up claims by StorageClass and by BackupPlan, and restores them into another namespace.
pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    with_target(cluster, image, "backups", &["plan", "back_up", "lose_namespace", "restore", "clean_up"])
}

/// A claim restores itself in a new namespace of the same name once that has a grant, and another namespace is refused the same backup.
pub fn source(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    let steps = ["first_deployment", "misname_source", "deploy_again", "refuse_neighbor", "clean_up"];
    with_target(cluster, image, "backups-source", &steps)
}

/// One namespace takes backup plans until it is refused, and another's new claim is still backed up.
pub fn share(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    with_target(cluster, image, "backups-share", &["take_all", "back_up_neighbor", "make_room", "clean_up"])
}

fn with_target(cluster: &Cluster, image: &str, test: &str, names: &[&str]) -> anyhow::Result<Outcome> {
    let Some(lab) = cluster.lab() else {
        return Ok(Outcome::Skipped("the cluster is not a lab on this machine".to_owned()));
    };
    let dir = tree::scratch()?.join(format!("backups-{}", std::process::id()));
    let s3 = S3::start_in(&dir, &lab.network_path()?, SERVER.parse()?, true)?;
    let steps = Steps::new(&lab, test, MANUAL, image)?;
    steps.run(&format!("add_target s3://{BUCKET}/volumes http://{SERVER} {ACCESS_KEY} {SECRET_KEY}"))?;
    for step in names {
        let began = Instant::now();
        steps.run(step)?;
        println!("{test}: {step}: {:.1} s", began.elapsed().as_secs_f64());
    }
    drop(s3);
    fs::remove_dir_all(&dir).with_context(|| format!("remove {}", dir.display()))?;
    Ok(Outcome::Passed)
}
