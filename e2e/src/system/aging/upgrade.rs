//! Volumes that the last release has aged and repacked stay whole through an upgrade, and are repacked further.

use anyhow::ensure;
use tooling::tree;

use super::backups::VolumeBackups;
use super::workload::Workload;
use super::world::{CODED, Case, ENCRYPTED, PLAIN, WRITER, World};
use super::{MIB, STAGE};
use crate::system::nodes::upgrade::old_binary;
use crate::system::placement::cluster::METADATA;
use crate::system::shared::nodes::target;
use crate::system::{Run, Tally};

/// Runs the test, if there is a binary of that release.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let old = old_binary(run)?;
    tally.test(STAGE, "aged volumes keep their data, snapshots and backups through an upgrade", || {
        let mut world = World::start(run.scratch("upgrade")?, &old, 2 << 30)?;
        let (table, disk) = (Workload::Database { is_skewed: false }, Workload::Disk { is_skewed: true });
        let cases = [("table", table, PLAIN), ("disk", disk, ENCRYPTED), ("coded", table, CODED)];
        let cases = cases.map(|(name, workload, storage)| Case {
            name: name.into(),
            workload,
            storage,
            bytes: 16 * MIB,
            keeps: 3,
        });
        world.fill(cases.into(), run.seed)?;
        let mut backups = VolumeBackups::plan(&mut world)?;
        (0..40).try_for_each(|_| world.play_day())?;
        backups.take(&world)?;
        ensure!(world.status()?.data.repacked_bytes > 0, "void: the old release has repacked nothing");
        upgrade_servers(&mut world)?;
        backups.restore_last(&mut world, "before")?;
        age_and_upgrade_client(&mut world)?;
        // Until now, the snapshot of the last backup has held the data of its day.
        backups.take(&world)?;
        world.rest()?;
        backups.restore_last(&mut world, "after")?;
        world.compare_all()?;
        world.cluster.lab.down()
    });
    Ok(())
}

fn upgrade_servers(world: &mut World) -> anyhow::Result<()> {
    world.cluster.lab.set_program(&tree::holdfast())?;
    for name in [METADATA, "agent-1", "agent-2", "agent-3", "client-9"] {
        world.cluster.lab.restart(&target(name)?)?;
    }
    world.cluster.await_disks()
}

/// Lets the old client overwrite data that the new servers then repack, and upgrades that client.
fn age_and_upgrade_client(world: &mut World) -> anyhow::Result<()> {
    (0..10).try_for_each(|_| world.play_day())?;
    world.cluster.eventually(|| {
        ensure!(world.status()?.data.repacked_bytes > 0, "nothing is repacked under an old client");
        Ok(())
    })?;
    world
        .volumes
        .iter()
        .try_for_each(|one| one.application.files.are_in(&world.path(WRITER, &one.case.name)))?;
    let binary = tree::holdfast();
    world.cluster.lab.command("client-1", &["client", "upgrade", "--binary", &binary.to_string_lossy()])?;
    world.cluster.unmount(WRITER)
}
