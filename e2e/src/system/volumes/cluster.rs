//! Volumes in a cluster, and what the status of each kind of process says about them.

use std::fs::File;
use std::io::Write;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;
use tooling::tree;

use super::{MIB, refused};
use crate::harness::cluster::{Lab, Shape, Target};
use crate::harness::wait::until;
use crate::system::{Run, Tally};

const SHOWN_WITHIN: Duration = Duration::from_secs(60);

/// Runs the tests on a cluster of their own.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let dir = run.scratch("volumes-cluster")?;
    let shape = Shape { metadata: 3, agents: 2, clients: 1, ..Shape::for_tests() };
    let mut lab = Lab::start(&dir.join("lab"), &tree::holdfast(), &shape)?;
    let grows =
        tally.test("volumes", "a client mounts a created volume and sees it grow", || grows(&mut lab));
    let is_true = tally.test("volumes", "each process reports what it knows", || statuses(&lab));
    if grows && is_true { lab.down() } else { Ok(()) }
}

fn grows(lab: &mut Lab) -> anyhow::Result<()> {
    lab.ask_leader(&["volume", "create", "small", "--size=8MiB"])?;
    let mount = lab.add_client_as("client", 2, "small", "Replica: 1")?;
    let write =
        || File::create(mount.join("file")).and_then(|mut file| file.write_all(&vec![7; 12 * MIB as usize]));
    ensure!(write().is_err(), "12 MiB fit into a volume of 8 MiB");
    refused(lab.command("client-2", &["quota", "set", "--volume", "--bytes=16MiB"]), "volume resize")?;
    lab.ask_leader(&["volume", "resize", "small", "--size=16MiB"])?;
    write().context("write after `volume resize`")?;
    let delete = ["volume", "delete", "small", "--yes"];
    refused(lab.ask_leader(&delete), "mounted on node-2")?;
    lab.remove_client(2)?;
    lab.ask_leader(&delete).map(drop)
}

fn statuses(lab: &Lab) -> anyhow::Result<()> {
    let shows = |name: &str, what: &str, is: &dyn Fn(&Value) -> bool| {
        until(SHOWN_WITHIN, &format!("{name} reports {what}"), || Ok(is(&lab.status(name)?)))
    };
    let target = |name: &str| name.parse::<Target>().map_err(|error| anyhow::anyhow!("{error}"));
    let mut file = File::create(lab.mount(1).join("file"))?;
    file.write_all(&vec![7; 4 * MIB as usize]).and_then(|()| file.sync_all())?;
    drop(file);
    let leader = lab.leader()?;
    let follower = if leader == "metadata-1" { "metadata-2" } else { "metadata-1" };
    shows(&leader, "fragments", &|status| status["disks"][0]["fragments"].as_u64() > Some(0))?;
    for name in ["client-1", follower] {
        shows(name, "two copies", &|status| {
            status["data"]["copies"] == 2 && status["data"]["at_risk"] == false
        })?;
    }
    lab.freeze(&target("agent-2")?)?;
    for name in ["client-1", follower] {
        shows(name, "a missing copy", &|status| status["data"]["at_risk"] == true)?;
    }
    lab.thaw(&target("agent-2")?)?;
    lab.cut(&target("client-1")?)?;
    shows("client-1", "that it waits", &|status| status["state"] == "waiting")?;
    lab.heal(&target("client-1")?)?;
    shows("client-1", "that it is ready", &|status| status["state"] == "ready")
}
