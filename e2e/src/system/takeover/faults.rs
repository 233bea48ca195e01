//! Fault injection for the failover tests: engines are killed, stopped and upgraded; and the table of the pauses.

use std::cell::Cell;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::ensure;
use tooling::shell;

use super::applications::Pause;
use super::found::Log;
use crate::harness::served::{Process, Served};
use crate::harness::wait::{until, until_some};

/// The next engine serves within this, whatever happened to the last.
const SERVED_WITHIN: Duration = Duration::from_secs(30);

/// How long an engine is stopped before it is killed.
const STOPPED: Duration = Duration::from_secs(20);

/// About what an upgrade takes from the command to the newer holder.
const UPGRADE: Duration = Duration::from_millis(400);

/// How often the log is looked at.
const LOOK: Duration = Duration::from_millis(5);

/// A fault of the engine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// `kill -9`.
    Kill,
    /// `kill -9`, and again as soon as the next one is there.
    DoubleKill,
    /// SIGSTOP, a while, `kill -9`.
    Stop,
    /// Another program takes its place, and the holder's.
    Upgrade,
    /// It is left alone for as long as an upgrade takes.
    Nothing,
}

/// A running `up` with its log, for fault injection.
pub struct Bench {
    served: Served,
    log: Log,
    programs: [PathBuf; 2],
    upgrades: Cell<usize>,
}

impl Bench {
    /// `programs` take turns at upgrades.
    pub fn new(served: Served, programs: [PathBuf; 2]) -> anyhow::Result<Bench> {
        let log = Log::new(served.log());
        Ok(Bench { served, log, programs, upgrades: Cell::new(0) })
    }

    /// Injects a fault, reports it, and waits until an engine serves again. Whether there was something to lose: requests that
    /// the dead engine had read, and writes or commands that only its arena held.
    pub fn inject(&self, fault: Fault, injected: impl FnOnce()) -> anyhow::Result<bool> {
        let before = self.log.takeovers()?;
        let engine = self.served.engine()?;
        match fault {
            Fault::Kill => engine.kill(SERVED_WITHIN)?,
            Fault::DoubleKill => {
                engine.kill(SERVED_WITHIN)?;
                self.next_after(&engine)?.kill(SERVED_WITHIN)?;
            }
            Fault::Stop => {
                engine.freeze(SERVED_WITHIN)?;
                std::thread::sleep(STOPPED);
                engine.kill(SERVED_WITHIN)?;
            }
            Fault::Upgrade => self.upgrade()?,
            Fault::Nothing => {
                std::thread::sleep(UPGRADE);
                return Ok(true);
            }
        }
        injected();
        let began = Instant::now();
        loop {
            let takeovers = self.log.takeovers()?;
            if takeovers.len() > before.len() {
                // An upgrade is planned, and counts even if nothing was in flight.
                let all = &takeovers[before.len()..];
                return Ok(fault == Fault::Upgrade || all.iter().any(|one| one.was_at_risk()));
            }
            ensure!(began.elapsed() < SERVED_WITHIN, "no engine serves after {SERVED_WITHIN:?}");
            std::thread::sleep(LOOK);
        }
    }

    fn next_after(&self, last: &Process) -> anyhow::Result<Process> {
        until_some(SERVED_WITHIN, "another engine", || {
            Ok(self.served.engine().ok().filter(|next| next.pid != last.pid))
        })
    }

    fn upgrade(&self) -> anyhow::Result<()> {
        let program = &self.programs[self.upgrades.replace(self.upgrades.get() + 1) % 2];
        shell::read(&mut self.served.upgrade(program))?;
        // The holder removes its socket, becomes that program, and listens again a moment later.
        let exe = format!("/proc/{}/exe", self.served.pid());
        until(SERVED_WITHIN, "a holder of the newer program", || {
            Ok(std::fs::read_link(&exe).ok().as_ref() == Some(program) && self.served.has_holder_socket())
        })
    }

    /// The end of what it printed.
    pub fn last_words(&self) -> String {
        self.served.last_words()
    }

    /// Stops it as a user does.
    pub fn stop(self) -> anyhow::Result<()> {
        self.served.stop().map(drop)
    }
}

/// A row of the table: medians and the worst.
pub fn summary(fault: Fault, pauses: &[Pause]) -> String {
    let what = match fault {
        Fault::Kill => "killed",
        Fault::DoubleKill => "killed, and its successor too before it serves",
        Fault::Stop => "stopped for 20 s, then killed",
        Fault::Upgrade => "upgraded, followed by the holder",
        Fault::Nothing => "left alone for 0.4 s",
    };
    let cells = [|pause: &Pause| pause.asked, |pause: &Pause| pause.any].map(|of| {
        let mut sorted: Vec<Duration> = pauses.iter().map(of).collect();
        sorted.sort_unstable();
        let ms = |at: usize| sorted.get(at).map_or(0, Duration::as_millis);
        format!("{} | {}", ms(sorted.len() / 2), ms(sorted.len().saturating_sub(1)))
    });
    format!("| {what} | {} | {} |", pauses.len(), cells.join(" | "))
}

/// Puts the table into docs/reference/benchmarks.md, in place of the last one.
pub fn record(lines: &[String]) -> anyhow::Result<()> {
    let header = "| the engine is | runs | lookup, median | worst | any call, median | worst |";
    let table = format!("{header}\n|{}\n{}\n", "---|".repeat(6), lines.join("\n"));
    crate::bench::pages::record("takeover", &table)
}
