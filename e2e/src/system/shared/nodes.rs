//! One volume on four nodes: coherence, also while what serves it is killed, and what a client that is gone keeps from the others.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tooling::tree;

use super::{fenced, storms, suites};
use crate::harness::cluster::{Lab, Shape, Target};
use crate::harness::served;
use crate::system::coherence;
use crate::system::{Run, Tally};

/// An engine that takes longer to end has a fault.
const END_MAX: Duration = Duration::from_secs(20);

/// Clients of the cluster.
const CLIENTS: u8 = 4;

type Case = (&'static str, fn(&Run, &mut Lab) -> anyhow::Result<()>);

/// Without faults.
pub const COHERENCE: &[Case] = &[
    ("two nodes show the same", two),
    ("fsx finds no fault in one file from two nodes in turns", fsx),
    ("four nodes show the same", four),
];

/// With processes that come back at once.
pub const KILLED: &[Case] =
    &[("four nodes show the same while engines, metadata and agents are killed", killed)];

/// With clients that ask for a volume in the other mode. Each waits 20 s before it gives up.
pub const REFUSED: &[Case] =
    &[("a shared volume cannot be mounted exclusively, nor the reverse", fenced::refused)];

/// With clients that are slow or gone.
pub const FENCING: &[Case] = &[
    ("no client is fenced at full load, though others ask for its lock", storms::run),
    ("killed or frozen clients do not block the others", fenced::gone),
    ("the lock of a client that is gone goes to a waiter, and its late write fails", fenced::locked),
    ("nothing comes later from a client that was evicted, and its applications are told", fenced::evicted),
];

/// Runs cases on one cluster.
pub fn run(run: &Run, tally: &mut Tally, cases: &[Case]) -> anyhow::Result<()> {
    let dir = run.scratch("shared-nodes")?.join("lab");
    // No case cuts the power.
    let disks = Shape { plain_disks: true, capacity: 1 << 30, ..Shape::for_tests() };
    let shape = Shape { metadata: 3, clients: CLIENTS, shared: true, ..disks };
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
    coherence::Args {
        dirs,
        only: Vec::new(),
        calls,
        threads: run.count(2, 8),
        patient: false,
        seed: run.seed,
    }
}

/// The mounts of all clients.
pub fn mounts(lab: &Lab) -> Vec<PathBuf> {
    lab.mounts().into_iter().map(|(_, mount)| mount).collect()
}

fn two(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let args = args(run, mounts(lab)[..2].to_vec(), run.size(1_000, 10_000, 1_000_000));
    coherence::run(&coherence::Args { only: vec!["calls".to_string()], ..args })
}

fn fsx(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let (turns, operations) = run.size((2, 250), (4, 500), (10, 2_000));
    suites::run_fsx(&run.scratch("shared-fsx")?, &mounts(lab)[..2], turns, operations)
}

fn four(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    coherence::run(&args(run, mounts(lab), run.size(1_000, 10_000, 1_000_000)))
}

fn killed(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let calls = |count| coherence::Args { patient: true, ..args(run, mounts(lab), count) };
    let only = vec!["calls".to_string()];
    let mut runs = vec![coherence::Args { only, ..calls(run.size(300, 2_000, 1_000_000)) }];
    // What applications do together takes minutes, since much of the time something is away.
    runs.extend(run.long.then(|| calls(20_000)));
    // Without a rest only about ten calls get through between two faults.
    let (rest, ended) = (run.count(Duration::ZERO, Duration::from_secs(4)), AtomicBool::new(false));
    let faults = std::thread::scope(|scope| {
        let working = scope.spawn(|| {
            let done = runs.iter().try_for_each(coherence::run);
            ended.store(true, Ordering::Release);
            done
        });
        let mut faults = 0;
        let mut done = Ok(());
        while !ended.load(Ordering::Acquire) && done.is_ok() {
            done = fault(lab, faults);
            faults += 1;
            std::thread::sleep(rest);
        }
        match working.join() {
            Ok(worked) => worked.and(done).map(|()| faults),
            Err(_) => bail!("a thread panicked"),
        }
    })?;
    println!("shared: {faults} processes were killed meanwhile");
    ensure!(faults > 4, "void: {faults} processes were killed");
    Ok(())
}

/// Kills one process after the other. Each client has to go on before the next one.
fn fault(lab: &mut Lab, number: u32) -> anyhow::Result<()> {
    match number % 4 {
        0 => lab.kill(&target("leader")?)?,
        1 => lab.kill(&target(&format!("agent-{}", number / 4 % 3 + 1))?)?,
        _ => {
            let client = format!("client-{}", number / 2 % u32::from(CLIENTS) + 1);
            let engines = served::engines(&lab.home(&client));
            engines.last().with_context(|| format!("{client} has no engine"))?.kill(END_MAX)?;
        }
    }
    for (client, mount) in lab.mounts() {
        fs::write(mount.join(format!("probe-{client}")), number.to_string())
            .with_context(|| format!("write on {client} after fault {number}"))?;
    }
    Ok(())
}
