//! Faults in a cluster of several machines. The lab has neither ssh nor systemd, so it restarts processes itself.

use std::fs;
use std::path::Path;

use anyhow::{Context, anyhow};
use random::content;
use tooling::tree;

use super::{MIB, write_synced};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::doctor::{Doctor, contains};
use crate::harness::machines::Machines;
use crate::system::shared::nodes::target;
use crate::system::{Run, Tally};

const CLAIMS: &[&str] = &["volume-1"];

type Case = (&'static str, fn(&Path, &mut Lab, &Doctor) -> anyhow::Result<()>);

const CASES: &[Case] = &[
    ("a lost replica and a lost quorum are named", quorum),
    ("missing copies, their disks and a stalled mount are named", copies),
    ("a wrong clock is named", clock),
    ("an expiring certificate is named, and the command renews it", certificate),
    ("an old kernel is named", kernel),
    ("a silent client and an evicted mount are named", client),
];

/// Runs the cases on one cluster, which must be without findings before and after each.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let dir = run.scratch("doctor")?;
    let shape = Shape {
        metadata: 3,
        agents: 2,
        clients: 1,
        capacity: 256 << 20,
        plain_disks: true,
        ..Shape::for_tests()
    };
    let mut lab = Lab::start(&dir.join("lab"), &tree::holdfast(), &shape)?;
    write_synced(&lab.mount(1).join("file"), &content(1, 2 * MIB))?;
    let doctor = Doctor::of_leader(
        &dir,
        &[lab.data("metadata-3")?, lab.data("metadata-2")?, lab.data("metadata-1")?],
    )?;
    doctor.passes("")?;
    for (name, case) in CASES {
        if !tally.test("doctor", name, || case(&dir, &mut lab, &doctor).and_then(|()| doctor.passes(""))) {
            return Ok(());
        }
    }
    lab.down()?;
    tally.test("doctor", "an unfinished upgrade is named", || {
        upgrade(&dir, &crate::system::nodes::upgrade::old_binary(run)?, shape)
    });
    Ok(())
}

fn quorum(dir: &Path, lab: &mut Lab, doctor: &Doctor) -> anyhow::Result<()> {
    Doctor::of_data(dir, lab.data("agent-1")?)?.names("api", "the state of the data is unknown", &[])?;
    lab.stop(&target("metadata-3")?)?;
    doctor.names("quorum", "3 systemctl restart holdfast-metadata", CLAIMS)?;
    lab.stop(&target("metadata-2")?)?;
    doctor.names("quorum", "all file operations wait", &[])?;
    lab.resume(&target("all")?)
}

fn copies(_: &Path, lab: &mut Lab, doctor: &Doctor) -> anyhow::Result<()> {
    lab.stop(&target("agent-2")?)?;
    doctor.names("copies", "ssh node-2 systemctl restart holdfast-agent", CLAIMS)?;
    doctor.names("disks", "on node-2 is away", CLAIMS)?;
    lab.stop(&target("agent-1")?)?;
    let file = lab.mount(1).join("waits");
    let writer = std::thread::spawn(move || write_synced(&file, &content(2, 2 * MIB)));
    doctor.names("copies", "no reachable copy", CLAIMS)?;
    doctor.names("mounts", "on node-1 has been waiting", CLAIMS)?;
    lab.resume(&target("all")?)?;
    writer.join().map_err(|_| anyhow!("the writer panicked"))?
}

fn clock(_: &Path, lab: &mut Lab, doctor: &Doctor) -> anyhow::Result<()> {
    lab.set_clock("agent-2", 630)?;
    lab.restart(&target("agent-2")?)?;
    doctor.names("clocks", "node-2 is 10 min ahead", &[])?;
    lab.set_clock("agent-2", 0)
}

fn certificate(_: &Path, _: &mut Lab, doctor: &Doctor) -> anyhow::Result<()> {
    let dirs = "lab/agent-1/certs --ca lab/ca";
    doctor.run(&format!(
        "faketime -m -f -22h holdfast cert create {dirs} --role agent --node node-1 --days 1"
    ))?;
    let mut finding = doctor.names("certificates", "agent certificate of node-1", CLAIMS)?;
    finding.command = finding.command.replace("DIR --ca CA", dirs);
    doctor.fix(&finding)
}

/// In the agent's mount namespace, /proc shows another release.
fn kernel(dir: &Path, lab: &mut Lab, doctor: &Doctor) -> anyhow::Result<()> {
    let disguise =
        format!(r#"mount --bind {}/release /proc/sys/kernel/osrelease && exec "$0" "$@""#, dir.display());
    let script =
        format!("#!/bin/sh\nexec unshare --mount sh -c '{disguise}' {} \"$@\"\n", tree::holdfast().display());
    fs::write(dir.join("script"), script)?;
    doctor.run("echo 5.4.0 > release; install script old-kernel")?;
    lab.set_program(&dir.join("old-kernel"))?;
    lab.restart(&target("agent-1")?)?;
    lab.set_program(&tree::holdfast())?;
    doctor.run(&doctor.names("kernels", "node-1 runs Linux 5.4", CLAIMS)?.command)?;
    lab.restart(&target("agent-1")?)?;
    doctor.run(&doctor.line("node undrain node-1")).map(drop)
}

/// The data directory of a replica that was started with `--init` contains the key of the CA.
pub fn bundle(dir: &Path) -> anyhow::Result<()> {
    fs::create_dir(dir.join("machines"))?;
    let machines = Machines::start(&dir.join("machines"), 1, &tree::holdfast())?;
    let (machine, data) = (&machines.all[0], "/var/lib/metadata");
    let mut replica = machine.spawn(&format!(
        "exec holdfast metadata serve --init --data {data} --listen {}:7400",
        machine.address
    ))?;
    replica.wait_ready()?;
    let doctor = Doctor::of_data(dir, &machine.path(data))?;
    doctor.passes("api,versions")?;
    let token = doctor.run(&doctor.line("token create"))?;
    fs::write(dir.join("script.log"), format!("+ holdfast agent --join {} --data d\n", token.trim()))?;
    let keys = machine.run(&format!("cat $(grep -rl 'PRIVATE KEY' {data}/membership) < /dev/null"))?;
    let mut secrets: Vec<&str> = keys.split(['\n', '\\']).filter(|line| line.len() >= 60).collect();
    anyhow::ensure!(!secrets.is_empty(), "void: the directory contains no key");
    secrets.push(token.split('.').nth(2).context("no token was printed")?);
    let files = doctor.bundle("--log script.log", &secrets)?;
    contains(&files, &[("status/overview.json", "holdfast://"), ("logs/", "--join (redacted) --data")])?;
    machine.stop(replica)
}

fn client(_: &Path, lab: &mut Lab, doctor: &Doctor) -> anyhow::Result<()> {
    lab.cut(&target("client-1")?)?;
    doctor.names("nodes", "the client on node-1 has been silent", CLAIMS)?;
    let sessions = lab.sessions()?;
    lab.ask_leader(&[
        "session",
        "evict",
        "--yes",
        sessions.first().and_then(|one| one["id"].as_str()).context("no session")?,
    ])?;
    lab.heal(&target("client-1")?)?;
    anyhow::ensure!(write_synced(&lab.mount(1).join("late"), b"x").is_err(), "void: the mount still works");
    doctor.names("mounts", "ssh node-1 systemctl restart holdfast-client", CLAIMS)?;
    lab.kill(&target("client-1")?)
}

fn upgrade(dir: &Path, old: &Path, shape: Shape) -> anyhow::Result<()> {
    let mut lab = Lab::start(&dir.join("old"), old, &Shape { metadata: 1, clients: 0, ..shape })?;
    let doctor = Doctor::of_data(dir, lab.data("metadata-1")?)?;
    // Release 0.1 has no `doctor`, and lacks the overview that it reads.
    if !std::process::Command::new(old).args(["doctor", "--help"]).output()?.status.success() {
        doctor.names("api", "some facts are missing", &[])?;
    }
    lab.set_program(&tree::holdfast())?;
    lab.restart(&target("node-1")?)?;
    doctor.names("versions", "ssh node-2 systemctl restart holdfast-agent", &[])?;
    lab.restart(&target("agent-2")?)?;
    doctor.passes("versions")?;
    lab.down()
}
