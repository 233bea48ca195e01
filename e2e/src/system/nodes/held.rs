//! A client with an exclusive mount is cut off. It soon accepts no more changes, and none of its caches answers once another node
//! has the volume. Its programs wait meanwhile.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, ensure};
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::{Pid, Signal, kill_process};

use super::{GOES_ON_WITHIN, target};
use crate::harness::cluster::Lab;
use crate::harness::probe::{Access, Call, Handle, Probe};
use crate::harness::wait::{until, until_some};
use crate::system::Run;
use crate::system::shared::fenced::evict;

/// No change is accepted later than this after the cut.
const ACCEPTS_FOR: Duration = Duration::from_secs(5);

/// Longer than a lease, and than the silence after which a volume may move.
const OUTAGE: Duration = Duration::from_secs(11);

/// The time that a call gets to answer from a cache.
const CACHED_WITHIN: Duration = Duration::from_secs(1);

const OLD: u8 = 7;
const NEW: u8 = 9;
const VOLUME: &str = "held";

/// More than an inline file has.
static BALANCE: [u8; 20_000] = [1; 20_000];

/// The case.
pub fn run(_: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let (mount, client) = (lab.add_client(OLD, VOLUME)?, target(&format!("client-{OLD}"))?);
    fs::write(mount.join("balance"), BALANCE)?;
    let mut readers = Readers::open(&mount.join("balance"))?;
    // The next engine never hears of these files from the kernel.
    replace_engine(lab)?;
    readers.begin()?;
    readers.finish(&[Ok(())]).context("after a failover")?;

    let mut writer = Command::new("sh");
    writer.args(["-c", "i=0; until [ -e stop ]; do echo x >file-$i || exit; i=$((i + 1)); sleep 0.1; done"]);
    let mut writer = writer.current_dir(&mount).spawn()?;
    until(GOES_ON_WITHIN, "the writer's first files", || Ok(fs::read_dir(&mount)?.count() > 3))?;
    lab.cut(&client)?;
    let (cut, cut_at) = (Instant::now(), SystemTime::now());
    sleep(OUTAGE.saturating_sub(cut.elapsed()));
    readers.begin()?;
    let status = lab.status(&format!("client-{OLD}"))?["problems"].to_string();
    sleep(CACHED_WITHIN);
    let (healed, healed_at) = (Instant::now(), SystemTime::now());
    lab.heal(&client)?;
    readers.finish(&[Ok(())]).context("after an outage in which nobody took the volume")?;
    ensure!(readers.0.iter().all(|(probe, _)| probe.longest() >= CACHED_WITHIN), "a cache has answered");
    ensure!(status.contains("all calls wait"), "the status does not say why the mount waits: {status}");
    fs::write(mount.join("stop"), "")?;
    ensure!(writer.wait()?.success(), "the writer saw an error");
    let mut last = Duration::ZERO;
    for entry in fs::read_dir(&mount)? {
        let written = entry?.metadata()?.modified()?;
        if written < healed_at {
            last = last.max(written.duration_since(cut_at).unwrap_or_default());
        }
    }
    println!(
        "nodes: the last change was accepted {last:.1?} after the cut; served {:.1?} after its end",
        healed.elapsed()
    );
    ensure!(!last.is_zero(), "void: the writer wrote nothing during the outage");
    ensure!(last < ACCEPTS_FOR, "a change was accepted {last:?} after the cut");

    // An eviction is the fastest way to move a volume.
    lab.cut(&client)?;
    evict(lab, &format!("node-{OLD}"))?;
    readers.begin()?;
    let moved = lab.add_client(NEW, VOLUME)?;
    fs::write(moved.join("balance"), "new")?;
    lab.heal(&client)?;
    readers.finish(&[Err(Errno::IO)]).context("after the volume has moved")?;
    drop(readers);
    lab.remove_client(OLD)?;
    restart_during_the_cut(lab, &moved)?;
    [OLD, NEW].into_iter().try_for_each(|number| lab.remove_client(number))?;
    // A client that ends by itself leaves its mount, so that nothing is written below it.
    unmount(&moved, UnmountFlags::DETACH).context("unmount the dead mount")
}

/// The volume moves back, from a node whose new engine has never reached the metadata service.
fn restart_during_the_cut(lab: &mut Lab, mount: &Path) -> anyhow::Result<()> {
    let client = target(&format!("client-{NEW}"))?;
    fs::write(mount.join("balance"), BALANCE)?;
    let (mut readers, engine) =
        (Readers::open(&mount.join("balance"))?, engine_of(lab, NEW).context("no engine")?);
    let mut writer = Command::new("sh");
    writer.args(["-c", "while echo x; do sleep 0.1; done"]).stdout(fs::File::create(mount.join("log"))?);
    let mut writer = { writer }.spawn()?;
    until(GOES_ON_WITHIN, "the writer's first lines", || Ok(fs::metadata(mount.join("log"))?.len() > 2))?;
    lab.cut(&client)?;
    let problems = || anyhow::Ok(lab.status(&format!("client-{NEW}"))?["problems"].to_string());
    until(GOES_ON_WITHIN, "the writer is held", || Ok(problems()?.contains(" wait, because")))?;
    sleep(Duration::from_millis(300));
    kill_process(engine, Signal::KILL)?;
    evict(lab, &format!("node-{NEW}"))?;
    readers.begin()?;
    // The new engine has read the writer's request by now.
    writer.kill()?;
    until(GOES_ON_WITHIN, "the killed writer exits", || Ok(writer.try_wait()?.is_some()))?;
    fs::write(lab.add_client(OLD, VOLUME)?.join("balance"), "new")?;
    lab.heal(&client)?;
    // The engine ends, because it has no other mount.
    readers
        .finish(&[Errno::IO, Errno::CONNABORTED, Errno::NOTCONN].map(Err))
        .context("after a restart of the engine")
}

fn engine_of(lab: &Lab, client: u8) -> Option<Pid> {
    Pid::from_raw(lab.status(&format!("client-{client}")).ok()?["pid"].as_i64()? as i32)
}

fn replace_engine(lab: &Lab) -> anyhow::Result<()> {
    let pid = || engine_of(lab, OLD);
    let engine = until_some(GOES_ON_WITHIN, "an engine", || Ok(pid()))?;
    kill_process(engine, Signal::KILL)?;
    until(GOES_ON_WITHIN, "the next engine", || Ok(pid().is_some_and(|next| next != engine)))
}

/// Programs that have a file open and cached. Each reads it in another way.
struct Readers([(Probe, Handle); 2]);

impl Readers {
    fn open(path: &Path) -> anyhow::Result<Readers> {
        let open = || {
            let mut probe = Probe::start()?;
            let file = probe.open(path, Access::ReadOnly)?;
            probe.call(Call::Read(file, 0, BALANCE.len())).map(|_| (probe, file))
        };
        Ok(Readers([open()?, open()?]))
    }

    fn begin(&mut self) -> anyhow::Result<()> {
        let [(reader, read), (stater, stated)] = &mut self.0;
        reader.begin(Call::Read(*read, 0, 100))?;
        stater.begin(Call::Fstat(*stated))
    }

    fn finish(&mut self, expected: &[Result<(), Errno>]) -> anyhow::Result<()> {
        for (probe, _) in &mut self.0 {
            let result = probe.finish()?.map(drop);
            ensure!(expected.contains(&result), "a call ended with {result:?}");
        }
        Ok(())
    }
}
