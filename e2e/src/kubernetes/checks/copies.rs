//! Each of two nodes loses all that Holdfast keeps on it, and the manual's commands bring the files back. The steps are in
//! `copies.sh`.

use std::fs;

use anyhow::Context;
use tooling::tree;

use super::steps::Steps;
use super::{Outcome, nodes};
use crate::kubernetes::cluster::Cluster;

const MANUAL: &str = "docs/operate/metadata-copies.md";

/// The page whose procedure the other one changes.
const RESTORE: &str = "docs/operate/backup-and-restore.md";

/// For each round: the steps before the power cut, while the node is off, and after it has started with an empty disk.
const ROUNDS: [[&str; 3]; 3] = [
    ["choose data; write_on $(< lost)", "true", "read_back"],
    ["choose metadata; write_on $(< lost)", "give_up_node; restore; read_back", "take_node_back"],
    ["choose metadata; write_on $(< left)", "true", "stays_down; restore; read_back"],
];

/// Needs a lab of two nodes.
pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    let (Some(lab), 2) = (cluster.lab(), nodes::names(cluster)?.len()) else {
        return Ok(Outcome::Skipped("the cluster is not a lab of two nodes on this machine".to_owned()));
    };
    let steps = Steps::new(&lab, "copies", MANUAL, image)?;
    for (page, name) in [(MANUAL, "copies.md"), (RESTORE, "restore.md")] {
        fs::copy(tree::root().join(page), lab.dir().join("copies").join(name)).context(page)?;
    }
    steps.run("create_claim")?;
    for (round, [before, while_off, after]) in (1..).zip(ROUNDS) {
        let run = |step: &str| steps.run(step).with_context(|| format!("in round {round}"));
        run(before)?;
        let lost = run("cat lost")?;
        lab.power_off(&lost)?;
        run(&format!("destroy; {while_off}"))?;
        lab.power_on(&lost)?;
        run(&format!("{after}; retire"))?;
        println!("copies: all files are back after round {round}, in which {lost} lost its disk");
    }
    Ok(Outcome::Passed)
}
