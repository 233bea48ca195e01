//! A database with a daily snapshot, on disks that are 60 % full of live data. It never rests, except before a metadata backup.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use tooling::tree;

use super::workload::Workload;
use super::world::{Case, THREE_COPIES, WRITER, World};
use super::{MIB, STAGE};
use crate::system::{Run, Tally};

/// The shortest time between two backups. The space that a released backup frees takes up to four seconds to raise the limit on
/// holds. With shorter days, repacking would always work with the limit of an earlier day.
const BACKUP_INTERVAL: Duration = Duration::from_secs(5);

/// Runs each test on a cluster of its own.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let table = Workload::Database { is_skewed: false };
    let mut tests = vec![("a database gets no ENOSPC, and little is copied", table, false)];
    if run.full || run.long {
        tests.push(("the same with metadata backups", table, true));
        tests.push((
            "the same with skewed writes to a block volume",
            Workload::Disk { is_skewed: true },
            false,
        ));
    }
    for (number, (title, workload, has_backups)) in tests.into_iter().enumerate() {
        tally.test(STAGE, title, || {
            let days = if has_backups { run.size(20, 20, 120) } else { run.size(20, 60, 365) };
            let mut world =
                World::start(run.scratch(&format!("crowded-{number}"))?, &tree::holdfast(), 256 * MIB)?;
            // The snapshot adds up to a tenth.
            let bytes = world.disk_space()?.1 / 3 * 60 / 110 / MIB * MIB;
            world.fill(
                vec![Case { name: "db".into(), workload, storage: THREE_COPIES, bytes, keeps: 1 }],
                run.seed,
            )?;
            play(&mut world, days, has_backups)?;
            world.cluster.lab.down()
        });
    }
    Ok(())
}

fn play(world: &mut World, days: u32, has_backups: bool) -> anyhow::Result<()> {
    let mut fullest = 0;
    while world.day < days {
        let began = Instant::now();
        world.play_day().with_context(|| space_report(world).unwrap_or_default())?;
        if has_backups {
            std::thread::sleep(BACKUP_INTERVAL.saturating_sub(began.elapsed()));
            world.back_up_metadata()?;
        }
        let (used, all) = world.disk_space()?;
        fullest = fullest.max(used * 100 / all);
    }
    let compacted =
        world.cluster.lab.status("client-1")?["mounts"][0]["compacted_bytes"].as_u64().unwrap_or(u64::MAX);
    let repacked = world.status()?.data.repacked_bytes;
    let copied = (repacked as f64 + compacted as f64) / world.volumes[0].application.changed as f64;
    println!(
        "{STAGE}: in {days} days, the disks were at most {fullest} % full; {copied:.2} bytes were copied for each one changed"
    );
    ensure!(repacked > 0, "void: nothing was repacked");
    ensure!(copied <= 3.0, "too much was copied");
    world.cluster.unmount(WRITER)?;
    world.compare_all()
}

/// What takes the space.
fn space_report(world: &World) -> anyhow::Result<String> {
    let ((used, all), metadata) = (world.disk_space()?, world.status()?.metadata.context("no metadata")?);
    Ok(format!("{used} of {all} bytes are used; {:?}; {:?}", metadata.data_size, metadata.backup_protection))
}
