//! Random faults of three nodes with all roles: any process is killed, any node loses its power. Applications of two clients see no error,
//! and nothing that was acknowledged is lost.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use random::Random;
use tooling::{shell, tree};

use super::replicas::{REPLACED_WITHIN, is_whole};
use super::verified::{OPERATIONS, Program, fio};
use super::{GOES_ON_WITHIN, Pauses, Run, Tally, goes_on, target};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::served;
use crate::harness::wait::until;
use crate::system::crash::{Load, Running};
use crate::system::fsx;

/// An engine that is killed is gone within this.
const GONE_WITHIN: Duration = Duration::from_secs(30);

/// The case, on a cluster of its own.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let dir = run.scratch("cycles")?;
    let shape = Shape { metadata: 3, ..Shape::for_tests() };
    let mut lab = Lab::start(&dir.join("lab"), &tree::holdfast(), &shape)?;
    let cycles = run.count(5, 100);
    let what = format!("{cycles} times anything is killed or loses its power");
    let right = tally.test("nodes", &what, || {
        let done = cycle(run, &mut lab, &dir, cycles).and_then(|()| is_clean(&mut lab));
        done.with_context(|| format!("with seed {}; logs are in {}", run.seed, dir.display()))
    });
    if right { lab.down() } else { Ok(()) }
}

/// What happens in a cycle.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Fault {
    /// The replica of the metadata that leads is killed.
    Leader,
    /// The leader stands still until others go on without it.
    Frozen,
    /// A process is killed: a replica, an agent, or the engine of a client.
    Killed(String),
    /// All processes of a node are killed at once, but for a client's.
    Both(u64),
    /// A node loses its power with all its roles. The client of node 1 is among them, and its writers end with it.
    Power(u64),
}

impl Fault {
    fn draw(random: &mut Random) -> Fault {
        let number = 1 + random.below(3);
        match random.below(10) {
            0 | 1 => Fault::Leader,
            2 => Fault::Frozen,
            3 => Fault::Killed(format!("metadata-{number}")),
            4 | 5 => Fault::Killed(format!("agent-{number}")),
            6 => Fault::Killed(format!("client-{}", 1 + random.below(2))),
            7 => Fault::Both(number),
            // Node 2 has the same roles as node 1, under programs that compare and cannot go on after an end.
            _ => Fault::Power([1, 3][random.below(2) as usize]),
        }
    }

    /// What the longest pauses are told by.
    fn kind(&self) -> &'static str {
        match self {
            Fault::Leader => "leader killed",
            Fault::Frozen => "leader frozen",
            Fault::Killed(name) if name.starts_with("metadata") => "replica killed",
            Fault::Killed(name) if name.starts_with("agent") => "agent killed",
            Fault::Killed(_) => "engine killed",
            Fault::Both(_) => "replica and agent of a node killed",
            Fault::Power(_) => "node without power",
        }
    }

    fn happen(&self, lab: &mut Lab, running: &Running<'_>) -> anyhow::Result<()> {
        match self {
            Fault::Leader => lab.kill(&target("leader")?),
            Fault::Frozen => {
                let leader = target(&lab.leader()?)?;
                lab.freeze(&leader)?;
                goes_on(running)?;
                lab.thaw(&leader)
            }
            Fault::Killed(name) if name.starts_with("client") => {
                let engines = served::engines(&lab.home(name));
                engines.last().context("no engine runs")?.kill(GONE_WITHIN)
            }
            Fault::Killed(name) => lab.kill(&target(name)?),
            Fault::Both(node) => {
                let both = [target(&format!("metadata-{node}"))?, target(&format!("agent-{node}"))?];
                both.iter().try_for_each(|part| lab.stop(part))?;
                both.iter().try_for_each(|part| lab.resume(part))
            }
            Fault::Power(node) => lab.power(&target(&format!("node-{node}"))?).map(drop),
        }
    }
}

/// Clients write while faults happen, one after the other.
fn cycle(run: &Run, lab: &mut Lab, dir: &Path, cycles: u64) -> anyhow::Result<()> {
    let mut random = Random::new(run.seed);
    let mut longest = BTreeMap::new();
    let mut load = Load::new(&lab.mount(1), run.seed)?;
    let (mount, file) = (lab.mount(2), lab.mount(2).join("fsx"));
    fsx::configure(dir)?;
    let (ended, one, other) = (AtomicBool::new(false), Program::default(), Program::default());
    std::thread::scope(|scope| {
        let programs = [
            scope.spawn(|| one.run(&ended, |turn| fsx::command(dir, &file, run.seed + turn, OPERATIONS))),
            scope.spawn(|| other.run(&ended, |turn| fio(run, &mount, turn))),
        ];
        let mut left = cycles;
        let mut done = Ok(());
        while left > 0 && done.is_ok() {
            done = until_power(lab, &mut load, &mut random, &mut left, &mut longest)
                .and_then(|()| one.runs().and(other.runs()).map(drop));
        }
        ended.store(true, Ordering::Release);
        for program in programs {
            match program.join() {
                Ok(ran) => ran?,
                Err(_) => bail!("a thread panicked"),
            }
        }
        done
    })?;
    for (kind, longest) in longest {
        println!("nodes: {kind}: the longest write and fsync took {longest} ms");
    }
    println!("nodes: {} runs of fsx and {} of fio were right", one.runs()?, other.runs()?);
    Ok(())
}

/// Cycles until node 1 loses its power, with the writers on it, or until none is left; then all that they noted has to be there.
fn until_power(
    lab: &mut Lab,
    load: &mut Load,
    random: &mut Random,
    left: &mut u64,
    longest: &mut BTreeMap<&'static str, u64>,
) -> anyhow::Result<()> {
    let mount = lab.mount(1);
    let pauses = Pauses::default();
    std::thread::scope(|scope| {
        let probe = scope.spawn(|| pauses.probe(&mount.join("probe")));
        let done = load.run(&mount, |running| {
            while *left > 0 {
                *left -= 1;
                let fault = Fault::draw(random);
                println!("nodes: {left} are left after this: {fault:?}");
                if fault == Fault::Power(1) {
                    pauses.ended.store(true, Ordering::Release);
                    until(GOES_ON_WITHIN, "the end of the probe", || Ok(probe.is_finished()))?;
                    running.begin();
                    return fault.happen(lab, running);
                }
                pauses.longest.store(0, Ordering::Release);
                fault.happen(lab, running).with_context(|| format!("{fault:?}"))?;
                goes_on(running).with_context(|| format!("after this: {fault:?}"))?;
                let pause = longest.entry(fault.kind()).or_default();
                *pause = pauses.longest.load(Ordering::Acquire).max(*pause);
                // With two away none could go on.
                until(REPLACED_WITHIN, "three replicas that have everything", || is_whole(lab, 3))?;
            }
            running.begin();
            Ok(())
        });
        pauses.ended.store(true, Ordering::Release);
        match probe.join() {
            Ok(probed) => probed.context("the probe failed")?,
            Err(_) => bail!("the probe panicked"),
        }
        done
    })?;
    until(REPLACED_WITHIN, "three replicas that have everything", || is_whole(lab, 3))?;
    load.check().map(drop)
}

/// All rows of each replica fit each other. Its data are on the disks of agents, which this cannot read.
fn is_clean(lab: &mut Lab) -> anyhow::Result<()> {
    for number in 1..=3 {
        let name = format!("metadata-{number}");
        lab.stop(&target(&name)?)?;
        let mut fsck = Command::new(tree::holdfast());
        let checked = shell::output(fsck.args(["fsck", "--json", "--data"]).arg(lab.data(&name)?))?;
        let found: serde_json::Value = serde_json::from_slice(&checked.stdout)
            .with_context(|| format!("check {name}: {}", shell::printed(&checked)))?;
        let problems = found["problems"].as_array().context("it tells what it found")?;
        ensure!(problems.is_empty(), "{name}: {problems:?}");
        ensure!(found["volumes"].as_u64() == Some(2), "void: {name} has no volumes: {found}");
    }
    Ok(())
}
