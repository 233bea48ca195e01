//! A cluster with four metadata partitions keeps its volumes in MinIO, and is rebuilt from it.

mod sets;

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use random::content;
use serde_json::Value;
use tooling::tree;

use super::rebuild::{Writer, await_point, check_files};
use super::{BACKGROUND_MAX, MIB, RPO, has, holdfast, write_synced};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::s3::{self, Fault, S3};
use crate::harness::wait::{until, until_some};
use crate::system::shared::nodes::target;
use crate::system::snapshots::cluster::{ask, mount};
use crate::system::{Run, Tally};

const SERVER: Ipv4Addr = Ipv4Addr::new(10, 77, 9, 1);
const REPLICAS: [&str; 3] = ["metadata-1", "metadata-2", "metadata-3"];
const AGENTS: [&str; 3] = ["agent-1", "agent-2", "agent-3"];
const SIZE: usize = 2 * MIB;

/// How long dead blobs stay; the default is a day. The leader abandons a recovery point that takes more than a quarter of this,
/// so a shorter time would keep a busy machine from completing one of four partitions.
const GRACE: Duration = Duration::from_secs(60);

/// The options of the volume `in-N`, which is in partition N and mounted by client N + 1.
const OPTIONS: [&str; 4] = [
    "--redundancy replica:2 --tier mirror",
    "--redundancy replica:2 --tier s3-only",
    "--redundancy ec:2+1 --tier mirror",
    "--redundancy replica:2 --tier local",
];

struct World {
    lab: Lab,
    s3: S3,
    /// The flags of a rebuild.
    flags: Vec<String>,
    /// The servers beyond the first set.
    further: &'static [&'static str],
}

type Case = (&'static str, fn(&mut World) -> anyhow::Result<()>);

const CASES: [Case; 6] = [
    ("volumes of new partitions are uploaded, and read through the agents", tiers),
    ("deleted data of another partition leaves the bucket", garbage),
    ("recovery points go on without a partition, and the status names it", outage),
    ("a leader that lacks a partition lets another replica lead", |world| incomplete_leader(world, true)),
    ("four partitions are rebuilt while every twentieth request fails", rebuild),
    ("a restored backup finds what another partition has uploaded since", restore),
];

/// Runs the cases with one set of servers.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    run_cases(run, tally, "bucket-partitions", "", &CASES)
}

/// The same while the leader reads even its own replicas over the network. It then needs none of them.
pub fn with_remote_reads(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let mut cases = CASES;
    cases[3] =
        ("a leader that lacks a partition makes recovery points", |world| incomplete_leader(world, false));
    run_cases(run, tally, "bucket-remote-reads", ",remote_reads=1", &cases)
}

/// Runs the cases with two sets of servers.
pub fn on_sets(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    run_cases(run, tally, "bucket-feeds", "", &sets::CASES)
}

/// Runs cases on one cluster. Each builds on the previous ones.
fn run_cases(run: &Run, tally: &mut Tally, name: &str, tuning: &str, cases: &[Case]) -> anyhow::Result<()> {
    let (dir, address) = (run.scratch(name)?, SocketAddr::from((SERVER, 9_000)));
    let (store, key) = s3::flags(&dir.join("s3"), address)?;
    let flags = [store.clone(), vec![key]].concat();
    let shape = Shape {
        metadata: 3,
        clients: 0,
        plain_disks: true,
        capacity: 512 << 20,
        flags: [[flags.clone(), vec![RPO.into()]].concat(), store],
        tuning: format!("bucket_grace_ms={}{tuning}", GRACE.as_millis()),
        ..Shape::for_tests()
    };
    let lab = Lab::start(&dir.join("lab"), &tree::holdfast(), &shape)?;
    let s3 = S3::before_minio(&dir.join("s3"), &lab.add_outsider(SERVER)?, address)?;
    let mut world = World { lab, s3, flags, further: &[] };
    let logs = || format!("logs are in {}", dir.display());
    if cases
        .iter()
        .all(|(name, case)| tally.prerequisite("bucket", name, || case(&mut world).with_context(logs)))
    {
        world.lab.down()?;
    }
    Ok(())
}

fn json(lab: &Lab, line: &str) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&ask(lab, &format!("{line} --json"))?)?)
}

fn new_point(lab: &Lab) -> anyhow::Result<std::time::Instant> {
    await_point(|| json(lab, "status"))
        .with_context(|| format!("{:?}", json(lab, "status").map(|all| all["bucket"].clone())))
}

fn await_heat(lab: &Lab, volume: &str, figure: &str, bytes: usize) -> anyhow::Result<()> {
    until(BACKGROUND_MAX, &format!("{bytes} {figure} of {volume}"), || {
        Ok(json(lab, &format!("heat {volume}"))?[0][figure] == bytes)
    })
}

/// Waits until all partitions work on all replicas.
fn settle(lab: &Lab) -> anyhow::Result<()> {
    until(BACKGROUND_MAX, "four complete partitions", || {
        let listed = json(lab, "metadata partitions")?;
        let is_up = |one: &Value| one["state"] == "leads" || one["state"] == "follows";
        let is_whole = |one: &&Value| {
            one["state"] == "serving"
                && one["replicas"].as_array().into_iter().flatten().filter(|one| is_up(one)).count() == 3
        };
        Ok(listed["partitions"].as_array().into_iter().flatten().filter(is_whole).count() == OPTIONS.len())
    })
}

fn tiers(World { lab, .. }: &mut World) -> anyhow::Result<()> {
    new_point(lab)?;
    ask(lab, "metadata partitions --count 4")?;
    for (partition, options) in (0..).zip(OPTIONS) {
        let created = json(lab, &format!("volume create in-{partition} --partition {partition} {options}"))?;
        ensure!(created["partition"] == partition, "{created}");
        let mount = mount(lab, partition + 1, &format!("in-{partition}"), false)?;
        write_synced(&mount.join("first"), &content(partition.into(), SIZE))?;
    }
    ask(lab, "policy set in-3 --tier mirror")?;
    (0..OPTIONS.len()).try_for_each(|at| await_heat(lab, &format!("in-{at}"), "uploaded_bytes", SIZE))?;
    settle(lab)?;
    lab.kill(&target("leader")?)?;
    await_heat(lab, "in-1", "offloaded_bytes", SIZE)?;
    lab.restart(&target("client-2")?)?;
    has(&lab.mount(2).join("first"), &content(1, SIZE))?;
    new_point(lab).map(drop)
}

/// The large files in a directory. MinIO has one for each blob.
fn large_files(dir: &Path) -> Vec<PathBuf> {
    let files = |entry: fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => large_files(&entry.path()),
        Ok(found) if found.len() >= MIB as u64 => vec![entry.path()],
        _ => Vec::new(),
    };
    fs::read_dir(dir).into_iter().flatten().flatten().flat_map(files).collect()
}

fn garbage(World { lab, s3, .. }: &mut World) -> anyhow::Result<()> {
    let (file, before) = (lab.mount(2).join("garbage"), large_files(&s3.prefix()));
    write_synced(&file, &content(9, SIZE))?;
    await_heat(lab, "in-1", "offloaded_bytes", 2 * SIZE)?;
    let mut blobs = large_files(&s3.prefix());
    blobs.retain(|blob| !before.contains(blob));
    ensure!(!blobs.is_empty(), "the file is not in the bucket");
    fs::remove_file(file)?;
    // No blob may go before its grace period has ended.
    until(GRACE + BACKGROUND_MAX, "its blobs deleted", || Ok(!blobs.iter().any(|blob| blob.exists())))
}

/// Takes partition 3 from a replica, or gives it back.
fn hide_partition(lab: &mut Lab, replica: &str, is_hidden: bool) -> anyhow::Result<()> {
    let log = lab.data(replica)?.join("meta/partitions/3/meta/raft.log");
    if !is_hidden {
        return Ok(fs::rename(log.with_extension("hidden"), log)?);
    }
    fs::rename(&log, log.with_extension("hidden"))?;
    lab.restart(&target(replica)?)
}

/// The volumes that a rebuild would bring back.
fn rehearse(lab: &Lab, flags: &[String]) -> anyhow::Result<String> {
    lab.in_network(REPLICAS[0], || holdfast("rebuild --rehearse", flags))
}

fn outage(World { lab, flags, .. }: &mut World) -> anyhow::Result<()> {
    ask(lab, "volume create unprotected --partition 2 --redundancy replica:2 --tier local")?;
    settle(lab)?;
    let leader = lab.leader()?;
    let followers: Vec<&str> = REPLICAS.into_iter().filter(|name| *name != leader).collect();
    followers.iter().try_for_each(|name| hide_partition(lab, name, true))?;
    until(BACKGROUND_MAX, "a status that names the partition", || {
        let bucket = &json(lab, "status")?["bucket"];
        Ok(bucket["state"] == "behind"
            && bucket["error"].as_str().is_some_and(|why| why.contains("partition 3")))
    })?;
    // On a busy machine the leadership can move to a replica that lacks the partition.
    if lab.leader()? == leader {
        write_synced(&mount(lab, 5, "unprotected", false)?.join("meanwhile"), &content(5, MIB))?;
        until(BACKGROUND_MAX, "a recovery point with the new file", || {
            Ok(lab.leader()? != leader || rehearse(lab, flags)?.contains("/meanwhile"))
        })?;
        fs::remove_file(lab.mount(5).join("meanwhile"))?;
        lab.remove_client(5)?;
    }
    followers.iter().try_for_each(|name| hide_partition(lab, name, false))?;
    settle(lab)?;
    new_point(lab).map(drop)
}

fn incomplete_leader(World { lab, .. }: &mut World, must_yield: bool) -> anyhow::Result<()> {
    // Among equals, a leader that stops hands over to the highest ID. So the replica with the lowest might never lead.
    lab.restart(&target("leader")?)?;
    let successor = until_some(BACKGROUND_MAX, "a new leader", || Ok(lab.leader().ok()))?;
    let incomplete = successor.as_str();
    hide_partition(lab, incomplete, true)?;
    until(BACKGROUND_MAX, "the incomplete replica as the leader", || {
        let Ok(leader) = lab.leader() else { return Ok(false) };
        if leader != incomplete {
            lab.restart(&target(&leader)?)?;
        }
        Ok(leader == incomplete)
    })?;
    write_synced(&lab.mount(4).join("second"), &content(6, SIZE))?;
    new_point(lab)?;
    ensure!(!must_yield || lab.leader()? != incomplete, "a recovery point was made without partition 3");
    hide_partition(lab, incomplete, false)?;
    settle(lab)
}

fn erase(lab: &mut Lab, names: &[&str]) -> anyhow::Result<()> {
    names.iter().try_for_each(|name| lab.stop(&target(name)?).and_then(|()| lab.wipe(&target(name)?)))
}

/// Waits until `fsck` finds no problem. It also reports copies that are still returning from the bucket.
fn is_clean(lab: &Lab) -> anyhow::Result<()> {
    print!("{}", ask(lab, "fsck")?);
    Ok(())
}

fn rebuild(World { lab, s3, flags, further }: &mut World) -> anyhow::Result<()> {
    s3.set_fault(Some(Fault::EveryTwentieth));
    // The name `moved` goes from partition 1 to partition 2.
    ask(lab, "volume create moved --partition 1 --redundancy replica:2 --tier mirror")?;
    new_point(lab)?;
    ask(lab, "volume delete moved --yes")?;
    ask(lab, "volume create moved --partition 2 --redundancy replica:2 --tier mirror")?;
    write_synced(&mount(lab, 5, "moved", false)?.join("first"), &content(7, SIZE))?;
    ask(lab, "snapshot create kept in-3")?;
    fs::remove_file(lab.mount(4).join("second"))?;
    let writers = (1..=4).map(|client| Writer::start(&lab.mount(client).join("load")));
    let writers = writers.collect::<anyhow::Result<Vec<_>>>()?;
    until(BACKGROUND_MAX, "files written", || Ok((1..=4).all(|at| lab.mount(at).join("load/5").exists())))?;
    new_point(lab)?;
    lab.kill(&target("leader")?)?;
    let covered = new_point(lab)?;
    lab.stop(&target("all")?)?;
    let written = writers.into_iter().map(Writer::join).collect::<anyhow::Result<Vec<_>>>()?;
    erase(lab, &[&REPLICAS[..], &AGENTS[..], *further].concat())?;

    let (before, command) = (s3.faulted(), format!("rebuild --data {}", lab.data(REPLICAS[0])?.display()));
    let printed = lab.in_network(REPLICAS[0], || holdfast(&command, flags))?;
    let failed = s3.faulted() - before;
    println!("{printed}bucket: {failed} requests of the rebuild have failed, and {before} before it");
    ensure!(failed > 0 && !printed.contains("damaged"), "{failed} requests have failed:\n{printed}");
    lab.resume(&target("all")?)?;
    for (partition, written) in (0..).zip(&written) {
        let mount = lab.mount(partition + 1);
        has(&mount.join("first"), &content(partition.into(), SIZE))?;
        check_files(&mount.join("load"), written, covered)?;
    }
    has(&lab.mount(5).join("first"), &content(7, SIZE))?;
    ask(lab, "volume clone in-3@kept kept --read-only")?;
    has(&mount(lab, 6, "kept", true)?.join("second"), &content(6, SIZE))?;
    await_heat(lab, "in-2", "offloaded_bytes", 0)?;
    new_point(lab)?;
    is_clean(lab)?;
    println!("bucket: {} requests have failed in all", s3.faulted());
    s3.set_fault(None);
    (1..=6).try_for_each(|client| lab.remove_client(client))
}

fn restore(World { lab, flags, .. }: &mut World) -> anyhow::Result<()> {
    ask(lab, "metadata partitions --count 4")?;
    ask(lab, "volume create anew --partition 1 --redundancy replica:2 --tier local")?;
    write_synced(&mount(lab, 7, "anew", false)?.join("first"), &content(8, SIZE))?;
    lab.remove_client(7)?;
    new_point(lab)?;
    let backup = lab.home(REPLICAS[0]).with_file_name("holdfast.backup");
    ask(lab, &format!("metadata backup {}", backup.display()))?;
    ask(lab, "policy set anew --tier s3-only")?;
    await_heat(lab, "anew", "offloaded_bytes", SIZE)?;
    erase(lab, &REPLICAS)?;
    holdfast(
        &format!("metadata restore {} --data {}", backup.display(), lab.data(REPLICAS[0])?.display()),
        &[],
    )?;
    lab.resume(&target("all")?)?;
    new_point(lab)?;
    has(&mount(lab, 8, "anew", false)?.join("first"), &content(8, SIZE))?;
    has(&mount(lab, 9, "in-1", false)?.join("first"), &content(1, SIZE))?;
    is_clean(lab)?;
    rehearse(lab, flags).map(drop)
}
