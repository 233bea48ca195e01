//! Re-replication: disks of a cluster come, go and are lost. All data has its copies again without a command, and
//! applications see no error.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use random::content;
use tooling::tree;

use super::{Pauses, Run, Tally, goes_on, target};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::wait::until;
use crate::system::crash::{Load, Running};

/// Other disks take over after 12 s instead of 10 minutes, and the service knows the absent ones from its first seconds on.
const TUNING: &str = "cold_ms=1000,away_ms=12000";

/// What each volume has before anything happens.
const KEPT: usize = 16 << 20;

/// All data is whole again within this.
const HEALS_WITHIN: Duration = Duration::from_secs(90);

/// Runs the cases, one after the other on one cluster that begins with three agents. The gate stops after the lost disk.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let dir = run.scratch("heal")?.join("lab");
    let shape = Shape { clients: 0, tuning: TUNING.to_string(), ..Shape::for_tests() };
    let mut lab = Lab::start(&dir, &tree::holdfast(), &shape)?;
    let right =
        tally.test("nodes", "data of a disk that is away, lost or new is whole again by itself", || {
            let mounts =
                [lab.add_client_with(1, "two", "replica:2")?, lab.add_client_with(2, "three", "replica:3")?];
            heals(run, &mut lab, &mounts)
                .with_context(|| format!("with seed {}; logs are in {}", run.seed, dir.display()))
        });
    if right { lab.down() } else { Ok(()) }
}

fn heals(run: &Run, lab: &mut Lab, mounts: &[PathBuf; 2]) -> anyhow::Result<()> {
    for mount in mounts {
        let file = mount.join("kept");
        fs::write(&file, content(run.seed, KEPT)).context("write what is kept")?;
        File::open(&file).and_then(|file| file.sync_all()).context("sync what is kept")?;
    }
    let mut load = Load::new(&mounts[1], run.seed)?;
    let pauses = Pauses::default();
    std::thread::scope(|scope| {
        let probe = scope.spawn(|| pauses.probe(&mounts[0].join("probe")));
        let done = load.run(&mounts[1], |running| {
            let mut cluster = Cluster { lab: &mut *lab, running, pauses: &pauses };
            cluster.joins().context("an agent joins")?;
            cluster.is_wiped().context("an agent has lost its disk")?;
            if !run.full {
                return Ok(());
            }
            cluster.is_away().context("an agent is away for less than others wait")?;
            cluster.stays_away().context("an agent is away for longer than others wait")
        });
        pauses.ended.store(true, Ordering::Release);
        match probe.join() {
            Ok(probed) => probed.context("the volume with two copies")?,
            Err(_) => bail!("the probe panicked"),
        }
        done.context("the volume with three copies")
    })?;
    // Each time another agent is missing, and clients remember nothing: what is read are the copies that were made.
    for missing in ["agent-2", "agent-4"] {
        lab.stop(&target(missing)?)?;
        for client in ["client-1", "client-2"] {
            lab.kill(&target(client)?)?;
        }
        for mount in mounts {
            is_kept(run, mount).with_context(|| format!("without {missing}"))?;
        }
        load.check().with_context(|| format!("without {missing}"))?;
        lab.resume(&target(missing)?)?;
        is_whole(lab, missing)?;
    }
    Ok(())
}

fn is_kept(run: &Run, mount: &Path) -> anyhow::Result<()> {
    let kept = fs::read(mount.join("kept")).context("read what was kept")?;
    ensure!(kept == content(run.seed, KEPT), "{} holds something else than was written", mount.display());
    Ok(())
}

/// What the metadata service says of the data.
pub fn data(lab: &Lab, what: &str) -> anyhow::Result<u64> {
    let status = lab.status("metadata-1")?;
    let value = &status["data"][what];
    value
        .as_u64()
        .or_else(|| value.as_bool().map(u64::from))
        .with_context(|| format!("the status has no {what}"))
}

fn is_whole(lab: &Lab, after: &str) -> anyhow::Result<()> {
    until(HEALS_WITHIN, &format!("whole after this: {after}"), || Ok(data(lab, "at_risk")? == 0))
}

/// Waits until it is noticed that copies are missing: without that a test would show nothing.
fn is_missed(lab: &Lab) -> anyhow::Result<()> {
    until(HEALS_WITHIN, "a slot without its copies", || {
        Ok(data(lab, "slots_absent")? + data(lab, "slots_filling")? > 0)
    })
}

/// A cluster that is written to.
struct Cluster<'a> {
    lab: &'a mut Lab,
    running: &'a Running<'a>,
    pauses: &'a Pauses,
}

impl Cluster<'_> {
    /// Does something; until all is whole again at least so many bytes have to be copied, and writers go on.
    fn heals_from(
        &mut self,
        what: &str,
        copied_min: usize,
        does: impl FnOnce(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let before = data(self.lab, "filled_bytes")?;
        self.pauses.longest.store(0, Ordering::Release);
        does(self)?;
        let began = Instant::now();
        is_whole(self.lab, what)?;
        let (took, copied) = (began.elapsed().as_secs_f64(), data(self.lab, "filled_bytes")? - before);
        goes_on(self.running)?;
        let longest = self.pauses.longest.load(Ordering::Acquire);
        println!(
            "nodes: {what}: whole again after {took:.1} s, {} KiB copied; the longest write and fsync took {longest} ms",
            copied >> 10
        );
        ensure!(copied >= copied_min as u64, "only {copied} bytes were copied: nothing was missing");
        Ok(())
    }

    fn joins(&mut self) -> anyhow::Result<()> {
        self.heals_from("a new agent", 0, |cluster| {
            cluster.lab.add_agent(4)?;
            until(HEALS_WITHIN, "data on the new disk", || {
                let status = cluster.lab.status("agent-4")?;
                Ok(status["disks"][0]["fragments"].as_u64().context("an agent has a disk")? > 0)
            })
        })
    }

    fn is_wiped(&mut self) -> anyhow::Result<()> {
        let agent = target("agent-1")?;
        // It had a copy of all that the volume with three had while there were three agents.
        self.heals_from("an agent with an empty disk", KEPT, |cluster| {
            cluster.lab.stop(&agent)?;
            cluster.lab.wipe(&agent)?;
            cluster.lab.resume(&agent)?;
            is_missed(cluster.lab)
        })
    }

    fn is_away(&mut self) -> anyhow::Result<()> {
        let agent = target("agent-2")?;
        // What was written meanwhile may be gone again before the agent is back, and then nothing is copied.
        self.heals_from("an agent that was away for a short time", 0, |cluster| {
            cluster.lab.stop(&agent)?;
            is_missed(cluster.lab)?;
            goes_on(cluster.running)?;
            cluster.lab.resume(&agent)
        })
    }

    fn stays_away(&mut self) -> anyhow::Result<()> {
        let agent = target("agent-3")?;
        self.heals_from("an agent that stays away", KEPT, |cluster| {
            cluster.lab.stop(&agent)?;
            is_missed(cluster.lab)
        })?;
        self.heals_from("it comes back", 0, |cluster| cluster.lab.resume(&agent))
    }
}
