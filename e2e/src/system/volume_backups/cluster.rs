//! A cluster with three metadata replicas, whose replicator takes the backups of an encrypted volume.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::{Context, ensure};
use status::volume_backup::{PlanReport, RestoreReport, RestoreState};
use tooling::tree;

use super::{Backups, DEADLINE, Files, POLL, STAGE, await_request, fill};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::http::scrape;
use crate::harness::s3::{Hold, S3};
use crate::harness::wait;
use crate::system::shared::nodes::target;
use crate::system::{Run, Tally};

const SERVER: Ipv4Addr = Ipv4Addr::new(10, 77, 9, 1);

/// Where each metadata replica serves its metrics, in its own network.
const METRICS: &str = "127.0.0.1:7490";

const REPLICATOR: &str = "client-9";

/// The shortest interval of a schedule, in seconds.
const INTERVAL: u64 = 60;

struct World {
    lab: Lab,
    s3: S3,
    /// The flag with the master key.
    key: String,
    /// The number of the last client.
    client: u8,
    /// The MiB that each test writes.
    size: u64,
}

type Case = (&'static str, fn(&mut World) -> anyhow::Result<()>);

const CASES: [Case; 3] = [
    ("a backup and a restore survive a new leader", |world| world.interrupt("a", World::replace_leader)),
    ("a backup and a restore survive a killed replicator", |world| {
        world.interrupt("b", World::kill_replicator)
    }),
    ("the leader reports a stopped worker after two intervals", World::overdue),
];

/// Runs the tests on one cluster.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let dir = run.scratch(STAGE)?;
    let flags = [vec![format!("--metrics={METRICS}")], Vec::new()];
    let shape = Shape { metadata: 3, agents: 2, clients: 0, plain_disks: true, flags, ..Shape::for_tests() };
    let lab = Lab::start(&dir.join("lab"), &tree::holdfast(), &shape)?;
    let s3 =
        S3::before_minio(&dir.join("s3"), &lab.add_outsider(SERVER)?, SocketAddr::from((SERVER, 9_000)))?;
    fs::write(dir.join("keys"), format!("1:{}", "k".repeat(32)))?;
    let key = format!("--key-file={}", dir.join("keys").display());
    let mut world = World { lab, s3, key, client: 0, size: run.count(40, 200) };
    if tally.prerequisite(STAGE, "a target needs a replicator", || world.prepare()) {
        for (title, case) in CASES {
            tally.test(STAGE, title, || case(&mut world));
        }
    }
    // A failed suite keeps its logs.
    if tally.failed() == 0 {
        world.lab.remove_client(1)?;
        world.lab.down()?;
    }
    Ok(())
}

fn unix_time() -> anyhow::Result<u64> {
    Ok(SystemTime::UNIX_EPOCH.elapsed()?.as_secs())
}

impl World {
    fn leader(&self) -> anyhow::Result<String> {
        Ok(self.lab.name(&target("leader")?)?.to_string())
    }

    fn backups(&self) -> anyhow::Result<Backups> {
        Ok(Backups::of(self.lab.data(&self.leader()?)?))
    }

    /// Mounts a volume on a new node.
    fn mount(&mut self, volume: &str) -> anyhow::Result<PathBuf> {
        self.client += 1;
        self.lab.start_client(self.client, &[volume.to_owned()], std::slice::from_ref(&self.key))?;
        Ok(self.lab.mount(self.client).join(volume))
    }

    fn prepare(&mut self) -> anyhow::Result<()> {
        let create = ["volume", "create", "data", "--redundancy=replica:2", "--encryption=aes-256-gcm"];
        POLL.until_ok(DEADLINE, || {
            let level = &self.lab.status(&self.leader()?)?["metadata"]["feature_level"];
            ensure!(level.as_u64() >= Some(2), "the feature level is {level}");
            self.lab.ask_leader(&create)
        })?;
        self.mount("data")?;
        let vault = Backups::vault(&self.s3)?;
        // A new leader first waits to hear from one.
        let add = format!("target add main {}", vault.0.join(" "));
        POLL.until_ok(DEADLINE, || self.backups()?.fails(&add, "replicator"))?;
        self.lab.add_replicator(9, std::slice::from_ref(&self.key))?;
        POLL.until_ok(DEADLINE, || self.backups()?.plan("main", &vault, "data"))
    }

    /// The leader's value of a metric that has at most one series.
    fn metric(&self, name: &str) -> anyhow::Result<Option<u64>> {
        let text = self.lab.in_network(&self.leader()?, || scrape(METRICS.parse()?))?;
        let name = format!("holdfast_volume_backup_{name}");
        let line = text.lines().find(|line| line.split([' ', '{']).next() == Some(&name));
        Ok(line.and_then(|line| line.rsplit(' ').next()?.parse().ok()))
    }

    fn replace_leader(&mut self) -> anyhow::Result<()> {
        let old = target(&self.leader()?)?;
        self.lab.stop(&old)?;
        let new = self.leader()?;
        println!("{STAGE}: {new} leads instead of {old}");
        self.lab.resume(&old)
    }

    fn kill_replicator(&mut self) -> anyhow::Result<()> {
        self.lab.kill(&target(REPLICATOR)?)
    }

    /// Injects a fault while a backup waits for the upload of a pack, and again while its restore waits for a download.
    fn interrupt(&mut self, name: &str, fault: fn(&mut World) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let files = fill(&self.lab.mount(1).join("data"), name, self.size, self.client.into())?;
        let during = |world: &mut World, hold: Hold, line: &str| {
            world.backups()?.run(&format!("{line} --no-wait"))?;
            await_request(&hold)?;
            fault(world)
        };
        let hold = self.s3.hold("PUT", ".data");
        during(self, hold, "now main")?;
        let id = self.backups()?.finish("main")?;
        self.backups()?.verify(&id)?;

        let hold = self.s3.hold("GET", ".data");
        during(self, hold, &format!("restore {id} --as {name}"))?;
        POLL.until_ok(DEADLINE, || {
            let restores: Vec<RestoreReport> = self.backups()?.json("restores")?;
            let is_done = |one: &RestoreReport| one.spec.name == name && one.state == RestoreState::Done;
            ensure!(restores.iter().any(is_done), "the restore is not done: {restores:?}");
            Ok(())
        })?;
        self.compare(name, &files)
    }

    fn compare(&mut self, volume: &str, files: &Files) -> anyhow::Result<()> {
        files.are_in(&self.mount(volume)?)?;
        self.lab.remove_client(self.client)?;
        self.lab.ask_leader(&["fsck"]).map(drop)
    }

    fn overdue(&mut self) -> anyhow::Result<()> {
        let (backups, began) = (self.backups()?, unix_time()?);
        let last_complete = |backups: &Backups| {
            anyhow::Ok(backups.json::<PlanReport>("plan show main")?.last_complete.map(|backup| backup.taken))
        };
        backups.run("plan set main --schedule 1min:3 --yes")?;
        POLL.until(DEADLINE, "took a scheduled backup", || Ok(last_complete(&backups)? >= Some(began)))?;
        self.lab.stop(&target(REPLICATOR)?)?;
        // The leader that raises the alert has never heard from the worker.
        self.replace_leader()?;
        let taken = last_complete(&self.backups()?)?.context("the new leader knows no backup")?;

        let slowly = wait::pausing(Duration::from_secs(2));
        slowly.until(2 * DEADLINE, "overdue", || {
            let (asked, is_overdue) = (unix_time()?, self.metric("overdue")?);
            ensure!(
                is_overdue != Some(0) || asked < taken + 3 * INTERVAL,
                "it is not overdue after three intervals"
            );
            Ok(is_overdue == Some(1))
        })?;
        let age = unix_time()? - taken;
        println!("{STAGE}: overdue {age} s after the last backup");
        ensure!(age >= 2 * INTERVAL, "it is overdue too early");
        ensure!(self.metric("worker_up")? == Some(0), "void: the worker is running");
        self.lab.resume(&target(REPLICATOR)?)?;
        POLL.until(DEADLINE, "caught up", || Ok(self.metric("overdue")? == Some(0)))
    }
}
