//! A client falls silent while it holds a write lease. The others wait for a bounded time, and only for that client's files.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{ScopedJoinHandle, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use random::content;
use rustix::io::Errno;
use tooling::tree;

use super::nodes::target;
use crate::harness::cluster::{Lab, SHARED_VOLUME, Shape};
use crate::harness::doctor::Doctor;
use crate::harness::probe::{Access, Call, Handle, Probe};
use crate::harness::wait::until_some;
use crate::system::{Run, Tally};

const HOLDER: u8 = 1;
/// It waits for the holder's file. The kernel locks the directory meanwhile, so other clients use the files beside it.
const WAITER: u8 = 2;
const READER: u8 = 3;
const WRITER: u8 = 4;

const AGENTS: u8 = 2;

/// The longest wait for the holder's files.
const WAIT_MAX: Duration = Duration::from_secs(15);

/// A call that takes longer has waited for the holder. An election takes less, and a lease lasts longer.
const UNAFFECTED_MAX: Duration = Duration::from_secs(7);

/// The pause between two calls on other files.
const PACE: Duration = Duration::from_millis(250);

/// A leader records the names of new clients once a second. No command shows whether it has, and its successor needs them.
const NAMES_RECORDED: Duration = Duration::from_secs(3);

/// More than an inline file has.
const LEN: usize = 100 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    Frozen,
    Killed,
}

/// Runs each fault without a change of leader, with one at the same time, and with one in the middle of the wait.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let faults = [("frozen", Fault::Frozen), ("killed", Fault::Killed)];
    let leaders =
        [("", None), (", new leader", Some(Duration::ZERO)), (", late leader", Some(Duration::from_secs(4)))];
    for (number, ((name, fault), (suffix, leader_dies))) in
        leaders.into_iter().flat_map(|leader| faults.map(|fault| (fault, leader))).enumerate()
    {
        tally.test("holders", &format!("{name}{suffix}"), || {
            let dir = run.scratch(&format!("holder-{number}"))?;
            let mut lab = start(&dir)?;
            let result = case(&dir, &mut lab, fault, leader_dies);
            if result.is_ok() { lab.down() } else { lab.stop(&target("all")?) }?;
            result.with_context(|| format!("logs are in {}", dir.display()))
        });
    }
    Ok(())
}

fn start(dir: &Path) -> anyhow::Result<Lab> {
    let disks = Shape { plain_disks: true, capacity: 1 << 30, agents: AGENTS, ..Shape::for_tests() };
    let shape = Shape { metadata: 3, clients: 0, shared: true, ..disks };
    let mut lab = Lab::start(&dir.join("lab"), &tree::holdfast(), &shape)?;
    for (client, mode) in [(WAITER, "strict"), (HOLDER, "cached"), (READER, "cached"), (WRITER, "cached")] {
        lab.set_consistency(mode);
        lab.add_client(client, SHARED_VOLUME)?;
    }
    Ok(lab)
}

fn write_synced(probe: &mut Probe, path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    let file = probe.open(path, Access::ReadWrite)?;
    [Call::Write(file, 0, bytes), Call::Fsync(file), Call::Close(file)]
        .into_iter()
        .try_for_each(|call| probe.call(call).map(drop))
}

/// An application that keeps using files which the holder has not written.
struct Bystander {
    title: &'static str,
    dir: PathBuf,
    work: Work,
    limit: Duration,
}

#[derive(Clone, Copy)]
enum Work {
    ReadOld,
    WriteOld,
    Create,
}

impl Bystander {
    fn all(lab: &Lab) -> [Bystander; 6] {
        // The holder has cached its directory and the neighbors of its file, so changes there may wait for it.
        [
            ("reading an old file beside it", READER, "same", Work::ReadOld, UNAFFECTED_MAX),
            ("writing an old file beside it", WRITER, "same", Work::WriteOld, WAIT_MAX),
            ("creating files beside it", WRITER, "same", Work::Create, WAIT_MAX),
            ("reading an old file elsewhere", WAITER, "elsewhere", Work::ReadOld, UNAFFECTED_MAX),
            ("writing an old file elsewhere", READER, "elsewhere", Work::WriteOld, UNAFFECTED_MAX),
            ("creating files elsewhere", WAITER, "elsewhere", Work::Create, UNAFFECTED_MAX),
        ]
        .map(|(title, client, dir, work, limit)| Bystander {
            title,
            dir: lab.mount(client).join(dir),
            work,
            limit,
        })
    }

    /// Returns the duration of the longest call.
    fn work(&self, mut probe: Probe, is_over: &AtomicBool) -> anyhow::Result<Duration> {
        for round in 0.. {
            match self.work {
                Work::ReadOld => {
                    ensure!(
                        probe.call(Call::Cat(&self.dir.join("read")))? == content(0, LEN),
                        "a file has changed"
                    )
                }
                Work::WriteOld => write_synced(&mut probe, &self.dir.join("written"), &content(round, LEN))?,
                Work::Create => {
                    write_synced(&mut probe, &self.dir.join(round.to_string()), &content(round, LEN))?
                }
            }
            if is_over.load(Ordering::Relaxed) {
                break;
            }
            sleep(PACE);
        }
        Ok(probe.longest())
    }
}

fn joined<T>(thread: ScopedJoinHandle<'_, anyhow::Result<T>>) -> anyhow::Result<T> {
    thread.join().map_err(|_| anyhow!("a thread panicked"))?
}

/// Creates the files. The holder's file has a synced version 1, and is returned open.
fn prepare(lab: &Lab, holder: &mut Probe) -> anyhow::Result<Handle> {
    let mut probe = Probe::start()?;
    let mut directory = |name: &str, files: &[&str]| {
        let dir = lab.mount(WAITER).join(name);
        std::fs::create_dir(&dir).context("create a directory")?;
        files.iter().try_for_each(|file| write_synced(&mut probe, &dir.join(file), &content(0, LEN)))
    };
    directory("same", &["read", "written", "held"])?;
    let file = holder.open(&lab.mount(HOLDER).join("same/held"), Access::ReadWrite)?;
    // Afterwards, because a lookup also caches the neighboring inodes.
    directory("elsewhere", &["read", "written"])?;
    holder.call(Call::Write(file, 0, &content(1, LEN)))?;
    holder.call(Call::Fsync(file)).map(|_| file)
}

fn case(dir: &Path, lab: &mut Lab, fault: Fault, leader_dies: Option<Duration>) -> anyhow::Result<()> {
    let (mut holder, mut waiter, sick) =
        (Probe::start()?, Probe::start()?, target(&format!("client-{HOLDER}"))?);
    let (bystanders, held) = (Bystander::all(lab), lab.mount(WAITER).join("same/held"));
    let probes = bystanders.iter().map(|_| Probe::start()).collect::<anyhow::Result<Vec<_>>>()?;
    let replicas = (1..=3).map(|number| lab.data(&format!("metadata-{number}")));
    let doctor = Doctor::of_leader(dir, &replicas.collect::<anyhow::Result<Vec<_>>>()?)?;
    let leader = lab.name(&target("leader")?)?;
    if leader_dies == Some(Duration::ZERO) {
        sleep(NAMES_RECORDED);
    }
    let file = prepare(lab, &mut holder)?;

    holder.call(Call::Write(file, 0, &content(2, LEN)))?;
    match fault {
        Fault::Frozen => lab.freeze(&sick)?,
        Fault::Killed => lab.stop(&sick)?,
    }
    let (began, is_over) = (Instant::now(), AtomicBool::new(false));
    let (found, names, others) = std::thread::scope(|scope| {
        let is_over = &is_over;
        let waiting = scope.spawn(|| {
            let found = waiter.call(Call::Cat(&held));
            is_over.store(true, Ordering::Relaxed);
            found
        });
        let working: Vec<_> = bystanders
            .iter()
            .zip(probes)
            .map(|(one, probe)| scope.spawn(move || one.work(probe, is_over)))
            .collect();
        let mut watch = || {
            if let Some(after) = leader_dies {
                sleep(after.saturating_sub(began.elapsed()));
                lab.stop(&leader)?;
            }
            Names::watch(lab, &doctor, is_over)
        };
        let names = watch();
        (joined(waiting), names, working.into_iter().map(joined).collect::<anyhow::Result<Vec<_>>>())
    });
    let (found, names, others, waited) = (found?, names?, others?, waiter.longest());

    println!("holders: the holder's file: {waited:.1?}");
    let mut wrong = Vec::new();
    for (Bystander { title, limit, .. }, longest) in bystanders.iter().zip(others) {
        println!("holders:   {title}: {longest:.1?}");
        wrong.extend(
            (longest > *limit).then(|| format!("{title} took {longest:.1?}; the limit is {limit:?}")),
        );
    }
    wrong.extend(
        (waited > WAIT_MAX)
            .then(|| format!("the holder's file took {waited:.1?}; the limit is {WAIT_MAX:?}")),
    );
    wrong.extend(names.check().err().map(|error| error.to_string()));
    ensure!(
        waited > Duration::from_secs(3),
        "void: the wait took only {waited:.1?}, so no lease was in the way"
    );
    let is_lost = found == content(1, LEN);
    ensure!(is_lost || found == content(2, LEN), "the file has neither the synced nor the last write");

    write_synced(&mut waiter, &held, &content(3, LEN))?;
    match fault {
        Fault::Frozen => lab.thaw(&sick)?,
        Fault::Killed => lab.resume(&sick)?,
    }
    if is_lost && fault != Fault::Killed {
        holder.begin(Call::Fsync(file))?;
        let synced = holder.finish()?;
        ensure!(synced == Err(Errno::IO), "a write was lost, but fsync returned {synced:?}");
    }
    let own = lab.mount(HOLDER).join("same/held");
    ensure!(holder.call(Call::Cat(&own))? == content(3, LEN), "the holder shows a stale file");
    write_synced(&mut holder, &own, &content(4, LEN)).context("write after the fault")?;
    ensure!(waiter.call(Call::Cat(&held))? == content(4, LEN), "the holder's new write is missing");
    ensure!(wrong.is_empty(), "{}", wrong.join("; "));
    Ok(())
}

/// What the administrator's commands have shown during the wait, or right after it.
#[derive(Default)]
struct Names {
    /// The nodes that `session list` marks as being waited for.
    listed: Vec<String>,
    /// What `doctor` has said about leases.
    findings: Vec<String>,
}

impl Names {
    fn watch(lab: &Lab, doctor: &Doctor, is_over: &AtomicBool) -> anyhow::Result<Names> {
        let mut names = Names::default();
        let mut is_last = false;
        while !is_last && names.check().is_err() {
            sleep(4 * PACE);
            is_last = is_over.load(Ordering::Relaxed);
            let sessions = until_some(WAIT_MAX, "a leader", || Ok(lab.sessions().ok()))?;
            let late = sessions.iter().flat_map(|session| session["late"].as_array().into_iter().flatten());
            names.listed.extend(late.filter_map(|late| late["node"].as_str().map(str::to_owned)));
            // Its exit code only repeats the findings.
            let printed =
                doctor.run(&format!("{} || true", doctor.line("doctor --json --check lease-holders")))?;
            let printed: serde_json::Value = serde_json::from_str(&printed).unwrap_or_default();
            let findings = printed["findings"].as_array().into_iter().flatten();
            names
                .findings
                .extend(findings.filter_map(|finding| finding["summary"].as_str().map(str::to_owned)));
        }
        Ok(names)
    }

    fn check(&self) -> anyhow::Result<()> {
        let (Names { listed, findings }, holder) = (self, format!("node-{HOLDER}"));
        ensure!(listed.contains(&holder), "`session list` named {listed:?} instead of {holder}");
        ensure!(
            findings.iter().any(|finding| finding.contains(&holder)),
            "`doctor` did not name {holder}: {findings:?}"
        );
        Ok(())
    }
}
