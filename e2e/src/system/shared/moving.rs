//! Two mounts read through their cached file maps while the data is compacted, relocated and captured in snapshots.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use random::{Random, content};
use serde_json::Value;
use tooling::tree;

use super::suites;
use crate::harness::cluster::{Lab, Shape};
use crate::harness::wait::until;
use crate::system::snapshots::cluster::{ask, mount};
use crate::system::{Run, Tally};

const MIB: usize = 1 << 20;

/// The limit for a relocation, and for a compaction.
const WITHIN: Duration = Duration::from_secs(180);

/// Runs the test in both modes that cache maps, each on a cluster of its own.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    for mode in ["strict", "cached"] {
        let dir = run.scratch(&format!("moving-{mode}"))?.join("lab");
        let disks = Shape { plain_disks: true, capacity: 1 << 30, ..Shape::for_tests() };
        let shape = Shape { clients: 2, shared: true, consistency: Some(mode.to_owned()), ..disks };
        let mut lab = Lab::start(&dir, &tree::holdfast(), &shape)?;
        let name =
            format!("two {mode} mounts read the right bytes during compaction, relocation and snapshots");
        let is_right = tally.test("shared", &name, || {
            beside_fsx(run, &mut lab)
                .with_context(|| format!("with seed {}; logs are in {}", run.seed, dir.display()))
        });
        if !is_right {
            return Ok(());
        }
        lab.down()?;
    }
    Ok(())
}

/// A file that is open on both mounts, and the bytes that it must contain. Writable descriptors bypass the kernel's page cache.
struct Checked {
    name: &'static str,
    open: [File; 2],
    model: Vec<u8>,
    reads: u64,
}

impl Checked {
    fn create(mounts: &[PathBuf; 2], name: &'static str, model: Vec<u8>) -> anyhow::Result<Checked> {
        fs::write(mounts[0].join(name), &model)?;
        let open = |mount: &PathBuf| File::options().read(true).write(true).open(mount.join(name));
        Ok(Checked { name, open: [open(&mounts[0])?, open(&mounts[1])?], model, reads: 0 })
    }

    fn check(&mut self, mount: usize, offset: usize, len: usize) -> anyhow::Result<()> {
        let (name, mut found) = (self.name, vec![0; len]);
        self.open[mount]
            .read_exact_at(&mut found, offset as u64)
            .with_context(|| format!("read {name} at {offset}"))?;
        ensure!(
            found == self.model[offset..offset + len],
            "mount {mount} has wrong bytes in {name} at {offset}+{len}"
        );
        self.reads += 1;
        Ok(())
    }

    /// Checks random ranges on both mounts.
    fn sample(&mut self, random: &mut Random) -> anyhow::Result<()> {
        (0..40).try_for_each(|number| {
            let len = random.pick(&[700, 4_096, 4_096, 100_000]);
            self.check(number % 2, random.below((self.model.len() - len) as u64) as usize, len)
        })
    }

    /// Writes enough small pieces into one MiB to have it compacted. The other mount must see some of them at once.
    fn scribble(&mut self, random: &mut Random) -> anyhow::Result<()> {
        let (writer, window) =
            (random.below(2) as usize, random.below((self.model.len() / MIB) as u64) as usize);
        for number in 0..60 {
            let bytes = content(random.draw(), random.pick(&[700, 4_096]));
            let offset = window * MIB + random.below((MIB - bytes.len()) as u64) as usize;
            self.open[writer].write_all_at(&bytes, offset as u64).context("write")?;
            self.model[offset..offset + bytes.len()].copy_from_slice(&bytes);
            if number % 20 == 19 {
                self.check(1 - writer, offset, bytes.len())?;
            }
        }
        Ok(())
    }
}

fn beside_fsx(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let (mounts, scratch) = ([lab.mount(1), lab.mount(2)], run.scratch("moving-fsx")?);
    let has_ended = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let fsx = scope.spawn(|| {
            let mut seed = run.seed;
            while !has_ended.load(Ordering::Relaxed) {
                suites::run_fsx_with(&scratch, &mounts, seed..seed + 2, 300)?;
                seed += 2;
            }
            println!("shared: fsx ran {} times meanwhile", seed - run.seed);
            anyhow::Ok(())
        });
        let moved = rounds(run, lab, &mounts);
        has_ended.store(true, Ordering::Relaxed);
        moved.and(fsx.join().expect("it only runs other programs"))
    })
}

fn rounds(run: &Run, lab: &mut Lab, mounts: &[PathBuf; 2]) -> anyhow::Result<()> {
    let mut random = Random::new(run.seed);
    // Nothing recalls the leases on the idle file, so its cached maps meet every relocation.
    let mut idle = Checked::create(mounts, "idle", content(run.seed, 8 * MIB))?;
    let mut busy = Checked::create(mounts, "busy", content(run.seed + 1, 3 * MIB))?;
    let (mut captured, last) = (Vec::new(), run.size(2, 3, 20));
    for round in 1..=last {
        busy.scribble(&mut random)?;
        ask(lab, &format!("snapshot create round-{round} shared"))?;
        captured.clone_from(&busy.model);
        if round > 1 {
            ask(lab, &format!("snapshot delete shared@round-{}", round - 1))?;
        }
        ask(lab, &format!("policy set shared --redundancy replica:{}", 2 + round % 2))?;
        let compacted = sum(lab, "compacted_windows")?;
        until(WITHIN, "the relocation and a compaction", || {
            busy.scribble(&mut random)?;
            // A mount does not cache a file that it has just changed.
            for _ in 0..8 {
                busy.sample(&mut random)?;
                idle.sample(&mut random)?;
                std::thread::sleep(Duration::from_millis(100));
            }
            Ok(has_relocated(lab)? && sum(lab, "compacted_windows")? > compacted)
        })?;
    }
    for file in [&mut idle, &mut busy] {
        (0..2).try_for_each(|mount| file.check(mount, 0, file.model.len()))?;
    }
    let (reads, misses) = (idle.reads + busy.reads, sum(lab, "map_misses")?);
    let compacted = sum(lab, "compacted_windows")?;
    println!(
        "shared: {reads} reads, {last} relocations, {compacted} compactions; {misses} map misses with fsx"
    );

    ask(lab, &format!("volume clone shared@round-{last} view --read-only"))?;
    ensure!(
        fs::read(mount(lab, 3, "view", true)?.join("busy"))? == captured,
        "the last snapshot has changed"
    );
    lab.remove_client(3)
}

/// Whether the last change of the redundancy has ended.
fn has_relocated(lab: &Lab) -> anyhow::Result<bool> {
    let mut jobs: Vec<Value> = serde_json::from_str(&ask(lab, "policy history shared --json")?)?;
    let job = jobs.pop().context("there is no job")?;
    if job["state"] == "running" {
        return Ok(false);
    }
    ensure!(
        job["state"] == "done" && job["done_bytes"].as_u64() > Some(0),
        "void: the job moved nothing: {job}"
    );
    Ok(true)
}

/// The sum of a figure of both mounts.
fn sum(lab: &Lab, figure: &str) -> anyhow::Result<u64> {
    let of_client = |client| {
        lab.status(client)?["mounts"][0][figure]
            .as_u64()
            .with_context(|| format!("{client} reports no {figure}"))
    };
    Ok(of_client("client-1")? + of_client("client-2")?)
}
