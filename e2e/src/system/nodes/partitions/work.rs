//! How the work for a volume outside partition 0 is divided among the metadata processes.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use anyhow::{Context, ensure};

use super::{COUNT, DEADLINE, Lab, REPLICAS, Run, client, settle, target, until};
use crate::harness::served::number;

const MIB: usize = 1 << 20;

/// Each range of this size is partly overwritten. With longer ranges, whole extents die and leave nothing to repack.
const STRIDE: usize = 256 << 10;

/// From half of a range on, the mount compacts the file first.
const OVERWRITTEN: usize = STRIDE * 7 / 16;

pub(super) fn is_divided(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let all = settle(lab)?;
    let elsewhere = (1..COUNT).filter(|number| all[usize::from(*number)]["leader"] != all[0]["leader"]);
    for partition in elsewhere {
        let before = counters(lab, partition)?;
        repack(run, lab, partition).with_context(|| format!("in partition {partition}"))?;
        for (before, after) in before.into_iter().zip(counters(lab, partition)?) {
            let has_grown = before[0] < after[0] && before[1] < after[1];
            ensure!(has_grown && after[2] > 0, "the counters of a replica went from {before:?} to {after:?}");
        }
    }
    Ok(())
}

/// The applied commands, their bytes and the stored rows of each replica of a partition.
fn counters(lab: &Lab, partition: u8) -> anyhow::Result<Vec<[u64; 3]>> {
    let mut all = Vec::new();
    for name in REPLICAS {
        let status = lab.status(name)?;
        let of = |field: &str| number(&status, &format!("/metadata/counters/{partition}/{field}"));
        ensure!(of("partition")? == u64::from(partition), "{name} lacks the counters of a partition");
        all.push([of("applied_commands")?, of("command_bytes")?, of("stored_rows")?]);
    }
    Ok(all)
}

/// Leaves much of each extent of a file dead. If the main leader copied the rest, it would send each byte at least once.
fn repack(run: &Run, lab: &mut Lab, partition: u8) -> anyhow::Result<()> {
    let (leader, path) = (lab.leader()?, lab.mount(client(partition)).join("overwritten"));
    let figures = || -> anyhow::Result<(u64, u64)> {
        let status = lab.status(&leader)?;
        Ok((number(&status, "/data/repacked_bytes")?, number(&status, "/network/tcp/sent_bytes")?))
    };
    let (mut bytes, before) = (random::content(run.seed, 32 * MIB), figures()?);
    let file = File::create(&path)?;
    file.write_all_at(&bytes, 0)?;
    file.sync_all()?;
    for at in (0..bytes.len()).step_by(STRIDE) {
        let part = &mut bytes[at..at + OVERWRITTEN];
        part.reverse();
        file.write_all_at(part, at as u64)?;
    }
    file.sync_all()?;
    drop(file);
    until(DEADLINE, "4 MiB of repacked data", || Ok(figures()?.0 - before.0 >= 4 << 20))?;
    let after = figures()?;
    let (repacked, sent) = (after.0 - before.0, after.1 - before.1);
    println!(
        "nodes: the main leader sent {sent} bytes while {repacked} were repacked in partition {partition}"
    );
    ensure!(sent < repacked / 2, "the main leader has copied the data");
    lab.restart(&target(&format!("client-{}", client(partition)))?)?;
    ensure!(fs::read(&path)? == bytes, "the file differs after repacking");
    Ok(fs::remove_file(&path)?)
}
