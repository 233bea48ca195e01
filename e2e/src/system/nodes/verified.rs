//! fsx and fio on a mount whose cluster fails part by part: both compare what they read with what they wrote.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use anyhow::{Context, bail, ensure};
use tooling::shell;

use super::{GOES_ON_WITHIN, single_faults};
use crate::harness::cluster::Lab;
use crate::harness::wait;
use crate::system::{Run, fsx};

/// Of one run of fsx: a few seconds, so that many end between faults, and each fault meets some.
pub const OPERATIONS: u64 = 500;

/// A program that runs again and again.
#[derive(Default)]
pub struct Program {
    runs: AtomicU64,
    failed: AtomicBool,
}

impl Program {
    /// Until `ended`, or until it finds an error.
    pub fn run(&self, ended: &AtomicBool, command: impl Fn(u64) -> Command) -> anyhow::Result<()> {
        while !ended.load(Ordering::Acquire) {
            let ran = shell::read(&mut command(self.runs.load(Ordering::Acquire)));
            self.failed.store(ran.is_err(), Ordering::Release);
            ran?;
            self.runs.fetch_add(1, Ordering::AcqRel);
        }
        Ok(())
    }

    /// How many runs have ended; an error if one has failed.
    pub fn runs(&self) -> anyhow::Result<u64> {
        ensure!(!self.failed.load(Ordering::Acquire), "a program saw an error");
        Ok(self.runs.load(Ordering::Acquire))
    }
}

/// Writes a file at random places, in blocks of random sizes, and reads all of it again; each second time past the kernel's memory.
pub fn fio(run: &Run, mount: &Path, turn: u64) -> Command {
    let seed = run.seed + turn;
    let mut command = Command::new("fio");
    // First: it holds for what follows.
    command.arg("--directory").arg(mount);
    command.args([
        "--name=verify",
        "--filename=fio",
        "--rw=randwrite",
        run.size("--size=4M", "--size=16M", "--size=16M"),
        "--bsrange=4k-64k",
    ]);
    command.args(["--verify=crc32c", "--verify_fatal=1", "--do_verify=1", "--fsync=16", "--ioengine=psync"]);
    command.arg(format!("--direct={}", seed % 2)).arg(format!("--randseed={seed}"));
    command.arg("--verify_state_save=0");
    command
}

/// The case.
pub fn run(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let mount = lab.mount(2);
    let scratch = run.scratch("nodes-fsx")?;
    fsx::configure(&scratch)?;
    let faults = single_faults::plan(run);
    let (ended, one, other) = (AtomicBool::new(false), Program::default(), Program::default());
    let file = mount.join("fsx");
    std::thread::scope(|scope| {
        let running = [
            scope
                .spawn(|| one.run(&ended, |turn| fsx::command(&scratch, &file, run.seed + turn, OPERATIONS))),
            scope.spawn(|| other.run(&ended, |turn| fio(run, &mount, turn))),
        ];
        let done = faults.iter().try_for_each(|fault| {
            let (before, began) = ([one.runs()?, other.runs()?], Instant::now());
            let what = fault.to_string();
            fault.inject(lab).with_context(|| what.clone())?;
            // The run that met the fault has ended, and a whole one since.
            let gets_on = || Ok(one.runs()? > before[0] + 1 && other.runs()? > before[1] + 1);
            wait::until(GOES_ON_WITHIN, "two more runs of each", gets_on).context(what.clone())?;
            println!(
                "nodes: {what}: two runs of fsx and fio ended {:.1} s later",
                began.elapsed().as_secs_f64()
            );
            anyhow::Ok(())
        });
        ended.store(true, Ordering::Release);
        for program in running {
            match program.join() {
                Ok(ran) => ran?,
                Err(_) => bail!("a thread panicked"),
            }
        }
        done
    })?;
    ensure!(mount.join("fio").exists(), "void: fio worked elsewhere");
    println!("nodes: {} runs of fsx and {} of fio were right", one.runs()?, other.runs()?);
    Ok(())
}
