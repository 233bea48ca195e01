//! Disks that stop answering, while their processes keep their connections: under the metadata leader, and under agents.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use tooling::tree;

use super::replicas::{REPLACED_WITHIN, is_whole};
use super::{GOES_ON_WITHIN, Run, Tally};
use crate::harness::cluster::{Lab, Shape, while_disks_hang};
use crate::harness::http;
use crate::harness::ledger::Ledger;
use crate::harness::wait::{Schedule, every, until};

/// Ample for a busy machine, but less than the 30 s after which a data disk has failed in any case.
const RESUMES_WITHIN: Duration = Duration::from_secs(27);

/// Within each replica's own network.
const METRICS: &str = "127.0.0.1:7490";

const LOOK: Schedule = every(Duration::from_millis(500));

/// One volume in each of two partitions.
const VOLUMES: [&str; 2] = ["0", "1"];

type Case = fn(&Lab, &[Ledger]) -> anyhow::Result<()>;

/// The cases, on a cluster of their own.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let cases: [(&str, Case); 3] = [
        ("syncs resume while the disk of the metadata leader hangs", hung_leader),
        ("syncs resume while a data disk hangs", hung_agent),
        ("writers wait without errors while all data disks hang", all_agents_hung),
    ];
    let (dir, flags) =
        (run.scratch("hung-disks")?.join("lab"), [vec![format!("--metrics={METRICS}")], Vec::new()]);
    let mut lab =
        Lab::start(&dir, &tree::holdfast(), &Shape { metadata: 3, clients: 0, flags, ..Shape::for_tests() })?;
    until(REPLACED_WITHIN, "three replicas", || is_whole(&lab, 3))?;
    LOOK.until_ok(GOES_ON_WITHIN, || lab.ask_leader(&["metadata", "partitions", "--count=2"]))?;
    for name in VOLUMES {
        let create = ["volume", "create", name, "--size=1GiB", "--redundancy=replica:3", "--partition", name];
        LOOK.until_ok(GOES_ON_WITHIN, || lab.ask_leader(&create))?;
    }
    lab.start_client(1, &VOLUMES.map(String::from), &[])?;
    let (mut ledgers, mounts) =
        (VOLUMES.map(|_| Ledger::new(run.seed)), VOLUMES.map(|name| lab.mount(1).join(name)));
    ledgers.iter_mut().zip(&mounts).for_each(|(ledger, mount)| ledger.start(mount.clone()));
    for (name, case) in cases {
        let test = || {
            case(&lab, &ledgers)?;
            ledgers.iter().try_for_each(|ledger| ledger.advances(GOES_ON_WITHIN))?;
            heals(&lab)
        };
        if !tally.test("nodes", name, || test().with_context(|| format!("logs are in {}", dir.display()))) {
            return Ok(());
        }
    }
    ledgers.iter_mut().try_for_each(Ledger::stop)?;
    let client = super::target("client-1")?;
    lab.restart(&client)?;
    ledgers.iter().zip(&mounts).try_for_each(|(ledger, mount)| ledger.check(mount).map(drop))?;
    lab.shut_down(&client)?;
    lab.down()
}

fn heals(lab: &Lab) -> anyhow::Result<()> {
    LOOK.until_ok(GOES_ON_WITHIN, || {
        let why = &lab.status(&lab.leader()?)?["why"];
        ensure!(why.is_null(), "the cluster has not healed: {why}");
        Ok(())
    })
}

fn resume(ledgers: &[Ledger], sick: &str) -> anyhow::Result<()> {
    let began = Instant::now();
    ledgers.iter().try_for_each(|ledger| ledger.advances(RESUMES_WITHIN))?;
    println!("nodes: syncs resumed {:.1} s after the disk of {sick} hung", began.elapsed().as_secs_f64());
    Ok(())
}

fn get(lab: &Lab, name: &str, path: &str) -> anyhow::Result<http::Response> {
    let server = lab.in_network(name, || http::connect(METRICS))?;
    server.set_read_timeout(Some(Duration::from_secs(5)))?;
    http::send(server, &format!("GET {path}"), "")
}

fn is_named(lab: &Lab, sick: &str) -> anyhow::Result<()> {
    let (health, path) = (get(lab, sick, "/healthz")?, lab.data(sick)?.display().to_string());
    ensure!(health.status == 503 && health.body.contains(&path), "the health check says: {health:?}");
    let sample = format!("disk_node=\"{}\",state=\"hung\"}} 1", sick.replace("metadata", "node"));
    let mut others = (1..=3).map(|number| format!("metadata-{number}")).filter(|name| name != sick);
    let leader = others.find(|name| get(lab, name, "/metrics").is_ok_and(|page| page.body.contains(&sample)));
    let why = lab.status(&leader.context("no metric names the disk")?)?["why"].to_string();
    ensure!(why.contains(&path), "the leader says: {why}");
    Ok(())
}

fn hung_leader(lab: &Lab, ledgers: &[Ledger]) -> anyhow::Result<()> {
    // A hang at the end of a checkpoint blocks all readers of rows, and so the whole process. It then cannot name its disk.
    let mut named = Ok(());
    for _ in 0..4 {
        heals(lab)?;
        let sick = LOOK.until_ok(GOES_ON_WITHIN, || lab.leader())?;
        named = while_disks_hang(&[lab.home(&sick)], || {
            resume(ledgers, &sick)?;
            Ok(LOOK.until_ok(RESUMES_WITHIN, || is_named(lab, &sick)))
        })?;
        if named.is_ok() {
            break;
        }
    }
    named
}

fn hung_agent(lab: &Lab, ledgers: &[Ledger]) -> anyhow::Result<()> {
    while_disks_hang(&[lab.home("agent-2")], || resume(ledgers, "agent-2"))
}

fn all_agents_hung(lab: &Lab, _: &[Ledger]) -> anyhow::Result<()> {
    while_disks_hang(&["agent-1", "agent-2", "agent-3"].map(|name| lab.home(name)), || {
        LOOK.until_ok(RESUMES_WITHIN, || {
            let disks = &lab.status(&lab.leader()?)?["disks"];
            let has_stalled = |at: usize| disks[at]["state"] == "away";
            ensure!((0..3).all(has_stalled), "not all disks have stalled: {disks}");
            Ok(())
        })
    })
}
