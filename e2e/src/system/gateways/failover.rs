//! A lock that an NFS client holds excludes a mount, whatever happens to the gateway.

use std::fs;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use random::content;
use rustix::process::Signal;
use serde_json::Value;

use super::client::{Client, FILE};
use super::{OPEN, STAGE, try_lock};
use crate::harness::gateway::{Gateway, GatewaySite};
use crate::harness::wait;
use crate::system::{Run, Tally};

const VOLUME: &str = "default";

/// How long a gateway is away when its node is lost.
const MOVE: Duration = Duration::from_secs(45);

/// The status of a lock that another owner has.
const DENIED: &str = "NFS status 10010";

/// A cluster in which an NFS client has locked the file.
struct Locked {
    gateway: Gateway,
    client: Client,
    file: PathBuf,
    site: GatewaySite,
}

pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    cases(run, tally, Locked::start(run, &[])?)
}

/// The same outside metadata partition 0.
pub fn partitioned(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let commands =
        ["metadata partitions --count=2", &format!("volume create {VOLUME} --size=1GiB --partition=1")];
    cases(run, tally, Locked::start(run, &commands)?)
}

fn cases(run: &Run, tally: &mut Tally, mut locked: Locked) -> anyhow::Result<()> {
    tally.test(STAGE, "a lock survives kills", || locked.kills(run.size(3, 100, 1_000)));
    tally.test(STAGE, "a frozen predecessor is fenced", || locked.frozen());
    tally.test(STAGE, "an evicted gateway restarts", || locked.evicted());
    if run.full {
        tally.test(STAGE, "a lock survives a lost node and a new leader", || locked.moved());
        tally.test(STAGE, "a deleted gateway loses its locks and sessions", || locked.deleted());
    }
    Ok(())
}

/// Starts a process that shares nothing with earlier ones but its certificate.
fn successor(site: &GatewaySite) -> anyhow::Result<Gateway> {
    site.gateway("nfs", "files", &[&OPEN[..], &["--volume", VOLUME]].concat())
}

impl Locked {
    fn start(run: &Run, commands: &[&str]) -> anyhow::Result<Locked> {
        let site = GatewaySite::start_after(&run.scratch("site")?, &[VOLUME], commands)?;
        let (file, gateway) = (site.mount(VOLUME).join(FILE), successor(&site)?);
        fs::write(&file, "")?;
        let (mut client, of_mount) = (Client::mount(&gateway, VOLUME)?, try_lock(&file)?);
        let refused = client.lock();
        ensure!(
            refused.as_ref().is_err_and(|error| error.to_string() == DENIED),
            "beside the mount's lock: {refused:?}"
        );
        drop(of_mount);
        client.lock()?;
        Ok(Locked { gateway, client, file, site })
    }

    fn check_excluded(&self) -> anyhow::Result<()> {
        ensure!(try_lock(&self.file)?.is_none(), "the mount got the lock");
        Ok(())
    }

    fn recover(&mut self) -> anyhow::Result<()> {
        self.check_excluded()?;
        self.client = Client::recover(&self.gateway, VOLUME)?;
        self.check_excluded()
    }

    fn sessions(&self) -> anyhow::Result<Vec<Value>> {
        let all: Vec<Value> = serde_json::from_str(&self.site.ask("session list --json")?)?;
        Ok(all.into_iter().filter(|session| session["node"] != "node").collect())
    }

    fn kills(&mut self, count: u32) -> anyhow::Result<()> {
        let mut longest = Duration::ZERO;
        for round in 0..count {
            let (data, is_clean) = (content(round.into(), 20_000), round % 3 == 2);
            self.client.write(&data)?;
            if is_clean {
                self.gateway.stop()?
            } else {
                self.gateway.kill()?
            }
            let began = Instant::now();
            self.gateway = successor(&self.site)?;
            self.recover()?;
            longest = longest.max(began.elapsed());
            ensure!(!is_clean || fs::read(&self.file)? == data, "a clean stop has lost a write");
        }
        println!("{STAGE}: {count} failovers; the longest took {longest:.2?} until the lock was reclaimed");
        ensure!(self.sessions()?.len() == 2, "sessions are left over: {:?}", self.sessions());
        Ok(())
    }

    fn frozen(&mut self) -> anyhow::Result<()> {
        self.client.write(b"old!")?;
        self.gateway.signal(Signal::STOP)?;
        let mut old = std::mem::replace(&mut self.gateway, successor(&self.site)?);
        self.recover()?;
        self.client.write(b"new!")?;
        old.signal(Signal::CONT)?;
        ensure!(old.wait()?.code() == Some(1) && old.log().contains("has taken over"), "{}", old.log());
        ensure!(fs::read(&self.file)?.starts_with(b"new!"), "the predecessor's write has taken effect");
        self.check_excluded()
    }

    fn evicted(&mut self) -> anyhow::Result<()> {
        self.evict(false)?;
        self.recover()?;
        self.evict(true)?;
        ensure!(try_lock(&self.file)?.is_some(), "the lock has outlasted its session");
        ensure!(
            Client::recover(&self.gateway, VOLUME).is_err(),
            "a lock was reclaimed that the mount has held since"
        );
        self.client = Client::mount(&self.gateway, VOLUME)?;
        self.client.lock()
    }

    fn evict(&mut self, with_locks: bool) -> anyhow::Result<()> {
        let (sessions, starts) = (self.sessions()?, self.gateway.starts());
        let session = sessions.iter().find(|session| (session["gateway_locks"] == true) == with_locks);
        let id = session.and_then(|session| session["id"].as_str()).context("no such session")?;
        self.site.ask(&format!("session evict {id} --yes"))?;
        self.gateway.wait_for_start(starts + 1)
    }

    fn moved(&mut self) -> anyhow::Result<()> {
        // A contended file gets no lease.
        wait::until(MOVE, "a write lease", || {
            self.client.write(b"lost")?;
            Ok(self.sessions()?.iter().any(|session| session["write_leases"] != 0))
        })?;
        self.gateway.kill()?;
        let began = Instant::now();
        fs::read(&self.file)?;
        println!("{STAGE}: the dead gateway's lease held the mount up for {:.1?}", began.elapsed());
        ensure!(self.sessions()?.len() == 1, "only the lock session should be left");
        self.site.servers.metadata.restart()?;
        while began.elapsed() < MOVE {
            self.check_excluded()?;
            sleep(Duration::from_millis(250));
        }
        self.gateway = successor(&self.site)?;
        self.recover()
    }

    fn deleted(&mut self) -> anyhow::Result<()> {
        self.gateway.kill()?;
        let began = Instant::now();
        wait::pausing(Duration::from_millis(250))
            .until_some(4 * MOVE, "released", || try_lock(&self.file))?;
        println!("{STAGE}: the mount got the lock after {:.1?}", began.elapsed());
        ensure!(self.sessions()?.is_empty(), "sessions are left over: {:?}", self.sessions());
        Ok(())
    }
}
