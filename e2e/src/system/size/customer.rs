//! The life of a large cluster under a database: restarts, a new replica, a backup and its restore, and a large deletion.
//!
//! It prints times and memory, and fails only if a step does not end or the database loses a commit.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::Value;

use super::STAGE;
use super::client::Client;
use super::cluster::{Cluster, POLL, SMALL, Shape, process_figure};
use super::load::{Load, Syncs};
use super::replicas::transfers;
use super::rows::Synthetic;
use crate::harness::http;
use crate::harness::loopback::Daemon;
use crate::harness::served;
use crate::system::postgres::{Clients, Running, Server};
use crate::system::{Run, Tally};

/// The environment variable with another number of files.
const FILES_VARIABLE: &str = "HOLDFAST_SIZE_FILES";

const COMMANDS: [&str; 4] = ["status", "volume list", "snapshot list", "doctor"];

/// What the pages of the console ask for.
const ROUTES: [&str; 8] = [
    "overview?fresh=true",
    "findings?fresh=true",
    "claims?fresh=true",
    "nodes?fresh=true",
    "snapshots",
    "jobs",
    "sessions",
    "history",
];

type Step = fn(&mut Customer) -> anyhow::Result<()>;

/// What a step requires of a run that selects only some steps.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Needs {
    /// It runs even if it is not selected.
    Always,
    OneReplica,
    ThreeReplicas,
}

const STEPS: [(&str, Needs, Step); 9] = [
    ("start the database", Needs::Always, Customer::start_database),
    ("restart each agent", Needs::OneReplica, Customer::restart_agents),
    ("restart each replica", Needs::ThreeReplicas, Customer::restart_replicas),
    ("restart the client's engine", Needs::OneReplica, Customer::restart_engine),
    ("replace a replica", Needs::ThreeReplicas, Customer::replace_replica),
    ("take a metadata backup", Needs::OneReplica, Customer::back_up),
    ("restore a metadata backup", Needs::ThreeReplicas, Customer::restore),
    ("delete the large volume", Needs::OneReplica, |customer| customer.cluster.purge()),
    ("check the database", Needs::Always, Customer::stop_database),
];

pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let files =
        std::env::var(FILES_VARIABLE).map_or(Ok(run.count(100_000, 10_000_000)), |text| text.parse::<u64>());
    let files = files.with_context(|| format!("{FILES_VARIABLE} must be a number"))?;
    let data = Synthetic { files, ..Synthetic::default() };
    let needs_three =
        STEPS.iter().any(|(name, needs, _)| *needs == Needs::ThreeReplicas && tally.selects(name));
    let replicas = if needs_three { 3 } else { 1 };
    let mut shape = Shape { replicas, agents: 3, is_full_size: true, ..Shape::with(data) };
    shape.patience += Duration::from_millis(files);
    let began = Instant::now();
    let cluster = Cluster::start(run.scratch("customer")?, shape)?;
    println!("{STAGE}: a cluster with {files} files was made and started in {:.1?}", began.elapsed());
    let mut customer = Customer {
        work: None,
        database: None,
        cluster,
        longest_sync: Duration::ZERO,
        peak_kib: BTreeMap::new(),
    };
    for (name, needs, step) in STEPS {
        if needs != Needs::Always && !tally.selects(name) {
            tally.test(STAGE, name, || Ok(()));
            continue;
        }
        let has_ended = tally.prerequisite(STAGE, name, || step(&mut customer));
        customer.note_memory();
        if !has_ended {
            break;
        }
        customer.report(name)?;
    }
    println!("{STAGE}: the longest sync took {:.1?}", customer.longest_sync);
    for (process, kib) in &customer.peak_kib {
        println!("{STAGE}: peak memory of {process}: {} MiB", kib >> 10);
    }
    Ok(())
}

struct Customer {
    /// `None` while the small volume is not mounted.
    work: Option<Work>,
    /// `None` until it is created.
    database: Option<(Server, Clients)>,
    cluster: Cluster,
    longest_sync: Duration,
    peak_kib: BTreeMap<String, u64>,
}

/// The clients of the database, and syncs beside them whose times are known.
struct Work {
    commits: Running,
    load: Load,
    client: Client,
}

impl Customer {
    fn start_database(&mut self) -> anyhow::Result<()> {
        let (client, dir) = (Client::mount(&self.cluster, SMALL, &[])?, &self.cluster.dir);
        let (server, clients) = match &mut self.database {
            Some(database) => {
                database.0.start()?;
                database
            }
            None => {
                let mut server = Server::new(dir, &client.mount.join("postgres"), dir)?;
                server.start()?;
                let clients = Clients::new(&server, dir, 1)?;
                self.database.insert((server, clients))
            }
        };
        let commits = clients.start(server)?;
        commits.wait(1, self.cluster.patience)?;
        let load = Syncs::new(&client.mount.join("probe"), 8 << 10, Duration::from_millis(50))?.spawn();
        self.work = Some(Work { commits, load, client });
        Ok(())
    }

    /// Checks that the database has every commit, and unmounts its volume.
    fn stop_database(&mut self) -> anyhow::Result<()> {
        self.note_memory();
        let Work { commits, load, client } = self.work.take().context("the database does not run")?;
        let (server, clients) = self.database.as_mut().context("there is no database")?;
        self.longest_sync = self.longest_sync.max(load.take_longest());
        load.stop()?;
        commits.begin();
        server.kill()?;
        clients.finish(commits)?;
        server.start()?;
        clients.check(server)?;
        server.stop()?;
        client.unmount()
    }

    fn restart_agents(&mut self) -> anyhow::Result<()> {
        for index in 0..self.cluster.agents.len() {
            self.note_memory();
            self.cluster.agents[index].stop()?;
            self.cluster.wait_until_degraded()?;
            self.wait_for_syncs()?;
            let began = Instant::now();
            self.cluster.agents[index].restart()?;
            let ready = began.elapsed();
            self.cluster.wait_until_whole()?;
            println!(
                "{STAGE}: agent-{index} was ready after {ready:.1?}, and whole after {:.1?}",
                began.elapsed()
            );
        }
        Ok(())
    }

    fn restart_replicas(&mut self) -> anyhow::Result<()> {
        (0..self.cluster.replicas.len()).try_for_each(|index| self.restart_replica(index, false))
    }

    fn replace_replica(&mut self) -> anyhow::Result<()> {
        self.restart_replica((self.cluster.leader()? + 1) % self.cluster.replicas.len(), true)
    }

    fn restart_replica(&mut self, index: usize, is_wiped: bool) -> anyhow::Result<()> {
        self.note_memory();
        let (began, before) = (Instant::now(), transfers(&self.cluster.replicas[index]));
        self.cluster.replicas[index].stop()?;
        if is_wiped {
            fs::remove_dir_all(self.cluster.data(index))?;
        }
        self.wait_for_syncs()?;
        let applied = |replica: &Daemon| replica.counter("holdfast_raft_applied_entries_total");
        let goal = applied(&self.cluster.replicas[self.cluster.leader()?])?;
        self.cluster.replicas[index].restart()?;
        let replica = &self.cluster.replicas[index];
        POLL.until(self.cluster.patience, "caught up", || Ok(applied(replica).is_ok_and(|now| now >= goal)))?;
        self.cluster.wait_until_current()?;
        let received = transfers(replica) - before;
        println!(
            "{STAGE}: replica-{index} was current after {:.1?}, with {received} transfers",
            began.elapsed()
        );
        self.cluster.wait_until_whole()
    }

    fn restart_engine(&mut self) -> anyhow::Result<()> {
        let work = self.work.as_ref().context("nothing is mounted")?;
        let engine = served::engines(&work.client.dir).pop().context("the client has no engine")?;
        engine.kill(self.cluster.patience)?;
        self.wait_for_syncs()
    }

    fn back_up(&mut self) -> anyhow::Result<()> {
        let (began, backup) = (Instant::now(), self.cluster.dir.join("backup"));
        self.cluster.ask(&format!("metadata backup {}", backup.display()))?;
        println!("{STAGE}: a backup of {} MiB took {:.1?}", backup.metadata()?.len() >> 20, began.elapsed());
        Ok(())
    }

    /// A restore forgets later commits, so this one is of a backup that was taken while the database was stopped.
    fn restore(&mut self) -> anyhow::Result<()> {
        self.stop_database()?;
        self.back_up()?;
        let earlier = self.last_restore_job()?["id"].as_u64();
        self.note_memory();
        self.cluster.replicas.iter_mut().try_for_each(Daemon::stop)?;
        (1..self.cluster.replicas.len())
            .try_for_each(|index| fs::remove_dir_all(self.cluster.data(index)))?;
        let began = Instant::now();
        self.cluster.restore(&self.cluster.dir.join("backup"))?;
        println!("{STAGE}: the backup was restored after {:.1?}", began.elapsed());
        self.cluster.replicas.iter_mut().try_for_each(Daemon::restart)?;
        self.cluster.wait_until_current()?;
        println!("{STAGE}: all replicas were current after {:.1?}", began.elapsed());
        self.start_database()?;
        POLL.until(self.cluster.patience, "finished the job of the restore", || {
            let job = self.last_restore_job()?;
            ensure!(job["state"] != "failed", "the job has failed: {job}");
            Ok(job["id"].as_u64() > earlier && job["state"] == "done")
        })?;
        println!("{STAGE}: the job of the restore was done after {:.1?}", began.elapsed());
        self.cluster.wait_until_whole()
    }

    fn last_restore_job(&self) -> anyhow::Result<Value> {
        let jobs: Vec<Value> = serde_json::from_str(&self.cluster.ask("job list --json")?)?;
        let restores = jobs.into_iter().filter(|job| job["kind"] == "restore");
        Ok(restores.max_by_key(|job| job["id"].as_u64()).unwrap_or_default())
    }

    /// Waits until the database and the probe have both synced again.
    fn wait_for_syncs(&mut self) -> anyhow::Result<()> {
        let Some(Work { commits, load, .. }) = &mut self.work else { return Ok(()) };
        let (told, synced) = (commits.told(), load.syncs()?);
        // The first sync may have ended before this call.
        POLL.until(self.cluster.patience, "synced again", || {
            Ok(load.syncs()? > synced + 1 && commits.told() > told)
        })
    }

    /// Prints the longest sync of a step, and the times of the commands and of the console's requests after it.
    fn report(&mut self, step: &str) -> anyhow::Result<()> {
        let mut times = Vec::new();
        for line in COMMANDS {
            let began = Instant::now();
            self.cluster.ask(line)?;
            times.push(format!("{line} {:.1?}", began.elapsed()));
        }
        for route in ROUTES {
            let (data, began) = (self.cluster.data(self.cluster.leader()?), Instant::now());
            let response = http::admin(&data, &format!("GET /api/v1/{route}"), "")?;
            ensure!(response.status == 200, "the request for {route} has failed: {response:?}");
            times.push(format!("/{} {:.1?}", route.trim_end_matches("?fresh=true"), began.elapsed()));
        }
        self.wait_for_syncs()?;
        if let Some(work) = &self.work {
            let longest = work.load.take_longest();
            self.longest_sync = self.longest_sync.max(longest);
            times.insert(0, format!("longest sync {longest:.1?}"));
        }
        println!("{STAGE}: {step}: {}", times.join(", "));
        Ok(())
    }

    /// Records the peak of each running process. A restart would lose it.
    fn note_memory(&mut self) {
        let named = |role: &str, daemons: &[Daemon]| {
            Vec::from_iter(
                daemons.iter().enumerate().map(|(index, one)| (format!("{role}-{index}"), one.pid())),
            )
        };
        let engines = served::engines(&self.cluster.dir).into_iter();
        let engines = engines.map(|engine| ("the client's engine".to_owned(), engine.pid));
        let servers =
            [named("replica", &self.cluster.replicas), named("agent", &self.cluster.agents)].concat();
        for (name, pid) in servers.into_iter().chain(engines) {
            if let Ok(kib) = process_figure(pid, "status", "VmHWM") {
                let peak = self.peak_kib.entry(name).or_default();
                *peak = kib.max(*peak);
            }
        }
    }
}
