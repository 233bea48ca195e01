//! Lost replies: networks that fail for moments, and connections that break with data in flight.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use random::Random;

use super::{GOES_ON_WITHIN, target};
use crate::harness::cluster::Lab;
use crate::system::Run;
use crate::system::crash::{Load, Running};

/// How long a network fails, in ms. Connections outlive it, and what was sent comes late.
const CUT_MS: std::ops::Range<u64> = 100..300;

/// The case.
pub fn run(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let mount = lab.mount(1);
    let folder = mount.join("lost-replies");
    fs::create_dir(&folder).context("make a folder")?;
    let mut load = Load::new(&folder, run.seed)?;
    let mut random = Random::new(run.seed);
    let times = run.size(3, 10, 40);
    let (broken, syncs) = load.run(&folder, |running| {
        let mut broken = 0;
        for part in ["metadata-1", "agent-1", "agent-2", "agent-3", "client-1"] {
            for time in 0..times {
                let what = || format!("{part}, time {time}");
                let span = Duration::from_millis(CUT_MS.start + random.below(CUT_MS.end - CUT_MS.start));
                lab.cut(&target(part)?)?;
                std::thread::sleep(span);
                lab.heal(&target(part)?)?;
                get_on(running).with_context(what)?;
                broken += lab.break_connections(part)?;
                get_on(running).with_context(what)?;
            }
        }
        running.begin();
        Ok(broken)
    })?;
    println!("nodes: {syncs} syncs over {} cuts and {broken} broken connections", 5 * times);
    ensure!(broken > 5 * times, "void: only {broken} connections were broken");
    load.check().map(|_| ())
}

/// Waits for a few more syncs, so that something is on its way when the next fault comes.
fn get_on(running: &Running<'_>) -> anyhow::Result<()> {
    let (before, began) = (running.syncs(), Instant::now());
    let gets_on = running.wait(Duration::MAX, || {
        ensure!(began.elapsed() < GOES_ON_WITHIN, "the writers wait for more than {GOES_ON_WITHIN:?}");
        Ok(running.syncs() > before + 3)
    })?;
    ensure!(gets_on, "a writer saw an error");
    Ok(())
}
