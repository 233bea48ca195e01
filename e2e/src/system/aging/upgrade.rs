//! Volumes that the last release has bloated shrink after the upgrade, once its last client is gone.

use anyhow::ensure;
use tooling::tree;
use types::ByteSize;

use super::backups::VolumeBackups;
use super::workload::Workload;
use super::world::{CODED, Case, ENCRYPTED, PLAIN, WRITER, World};
use super::{MIB, STAGE};
use crate::system::nodes::upgrade::old_binary;
use crate::system::placement::cluster::METADATA;
use crate::system::shared::nodes::target;
use crate::system::volumes::refused;
use crate::system::{Run, Tally};

/// Runs the test, if there is a binary of that release.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let old = old_binary(run)?;
    tally.test(
        STAGE,
        "bloated volumes shrink after an upgrade, and keep their snapshots and backups",
        || {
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
            let bloated = world.disk_space()?.0;
            upgrade(&mut world)?;
            world.rest()?;
            let repacked = world.disk_space()?.0;
            println!("{STAGE}: {} have become {}", ByteSize(bloated), ByteSize(repacked));
            ensure!(repacked < bloated / 2, "void: the old release has not bloated the volumes");
            backups.restore_last(&mut world, "before")?;
            backups.take(&world)?;
            backups.restore_last(&mut world, "after")?;
            world.compare_all()?;

            world.cluster.lab.set_program(&old)?;
            refused(world.mount(3, vec!["table".to_owned()]).map(|()| String::new()), "ended")?;
            let log = std::fs::read_to_string(world.cluster.lab.home("client-3").join("log"))?;
            ensure!(log.contains("upgrade"), "an old client is not told what to do: {log}");
            world.cluster.lab.down()
        },
    );
    Ok(())
}

fn upgrade(world: &mut World) -> anyhow::Result<()> {
    world.cluster.lab.set_program(&tree::holdfast())?;
    for name in [METADATA, "agent-1", "agent-2", "agent-3", "client-9"] {
        world.cluster.lab.restart(&target(name)?)?;
    }
    world.cluster.await_disks()?;
    world.cluster.eventually(|| {
        let data = world.status()?.data;
        ensure!(data.repacking_waits_for == ["node-1"], "repacking waits for {:?}", data.repacking_waits_for);
        Ok(())
    })?;
    world
        .volumes
        .iter()
        .try_for_each(|one| one.application.files.are_in(&world.path(WRITER, &one.case.name)))?;
    ensure!(world.status()?.data.repacked_bytes == 0, "data was repacked under an old client");
    let binary = tree::holdfast();
    world.cluster.lab.command("client-1", &["client", "upgrade", "--binary", &binary.to_string_lossy()])?;
    world.cluster.unmount(WRITER)
}
