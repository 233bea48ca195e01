//! Writers cannot reach the agents. Other nodes wait only for the content of their files, and nothing is lost.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use random::content;
use tooling::{shell, tree};

use super::nfs;
use super::nodes::target;
use super::outages::session_ids;
use crate::harness::cluster::{Lab, SHARED_VOLUME, Shape};
use crate::harness::doctor::Doctor;
use crate::harness::probe::{Access, Call, Probe};
use crate::harness::wait::until;
use crate::system::{Run, Tally};

const WRITER: u8 = 1;
const READER: u8 = 2;
const GATEWAY: u8 = 3;
const AGENTS: u8 = 2;

const FILES: u64 = 10;
const LEN: usize = 200 << 10;

/// The longest that a call may take which needs no stalled data.
const WAIT_MAX: Duration = Duration::from_secs(15);

#[derive(Clone, Copy)]
struct Case {
    /// All agents are frozen. Otherwise only the writer and the gateway are cut off from them.
    freezes: bool,
    seconds: u64,
    kills_leader: bool,
}

/// One pause of all agents, which is longer than every deadline of a lease.
pub fn short(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    Case { freezes: true, seconds: 15, kills_leader: false }.run(run, tally);
    Ok(())
}

/// Longer pauses, partitions and elections.
pub fn all(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    for (freezes, seconds, kills_leader) in
        [(false, 30, false), (false, 30, true), (true, 60, true), (true, 400, false)]
    {
        Case { freezes, seconds, kills_leader }.run(run, tally);
    }
    Ok(())
}

impl Case {
    fn run(self, run: &Run, tally: &mut Tally) {
        let (fault, leader) =
            (if self.freezes { "paused" } else { "cut" }, if self.kills_leader { "-election" } else { "" });
        let name = format!("{fault}-{}{leader}", self.seconds);
        tally.test("stalls", &name, || {
            let dir = run.scratch(&name)?;
            let mut lab = self.start(&dir)?;
            let result = self.play(&dir, &mut lab);
            if result.is_ok() { lab.down() } else { lab.stop(&target("all")?) }?;
            result.with_context(|| format!("logs are in {}", dir.display()))
        });
    }

    fn replicas(self) -> u8 {
        if self.kills_leader { 3 } else { 1 }
    }

    fn start(self, dir: &Path) -> anyhow::Result<Lab> {
        let disks = Shape { plain_disks: true, capacity: 1 << 30, agents: AGENTS, ..Shape::for_tests() };
        let shape = Shape { metadata: self.replicas(), clients: 0, shared: true, ..disks };
        let mut lab = Lab::start(&dir.join("lab"), &tree::holdfast(), &shape)?;
        lab.set_consistency("cached");
        [WRITER, READER]
            .into_iter()
            .try_for_each(|client| lab.add_client(client, SHARED_VOLUME).map(drop))?;
        lab.add_gateway(GATEWAY, &[&["nfs", "--volume", SHARED_VOLUME][..], &nfs::FLAGS].concat())?;
        Ok(lab)
    }

    fn set_fault(self, lab: &Lab, is_on: bool) -> anyhow::Result<()> {
        for agent in (1..=AGENTS).map(|number| format!("agent-{number}")) {
            if self.freezes {
                if is_on { lab.freeze(&target(&agent)?) } else { lab.thaw(&target(&agent)?) }?;
                continue;
            }
            for client in [WRITER, GATEWAY] {
                let address = lab.address(&format!("client-{client}"))?.ip().to_string();
                let route = ["route", if is_on { "add" } else { "del" }, "blackhole", &address];
                lab.in_network(&agent, || shell::read(Command::new("ip").args(route)))?;
            }
        }
        Ok(())
    }

    fn play(self, dir: &Path, lab: &mut Lab) -> anyhow::Result<()> {
        let (ours, theirs) = (lab.mount(WRITER), lab.mount(READER));
        let (mut writer, mut lister, mut reader) = (Probe::start()?, Probe::start()?, Probe::start()?);
        let replicas = (1..=self.replicas()).map(|number| lab.data(&format!("metadata-{number}")));
        let doctor = Doctor::of_leader(dir, &replicas.collect::<anyhow::Result<Vec<_>>>()?)?;
        let (leader, sessions) = (lab.name(&target("leader")?)?, session_ids(lab)?);
        for name in ["exported", "mapped"] {
            write(&mut writer, &ours.join(name), 0, true)?;
        }
        fs::create_dir(ours.join("spool"))?;
        let mapped = writer.open(&ours.join("mapped"), Access::ReadWrite)?;
        writer.call(Call::Map(mapped, LEN))?;
        writer.call(Call::Store(mapped, 0, &content(1, LEN)))?;

        self.set_fault(lab, true)?;
        let end = Instant::now() + Duration::from_secs(self.seconds);
        for number in 0..FILES {
            let dir = if number == 2 { ours.join("spool") } else { ours.clone() };
            write(&mut writer, &dir.join(number.to_string()), number, false)?;
        }
        let verifier = nfs::File::open(lab, GATEWAY, "exported")?.write(&content(2, 2 * LEN))?;
        let mut renaming = Command::new("mv").args([ours.join("0"), ours.join("renamed")]).spawn()?;
        reader.begin(Call::Cat(&theirs.join("1")))?;
        let mut longest = list(lab, &mut lister)?;
        // In a directory of its own, which Linux locks on that node for as long as the rename waits.
        let mut moving = Command::new("mv").args(["2", "moved"]).current_dir(theirs.join("spool")).spawn()?;
        in_time(Command::new("rm").arg(theirs.join("3")))?;
        callers_can_be_killed(&theirs)?;
        if self.kills_leader {
            lab.stop(&leader)?;
            longest = longest.max(list(lab, &mut lister)?);
        }
        until(2 * WAIT_MAX, "`doctor` to name the node and its files", || {
            let printed = doctor.run(&format!("{} || true", doctor.line("doctor --check lease-holders")))?;
            Ok([&format!("node-{WRITER} has not stored"), "/spool/2", "/exported"]
                .iter()
                .all(|words| printed.contains(words)))
        })?;
        while Instant::now() < end {
            longest = longest.max(list(lab, &mut lister)?);
            if !self.freezes {
                write(&mut lister, &theirs.join("unaffected"), 3, true)?;
            }
            sleep(Duration::from_secs(1));
        }
        ensure!(moving.try_wait()?.is_none(), "the reader's rename did not wait for the content");
        self.set_fault(lab, false)?;

        ensure!(reader.finish()? == Ok(content(1, LEN)), "the read that waited has failed, or is wrong");
        ensure!(reader.longest().as_secs() >= self.seconds / 2, "void: a read did not wait for the agents");
        ensure!(renaming.wait()?.success(), "the writer's rename has failed");
        ensure!(moving.wait()?.success(), "the reader's rename has failed");
        let named =
            [("renamed", 0, LEN), ("spool/moved", 2, LEN), ("mapped", 1, LEN), ("exported", 2, 2 * LEN)];
        let numbered = (4..FILES).map(|number| (number.to_string(), number, LEN));
        for (name, seed, len) in numbered.chain(named.map(|(name, seed, len)| (name.to_owned(), seed, len))) {
            ensure!(fs::read(theirs.join(&name))? == content(seed, len), "the file {name} differs");
        }
        ensure!(
            nfs::File::open(lab, GATEWAY, "exported")?.commit()? == verifier,
            "the gateway has restarted"
        );
        let after = session_ids(lab)?;
        ensure!(sessions.iter().all(|session| after.contains(session)), "a session was fenced");
        let longest = longest.max(lister.longest());
        println!(
            "stalls: no file differs; the longest listing took {longest:.1?}, and a read {:.1?}",
            reader.longest()
        );
        ensure!(longest <= WAIT_MAX, "a listing took {longest:.1?}");
        Ok(())
    }
}

fn write(probe: &mut Probe, path: &Path, seed: u64, syncs: bool) -> anyhow::Result<()> {
    let file = probe.open(path, Access::ReadWrite)?;
    probe.call(Call::Write(file, 0, &content(seed, LEN)))?;
    if syncs {
        probe.call(Call::Fsync(file))?;
    }
    probe.call(Call::Close(file)).map(drop)
}

/// Checks the sizes on the reader's mount and through the gateway. Returns how long that took.
fn list(lab: &Lab, probe: &mut Probe) -> anyhow::Result<Duration> {
    let (began, dir) = (Instant::now(), lab.mount(READER));
    in_time(Command::new("ls").arg("-l").arg(&dir))?;
    for (name, len) in [("1", LEN), ("9", LEN), ("mapped", LEN), ("exported", 2 * LEN)] {
        let sizes =
            [probe.number(Call::Stat(&dir.join(name)))?, nfs::File::open(lab, GATEWAY, name)?.size()?];
        ensure!(sizes == [len as u64; 2], "the file {name} shows the sizes {sizes:?}");
    }
    Ok(began.elapsed())
}

fn in_time(command: &mut Command) -> anyhow::Result<()> {
    let mut child = command.stdout(Stdio::null()).spawn()?;
    until(WAIT_MAX, &format!("{command:?}"), || Ok(child.try_wait()?.is_some()))?;
    ensure!(child.wait()?.success(), "{command:?} has failed");
    Ok(())
}

/// Kills a read, an append and a truncation while they wait. The last check of the files shows that they had no effect.
fn callers_can_be_killed(dir: &Path) -> anyhow::Result<()> {
    let start = |line| {
        Ok((line, Command::new("sh").args(["-c", line]).current_dir(dir).stdout(Stdio::null()).spawn()?))
    };
    let callers: anyhow::Result<Vec<_>> =
        ["exec cat 4", "echo more >>5", ": >6"].into_iter().map(start).collect();
    sleep(Duration::from_secs(2));
    for (line, mut caller) in callers? {
        ensure!(caller.try_wait()?.is_none(), "`{line}` did not wait for the stalled file");
        caller.kill()?;
        until(WAIT_MAX, &format!("the end of `{line}`"), || Ok(caller.try_wait()?.is_some()))?;
    }
    Ok(())
}
