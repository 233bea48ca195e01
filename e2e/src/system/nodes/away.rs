//! A long outage of an agent, with the timeouts that users have: all data gets its copies again by itself, no writer sees
//! an error, and clients keep their speed meanwhile.
//!
//! Whatever else the machine does moves every figure. So each is taken twice, in turn: where the agent is missing, and in a cluster of the same
//! shape to which nothing happens.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use random::content;
use rustix::fs::{Advice, fadvise};
use tooling::tree;

use super::heal::data;
use super::{Run, Tally, target};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::wait::until;

/// Outages of an agent: shorter and longer than the timeout after which others take its place, which is 10 minutes.
const AWAY: [(&str, Duration); 2] =
    [("agent-1", Duration::from_secs(5 * 60)), ("agent-2", Duration::from_secs(15 * 60))];

/// So long nothing happens, before, between and after.
const CALM: Duration = Duration::from_secs(2 * 60);

/// Between two rounds of figures. Others use the machine too.
const REST: Duration = Duration::from_secs(8);

/// The least part of their speed that clients keep.
const KEPT_MIN: f64 = 0.7;

/// Fewer figures say nothing: a short fill may be over before there are as many.
const FIGURES_MIN: usize = 8;

/// All data is whole again within this, once the agent is back.
const HEALS_WITHIN: Duration = Duration::from_secs(5 * 60);

/// The volumes of each cluster, by their copies.
const VOLUMES: [&str; 2] = ["replica:2", "replica:3"];

const MIB: usize = 1 << 20;
/// What is read again and again.
const LARGE: usize = 96 * MIB;

/// The case, on clusters of its own.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let dir = run.scratch("away")?;
    let shape = Shape { agents: 4, clients: 0, capacity: 1 << 30, plain_disks: true, ..Shape::for_tests() };
    let start = |name: &str| Lab::start(&dir.join(name), &tree::holdfast(), &shape);
    let mut labs = [start("lacks-one")?, start("is-whole")?];
    let right = tally.test(
        "nodes",
        "an agent is away for 5 and for 15 minutes, and clients keep their speed",
        || {
            is_away(run, &mut labs)
                .with_context(|| format!("with seed {}; logs are in {}", run.seed, dir.display()))
        },
    );
    if right { labs.into_iter().try_for_each(Lab::down) } else { Ok(()) }
}

fn is_away(run: &Run, labs: &mut [Lab; 2]) -> anyhow::Result<()> {
    let mut mounts = Vec::new();
    for lab in labs.iter_mut() {
        for (at, copies) in VOLUMES.iter().enumerate() {
            let mount = lab.add_client_with(at as u8 + 1, &format!("volume-{at}"), copies)?;
            let mut file = File::create(mount.join("large")).context("make a file")?;
            file.write_all(&content(run.seed, LARGE))
                .and_then(|()| file.sync_all())
                .context("fill a file")?;
            mounts.push(mount);
        }
    }
    let (lab, noted) = (&labs[0], [0, 1].map(|at| Noted::new(&mounts[at])));
    let mut paces = Paces { mounts, turn: 0, figures: BTreeMap::new() };
    std::thread::scope(|scope| {
        let writers = noted.each_ref().map(|noted| scope.spawn(|| noted.write()));
        let done = faults(lab, &mut paces, &noted);
        noted.iter().for_each(|noted| noted.ended.store(true, Ordering::Release));
        for writer in writers {
            match writer.join() {
                Ok(wrote) => wrote.context("a writer saw an error")?,
                Err(_) => bail!("a writer panicked"),
            }
        }
        done
    })?;
    noted.iter().try_for_each(Noted::check)?;
    paces.tell_and_check()
}

fn faults(lab: &Lab, paces: &mut Paces, noted: &[Noted]) -> anyhow::Result<()> {
    paces.take(lab, || Ok(true), CALM)?;
    for (agent, span) in AWAY {
        noted.iter().for_each(|noted| noted.longest.store(0, Ordering::Release));
        let (gone, copied) = (Instant::now(), data(lab, "filled_bytes")?);
        lab.cut(&target(agent)?)?;
        until(HEALS_WITHIN, "an agent that is missed", || Ok(data(lab, "slots_absent")? > 0))?;
        paces.take(lab, || Ok(true), span.saturating_sub(gone.elapsed()))?;
        let was_at_risk = data(lab, "at_risk")? > 0;
        lab.heal(&target(agent)?)?;
        let back = Instant::now();
        paces.take(lab, || Ok(data(lab, "at_risk")? > 0), HEALS_WITHIN)?;
        ensure!(data(lab, "at_risk")? == 0, "not whole {HEALS_WITHIN:?} after {agent} was back");
        println!(
            "nodes: {agent} was away for {span:?}: data was {} before it was back, and whole {:.1} s after; {} MiB copied; the longest write and fsync took {:?} ms",
            if was_at_risk { "at risk" } else { "whole" },
            back.elapsed().as_secs_f64(),
            (data(lab, "filled_bytes")? - copied) >> 20,
            noted.iter().map(|noted| noted.longest.load(Ordering::Acquire)).collect::<Vec<_>>(),
        );
        paces.take(lab, || Ok(true), CALM)?;
    }
    Ok(())
}

/// A writer that does little, and notes each sync.
struct Noted {
    file: PathBuf,
    ended: AtomicBool,
    synced: AtomicU64,
    /// The longest write with its fsync, in ms.
    longest: AtomicU64,
}

impl Noted {
    const BLOCK: usize = 8192;

    fn new(mount: &Path) -> Noted {
        let (ended, synced, longest) = Default::default();
        Noted { file: mount.join("noted"), ended, synced, longest }
    }

    fn write(&self) -> anyhow::Result<()> {
        let file = File::create(&self.file).context("make a file")?;
        while !self.ended.load(Ordering::Acquire) {
            let (number, began) = (self.synced.load(Ordering::Acquire), Instant::now());
            file.write_all_at(&content(number, Noted::BLOCK), number * Noted::BLOCK as u64)
                .context("write")?;
            file.sync_data().context("sync")?;
            self.synced.store(number + 1, Ordering::Release);
            self.longest.fetch_max(began.elapsed().as_millis() as u64, Ordering::AcqRel);
            // Little load: it waits for the cluster, and not the cluster for it.
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(())
    }

    fn check(&self) -> anyhow::Result<()> {
        let (read, synced) =
            (fs::read(&self.file).context("read what was noted")?, self.synced.load(Ordering::Acquire));
        let blocks = read.chunks(Noted::BLOCK).zip(0..synced);
        ensure!(read.len() as u64 >= synced * Noted::BLOCK as u64, "synced blocks are missing");
        let wrong = blocks.filter(|(block, number)| *block != content(*number, Noted::BLOCK)).count();
        ensure!(wrong == 0, "{wrong} of {synced} synced blocks are not what was written");
        Ok(())
    }
}

/// What is measured: MB/s of new files, MB/s past the kernel's memory, writes with fdatasync a second.
const KINDS: [&str; 3] = ["write", "read", "fsync"];

/// How fast clients are in each phase, beside those of the other cluster.
struct Paces {
    /// Of the volumes of one cluster, then of the other one.
    mounts: Vec<PathBuf>,
    turn: u64,
    /// By phase, volume and kind.
    figures: BTreeMap<(&'static str, usize, usize), Vec<[f64; 2]>>,
}

impl Paces {
    /// Measures for so long, and as long as `goes_on`.
    fn take(
        &mut self,
        lab: &Lab,
        goes_on: impl Fn() -> anyhow::Result<bool>,
        span: Duration,
    ) -> anyhow::Result<()> {
        let began = Instant::now();
        while began.elapsed() < span && goes_on()? {
            let (phase, mut round) = (phase(lab)?, Vec::new());
            for kind in 0..KINDS.len() {
                for volume in 0..VOLUMES.len() {
                    round.push(((phase, volume, kind), self.pair(volume, kind)?));
                }
            }
            // A round that met a change is of neither phase.
            if self::phase(lab)? == phase {
                round.into_iter().for_each(|(what, pair)| self.figures.entry(what).or_default().push(pair));
            }
            if phase != FILLING {
                std::thread::sleep(REST.min(span.saturating_sub(began.elapsed())));
            }
        }
        Ok(())
    }

    /// One figure of each cluster; they begin in turn.
    fn pair(&mut self, volume: usize, kind: usize) -> anyhow::Result<[f64; 2]> {
        self.turn += 1;
        let mut pair = [0.0; 2];
        for at in if self.turn.is_multiple_of(2) { [0, 1] } else { [1, 0] } {
            pair[at] = measure(&self.mounts[at * VOLUMES.len() + volume], kind, self.turn)?;
        }
        Ok(pair)
    }

    fn tell_and_check(&self) -> anyhow::Result<()> {
        let mut slow = Vec::new();
        for ((phase, volume, kind), pairs) in
            self.figures.iter().filter(|((phase, ..), _)| *phase != CALM_PHASE)
        {
            let calm = self.figures.get(&(CALM_PHASE, *volume, *kind)).context("there was no calm")?;
            let beside = |pairs: &[[f64; 2]]| {
                bench::median(&Vec::from_iter(pairs.iter().map(|[one, other]| one / other)))
                    .context("nothing was measured")
            };
            let kept = beside(pairs)? / beside(calm)?;
            let what = format!("{} {} while {phase}", VOLUMES[*volume], KINDS[*kind]);
            println!("nodes: {what}: {kept:.2} of the speed before and after ({} figures)", pairs.len());
            if pairs.len() >= FIGURES_MIN && kept < KEPT_MIN {
                slow.push(format!("{what} {kept:.2}"));
            }
        }
        ensure!(slow.is_empty(), "clients are slower than {KEPT_MIN}: {}", slow.join(", "));
        Ok(())
    }
}

const CALM_PHASE: &str = "all are there";
const FILLING: &str = "copies are made";

/// What a cluster is at.
fn phase(lab: &Lab) -> anyhow::Result<&'static str> {
    Ok(match (data(lab, "slots_filling")?, data(lab, "slots_absent")?) {
        (0, 0) => CALM_PHASE,
        (0, _) => "an agent is away",
        _ => FILLING,
    })
}

fn measure(mount: &Path, kind: usize, turn: u64) -> anyhow::Result<f64> {
    const SPAN: Duration = Duration::from_millis(300);
    let mut bytes = vec![turn as u8; 16 * MIB];
    Ok(match KINDS[kind] {
        "write" => {
            let began = Instant::now();
            let mut file = File::create(mount.join(format!("new-{}", turn % 3))).context("make a file")?;
            file.write_all(&bytes).and_then(|()| file.sync_all()).context("write a new file")?;
            bytes.len() as f64 / 1e6 / began.elapsed().as_secs_f64()
        }
        "read" => {
            let mut file = File::open(mount.join("large")).context("open a file")?;
            fadvise(&file, 0, None, Advice::DontNeed).context("drop what the kernel has of a file")?;
            file.seek(SeekFrom::Start(turn * bytes.len() as u64 % LARGE as u64)).context("seek")?;
            let began = Instant::now();
            file.read_exact(&mut bytes).context("read a file")?;
            bytes.len() as f64 / 1e6 / began.elapsed().as_secs_f64()
        }
        _ => {
            let file = File::create(mount.join("small")).context("make a file")?;
            let (began, mut syncs) = (Instant::now(), 0);
            while began.elapsed() < SPAN {
                file.write_all_at(&bytes[..8192], 0)
                    .and_then(|()| file.sync_data())
                    .context("write and sync")?;
                syncs += 1;
            }
            f64::from(syncs) / began.elapsed().as_secs_f64()
        }
    })
}
