//! Runs a system test suite as a process of the `e2e` program.

use std::fs::{self, File};
use std::process::Stdio;

use anyhow::Context;
use tooling::suite::Tier;
use tooling::tally::Tally;
use tooling::{shell, tree, turn};

use super::{Run, Selected, isolated};
use crate::dev_build;

/// Runs the suite in a scratch directory of its own.
pub fn run(run: &Run<'_>, one: &Selected<'_>, tally: &mut Tally, output: &mut String) -> anyhow::Result<()> {
    // A number instead of the name, because the paths of sockets below it must stay short.
    let scratch = tree::scratch()?.join(one.entry.number.to_string());
    let lock = File::create(scratch.with_extension("lock")).context("create the suite's lock")?;
    if lock.try_lock().is_err() {
        eprintln!("== {} waits for another run of it in this checkout", one.entry.suite.name);
        lock.lock().context("wait for the other run")?;
    }
    let (report, log) = (scratch.with_extension("json"), scratch.with_extension("log"));
    fs::write(&report, "").context("create the report")?;

    let mut command = shell::program(dev_build::path("e2e")?);
    command.args(["suite", &one.entry.suite.name, "--seed", &run.args.seed.to_string()]).args(&one.tests);
    command
        .arg("--report")
        .arg(&report)
        .args((run.args.tier() >= Tier::Full).then_some("--full"))
        .args(run.args.long.then_some("--long"));
    command.env(tree::BINARY_VARIABLE, &run.binary).env(tree::SCRATCH_VARIABLE, &scratch);
    // The tests must not depend on how full the machine is.
    command.env("HOLDFAST_KEEP_FREE", "0%");
    let mut command = isolated(command);
    // A file instead of a pipe, which a process that outlives the suite would keep open.
    let file = File::create(&log).context("create the log")?;
    if !run.is_serial && !one.entry.suite.exclusive {
        command.stdout(file.try_clone()?).stderr(file);
    }
    let mut suite = turn::spawn(command.stdin(Stdio::null())).context("start the suite")?;
    let status = suite.wait().context("wait for the suite")?;

    output.push_str(&String::from_utf8_lossy(&fs::read(&log).context("read the log")?));
    let results = serde_json::from_slice(&fs::read(&report).context("read the report")?).ok();
    [report, log].iter().try_for_each(fs::remove_file).context("remove the report and the log")?;
    *tally = results.with_context(|| format!("the suite ended without a report ({status})"))?;
    Ok(())
}
