//! One cluster with 500 volumes, and one with 5,000.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde_json::Value;
use status::admin::{AdminAnswer, AdminCall, AdminRequest};
use status::volume::{VolumeChange, VolumeRequest};

use super::{RATIO_MAX, check_memory, compare, in_turns, print};
use crate::harness::gateway::GatewaySite;
use crate::harness::http;
use crate::harness::served::{Up, number};
use crate::system::memory::of_tree;
use crate::system::{Run, Tally};

const VOLUMES: [usize; 2] = [500, 5_000];

const ROUNDS: usize = 41;
const MOUNTS: usize = 15;

/// Volumes that are created at once.
const CREATORS: usize = 10;

/// The time in which an idle leader runs each of its periodic tasks.
const IDLE: Duration = Duration::from_secs(30);

/// The chart's request for a metadata replica.
const MEMORY_MIB: u64 = 256;

/// What the start of a client, its mount and its stop may add to the log.
const ENTRIES_MAX: u64 = 20;

struct Site {
    dir: PathBuf,
    cluster: GatewaySite,
    admin: Admin,
}

/// The data directory of a leader.
struct Admin(PathBuf);

/// Creates the volumes, and compares each operation and the idle leaders.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let sites =
        [Site::start(run.scratch("small")?, VOLUMES[0])?, Site::start(run.scratch("large")?, VOLUMES[1])?];
    // Spread over all volumes.
    let old = |side: usize, round: usize| name(round * (VOLUMES[side] / ROUNDS));
    compare(tally, "create a volume", ROUNDS, |side, round| {
        sites[side].admin.create(&format!("new-{round}"))
    });
    compare(tally, "look up a volume", ROUNDS, |side, round| {
        match sites[side].admin.ask(VolumeRequest::Find { name: old(side, round) })? {
            AdminAnswer::Volumes { volumes } if volumes.len() == 1 => Ok(()),
            other => bail!("unexpected answer: {other:?}"),
        }
    });
    compare(tally, "resize a volume", ROUNDS, |side, round| {
        sites[side].admin.change(&old(side, round), VolumeChange::Resize { bytes: Some(2 << 30) })
    });
    compare(tally, "holdfast snapshot create", ROUNDS, |side, round| {
        sites[side].cluster.ask(&format!("snapshot create s{round} {}", old(side, round))).map(drop)
    });
    compare(tally, "holdfast volume delete", ROUNDS, |side, round| {
        sites[side].cluster.ask(&format!("volume delete new-{round} --yes")).map(drop)
    });

    let (flags, before) = ([sites[0].client_flags()?, sites[1].client_flags()?], sites[1].entries()?);
    compare(tally, "start a client, mount, stat and unmount", MOUNTS, |side, round| {
        let mut up = Up { args: flags[side].clone(), ..Up::in_folder(&sites[side].dir.join("client"), "") };
        let mount = up.also_mount(&old(side, round))?;
        // The first mount is that of the volume `default`.
        up.args.push("--shared".into());
        let served = up.start()?;
        ensure!(rustix::fs::statvfs(&mount)?.f_blocks > 0, "the volume has no size");
        served.stop().map(drop)
    });
    tally.test("sizing", "a client adds few log entries", || {
        let entries = (sites[1].entries()? - before) / MOUNTS as u64;
        println!("sizing: {entries} log entries for each client with two mounts");
        ensure!((1..=ENTRIES_MAX).contains(&entries), "{entries} entries");
        Ok(())
    });
    tally.test("sizing", "idle leaders use the same processor time", || {
        // The first look at a new volume is not idle work.
        std::thread::sleep(IDLE);
        let entries = sites[1].entries()?;
        let before = [sites[0].processor_time()?, sites[1].processor_time()?];
        std::thread::sleep(IDLE);
        let used = [sites[0].processor_time()? - before[0], sites[1].processor_time()? - before[1]];
        let ratio = print("processor time for each idle second", used.map(|used| used / IDLE.as_secs_f64()));
        ensure!(sites[1].entries()? == entries, "the idle leader has written to its log");
        ensure!(ratio <= RATIO_MAX, "it uses {ratio:.2} times as much");
        Ok(())
    });
    let memory = |side: usize| of_tree(sites[side].cluster.servers.metadata.pid());
    check_memory(tally, "memory of the leader", [memory(0)?, memory(1)?], MEMORY_MIB);

    for command in ["status", "volume describe default"] {
        compare(tally, &format!("holdfast {command}"), ROUNDS, |side, _| {
            sites[side].cluster.ask(command).map(drop)
        });
    }
    // Its output has a line for each volume.
    print("holdfast volume list", in_turns(3, |side, _| sites[side].cluster.ask("volume list").map(drop))?);
    Ok(())
}

fn name(volume: usize) -> String {
    format!("volume-{volume}")
}

impl Site {
    fn start(dir: PathBuf, volumes: usize) -> anyhow::Result<Site> {
        let admin = Admin(dir.join("metadata"));
        let site = Site { cluster: GatewaySite::start(&dir, &[])?, admin, dir };
        let admin = &site.admin;
        std::thread::scope(|scope| {
            let create =
                |first| (first..volumes).step_by(CREATORS).try_for_each(|at| admin.create(&name(at)));
            let creators: Vec<_> = (0..CREATORS).map(|first| scope.spawn(move || create(first))).collect();
            creators.into_iter().try_for_each(|one| one.join().expect("a creator returns its errors"))
        })?;
        let found = number(&site.status()?, "/metadata/volumes")?;
        ensure!(found == volumes as u64 + 1, "there are {found} volumes");
        Ok(site)
    }

    fn client_flags(&self) -> anyhow::Result<Vec<String>> {
        Ok(self.cluster.client_flags("visitor")?.into())
    }

    fn status(&self) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&self.cluster.ask("status --json")?)?)
    }

    /// The entries that the log has had.
    fn entries(&self) -> anyhow::Result<u64> {
        number(&self.status()?, "/metadata/applied")
    }

    /// The processor time of the leader's threads, in microseconds.
    fn processor_time(&self) -> anyhow::Result<f64> {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.cluster.servers.metadata.pid()))?;
        // The user and the system time, in ticks of 10 ms; see proc_pid_stat(5).
        let fields = stat.rsplit_once(')').context("no command")?.1.split_whitespace();
        Ok(fields.skip(11).take(2).map(str::parse::<f64>).sum::<Result<f64, _>>()? * 1e4)
    }
}

impl Admin {
    fn create(&self, name: &str) -> anyhow::Result<()> {
        let create = VolumeChange::Create {
            bytes: Some(1 << 30),
            copies: None,
            consistency: None,
            options: [].into(),
            partition: None,
        };
        self.change(name, create)
    }

    fn change(&self, name: &str, change: VolumeChange) -> anyhow::Result<()> {
        match self.ask(VolumeRequest::Change { name: name.into(), change, bypass_kubernetes: false })? {
            AdminAnswer::Volume(_) => Ok(()),
            other => bail!("unexpected answer: {other:?}"),
        }
    }

    /// Sends what `holdfast volume` sends. The start of that command would take longer than the request.
    fn ask(&self, request: VolumeRequest) -> anyhow::Result<AdminAnswer> {
        let call =
            serde_json::to_string(&AdminCall { by: "test".into(), request: AdminRequest::Volume(request) })?;
        http::admin(&self.0, "POST /admin", &call)?.json()
    }
}
