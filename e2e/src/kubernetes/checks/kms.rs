//! Volume keys in a real Vault, which is sealed under load, unsealed and rotated. The steps are in `kms.sh`.

use std::fs;
use std::time::Instant;

use anyhow::Context;
use tooling::conda;

use super::steps::Steps;
use super::{Outcome, ours};
use crate::kubernetes::cluster::Cluster;

pub fn run(cluster: &Cluster, image: &str) -> anyhow::Result<Outcome> {
    let Some(lab) = cluster.lab() else {
        return Ok(Outcome::Skipped("the cluster is not a lab on this machine".to_owned()));
    };
    let steps = Steps::new(&lab, "kms", "docs/use/kms.md", image)?;
    for (program, name) in [(conda::vault()?, "vault"), (conda::minio()?, "minio")] {
        let copy = lab.dir().join("kms/bin").join(name);
        fs::copy(&program, copy).with_context(|| format!("copy {}", program.display()))?;
    }
    let run_all = |names: &[&str]| {
        names.iter().try_for_each(|name| {
            let began = Instant::now();
            steps.run(name).map(|_| println!("kms: {name} took {} s", began.elapsed().as_secs()))
        })
    };
    run_all(&["connect", "create_and_move", "seal"])?;
    ours::kill(cluster, "engine")?;
    run_all(&["mounts_go_on", "unseal_and_rotate", "no_master_key_on_workers", "back_up", "clean_up"])?;
    Ok(Outcome::Passed)
}
