//! Two data centers 10 ms apart, and a witness 50 ms from both: each is lost in turn, and the link between the data centers is cut.
//!
//! Each data center has two nodes with a metadata replica and an agent, and a client that writes to a volume of its own. The volumes
//! are in different metadata partitions. After a fault, a client in the witness's zone takes over the volume of the lost side.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::Value;
use status::stretch::StretchReport;
use tooling::tree;

use super::upgrade::is_refused_mount;
use crate::harness::cluster::{Lab, Shape};
use crate::harness::ledger::Ledger;
use crate::harness::net::Wan;
use crate::harness::wait::{Schedule, every, until_some};
use crate::system::nodes::upgrade::binary_of_0_2;
use crate::system::shared::nodes::target;
use crate::system::{Run, Tally};

const ZONES: [&str; 2] = ["a", "b"];

/// The index of the witness's zone, and the number of its node.
const WITNESS: usize = 2;
const WITNESS_NODE: u8 = 5;

const ROUND_TRIPS: [Duration; 2] = [Duration::from_millis(10), Duration::from_millis(50)];

/// Nothing takes longer, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(120);

const LOOK: Schedule = every(Duration::from_millis(500));

const TURN_ON: [&str; 4] = ["node", "stretch", "--zones=a,b", "--witness-zone=c"];

type Case = fn(&mut Cluster) -> anyhow::Result<()>;

/// Runs the suite.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let cases: [(&str, Case); 6] = [
        (
            "writes go on when the link between the data centers is cut, and the other side is fenced",
            cut_link,
        ),
        ("the whole side writes when the link is cut while the leading one lacks an agent", |cluster| {
            cut_weak_side(cluster, "agent")
        }),
        ("the whole side writes when the link is cut while the leading one lacks a replica", |cluster| {
            cut_weak_side(cluster, "metadata")
        }),
        ("writes go on when the leading data center is lost", |cluster| {
            lose_zone(cluster, cluster.leading_zone()?)
        }),
        ("writes go on when the other data center is lost", |cluster| {
            lose_zone(cluster, 1 - cluster.last_lost)
        }),
        ("writes go on when the witness is lost", lose_witness),
    ];
    let dir = run.scratch("stretch")?.join("lab");
    let shape = Shape { metadata: 5, agents: 4, clients: 0, plain_disks: true, ..Shape::for_tests() };
    let mut lab = Lab::start(&dir, &tree::holdfast(), &shape)?;
    let logs = || format!("with seed {}; logs are in {}", run.seed, dir.display());
    let title = "stretch mode refuses a wrong layout, and gives new volumes four copies";
    if !tally.prerequisite("placement", title, || turn_on(&mut lab).with_context(logs)) {
        return Ok(());
    }
    tally.test("placement", "stretch mode refuses the mounts of an old client", || {
        old_client(&mut lab, &binary_of_0_2(run)?)
    });
    let [a, b] = [0, 1].map(processes);
    let wan = lab.divide_into_zones([&a, &b], ROUND_TRIPS)?;
    let ledgers = [0, 1].map(|zone| Ledger::new(run.seed + zone));
    let mut cluster = Cluster { lab, wan, ledgers, last_lost: 0 };
    for (title, case) in cases {
        if !tally.prerequisite("placement", title, || case(&mut cluster).with_context(logs)) {
            return Ok(());
        }
    }
    // `down` detaches only a volume that is mounted on `mnt` itself.
    for zone in [0, 1] {
        cluster.lab.shut_down(&target(&format!("client-{}", first_node(zone)))?)?;
    }
    cluster.lab.down()
}

/// The number of the first node of a data center, which also has its client.
fn first_node(zone: usize) -> u8 {
    1 + 2 * zone as u8
}

/// The processes of a data center, in the order in which they start.
fn processes(zone: usize) -> Vec<String> {
    let (first, second) = (first_node(zone), first_node(zone) + 1);
    let all =
        [("metadata", first), ("metadata", second), ("agent", first), ("agent", second), ("client", first)];
    all.map(|(role, number)| format!("{role}-{number}")).into()
}

fn ask(lab: &Lab, args: &[&str]) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&lab.ask_leader(&[args, &["--json"]].concat())?)?)
}

fn is_refused(lab: &Lab, args: &[&str], reason: &str) -> anyhow::Result<()> {
    let error = lab.ask_leader(args).err().with_context(|| format!("{args:?} was not refused"))?;
    ensure!(format!("{error:#}").contains(reason), "{args:?} was refused for another reason: {error:#}");
    Ok(())
}

fn turn_on(lab: &mut Lab) -> anyhow::Result<()> {
    LOOK.until_ok(DEADLINE, || is_refused(lab, &TURN_ON, "no storage node is in zone"))?;
    let set_zone = |lab: &Lab, node: u8, zone: &str| {
        LOOK.until_ok(DEADLINE, || lab.ask_leader(&["node", "set", &format!("node-{node}"), "--zone", zone]))
    };
    for node in 1..=4 {
        set_zone(lab, node, ZONES[usize::from(node > 2)])?;
    }
    LOOK.until_ok(DEADLINE, || is_refused(lab, &TURN_ON, "0 in zone c"))?;
    ensure!(ask(lab, &["node", "stretch"])?.is_null(), "a refused request has turned it on");
    set_zone(lab, WITNESS_NODE, "c")?;
    LOOK.until_ok(DEADLINE, || lab.ask_leader(&TURN_ON))?;
    LOOK.until_ok(DEADLINE, || {
        is_refused(lab, &["volume", "create", "coded", "--redundancy=ec:2+2"], "erasure codes")
    })?;
    LOOK.until_ok(DEADLINE, || ask(lab, &["metadata", "partitions", "--count=2"]))?;
    for (zone, name) in ZONES.into_iter().enumerate() {
        let create = ["volume", "create", name, "--size=1GiB", "--partition", &zone.to_string()];
        let created = LOOK.until_ok(DEADLINE, || ask(lab, &create))?;
        ensure!(created["redundancy"] == "replica:4", "a new volume has another redundancy: {created}");
        lab.start_client(first_node(zone), &[name.to_owned()], &[])?;
    }
    Ok(())
}

/// Each partition refuses the client by itself.
fn old_client(lab: &mut Lab, old: &Path) -> anyhow::Result<()> {
    lab.set_program(old)?;
    let refused = [0, 1].into_iter().try_for_each(|partition| {
        let name = format!("idle-{partition}");
        ask(lab, &["volume", "create", &name, "--size=1GiB", "--partition", &partition.to_string()])?;
        is_refused_mount(lab, 6 + partition, &name, "the cluster is in stretch mode")
    });
    lab.set_program(&tree::holdfast()).and(refused)
}

fn print_pause(zone: usize, since: Instant, after: &str) {
    println!(
        "placement: writes in zone {} resumed {:.1} s after {after}",
        ZONES[zone],
        since.elapsed().as_secs_f64()
    );
}

struct Cluster {
    lab: Lab,
    wan: Wan,
    /// What the client of each data center has synced.
    ledgers: [Ledger; 2],
    last_lost: usize,
}

impl Cluster {
    fn volume(&self, node: u8, zone: usize) -> PathBuf {
        self.lab.mount(node).join(ZONES[zone])
    }

    fn report(&self) -> anyhow::Result<StretchReport> {
        Ok(serde_json::from_value(ask(&self.lab, &["node", "stretch"])?)?)
    }

    fn wait_for(&self, what: &str, is: impl Fn(&StretchReport) -> bool) -> anyhow::Result<StretchReport> {
        LOOK.until_ok(DEADLINE, || {
            let report = self.report()?;
            ensure!(is(&report), "never {what}: {report:?}");
            Ok(report)
        })
    }

    /// Waits until nothing is wrong, and both partitions are led from one data center. Returns that one.
    fn leading_zone(&self) -> anyhow::Result<usize> {
        LOOK.until_ok(DEADLINE, || {
            let (report, status) = (self.report()?, ask(&self.lab, &["status"])?);
            ensure!(
                report.weaknesses().is_empty() && status["why"].is_null(),
                "{report:?}: {}",
                status["why"]
            );
            let zone = report.zones.iter().position(|zone| zone.leads).context("the witness leads")?;
            let here = processes(zone)[..2]
                .iter()
                .map(|name| Ok(self.lab.address(name)?.to_string()))
                .collect::<anyhow::Result<Vec<_>>>()?;
            let partitions = ask(&self.lab, &["metadata", "partitions"])?;
            let leaders = [0, 1].map(|number| partitions["partitions"][number]["leader"].clone());
            ensure!(
                leaders.iter().all(|leader| here.iter().any(|at| leader == at)),
                "the leaders are {leaders:?}"
            );
            Ok(zone)
        })
    }

    /// Starts the writers that do not run, and waits until both have synced files.
    fn write(&mut self) -> anyhow::Result<()> {
        for zone in [0, 1] {
            let volume = self.volume(first_node(zone), zone);
            self.ledgers[zone].start(volume);
        }
        self.ledgers.iter().try_for_each(|ledger| ledger.advances(DEADLINE))
    }

    /// Waits until a data center's writer syncs files again, and prints how long that took.
    fn resumes(&self, zone: usize, since: Instant, after: &str) -> anyhow::Result<()> {
        self.ledgers[zone].advances(DEADLINE)?;
        print_pause(zone, since, after);
        Ok(())
    }

    /// Mounts the volume of a lost data center in the witness's zone, and checks what its client had synced.
    fn take_over(&mut self, zone: usize) -> anyhow::Result<()> {
        self.lab.start_client(WITNESS_NODE, &[ZONES[zone].to_owned()], &[])?;
        let files = self.ledgers[zone].check(&self.volume(WITNESS_NODE, zone))?;
        println!("placement: all {files} synced files of zone {} are intact without it", ZONES[zone]);
        self.lab.shut_down(&target(&format!("client-{WITNESS_NODE}"))?)
    }

    /// Stops the writers, waits until the cluster is whole, and checks both volumes on new mounts, which have no cache.
    fn finish(&mut self) -> anyhow::Result<()> {
        self.ledgers.iter_mut().try_for_each(Ledger::stop)?;
        self.leading_zone()?;
        for zone in [0, 1] {
            self.lab.restart(&target(&format!("client-{}", first_node(zone)))?)?;
            self.ledgers[zone].check(&self.volume(first_node(zone), zone))?;
        }
        Ok(())
    }
}

fn cut_link(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.write()?;
    cluster.leading_zone()?;
    cluster.wan.cut(0, 1);
    let (cut, goals) = (Instant::now(), cluster.ledgers.each_ref().map(Ledger::goal));
    let has_resumed = |zone: &usize| cluster.ledgers[*zone].synced() >= goals[*zone];
    let winner = until_some(DEADLINE, "writes on one side", || Ok((0..2).find(has_resumed)))?;
    print_pause(winner, cut, "the link was cut");
    cluster.wait_for("a cut link", |report| report.is_link_cut && report.zones[winner].leads)?;
    let (loser, synced) = (1 - winner, cluster.ledgers[1 - winner].synced());
    ensure!(synced < goals[loser], "both sides have gone on");
    print!("{}", cluster.lab.ask_leader(&["node", "stretch"])?);
    cluster.take_over(loser)?;

    // Without its leader, the winner has no majority. The loser takes over, although it lacks the newest data.
    let leader = target(&cluster.lab.leader()?)?;
    cluster.lab.stop(&leader)?;
    cluster.wait_for("a leader on the other side", |report| {
        report.zones[loser].leads && report.zones[loser].is_behind
    })?;
    ensure!(cluster.ledgers[loser].synced() == synced, "the side that was cut off has synced a file");
    cluster.lab.resume(&leader)?;
    cluster.resumes(winner, Instant::now(), "the side with the data had its majority back")?;

    let client = target(&format!("client-{}", first_node(loser)))?;
    cluster.wan.heal();
    ensure!(cluster.ledgers[loser].fails(DEADLINE), "the fenced mount still takes writes");
    cluster.lab.kill(&client)?;
    cluster.finish()
}

fn cut_weak_side(cluster: &mut Cluster, role: &str) -> anyhow::Result<()> {
    cluster.write()?;
    let (weak, leader) = (cluster.leading_zone()?, cluster.lab.leader()?);
    let lost = processes(weak).into_iter().find(|name| name.starts_with(role) && *name != leader);
    let lost = target(&lost.context("no such process")?)?;
    cluster.lab.stop(&lost)?;
    cluster.write()?;
    cluster.wait_for("a shortage", |report| report.zones[weak].shortage().is_some())?;
    let told = LOOK.until_ok(DEADLINE, || cluster.lab.ask_leader(&["node", "stretch"]))?;
    ensure!(!told.contains("survives"), "the promise stands: {told}");
    cluster.wan.cut(0, 1);
    cluster.resumes(
        1 - weak,
        Instant::now(),
        &format!("a cut, with one {role} process less in the other"),
    )?;
    cluster.wan.heal();
    cluster.lab.resume(&lost)?;
    cluster.finish()
}

fn lose_zone(cluster: &mut Cluster, lost: usize) -> anyhow::Result<()> {
    cluster.write()?;
    // A data center that has lost its power does not refuse connections either.
    cluster.wan.cut(lost, 1 - lost);
    cluster.wan.cut(lost, WITNESS);
    let (began, processes) = (Instant::now(), processes(lost));
    processes.iter().try_for_each(|name| cluster.lab.stop(&target(name)?))?;
    cluster.resumes(1 - lost, began, "the other data center was lost")?;
    ensure!(cluster.ledgers[lost].fails(DEADLINE), "a killed mount still takes writes");
    cluster.wait_for("a lost zone", |report| report.zones[lost].is_down() && !report.is_link_cut)?;
    cluster.take_over(lost)?;
    cluster.wan.heal();
    processes.iter().try_for_each(|name| cluster.lab.resume(&target(name)?))?;
    cluster.last_lost = lost;
    cluster.finish()
}

fn lose_witness(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.write()?;
    let witness = target(&format!("metadata-{WITNESS_NODE}"))?;
    cluster.lab.stop(&witness)?;
    cluster.wait_for("a lost witness", |report| report.witness.is_down())?;
    cluster.write()?;
    // An empty replica at its address replaces it.
    cluster.lab.wipe(&witness)?;
    cluster.lab.resume(&witness)?;
    cluster.finish()
}
