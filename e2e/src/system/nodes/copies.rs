//! The choice of a copy: reads stay on their node or in their zone, and avoid a slow agent. The tests count bytes.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use random::{Random, content};
use rustix::fs::OFlags;
use tooling::tree;

use super::{Run, Tally, target};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::net::{Link, Proxy};
use crate::harness::wait::until;
use crate::system::bucket::write_synced;
use crate::system::snapshots::cluster::ask;

const SIZE: usize = 48 << 20;
const BLOCK: usize = 4096;

/// How late the slow agent answers.
const DELAY: Duration = Duration::from_millis(200);

/// Runs the tests on one cluster. Node N has agent N, and node 4 has none.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let shape = Shape { clients: 0, plain_disks: true, capacity: 256 << 20, ..Shape::for_tests() };
    let mut lab = Lab::start(&run.scratch("copies")?.join("lab"), &tree::holdfast(), &shape)?;
    let (link, bytes) = (Arc::<Link>::default(), content(run.seed, SIZE));
    let _proxy = put_behind_proxy(&mut lab, "agent-3", &link)?;
    ask(&lab, "volume create data --redundancy replica:3")?;
    write_synced(&lab.add_client_as("client", 4, "data", "replica:3")?.join("file"), &bytes)?;
    lab.remove_client(4)?;
    until(Duration::from_secs(60), "a copy on each node", || {
        let status = lab.status("metadata-1")?;
        Ok(status["data"]["slots_absent"] == 0 && status["data"]["slots_filling"] == 0)
    })?;
    let mut random = Random::new(run.seed);

    let mount = lab.add_client_as("client", 1, "data", "replica:3")?;
    let stays_local = tally.test("nodes", "a stream reads the copy on its node", || {
        let traffic = traffic_during(&lab, 1, || {
            ensure!(fs::read(mount.join("file"))? == bytes, "the file differs");
            Ok(())
        })?;
        let (near, far) = (traffic[0], traffic[1] + traffic[2]);
        ensure!(near + far >= SIZE as u64 && far <= SIZE as u64 / 10, "the agents sent {traffic:?} bytes");
        Ok(())
    });
    lab.remove_client(1)?;

    lab.add_client_as("client", 4, "data", "replica:3")?;
    let avoids_slow = tally.test("nodes", "random reads avoid an agent that answers late", || {
        let before = random_reads(&lab, &bytes, 300, &mut random)?;
        ensure!(before[2] > 0, "the agent was not used while it was fast: {before:?}");
        link.set_round_trip(DELAY);
        let reads = random_reads(&lab, &bytes, 600, &mut random);
        link.set_round_trip(Duration::ZERO);
        let reads = reads?;
        ensure!(reads[2] <= 30, "the agents served {reads:?} of 600 reads, with seed {}", run.seed);
        Ok(())
    });
    let stays_in_zone = tally.test("nodes", "a node without disks reads in its zone", || {
        ensure!(lab.ask_leader(&["node", "zone", "node-44", "west"]).is_err(), "an unknown node got a zone");
        ask(&lab, "node zone node-2 west")?;
        ask(&lab, "node zone node-4 west")?;
        until(Duration::from_secs(60), "nine of ten reads from the zone", || {
            let reads = random_reads(&lab, &bytes, 100, &mut random)?;
            Ok(reads[1] >= 90 && reads[0] + reads[2] <= 10)
        })
    });
    if stays_local && avoids_slow && stays_in_zone { lab.down() } else { Ok(()) }
}

/// The bytes that a client exchanges with each agent during `work`.
fn traffic_during(
    lab: &Lab,
    client: u8,
    work: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<[u64; 3]> {
    let traffic = || -> anyhow::Result<[u64; 3]> {
        let status = lab.status(&format!("client-{client}"))?;
        let links = status["network"]["links"].as_array().context("the status has no links")?;
        Ok(["node-1", "node-2", "node-3"].map(|node| {
            let to_agent = links.iter().filter(|link| link["role"] == "agent" && link["node"] == node);
            to_agent.filter_map(|link| link["tcp_bytes"].as_u64()).sum()
        }))
    };
    let before = traffic()?;
    work()?;
    let after = traffic()?;
    // An idle link closes, and its count with it.
    Ok(std::array::from_fn(|at| after[at].saturating_sub(before[at])))
}

/// Reads random blocks on node 4, past the page cache. Returns about how many each agent has served.
fn random_reads(lab: &Lab, bytes: &[u8], count: usize, random: &mut Random) -> anyhow::Result<[u64; 3]> {
    let file = File::options()
        .read(true)
        .custom_flags(OFlags::DIRECT.bits() as i32)
        .open(lab.mount(4).join("file"))?;
    let traffic = traffic_during(lab, 4, || {
        let mut block = [0; BLOCK];
        for _ in 0..count {
            let at = random.below((SIZE / BLOCK) as u64) as usize * BLOCK;
            file.read_exact_at(&mut block, at as u64)?;
            ensure!(block == bytes[at..][..BLOCK], "the block at {at} differs");
        }
        Ok(())
    })?;
    Ok(traffic.map(|bytes| bytes / BLOCK as u64))
}

/// Restarts an agent so that all reach it through a proxy.
fn put_behind_proxy(lab: &mut Lab, agent: &str, link: &Arc<Link>) -> anyhow::Result<Proxy> {
    let proxy = lab.in_network(agent, || Ok(Proxy::start(link, lab.address(agent)?)?))?;
    lab.shut_down(&target(agent)?)?;
    lab.add_argument(agent, format!("--advertise={}", proxy.address))?;
    lab.resume(&target(agent)?).map(|()| proxy)
}
