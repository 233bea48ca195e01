//! A partition moves back and forth under two clients, and a server is killed at each step.

use std::fs;

use anyhow::{Context, ensure};
use tooling::tree;

use super::{
    DEADLINE, Lab, Ledger, Run, Tally, await_home, create, eventually, move_to, report, shape, start, target,
    volume, without_pauses,
};
use crate::harness::wait::until_some;
use crate::system::crash::Load;
use crate::system::nodes::goes_on;
use crate::system::nodes::upgrade::old_binary;

/// The only partition that can move.
const MOVING: u8 = 1;

/// What servers log at the steps of a move.
const BEGUN: &str = "moving a metadata partition";
const JOINED: &str = "adding a replica or updating its address";
const SWAP: &str = "changing the voters";
const HANDOVER: &str = "transferring leadership";
const RECORDED: &str = "a metadata partition has moved";

/// Which server is killed.
#[derive(Clone, Copy, Debug)]
enum Victim {
    /// The one that has taken the step: the main leader or the partition's.
    Actor,
    /// The first of the set to which the partition moves, which is the first to vote.
    Arriving,
    /// One of the set that it leaves.
    Leaving,
}

/// A server is killed as soon as the servers have logged a line so often.
const KILLS: [(&str, usize, Victim); 9] = [
    (BEGUN, 1, Victim::Actor),
    (JOINED, 1, Victim::Actor),
    (JOINED, 3, Victim::Arriving),
    (SWAP, 1, Victim::Actor),
    (SWAP, 2, Victim::Arriving),
    (HANDOVER, 1, Victim::Actor),
    (SWAP, 3, Victim::Actor),
    (RECORDED, 1, Victim::Actor),
    (SWAP, 3, Victim::Leaving),
];

type Case = fn(&Run, &mut Lab, &[Ledger]) -> anyhow::Result<()>;

/// The cases share a cluster. Each begins and ends with the partition on set 0.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let dir = run.scratch("moves")?;
    let mut lab = start(&dir, shape(), 2)?;
    lab.start_servers(6)?;
    create(&lab, "second", MOVING, "replica:2")?;
    let first = lab.add_client_as("client", 1, &volume(MOVING), "replica:2")?;
    match old_binary(run) {
        Ok(old) => lab.set_program(&old)?,
        Err(error)
            if tally.skip_if_missing("nodes", "a client of the last release follows the moves", &error) => {}
        Err(error) => return Err(error),
    }
    let second = lab.add_client_as("client", 2, "second", "replica:2")?;
    lab.set_program(&tree::holdfast())?;
    let (mounts, mut ledgers) = ([first, second], [run.seed, !run.seed].map(Ledger::new));

    let cases: [(&str, Case); 4] = [
        ("a partition moves although a server is killed at each step", kills),
        ("a move that is stuck is reversed", reversal),
        ("an emptied server of another set takes its votes again", replacement),
        ("a partition moves under many writers of every kind", heavy_load),
    ];
    ledgers.iter_mut().zip(&mounts).for_each(|(ledger, mount)| ledger.start(mount.clone()));
    for (name, case) in cases {
        let logs = || format!("with seed {}; logs are in {}", run.seed, dir.display());
        let checked = || without_pauses(&mounts, || case(run, &mut lab, &ledgers)).with_context(logs);
        if !tally.test("nodes", name, checked) {
            return Ok(());
        }
    }
    let passed = tally.prerequisite("nodes", "new mounts find all that was synced during the moves", || {
        ledgers.iter_mut().try_for_each(Ledger::stop)?;
        ["client-1", "client-2"].into_iter().try_for_each(|name| lab.restart(&target(name)?))?;
        ledgers.iter().zip(&mounts).try_for_each(|(ledger, mount)| ledger.check(mount).map(drop))?;
        eventually(|| lab.ask_leader(&["fsck"])).map(drop)
    });
    if passed { lab.down() } else { Ok(()) }
}

fn all_go_on(writers: &[Ledger]) -> anyhow::Result<()> {
    writers.iter().try_for_each(|writer| writer.advances(DEADLINE))
}

/// The lines that the six servers log from now on.
struct Logs(Vec<(String, usize)>);

impl Logs {
    fn from_now(lab: &Lab) -> anyhow::Result<Logs> {
        let names = [0, 1].into_iter().flat_map(|set| lab.servers_of(set));
        let ends = names.map(|name| anyhow::Ok((name.clone(), fs::read(lab.home(&name).join("log"))?.len())));
        ends.collect::<anyhow::Result<_>>().map(Logs)
    }

    /// The servers that have logged `line`, once for each time, in the order of the timestamps that begin the lines.
    fn with(&self, lab: &Lab, line: &str) -> anyhow::Result<Vec<String>> {
        let mut found = Vec::new();
        for (name, start) in &self.0 {
            let log = fs::read(lab.home(name).join("log"))?;
            let new = String::from_utf8_lossy(&log[*start..]);
            found.extend(
                new.lines().filter(|one| one.contains(line)).map(|one| (one.to_owned(), name.clone())),
            );
        }
        found.sort();
        Ok(found.into_iter().map(|(_, name)| name).collect())
    }

    /// Waits for the server that logs `line` for the `times`th time.
    fn wait_for(&self, lab: &Lab, line: &str, times: usize) -> anyhow::Result<String> {
        until_some(DEADLINE, &format!("\"{line}\" {times} times"), || {
            Ok(self.with(lab, line)?.into_iter().nth(times - 1))
        })
    }
}

/// The seed decides in which direction each step meets its kill.
fn kills(run: &Run, lab: &mut Lab, writers: &[Ledger]) -> anyhow::Result<()> {
    let mut set = u8::from(run.seed.is_multiple_of(2));
    move_to(lab, set)?;
    for (line, times, victim) in KILLS {
        set = 1 - set;
        let step = format!("on the way to set {set}, after \"{line}\" {times} times");
        all_go_on(writers)?;
        let logs = Logs::from_now(lab)?;
        lab.request_servers(3 + 3 * set)?;
        let actor = logs.wait_for(lab, line, times).context(step.clone())?;
        let name = match victim {
            Victim::Actor => actor,
            Victim::Arriving => lab.servers_of(set).swap_remove(0),
            Victim::Leaving => lab.servers_of(1 - set).swap_remove(1),
        };
        lab.stop(&target(&name)?)?;
        let had_ended = !logs.with(lab, RECORDED)?.is_empty();
        // The main leader can record the end just after the last swap.
        ensure!(
            !had_ended || line == RECORDED || (line, times) == (SWAP, 3),
            "void: the move had ended {step}"
        );
        println!("nodes: killed {name} {step}");
        let killed = || format!("{name} was killed {step}");
        all_go_on(writers).with_context(killed)?;
        lab.resume(&target(&name)?)?;
        lab.wait_for_servers(3 + 3 * set).and_then(|()| await_home(lab, MOVING, set)).with_context(killed)?;
    }
    move_to(lab, 0)?;
    all_go_on(writers)
}

/// One server of the target dies before it has joined, so the others stay learners.
fn reversal(_: &Run, lab: &mut Lab, writers: &[Ledger]) -> anyhow::Result<()> {
    let (logs, dead) = (Logs::from_now(lab)?, target("metadata-6")?);
    lab.request_servers(6)?;
    logs.wait_for(lab, BEGUN, 1)?;
    lab.stop(&dead)?;
    let address = lab.address("metadata-6")?.to_string();
    eventually(|| {
        let report = report(lab)?;
        let waiting = report.servers.as_ref().and_then(|servers| servers.waiting.clone()).unwrap_or_default();
        let has_learners = report.partitions[usize::from(MOVING)].replicas.len() == 5;
        ensure!(has_learners && waiting.contains(&address), "the move is not reported as stuck: {report:?}");
        ensure!(waiting.contains("--cancel-move"), "no way out is named: {waiting}");
        Ok(())
    })?;
    ensure!(
        logs.with(lab, SWAP)?.is_empty(),
        "a voter was swapped although a server of the target is missing"
    );
    all_go_on(writers)?;
    lab.ask_leader(&["metadata", "servers", "--cancel-move", "--no-wait"])?;
    eventually(|| {
        let one = report(lab)?.partitions.swap_remove(MOVING.into());
        ensure!((one.set, one.target, one.replicas.len()) == (0, None, 3), "it is not back: {one:?}");
        Ok(())
    })?;
    lab.resume(&dead)?;
    await_home(lab, MOVING, 0)?;
    lab.ask_leader(&["metadata", "servers", "--resume"])?;
    await_home(lab, MOVING, 1)?;
    move_to(lab, 0)?;
    all_go_on(writers)
}

fn replacement(_: &Run, lab: &mut Lab, writers: &[Ledger]) -> anyhow::Result<()> {
    move_to(lab, 1)?;
    let (logs, new, old) = (Logs::from_now(lab)?, target("metadata-4")?, target("metadata-5")?);
    lab.stop(&new)?;
    lab.wipe(&new)?;
    lab.resume(&new)?;
    logs.wait_for(lab, SWAP, 1)?;
    await_home(lab, MOVING, 1)?;
    // The partition has no majority without the new replica. It also moves away without the stopped one.
    lab.stop(&old)?;
    all_go_on(writers)?;
    lab.set_servers(3)?;
    lab.resume(&old)?;
    await_home(lab, MOVING, 0)?;
    all_go_on(writers)
}

fn heavy_load(run: &Run, lab: &mut Lab, _: &[Ledger]) -> anyhow::Result<()> {
    let mount = lab.mount(1);
    let mut load = Load::new(&mount, run.seed)?;
    load.run(&mount, |running| {
        for set in [1, 0] {
            goes_on(running)?;
            move_to(lab, set)?;
        }
        goes_on(running).map(|()| running.begin())
    })?;
    load.check().map(drop)
}
