//! Programs on two nodes that hold, await and compete for locks while the cluster is upgraded.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use rustix::io::Errno;

use crate::harness::probe::{Access, Call, Handle, Probe, encoded};
use crate::harness::wait::until;

const KINDS: [&str; 2] = ["flock", "fcntl"];

/// So many locks in a row make a mount ask for the file's lock lease, and use it.
const BURST: usize = 8;

/// Leaves the processors to the upgrade.
const PAUSE: Duration = Duration::from_millis(200);

/// Programs that finish no round within this time hang.
const ROUNDS_WITHIN: Duration = Duration::from_secs(90);

/// The progress of the programs, for each kind of lock.
#[derive(Default)]
pub struct Lockers {
    rounds: [AtomicU64; 2],
    is_over: AtomicBool,
}

/// A program on one node, with its descriptors.
struct Program {
    probe: Probe,
    /// For each node, the file that it keeps locked throughout.
    held: [Handle; 2],
    /// A counter that the nodes lock in turns.
    counter: Handle,
}

impl Lockers {
    /// Runs `upgrade` while the programs use these two mounts of a volume. Any error of a call fails, and so does a lock that excludes
    /// nobody.
    pub fn run(
        mounts: &[PathBuf],
        upgrade: impl FnOnce(&Lockers) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let lockers = &Lockers::default();
        std::thread::scope(|scope| {
            let threads = [0, 1].map(|at| {
                scope.spawn(move || {
                    let locked = lockers.keep_locking(mounts, KINDS[at], &lockers.rounds[at]);
                    lockers.is_over.store(true, Ordering::Relaxed);
                    locked.with_context(|| format!("with {} locks", KINDS[at]))
                })
            });
            let upgraded = lockers.go_on().and_then(|()| upgrade(lockers)).and_then(|()| lockers.go_on());
            lockers.is_over.store(true, Ordering::Relaxed);
            for thread in threads {
                thread.join().map_err(|_| anyhow!("a locker panicked"))??;
            }
            println!("nodes: rounds with flock and fcntl locks: {:?}", lockers.rounds);
            upgraded
        })
    }

    /// Waits until each node has had a whole turn with each kind of lock.
    pub fn go_on(&self) -> anyhow::Result<()> {
        let rounds = || self.rounds.each_ref().map(|rounds| rounds.load(Ordering::Relaxed));
        let before = rounds();
        until(ROUNDS_WITHIN, "further locks", || {
            ensure!(!self.is_over.load(Ordering::Relaxed), "a locker has failed");
            Ok(rounds().iter().zip(before).all(|(now, before)| *now >= before + 3))
        })
    }

    fn keep_locking(&self, mounts: &[PathBuf], kind: &'static str, rounds: &AtomicU64) -> anyhow::Result<()> {
        let mut programs = [Program::start(&mounts[0], kind)?, Program::start(&mounts[1], kind)?];
        for (node, program) in programs.iter_mut().enumerate() {
            program.probe.call(Call::Lock(program.held[node], kind))?;
        }
        // This request stays in the queue throughout.
        let mut waiter = Program::start(&mounts[1], kind)?;
        waiter.probe.begin(Call::Lock(waiter.held[0], kind))?;
        let mut round = 0;
        while !self.is_over.load(Ordering::Relaxed) {
            let node = round % 2;
            let [first, second] = &mut programs;
            let (own, other) = if node == 0 { (first, second) } else { (second, first) };
            other.expect_refusal(other.held[node], kind)?;
            // These calls fail if the lock is lost.
            own.probe.call(Call::Write(own.held[node], 0, &encoded(round)))?;
            own.probe.call(Call::Fsync(own.held[node]))?;
            own.hand_over(other, kind, &encoded(round))?;
            round += 1;
            rounds.fetch_add(1, Ordering::Relaxed);
            std::thread::sleep(PAUSE);
        }
        let [holder, _] = &mut programs;
        holder.probe.call(Call::Unlock(holder.held[0], kind))?;
        waiter.probe.finish()?.context("the request that has waited throughout failed")?;
        holder.expect_refusal(holder.held[0], kind)
    }
}

impl Program {
    fn start(mount: &Path, kind: &str) -> anyhow::Result<Program> {
        let mut probe = Probe::start()?;
        let mut open = |name: &str| probe.open(&mount.join(format!("{kind}-{name}")), Access::ReadWrite);
        let (held, counter) = ([open("held-1")?, open("held-2")?], open("counter")?);
        Ok(Program { probe, held, counter })
    }

    /// Checks that a program on the other node has a file locked.
    fn expect_refusal(&mut self, file: Handle, kind: &'static str) -> anyhow::Result<()> {
        self.probe.begin(Call::TryLock(file, kind))?;
        let result = self.probe.finish()?;
        ensure!(result == Err(Errno::AGAIN), "a request for the lock of another node ended with {result:?}");
        Ok(())
    }

    /// Locks the counter in a burst, and sets it to `value` while `next` waits for it. That program must then read the value.
    fn hand_over(&mut self, next: &mut Program, kind: &'static str, value: &[u8]) -> anyhow::Result<()> {
        for _ in 0..BURST {
            self.probe.call(Call::Lock(self.counter, kind))?;
            self.probe.call(Call::Unlock(self.counter, kind))?;
        }
        self.probe.call(Call::Lock(self.counter, kind))?;
        next.expect_refusal(next.counter, kind)?;
        next.probe.begin(Call::Lock(next.counter, kind))?;
        self.probe.call(Call::Write(self.counter, 0, value))?;
        self.probe.call(Call::Unlock(self.counter, kind))?;
        next.probe.finish()?.context("a request that waited failed")?;
        let found = next.probe.call(Call::Read(next.counter, 0, value.len()))?;
        ensure!(found == value, "the next holder of a lock read {found:?} instead of {value:?}");
        next.probe.call(Call::Unlock(next.counter, kind)).map(drop)
    }
}
