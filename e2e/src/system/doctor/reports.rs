//! The reports go by the data that volumes have, and not by the placement groups. They count the metadata too.

use std::path::Path;

use anyhow::{Context, ensure};
use serde_json::Value;
use status::problem::Code;
use status::{DiskState, Report, UpState};
use tooling::tree;

use crate::harness::cluster::Shape;
use crate::harness::doctor::Doctor;
use crate::harness::http;
use crate::system::placement::cluster::{Cluster, METADATA, Marked};
use crate::system::shared::nodes::target;
use crate::system::{Run, Tally};

const SINGLE: Marked = Marked { volume: "single", path: "file", len: 64 << 10 };

/// Runs the tests on three storage nodes. One of them has the only file of a volume with one copy.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let dir = run.scratch("reports")?;
    let shape = Shape { capacity: 256 << 20, ..Shape::for_tests() };
    let mut cluster = Cluster::start(&dir, &tree::holdfast(), &[], shape)?;
    cluster.create(SINGLE.volume, "--redundancy replica:1 --spread wide")?;
    cluster.create("triple", "--redundancy replica:3")?;
    cluster.mount(9, &[SINGLE.volume, "triple"])?;
    for volume in [SINGLE.volume, "triple"] {
        cluster.write(9, Marked { volume, ..SINGLE })?;
    }
    cluster.unmount(9)?;
    let [holder] = cluster.touched(SINGLE.volume, "")?[..] else { anyhow::bail!("void: not on one node") };
    let (other, data) = (holder % 3 + 1, cluster.lab.data(METADATA)?.to_owned());
    let doctor = Doctor::of_data(&dir, &data)?;

    let passed =
        tally.prerequisite("doctor", "a node without the data of a volume causes no outage", || {
            spare_node(&mut cluster, &doctor, &data, (holder, other))
        }) && tally.prerequisite("doctor", "unavailable data in the trash is only a warning", || {
            trash(&mut cluster, &doctor, holder)
        });
    let passed = passed
        && tally.prerequisite("doctor", "the metadata limits the fault tolerance", || {
            tolerance(&cluster, &doctor)
        });
    if passed { cluster.lab.down() } else { Ok(()) }
}

/// Waits for a status that shows one disk as away, and passes `check`.
fn without_a_disk(cluster: &Cluster, check: impl Fn(&Report) -> bool) -> anyhow::Result<()> {
    cluster.eventually(|| {
        let report: Report = serde_json::from_value(cluster.lab.status(METADATA)?)?;
        ensure!(report.disks.iter().filter(|disk| disk.state == DiskState::Away).count() == 1, "void");
        ensure!(check(&report), "the cluster is {}: {:?}", report.state, report.why);
        Ok(())
    })
}

fn has(report: &Report, code: Code) -> bool {
    report.problems.iter().any(|problem| problem.code == code)
}

/// What a command prints, whatever its exit code.
fn printed(doctor: &Doctor, command: &str) -> anyhow::Result<String> {
    doctor.run(&format!("{} || true", doctor.line(command)))
}

fn spare_node(
    cluster: &mut Cluster,
    doctor: &Doctor,
    data: &Path,
    (holder, other): (u8, u8),
) -> anyhow::Result<()> {
    cluster.eventually(|| {
        let nodes: Value = http::admin(data, "GET /api/v1/nodes", "")?.json()?;
        let is_needed =
            |node: &&Value| node["turn_off_note"].as_str().is_some_and(|why| why.contains("some data"));
        let needed = nodes["items"].as_array().context("no nodes")?.iter().filter(is_needed);
        let names = Vec::from_iter(needed.filter_map(|node| node["name"].as_str()));
        ensure!(names == [format!("node-{holder}")], "{names:?} cannot be turned off");
        Ok(())
    })?;
    let agent = target(&format!("agent-{other}"))?;
    cluster.lab.stop(&agent)?;
    without_a_disk(cluster, |report| report.state == UpState::Ready && report.data.copies_now == 1)?;
    cluster.read_anew(9, &[SINGLE])?;
    let findings = printed(doctor, "doctor")?;
    ensure!(
        findings.contains(&format!("node-{other}")) && !findings.contains("no reachable copy"),
        "{findings}"
    );
    cluster.lab.resume(&agent)?;
    cluster.await_disks()
}

fn trash(cluster: &mut Cluster, doctor: &Doctor, holder: u8) -> anyhow::Result<()> {
    let agent = target(&format!("agent-{holder}"))?;
    cluster.lab.stop(&agent)?;
    let is_failed = |report: &Report| report.state == UpState::Failed && has(report, Code::DataUnavailable);
    without_a_disk(cluster, |report| {
        is_failed(report) && report.data.readability.as_ref().is_some_and(|all| all.unavailable_files == 1)
    })?;
    cluster.ask("volume delete single --yes")?;
    without_a_disk(cluster, |report| {
        report.state == UpState::Ready && has(report, Code::TrashUnavailable) && report.data.copies_now == 2
    })?;
    doctor.names("copies", "deleted volumes (single~", &[])?;
    cluster.ask("volume undelete single")?;
    without_a_disk(cluster, is_failed)?;
    cluster.ask("volume delete single --yes")?;
    cluster.lab.resume(&agent)?;
    cluster.await_disks()
}

/// The data has a copy in each of three zones, and the metadata one voter. The volume with one copy is in the trash.
fn tolerance(cluster: &Cluster, doctor: &Doctor) -> anyhow::Result<()> {
    for (number, zone) in (1..).zip(["a", "b", "c"]) {
        cluster.ask(&format!("node set node-{number} --zone {zone}"))?;
    }
    let crowded = "zone a has the only metadata replica";
    doctor.names("quorum", crowded, &["triple"])?;
    cluster.eventually(|| {
        let report: Report = cluster.json("status")?;
        let survival = report.survival().context("the status has no fault tolerance")?;
        ensure!(survival.data_copies == 3 && survival.zone == Some(false), "{survival:?}");
        ensure!(
            report.placement.as_ref().and_then(|all| all.survives_zone_loss) == Some(true),
            "the trash counts"
        );
        ensure!(survival.disks + 1 == survival.metadata_copies.min(3), "{survival:?}");
        let (status, volume) = (printed(doctor, "status")?, printed(doctor, "volume describe triple")?);
        let says_it = status.contains(&format!("fault tolerance: {survival}"));
        ensure!(says_it && !status.contains("all data survives"), "{status}");
        ensure!(volume.contains(&survival.of_data(3).to_string()), "{volume}");
        Ok(())
    })
}
