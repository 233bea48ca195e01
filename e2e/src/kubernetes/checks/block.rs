//! Claims with `volumeMode: Block`. The steps are in `block.sh`, `block-faults.sh` and `block-cycles.sh`.

use std::fs;
use std::time::Instant;

use anyhow::Context;
use tooling::tree;

use super::steps::Steps;
use super::{Outcome, nodes, ours};
use crate::harness::s3::{ACCESS_KEY, BUCKET, S3, SECRET_KEY};
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::snapshotter;

const MANUAL: &str = "docs/use/block-claims.md";

/// On the nodes' gateway in an IPv4 lab.
const SERVER: &str = "10.99.0.1:9000";

/// Follows the manual, and uses every feature with a block claim.
pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    let Some(lab) = nodes::lab_of_three(cluster)? else { return Ok(nodes::no_lab_of_three()) };
    let dir = tree::scratch()?.join(format!("block-{}", std::process::id()));
    let s3 = S3::start_in(&dir, &lab.network_path()?, SERVER.parse()?, false)?;
    let steps = Steps::new(&lab, "block", MANUAL, image)?;
    timed(&steps, &["follow_manual", "one_node", "two_nodes", "encrypted_and_local", "by_hand"])?;
    snapshotter::with(cluster, &lab, || timed(&steps, &["snapshot"]))?;
    steps.run(&format!("add_target s3://{BUCKET}/volumes http://{SERVER} {ACCESS_KEY} {SECRET_KEY}"))?;
    timed(&steps, &["back_up", "nothing_is_left"])?;
    drop(s3);
    fs::remove_dir_all(&dir).with_context(|| format!("remove {}", dir.display()))?;
    Ok(Outcome::Passed)
}

/// Restarts and kills Holdfast's pods under I/O, plants what `doctor` must find, and loses a node.
pub fn faults(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    let Some(lab) = nodes::lab_of_three(cluster)? else { return Ok(nodes::no_lab_of_three()) };
    // Otherwise the lost node could take the only metadata replica with it.
    ours::wait_replicas(cluster, 3)?;
    let steps = Steps::new(&lab, "block-faults", MANUAL, image)?;
    timed(
        &steps,
        &["restarts", "both_die", "held_by_node", "no_loop_devices", "lose_node", "nothing_is_left"],
    )?;
    ours::wait_whole(cluster)?;
    Ok(Outcome::Passed)
}

/// Stages and unstages block claims 50 times while the driver is killed. No loop device and no mount may be left.
pub fn cycles(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    let Some(lab) = cluster.lab() else {
        return Ok(Outcome::Skipped("the cluster is not a lab on this machine".to_owned()));
    };
    let steps = Steps::new(&lab, "block-cycles", MANUAL, image)?;
    steps.run("create_claims")?;
    for round in 1..=10 {
        timed(&steps, &[&format!("round {round}")])?;
    }
    timed(&steps, &["nothing_is_left"])?;
    Ok(Outcome::Passed)
}

fn timed(steps: &Steps<'_>, names: &[&str]) -> anyhow::Result<()> {
    for name in names {
        let began = Instant::now();
        steps.run(name)?;
        println!("block: {name}: {:.1} s", began.elapsed().as_secs_f64());
    }
    Ok(())
}
