//! One request in twenty fails, the worker is killed in the middle of each backup, and copies of the machine write to its series.
//!
//! The endpoint holds a chosen request until the worker is dead. The request then reaches the bucket either before the next worker
//! begins, or after it has finished.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use rustix::process::Signal;
use tooling::shell;

use super::{Backups, DEADLINE, Files, Machine, STAGE, await_request, fill};
use crate::harness::s3::{Fault, S3};
use crate::system::{Run, Tally};

/// For each kill: the method and a part of the path of the held request, and whether a new copy of the machine writes meanwhile.
const KILLS: [(&str, &str, bool); 10] = [
    ("PUT", ".data", false),
    ("PUT", ".index", false),
    ("PUT", "/backups/", true),
    ("PUT", ".copy", false),
    ("PUT", "/checkpoints/", true),
    ("PUT", "/backups/", false),
    ("DELETE", "/checkpoints/", false),
    ("PUT", "/backups/", true),
    ("GET", "/backups/", false),
    ("PUT", ".data", true),
];

const CAPACITY: &str = "512MiB";

/// Runs the test.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test(STAGE, "every listed backup is whole after failures, kills and a second writer", || play(run));
    Ok(())
}

/// Starts a copy of a running machine in `dir`.
fn copy(machine: &Machine, dir: &Path) -> anyhow::Result<Machine> {
    fs::create_dir(dir)?;
    let engine = machine.served.engine()?;
    engine.freeze(DEADLINE)?;
    let copied =
        shell::read(Command::new("cp").args(["-a", "--sparse=always"]).arg(&machine.up.data).arg(dir));
    engine.signal(Signal::CONT);
    copied.and_then(|_| Machine::start(dir, CAPACITY))
}

fn play(run: &Run) -> anyhow::Result<()> {
    let (dir, size) = (run.scratch(STAGE)?, run.count(2, 20));
    let (s3, machine) = (S3::on_minio(&dir.join("s3"))?, Machine::start(&dir.join("machine"), CAPACITY)?);
    let (vault, backups) = (Backups::vault(&s3)?, &machine.backups);
    s3.set_fault(Some(Fault::EveryTwentieth));
    backups.plan("main", &vault, "default")?;
    let mut taken = BTreeMap::new();
    let mut note = |id: String, files: Files| {
        ensure!(taken.insert(id.clone(), files).is_none(), "two backups have the ID {id}");
        Ok(())
    };
    let files = fill(machine.mount(), "first", size, run.seed)?;
    note(backups.now("main")?, files)?;

    for (round, (method, part, has_copy)) in (1..).zip(KILLS) {
        let (seed, is_late) = (run.seed + 100 * round, (run.seed + round).is_multiple_of(2));
        println!("{STAGE}: kill {round} at {method} {part}; with a copy: {has_copy}; late: {is_late}");
        let other = has_copy.then(|| copy(&machine, &dir.join(format!("copy-{round}")))).transpose()?;
        let files = fill(machine.mount(), &format!("round-{round}"), size, seed)?;
        let hold = s3.hold(method, part);
        backups.run("now main --no-wait")?;
        await_request(&hold)?;
        s3.hold_no_more();
        if let Some(other) = &other {
            let files = fill(other.mount(), "copy", 1, seed + 1)?;
            note(other.backups.now("main")?, files)?;
        }
        machine.served.engine()?.kill(DEADLINE)?;
        let hold = is_late.then_some(hold);
        note(backups.finish("main")?, files)?;
        drop(hold);
        if let Some(other) = other {
            let files = fill(other.mount(), "later", 1, seed + 2)?;
            note(other.backups.now("main")?, files)?;
            other.destroy()?;
        }
    }

    let listed = vault.ids()?;
    listed.iter().try_for_each(|id| vault.verify(id))?;
    for (id, files) in &taken {
        // The list has a longer name while a withdrawn backup with the same ID awaits its removal.
        let name = listed.iter().find(|name| format!("{name}-").starts_with(&format!("{id}-")));
        let name =
            name.with_context(|| format!("{id} was reported as taken, but only {listed:?} are listed"))?;
        vault.extracts(name, &dir, files)?;
    }
    let series = BTreeSet::from_iter(listed.iter().filter_map(|id| Some(id.split_once('-')?.0))).len();
    println!("{STAGE}: {} backups in {series} series; {} requests have failed", listed.len(), s3.faulted());
    ensure!(
        series > KILLS.iter().filter(|(.., has_copy)| *has_copy).count(),
        "void: a copy has met no other writer"
    );
    ensure!(s3.faulted() >= 20, "void: too few requests have failed");
    let last = machine.backups.now("main")?;
    backups.run(&format!("restore {last} --as restored"))?;
    let files = Files::of(machine.mount())?;
    machine.end_with(&[("restored", &files)]).context("restore the last backup")
}
