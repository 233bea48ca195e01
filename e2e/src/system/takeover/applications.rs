//! Applications of every kind that work on a mount during failovers. None may see more of them than system calls that
//! take longer; each reports at once what was wrong.

mod asking;
mod blocks;
mod fsx;
mod listing;
mod locks;
mod mapped;
mod nameless;
mod names;
mod overlaps;
mod program;
mod tail;
mod trees;
mod world;
mod writers;

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};

pub use world::{Pause, World};

/// After the wish to stop, each has come to an end within this; a call that takes longer hangs.
const END_WITHIN: Duration = Duration::from_secs(60);

/// One application. It works in a thread of its own, in a folder or file of its own.
trait Application: Send {
    /// Does some work and checks it, within a second or so if the mount answers.
    fn round(&mut self, world: &World) -> anyhow::Result<()>;

    /// Checks everything a last time and closes all that it has open.
    fn end(self: Box<Self>, world: &World) -> anyhow::Result<End>;
}

/// What an application leaves.
struct End {
    /// What it did, for people.
    did: String,
    /// Compares what it left in the mount with what it knows.
    again: Again,
}

type Again = Box<dyn Fn() -> anyhow::Result<()> + Send>;

/// Applications with their names.
type Made = Vec<(&'static str, Box<dyn Application>)>;

/// Makes what applications of one kind need in the mount.
type Make = fn(&World) -> anyhow::Result<Made>;

/// Every kind, by the word that [`start_only`] asks for.
const KINDS: &[(&str, Make)] = &[
    ("writers", writers::synced),
    ("unsynced", writers::unsynced),
    ("blocks", blocks::make),
    ("mapped", mapped::make),
    ("trees", trees::make),
    ("locks", locks::make),
    ("nameless", nameless::make),
    ("tail", tail::make),
    ("listing", listing::make),
    ("overlaps", overlaps::make),
    ("names", names::make),
    ("fsx", fsx::make),
    ("asking", asking::make),
];

/// The running applications. Dropping them kills the programs that they have started.
pub struct Applications {
    world: Arc<World>,
    running: Vec<Running>,
    ends: Receiver<(usize, anyhow::Result<End>)>,
}

struct Running {
    name: &'static str,
    rounds: Arc<AtomicU64>,
}

/// What the applications left in the mount when they came to their end. It keeps nothing open there.
pub struct Left(Vec<(&'static str, Again)>);

/// Starts the kinds that are `wanted` in an empty mount: "writers", "unsynced", "blocks", "mapped", "trees", "locks", "nameless", "tail",
/// "listing", "overlaps", "names", "fsx" (which has to be installed), "asking".
pub fn start_only(world: &Arc<World>, wanted: impl Fn(&str) -> bool) -> anyhow::Result<Applications> {
    let mut made = Made::new();
    for (kind, make) in KINDS.iter().filter(|(kind, _)| wanted(kind)) {
        made.extend(make(world).with_context(|| format!("make what {kind} needs"))?);
    }
    run(world, made)
}

fn run(world: &Arc<World>, made: Made) -> anyhow::Result<Applications> {
    let (sender, ends) = channel();
    let mut applications = Applications { world: world.clone(), running: Vec::new(), ends };
    for (number, (name, application)) in made.into_iter().enumerate() {
        let rounds = Arc::new(AtomicU64::new(0));
        applications.running.push(Running { name, rounds: rounds.clone() });
        let (world, sender) = (world.clone(), sender.clone());
        std::thread::Builder::new()
            .name(name.into())
            .spawn(move || live(&world, number, name, application, &rounds, &sender))
            .with_context(|| format!("start {name}"))?;
    }
    Ok(applications)
}

/// A whole life. Its result is sent, even if the application panics.
fn live(
    world: &World,
    number: usize,
    name: &'static str,
    mut application: Box<dyn Application>,
    rounds: &AtomicU64,
    ends: &Sender<(usize, anyhow::Result<End>)>,
) {
    let life = AssertUnwindSafe(|| {
        while !world.is_stopping() {
            application.round(world)?;
            rounds.fetch_add(1, Ordering::Release);
        }
        application.end(world)
    });
    let end = catch_unwind(life).unwrap_or_else(|panic| Err(anyhow!("it panicked: {}", said(&*panic))));
    if let Err(error) = &end {
        world.fail(format!("{name} with seed {}: {error:#}", world.seed));
    }
    // The receiver is gone if the applications were dropped.
    let _ = ends.send((number, end));
}

fn said(panic: &(dyn Any + Send)) -> &str {
    panic
        .downcast_ref::<String>()
        .map(String::as_str)
        .or_else(|| panic.downcast_ref::<&str>().copied())
        .unwrap_or("without a word")
}

impl Applications {
    /// Rounds that each has finished so far, always in the same order. An application that works in several threads
    /// has a name for each, so that one that hangs is seen. Two rounds more than at some moment: the second began after
    /// it.
    pub fn rounds(&self) -> Vec<(&'static str, u64)> {
        self.running.iter().map(|one| (one.name, one.rounds.load(Ordering::Acquire))).collect()
    }

    /// Asks all to stop, waits for their last checks, and returns a line for each beside what they left in the mount,
    /// where nothing is open any more. Otherwise the error is what was wrong first, and which ones hang.
    pub fn finish(self) -> anyhow::Result<(Vec<String>, Left)> {
        self.finish_within(END_WITHIN)
    }

    fn finish_within(self, at_most: Duration) -> anyhow::Result<(Vec<String>, Left)> {
        self.world.stop();
        let until = Instant::now() + at_most;
        let mut ends: Vec<Option<End>> = self.running.iter().map(|_| None).collect();
        let mut waiting: Vec<&str> = self.running.iter().map(|one| one.name).collect();
        while !waiting.iter().all(|name| name.is_empty()) {
            let left = until.saturating_duration_since(Instant::now());
            let Ok((number, end)) = self.ends.recv_timeout(left) else { break };
            waiting[number] = "";
            ends[number] = end.ok();
        }
        waiting.retain(|name| !name.is_empty());
        let mut wrong = self.world.errors();
        if !waiting.is_empty() {
            wrong.push(format!(
                "with seed {} after {at_most:?} still in a call: {}",
                self.world.seed,
                waiting.join(", ")
            ));
        }
        if !wrong.is_empty() {
            bail!("{}", wrong.join("\n"));
        }
        let ends = self.running.iter().zip(ends).filter_map(|(one, end)| Some((one, end?)));
        Ok(ends
            .map(|(one, end)| {
                let rounds = one.rounds.load(Ordering::Acquire);
                (format!("{}: {rounds} rounds, {}", one.name, end.did), (one.name, end.again))
            })
            .unzip::<_, _, Vec<_>, Vec<_>>())
        .map(|(lines, again)| (lines, Left(again)))
    }
}

impl Drop for Applications {
    fn drop(&mut self) {
        self.world.stop();
        self.world.programs.kill();
    }
}

impl Left {
    /// Compares everything that was left in the mount with what is there now: after an orderly stop and a new start it
    /// is all there, synced or not.
    pub fn check_again(&self) -> anyhow::Result<()> {
        for (name, again) in &self.0 {
            again().with_context(|| format!("what {name} left"))?;
        }
        Ok(())
    }
}

/// Compares a file with what its application knows of it.
fn same_file(path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    let found = std::fs::read(path).with_context(|| format!("read {}", path.display()))?;
    if let Some(at) = found.iter().zip(bytes).position(|(found, right)| found != right) {
        bail!("byte {at} of {} is {:#04x}, not {:#04x}", path.display(), found[at], bytes[at]);
    }
    if found.len() != bytes.len() {
        bail!("{} has {} bytes, not {}", path.display(), found.len(), bytes.len());
    }
    Ok(())
}

#[cfg(test)]
mod tests;
