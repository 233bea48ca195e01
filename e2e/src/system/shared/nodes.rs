//! One volume on four nodes: coherence, also while what serves it is killed, and what a client that is gone keeps from the others.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tooling::tree;

use super::{dying, fenced, storms, suites};
use crate::harness::cluster::{Lab, Shape, Target};
use crate::harness::served;
use crate::system::coherence;
use crate::system::{Run, Tally};

/// An engine that takes longer to end has a fault.
const END_MAX: Duration = Duration::from_secs(20);

/// Clients of the cluster.
const CLIENTS: u8 = 4;

/// A test with its name.
pub type Case = (&'static str, fn(&Run, &mut Lab) -> anyhow::Result<()>);

/// Without faults.
pub const COHERENCE: &[Case] =
    &[("two nodes show the same", two), ("fsx finds no fault in one file from two nodes in turns", fsx)];

/// Without faults, on all clients at once.
pub const FOUR: &[Case] = &[("four nodes show the same", four)];

/// With processes that come back at once.
pub const KILLED: &[Case] = &[
    ("four nodes show the same while engines, metadata and agents are killed", killed),
    ("cached pages are current while engines are killed", engines_killed),
];

/// For a fixed time, in one consistency mode: five minutes each in the long tier.
pub const TIMED: &[Case] = &[("without faults", without_faults), ("engines killed", engines_killed)];

/// With clients that ask for a volume in the other mode. Each waits 20 s before it gives up.
pub const REFUSED: &[Case] =
    &[("a shared volume cannot be mounted exclusively, nor the reverse", fenced::refused)];

/// With clients that are slow or gone.
pub const FENCING: &[Case] = &[
    ("no client is fenced at full load, though others ask for its lock", storms::run),
    ("a killed process exits during an outage, and its lock is released afterwards", dying::run),
    ("killed or frozen clients do not block the others", fenced::gone),
    ("the lock of a client that is gone goes to a waiter, and its late write fails", fenced::locked),
    ("nothing comes later from a client that was evicted, and its applications are told", fenced::evicted),
];

/// Runs cases on one cluster, in the default consistency mode.
pub fn run(run: &Run, tally: &mut Tally, cases: &[Case]) -> anyhow::Result<()> {
    run_in(run, tally, None, cases)
}

/// Runs cases on one cluster whose mounts have this consistency mode.
pub fn run_in(run: &Run, tally: &mut Tally, mode: Option<&str>, cases: &[Case]) -> anyhow::Result<()> {
    let consistency = mode.map(str::to_owned);
    let dir = run.scratch("shared-nodes")?.join("lab");
    // No case cuts the power.
    let disks = Shape { plain_disks: true, capacity: 1 << 30, ..Shape::for_tests() };
    let shape = Shape { metadata: 3, clients: CLIENTS, shared: true, consistency, ..disks };
    let mut lab = Lab::start(&dir, &tree::holdfast(), &shape)?;
    for (name, case) in cases {
        let right = tally.test("shared", name, || {
            case(run, &mut lab).with_context(|| format!("logs are in {}", dir.display()))
        });
        if !right {
            return Ok(());
        }
    }
    lab.down()
}

/// A process or node by its name.
pub fn target(name: &str) -> anyhow::Result<Target> {
    name.parse().map_err(anyhow::Error::msg)
}

/// All tests of `coherence` on these mounts.
pub fn args(run: &Run, dirs: Vec<PathBuf>, calls: u64) -> coherence::Args {
    coherence::Args { threads: run.count(2, 8), ..coherence::Args::new(dirs, calls, run) }
}

/// The mounts of all clients.
pub fn mounts(lab: &Lab) -> Vec<PathBuf> {
    lab.mounts().into_iter().map(|(_, mount)| mount).collect()
}

fn two(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let args = args(run, mounts(lab)[..2].to_vec(), run.size(1_000, 10_000, 1_000_000));
    coherence::run(&args.only(&["calls"]))
}

fn fsx(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let (turns, operations) = run.size((2, 250), (4, 500), (10, 2_000));
    suites::run_fsx(&run.scratch("shared-fsx")?, &mounts(lab)[..2], turns, operations)
}

fn four(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    coherence::run(&args(run, mounts(lab), run.size(1_000, 10_000, 1_000_000)))
}

/// Passes of `coherence` for the time of this tier. The gate has time only for the tests of caches.
fn timed(run: &Run, lab: &Lab, gate_seconds: u64) -> coherence::Args {
    let seconds = run.size(gate_seconds, 30, 300);
    let args = coherence::Args { seconds, ..args(run, mounts(lab), run.size(200, 1_000, 2_000)) };
    if run.full { args } else { args.only(coherence::CACHE_TESTS) }
}

fn without_faults(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    coherence::run(&timed(run, lab, 3))
}

fn engines_killed(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let args = coherence::Args { patient: true, ..timed(run, lab, 4) };
    let kills = under_faults(lab, &[args], 2, run.size(1_000, 3_000, 3_000), |lab, number| {
        kill_engine(lab, number)?;
        write_on_all(lab, number)
    })?;
    println!("shared: {kills} engines were killed meanwhile");
    ensure!(kills >= 2, "void: {kills} engines were killed");
    Ok(())
}

fn killed(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let calls = |count| coherence::Args { patient: true, ..args(run, mounts(lab), count) };
    let mut runs = vec![calls(run.size(300, 2_000, 1_000_000)).only(&["calls"])];
    // What applications do together takes minutes, since much of the time something is away.
    runs.extend(run.long.then(|| calls(20_000)));
    // Without a rest only about ten calls get through between two faults.
    let faults = under_faults(lab, &runs, 5, run.count(0, 4_000), fault)?;
    println!("shared: {faults} processes were killed meanwhile");
    ensure!(faults > 4, "void: {faults} processes were killed");
    Ok(())
}

/// Injects numbered faults, with a rest after each, until the runs have ended. The runs are repeated until they have met `faults_min`.
/// Returns the number of faults.
fn under_faults(
    lab: &mut Lab,
    runs: &[coherence::Args],
    faults_min: u32,
    rest_ms: u64,
    fault: fn(&mut Lab, u32) -> anyhow::Result<()>,
) -> anyhow::Result<u32> {
    let (rest, ended) = (Duration::from_millis(rest_ms), AtomicBool::new(false));
    let is_enough = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let working = scope.spawn(|| {
            let mut done = runs.iter().try_for_each(coherence::run);
            while done.is_ok() && !is_enough.load(Ordering::Acquire) {
                done = runs.iter().try_for_each(coherence::run);
            }
            ended.store(true, Ordering::Release);
            done
        });
        let mut faults = 0;
        let mut done = Ok(());
        while !ended.load(Ordering::Acquire) && done.is_ok() {
            done = fault(lab, faults);
            faults += 1;
            is_enough.store(faults >= faults_min || done.is_err(), Ordering::Release);
            std::thread::sleep(rest);
        }
        match working.join() {
            Ok(worked) => worked.and(done).map(|()| faults),
            Err(_) => bail!("a thread panicked"),
        }
    })
}

/// Kills one process after the other. Each client has to go on before the next one.
fn fault(lab: &mut Lab, number: u32) -> anyhow::Result<()> {
    match number % 4 {
        0 => lab.kill(&target("leader")?)?,
        1 => lab.kill(&target(&format!("agent-{}", number / 4 % 3 + 1))?)?,
        _ => kill_engine(lab, number / 2)?,
    }
    write_on_all(lab, number)
}

/// Kills the engine of the client whose turn it is.
pub(super) fn kill_engine(lab: &Lab, turn: u32) -> anyhow::Result<()> {
    let client = format!("client-{}", turn % u32::from(CLIENTS) + 1);
    let engines = served::engines(&lab.home(&client));
    engines.last().with_context(|| format!("{client} has no engine"))?.kill(END_MAX)
}

/// Returns once every client has written after the fault with this number.
fn write_on_all(lab: &Lab, number: u32) -> anyhow::Result<()> {
    for (client, mount) in lab.mounts() {
        fs::write(mount.join(format!("probe-{client}")), number.to_string())
            .with_context(|| format!("write on {client} after fault {number}"))?;
    }
    Ok(())
}
