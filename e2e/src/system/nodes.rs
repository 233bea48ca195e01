//! Fault injection in a cluster of several nodes, under writers that note every sync: whatever happens to its metadata
//! service, its disks and its networks, applications wait and see no error, and nothing that was acknowledged is lost.

pub mod away;
mod clocks;
pub mod copies;
pub mod cycles;
mod fenced;
mod file_sets;
pub mod growth;
pub mod heal;
mod held;
pub mod hung_disks;
pub mod intents;
pub mod late_disk;
pub mod leases;
mod lost;
pub mod metadata_space;
pub mod missed;
pub mod partitions;
pub mod quorum;
pub mod reads;
pub mod redundancy;
pub mod replicas;
pub mod restore;
pub mod revoked;
pub mod scale;
pub mod servers;
mod single_faults;
pub mod stopping;
pub mod upgrade;
mod verified;

use std::fs::{self, File};
use std::io::Write;
use std::net::TcpStream;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use tooling::tree;

pub use replicas::has_voters;

use super::{Run, Tally};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::wait::until;
use crate::system::crash::{Load, Running};
use crate::system::shared::nodes::target;

/// After each fault the writers have to get on within this.
const GOES_ON_WITHIN: Duration = Duration::from_secs(60);

type Case = fn(&Run, &mut Lab) -> anyhow::Result<()>;

/// The cases that share a cluster with one replica of the metadata.
pub fn on_one_cluster(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let mut cases: Vec<(&str, Case)> = vec![
        ("whatever part is killed, frozen or cut off, writers wait and see no error", faults),
        ("replies are lost again and again", lost::run),
        ("the clocks of nodes differ, and are set", clocks::run),
        ("strangers are turned away, and cost little", strangers),
        ("a volume leaves a client that is cut off, and nothing of that one comes later", fenced::run),
        ("a client that is cut off holds changes back, and stops serving before its volume moves", held::run),
        ("all lose their power at once", power),
    ];
    if run.full {
        cases.insert(3, ("fsx and fio see no error whatever part fails", verified::run));
    }
    let dir = run.scratch("nodes")?.join("lab");
    let mut lab = Lab::start(&dir, &tree::holdfast(), &Shape::for_tests())?;
    for (name, case) in cases {
        let right = tally.test("nodes", name, || {
            case(run, &mut lab)
                .with_context(|| format!("with seed {}; logs are in {}", run.seed, dir.display()))
        });
        if !right {
            return Ok(());
        }
    }
    lab.down()
}

/// The longest that a write with its fsync has waited since this was asked last, in ms.
#[derive(Default)]
struct Pauses {
    longest: AtomicU64,
    ended: AtomicBool,
}

impl Pauses {
    /// Writes until it is told to end.
    fn probe(&self, file: &Path) -> anyhow::Result<()> {
        let file = File::create(file).context("make a file")?;
        let mut number = 0_u64;
        while !self.ended.load(Ordering::Acquire) {
            let began = Instant::now();
            // More than an inline file has: it goes to disks.
            file.write_all_at(&[number as u8; 8192], 0).context("write")?;
            file.sync_data().context("sync")?;
            number += 1;
            self.longest.fetch_max(began.elapsed().as_millis() as u64, Ordering::AcqRel);
        }
        Ok(())
    }
}

fn faults(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let mount = lab.mount(1);
    let mut load = Load::new(&mount, run.seed)?;
    let pauses = Pauses::default();
    let told = std::thread::scope(|scope| {
        let probe = scope.spawn(|| pauses.probe(&mount.join("probe")));
        let done = load.run(&mount, |running| {
            let mut told = Vec::new();
            for fault in single_faults::plan(run) {
                pauses.longest.store(0, Ordering::Release);
                fault.inject(lab).with_context(|| fault.to_string())?;
                goes_on(running).with_context(|| format!("after this: {fault}"))?;
                told.push((fault, pauses.longest.load(Ordering::Acquire)));
            }
            running.begin();
            Ok(told)
        });
        pauses.ended.store(true, Ordering::Release);
        match probe.join() {
            Ok(probed) => probed.context("the probe failed")?,
            Err(_) => bail!("the probe panicked"),
        }
        done
    })?;
    for (what, longest) in told.0 {
        println!("nodes: {what}: the longest write and fsync took {longest} ms");
    }
    ensure!(told.1 > 100, "only {} syncs: the writers did not write", told.1);
    load.check().map(|_| ())
}

/// Waits until the writers have synced again and again.
fn goes_on(running: &Running<'_>) -> anyhow::Result<()> {
    let before = running.syncs();
    let began = Instant::now();
    let goes_on = running.wait(Duration::MAX, || {
        ensure!(began.elapsed() < GOES_ON_WITHIN, "the writers wait for more than {GOES_ON_WITHIN:?}");
        Ok(running.syncs() > before + 50)
    })?;
    ensure!(goes_on, "a writer saw an error");
    Ok(())
}

/// Memory that a process holds, in KiB.
fn resident(pid: u32) -> anyhow::Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).context("read a process's memory")?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("a process has memory")?;
    line.trim().trim_end_matches(" kB").trim().parse().context("read a process's memory")
}

/// Invalid peers: garbage, half a handshake, and a thousand idle connections.
fn strangers(_: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    const IDLE: usize = 1_000;
    const GROWS_MAX: u64 = 64 << 10;
    for part in ["metadata-1", "agent-1"] {
        let before = (resident(lab.pid(part)?)?, refused(lab, part)?);
        let held = lab.in_network("client-1", || {
            let mut held = Vec::new();
            for _ in 0..IDLE {
                held.push(TcpStream::connect(lab.address(part)?).context("connect")?);
            }
            for noise in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0x16, 3, 1, 0xff, 0xff], &[0xff; 65_536]] {
                let mut stream = TcpStream::connect(lab.address(part)?).context("connect")?;
                // It may be closed before all is sent.
                let _ = stream.write_all(noise);
                held.push(stream);
            }
            Ok(held)
        })?;
        // Others are served all the while.
        let file = lab.mount(2).join("beside");
        fs::write(&file, part).context("write beside strangers")?;
        File::open(&file).and_then(|file| file.sync_all()).context("sync beside strangers")?;
        until(Duration::from_secs(20), "strangers counted", || {
            Ok(refused(lab, part)? >= before.1 + IDLE as u64 / 2)
        })?;
        let after = resident(lab.pid(part)?)?;
        drop(held);
        ensure!(after < before.0 + GROWS_MAX, "{part} took {} KiB, and takes {after} now", before.0);
    }
    // A client's certificate is for volumes that are there: making one takes an operator's.
    let not_allowed = |lab: &Lab| {
        Ok::<_, anyhow::Error>(lab.status("metadata-1")?["refused"]["not-allowed"].as_u64().unwrap_or(0))
    };
    let before = not_allowed(lab)?;
    ensure!(
        lab.add_client_as("client", 8, "a-new-one", "replica:2").is_err(),
        "a client has made a volume without the right to"
    );
    lab.remove_client(8)?;
    ensure!(not_allowed(lab)? > before, "what a client may not do is not counted");
    Ok(())
}

/// How many a process has turned away.
fn refused(lab: &Lab, part: &str) -> anyhow::Result<u64> {
    let status = lab.status(part)?;
    let counts = status["refused"].as_object().map(|counts| counts.values().filter_map(|n| n.as_u64()).sum());
    Ok(counts.unwrap_or(0))
}

fn power(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    /// Now and then all was just flushed when the power went, and that shows nothing.
    const TIMES_MAX: u64 = 25;
    let mount = lab.mount(2);
    let folder = mount.join(format!("power-{}", run.seed));
    fs::create_dir(&folder).context("make a folder")?;
    let mut load = Load::new(&folder, run.seed)?;
    let all = target("all")?;
    for _ in 0..TIMES_MAX {
        let (lost, syncs) = load.run(&folder, |running| {
            let enough = running.wait(Duration::from_secs(60), || Ok(running.syncs() > 200))?;
            ensure!(enough, "the writers do not write");
            running.begin();
            lab.power(&all)
        })?;
        println!("nodes: {syncs} syncs were acknowledged before the power went, and {lost} blocks were lost");
        load.check()?;
        if lost > 0 {
            return Ok(());
        }
    }
    bail!("void: no disk had anything to lose in {TIMES_MAX} power cuts")
}
