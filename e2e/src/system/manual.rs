//! Stage `manual`: the commands of the installation pages work as written, and print what the pages show.
//!
//! Each machine of a page is a set of namespaces. `page` describes the markup, and `expected` how output is compared.

mod expected;
mod page;

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use tooling::tree;

use self::page::{Block, Mode, Step};
use super::{Run, Tally};
use crate::harness::machines::{DEADLINE, Job, Machine, Machines};
use crate::harness::wait;

/// The pages in `docs/install`, with the number of machines that each uses.
const PAGES: [(&str, u8); 2] = [("one-machine", 1), ("several-machines", 3)];

/// The interval at which a block is repeated, so that polling leaves processor time for what it waits for.
const REPEAT_SECONDS: f32 = 0.2;

/// Stands in for `scp [-r] FILE... root@10.0.0.N:/PATH`, because the machines have no SSH server.
const SCP: &str = r#"#!/bin/bash
target=${*: -1}
[[ $target =~ ^root@10\.0\.0\.([0-9]+):(/.*)$ ]] || { echo "scp: unknown target $target" >&2; exit 1; }
exec cp "${@:1:$#-1}" "/run/test/node-${BASH_REMATCH[1]}${BASH_REMATCH[2]}"
"#;

/// Runs the stage.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    for (name, count) in PAGES {
        let (scratch, page) = (run.scratch(name)?, format!("docs/install/{name}.md"));
        tally.test("manual", name, || follow(&page, count, &scratch).context(page.clone()));
    }
    Ok(())
}

fn follow(page: &str, count: u8, scratch: &Path) -> anyhow::Result<()> {
    let steps = page::steps(&fs::read_to_string(tree::root().join(page))?, count.into())?;
    let is_checked = |step: &Step| matches!(step, Step::Run(block) if !block.expected.is_empty());
    ensure!(steps.iter().any(is_checked), "the page has no commands with expected output");
    let mut machines = Machines::start(scratch, count, &tree::holdfast())?;
    install_scp(&machines)?;
    let mut background = Vec::new();
    for step in steps {
        match step {
            Step::Run(block) => {
                for &index in &block.machines {
                    let job = run_block(&machines.all[index], &block);
                    let job = job.with_context(|| format!("line {}, on node-{}", block.line, index + 1))?;
                    background.extend(job.map(|job| (index, job)));
                }
            }
            Step::Interrupt => {
                let (index, job) = background.pop().context("there is no command to interrupt")?;
                machines.all[index].stop(job)?;
            }
            Step::PowerOff(index) => machines.all[index].power_off()?,
        }
    }
    Ok(())
}

/// Gives the machines the command `scp`.
pub(super) fn install_scp(machines: &Machines) -> anyhow::Result<()> {
    machines.install("scp", SCP)
}

/// Runs the commands under one second-level heading of a page.
pub(super) fn follow_section(page: &str, heading: &str, machines: &Machines) -> anyhow::Result<()> {
    let text = fs::read_to_string(tree::root().join(page))?;
    let section = text.split("\n## ").find(|section| section.lines().next() == Some(heading));
    let steps = page::steps(section.unwrap_or_default(), machines.all.len())?;
    ensure!(!steps.is_empty(), "{page} has no commands under {heading:?}");
    for step in steps {
        let Step::Run(block) = step else { anyhow::bail!("a section can only run commands") };
        for &index in &block.machines {
            run_block(&machines.all[index], &block).with_context(|| format!("{page}, {heading}"))?;
        }
    }
    Ok(())
}

/// Returns the job of a background block.
fn run_block(machine: &Machine, block: &Block) -> anyhow::Result<Option<Job>> {
    let mut job = machine.spawn(&block.script)?;
    let mut printed = String::new();
    let outcome = wait::until(DEADLINE, "printed the expected output", || {
        let succeeded = block.mode == Mode::Background || job.wait()?.success();
        printed = job.printed();
        let is_right = succeeded && expected::matches(&block.expected, &printed);
        match block.mode {
            Mode::Once => {
                ensure!(is_right, "{}", if succeeded { "unexpected output" } else { "a command failed" })
            }
            Mode::Repeat if !is_right => {
                job = machine.spawn(&format!("sleep {REPEAT_SECONDS}\n{}", block.script))?
            }
            Mode::Repeat => {}
            Mode::Background => ensure!(job.is_running()?, "the command ended"),
        }
        Ok(is_right)
    });
    outcome.with_context(|| format!("\n{}expected:\n{}printed:\n{printed}", block.script, block.expected))?;
    Ok((block.mode == Mode::Background).then_some(job))
}
