//! A bucket in a cluster: agents are its movers, leaders change, and everything is lost.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::ensure;
use random::content;
use serde_json::Value;
use tooling::tree;

use super::rebuild::{Writer, await_point, check_files};
use super::{BACKGROUND_MAX, MIB, RPO, await_heat, has, holdfast, write_synced};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::s3::{self, S3};
use crate::harness::wait::until;
use crate::system::shared::nodes::target;
use crate::system::snapshots::cluster::{ask, mount};
use crate::system::{Run, Tally};

const SERVER: Ipv4Addr = Ipv4Addr::new(10, 77, 9, 1);
const SIZE: usize = 6 * MIB;

/// Runs the tests on one cluster.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let (dir, address) = (run.scratch("bucket")?, SocketAddr::from((SERVER, 9_000)));
    let (store, key) = s3::flags(&dir.join("s3"), address)?;
    let rebuild = [store.clone(), vec![key]].concat();
    let flags = [[rebuild.clone(), vec![RPO.into()]].concat(), store];
    let shape = Shape {
        metadata: 3,
        clients: 0,
        plain_disks: true,
        capacity: 256 << 20,
        flags,
        ..Shape::for_tests()
    };
    let mut lab = Lab::start(&dir.join("lab"), &tree::holdfast(), &shape)?;
    let _s3 = S3::start_in(&dir.join("s3"), &lab.add_outsider(SERVER)?, address, false)?;
    let has_passed = tally
        .test("bucket", "cold data is read through any agent, under any leader", || movers(&mut lab))
        && tally
            .test("bucket", "a cluster that is erased under load is rebuilt", || erased(&mut lab, &rebuild));
    if has_passed { lab.down() } else { Ok(()) }
}

fn status(lab: &Lab) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&ask(lab, "status --json")?)?)
}

fn movers(lab: &mut Lab) -> anyhow::Result<()> {
    ask(lab, "volume create data --redundancy replica:2 --tier s3-only")?;
    write_synced(&mount(lab, 1, "data", true)?.join("cold"), &content(1_000_000, SIZE))?;
    lab.kill(&target("leader")?)?;
    await_heat(|line| ask(lab, line), "offloaded_bytes", SIZE)?;
    lab.stop(&target("agent-1")?)?;
    has(&mount(lab, 2, "data", true)?.join("cold"), &content(1_000_000, SIZE))?;
    lab.resume(&target("agent-1")?)?;
    lab.remove_client(2)
}

fn erased(lab: &mut Lab, flags: &[String]) -> anyhow::Result<()> {
    ask(lab, "policy set data --tier mirror")?;
    let writer = Writer::start(&lab.mount(1).join("load"))?;
    until(BACKGROUND_MAX, "a file written", || Ok(lab.mount(1).join("load/1").exists()))?;
    std::thread::sleep(Duration::from_millis(200));
    let covered = await_point(|| status(lab))?;
    lab.stop(&target("all")?)?;
    let written = writer.join()?;
    let servers = ["metadata-1", "metadata-2", "metadata-3", "agent-1", "agent-2", "agent-3"];
    servers.iter().try_for_each(|name| lab.wipe(&target(name)?))?;

    // Empty replicas with the old certificates must not take the bucket for theirs.
    servers.iter().try_for_each(|name| lab.resume(&target(name)?))?;
    until(BACKGROUND_MAX, "the bucket refused", || Ok(status(lab)?["bucket"]["state"] == "refused"))?;
    servers[..3]
        .iter()
        .try_for_each(|name| lab.stop(&target(name)?).and_then(|()| lab.wipe(&target(name)?)))?;

    let rebuild = format!("rebuild --data {}", lab.home("metadata-1").join("data").display());
    let printed = lab.in_network("metadata-1", || holdfast(&rebuild, flags))?;
    ensure!(!printed.contains("damaged"), "{printed}");
    servers[..3].iter().try_for_each(|name| lab.resume(&target(name)?))?;
    let mount = mount(lab, 3, "data", true)?;
    check_files(&mount.join("load"), &written, covered)?;
    has(&mount.join("cold"), &content(1_000_000, SIZE))?;
    write_synced(&mount.join("after"), &content(2, MIB))?;
    await_heat(|line| ask(lab, line), "offloaded_bytes", 0)?;
    await_point(|| status(lab))?;
    ask(lab, "fsck").map(drop)
}
