//! The files of single partitions are damaged, and repaired as docs/operate/partitions.md describes.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, ensure};

use super::{
    COUNT, DEADLINE, Lab, REPLICAS, Run, check_all, client, is_clean, partitions, settle, target, until,
    write_set,
};

fn directory(lab: &Lab, replica: &str, partition: u8) -> anyhow::Result<PathBuf> {
    Ok(lab.data(replica)?.join(format!("meta/partitions/{partition}")))
}

fn damage(lab: &Lab, replica: &str, partition: u8) -> anyhow::Result<()> {
    Ok(fs::write(directory(lab, replica, partition)?.join("meta/raft.log"), [0xff; 16_384])?)
}

fn until_problem(lab: &Lab, partition: usize, text: &str) -> anyhow::Result<()> {
    until(DEADLINE, text, || {
        Ok(partitions(lab)
            .is_ok_and(|all| all[partition]["problem"].as_str().is_some_and(|it| it.contains(text))))
    })
}

pub(super) fn on_one_replica(_: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let [damaged, other, third] = REPLICAS;
    lab.stop(&target(damaged)?)?;
    damage(lab, damaged, 1)?;
    lab.resume(&target(damaged)?)?;
    until_problem(lab, 1, &format!("no working replica at {}", lab.address(damaged)?))?;
    for (by, why) in [(damaged, "no working copy of metadata partition 1"), (other, "would have no quorum")] {
        let refused = lab
            .remove_metadata(by, &[other.into(), third.into()])
            .err()
            .context("only a damaged copy is left")?;
        ensure!(format!("{refused:#}").contains(why), "{refused:#}");
    }

    lab.stop(&target(damaged)?)?;
    fs::remove_dir_all(directory(lab, damaged, 1)?)?;
    damage(lab, damaged, 3)?;
    lab.resume(&target(damaged)?)?;
    // This one is repaired without a restart.
    until_problem(lab, 3, "no working replica")?;
    fs::remove_dir_all(directory(lab, damaged, 3)?)?;
    settle(lab)?;
    // The partitions have no majority without the new copies.
    lab.stop(&target(other)?)?;
    (0..COUNT).try_for_each(|partition| write_set(&lab.mount(client(partition)), "repaired"))?;
    lab.resume(&target(other)?)?;
    settle(lab).map(drop)
}

/// Partition 1 survives only on the first replica, and partition 3 only on the second.
pub(super) fn on_a_majority(_: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let [kept, donor, third] = REPLICAS;
    let stop_all = |lab: &mut Lab| REPLICAS.into_iter().try_for_each(|name| lab.stop(&target(name)?));
    stop_all(lab)?;
    for (replica, partition) in [(kept, 3), (donor, 1), (third, 1), (third, 3)] {
        damage(lab, replica, partition)?;
    }
    lab.resume(&target("all")?)?;
    [1, 3].into_iter().try_for_each(|partition| until_problem(lab, partition, "has no leader"))?;

    stop_all(lab)?;
    let recover = ["metadata", "recover", "--give-up-others"];
    let refused = lab.command(kept, &recover).err().context("a replica without a partition was recovered")?;
    ensure!(format!("{refused:#}").contains("no usable copy of partition 3 ("), "{refused:#}");
    let from = format!("--partitions-from={}", lab.data(donor)?.display());
    lab.command(kept, &[&recover[..], &[from.as_str()]].concat())?;
    [donor, third].into_iter().try_for_each(|name| lab.wipe(&target(name)?))?;
    lab.resume(&target("all")?)?;
    settle(lab)?;
    check_all(lab, &["first", "repaired"])?;
    is_clean(lab)
}
