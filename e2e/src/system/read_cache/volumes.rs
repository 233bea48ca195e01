//! The cache with each kind of volume, and its commands.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, ensure};
use random::{Random, content};
use serde_json::Value;

use super::rig::{CLIENT, DEADLINE, POLL, Rig, dataset, used_bytes};
use super::{MIB, STAGE};
use crate::harness::cache_disk::CacheDisk;
use crate::harness::cluster::Shape;
use crate::harness::files;
use crate::harness::s3::{self, Fault, S3};
use crate::system::bucket::await_heat;
use crate::system::shared::nodes::target;
use crate::system::snapshots::cluster::ask;
use crate::system::snapshots::has;
use crate::system::{Run, Tally};

const SERVER: Ipv4Addr = Ipv4Addr::new(10, 77, 9, 1);

const CACHE_BYTES: u64 = 128 * MIB;

const CHANGES: usize = 40;

/// What the tests need besides the cluster.
struct Site<'a> {
    cache: &'a Path,
    s3: &'a S3,
    seed: u64,
}

type Test = (&'static str, fn(&mut Rig, &Site<'_>) -> anyhow::Result<()>);

const TESTS: [Test; 9] = [
    // The first, because it measures the use of the disks.
    ("erasure-coded data is cached, also from degraded reads", erasure_coded),
    ("a cached file shows each change of another node", coherence),
    ("a volume with readCache false stays out", kept_out),
    ("cache drop frees one volume or all", dropped),
    ("cache drop fails for a client that a new leader has not heard", unheard),
    ("a warm-up that does not fit fails", too_large),
    ("data in the bucket is cached", in_bucket),
    ("cache drop reaches what agents have cached from the bucket", agents_caches),
    // The last, because `cache drop` would miss its stopped client.
    ("a removed node loses its session and is not missed, and its mount resumes", removed),
];

/// Runs the tests on one cluster with a bucket.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let (dir, address) = (run.scratch("read-cache")?, SocketAddr::from((SERVER, 9_000)));
    let (store, key) = s3::flags(&dir.join("s3"), address)?;
    let flags = [
        [store.clone(), vec![key, "--rpo-seconds=2".into()]].concat(),
        [store, vec!["--bucket-cache=128MiB".into()]].concat(),
    ];
    let disk = CacheDisk::create(&dir, "cache", 256 * MIB)?;
    let mut rig = Rig::start(&dir, &Shape { flags, ..Rig::shape(3, 512 * MIB) })?;
    let s3 = S3::start_in(&dir.join("s3"), &rig.lab.add_outsider(SERVER)?, address, false)?;
    let site = Site { cache: &disk.mount, s3: &s3, seed: run.seed };
    let has_passed = TESTS.iter().all(|(title, test)| {
        tally.test(STAGE, title, || {
            test(&mut rig, &site)?;
            rig.lab.command(CLIENT, &["cache", "drop"]).map(drop)
        })
    });
    rig.end(has_passed)
}

/// Makes one random change to a file and to its model. Half of the changes are not synced.
fn change(path: &Path, model: &mut Vec<u8>, random: &mut Random) -> anyhow::Result<()> {
    let file = File::options().write(true).open(path)?;
    let at = random.below(model.len() as u64) as usize;
    match random.below(8) {
        0 => {
            *model = content(random.draw(), model.len());
            let new = path.with_extension("new");
            fs::write(&new, &*model).and_then(|()| fs::rename(&new, path))?;
        }
        1 => {
            file.set_len(at as u64).and_then(|()| file.set_len(model.len() as u64))?;
            model[at..].fill(0);
        }
        _ => {
            let len = random.pick(&[1, 4_096, 100_000, 2 << 20]).min(model.len() - at);
            model[at..at + len].copy_from_slice(&content(random.draw(), len));
            file.write_all_at(&model[at..at + len], at as u64)?;
        }
    }
    if random.percent(50) {
        file.sync_all()?;
    }
    Ok(())
}

/// The cache has the old content before each change, and also outlives changes made while its client is down.
fn coherence(rig: &mut Rig, site: &Site<'_>) -> anyhow::Result<()> {
    let shared = ["--shared".to_owned()];
    rig.create("shared", "--redundancy replica:1 --consistency cached --tier local")?;
    rig.mount(&["shared"], site.cache, CACHE_BYTES, &shared)?;
    rig.lab.start_client(2, &["shared".into()], &shared)?;
    let (reader, writer) = (rig.path("shared/file"), rig.lab.mount(2).join("shared/file"));
    let (mut model, mut random) = (content(site.seed, 4 * MIB as usize), Random::new(site.seed));
    fs::write(&writer, &model)?;
    let mut hits = 0;
    for step in 1..=CHANGES {
        rig.warm("shared")?;
        let is_down = step % 10 == 0;
        if is_down {
            hits += rig.counter("shared", "/cache_hit_bytes")?;
            rig.lab.shut_down(&target(CLIENT)?)?;
        }
        change(&writer, &mut model, &mut random)?;
        if is_down {
            rig.resume()?;
        }
        let context = || format!("seed {}, change {step}", site.seed);
        has(&reader, &model).with_context(context)?;
        files::evict(&rig.path("shared"))?;
        has(&reader, &model).with_context(context)?;
    }
    println!("{STAGE}: seed {}: {CHANGES} changes, and {} MiB of hits", site.seed, hits / MIB);
    ensure!(hits >= model.len() as u64, "the cache has served only {hits} bytes");
    rig.lab.remove_client(2)
}

/// The option applies to a running mount in both directions.
fn kept_out(rig: &mut Rig, site: &Site<'_>) -> anyhow::Result<()> {
    let set = dataset("set", 16);
    rig.create("private", "--redundancy replica:1 --read-cache false --tier local")?;
    rig.mount(&["private"], site.cache, CACHE_BYTES, &[])?;
    rig.write("private", &set)?;
    let before = used_bytes(site.cache)?;
    (0..2).try_for_each(|_| rig.read_anew("private", &set)?.expect_agents())?;
    let printed = rig.refused_warm("private")?;
    ensure!(printed.contains("readCache"), "{printed}");
    let used = used_bytes(site.cache)?;
    ensure!(used < before + MIB, "the cache disk went from {before} to {used} bytes");

    ask(&rig.lab, "policy set private --read-cache true")?;
    POLL.until_ok(DEADLINE, || rig.warm("private"))?;
    rig.read_anew("private", &set)?.expect_cache()?;
    rig.restart()?;
    ask(&rig.lab, "policy set private --read-cache false")?;
    POLL.until_ok(DEADLINE, || rig.refused_warm("private"))?;
    rig.read("private", &set)?.expect_agents()
}

/// Drops one volume through the leader, and then everything on the node itself.
fn dropped(rig: &mut Rig, site: &Site<'_>) -> anyhow::Result<()> {
    let (set, volumes) = (dataset("set", 16), ["first", "second"]);
    volumes.iter().try_for_each(|volume| rig.create(volume, "--redundancy replica:1 --tier local"))?;
    rig.mount(&volumes, site.cache, CACHE_BYTES, &[])?;
    let empty = used_bytes(site.cache)?;
    for volume in volumes {
        rig.write(volume, &set)?;
        rig.warm(volume)?;
    }
    let bytes = dropped_bytes(rig, "first")?;
    ensure!((16 * MIB..20 * MIB).contains(&bytes), "it reports {bytes} bytes for 16 MiB");
    rig.read_anew("second", &set)?.expect_cache()?;
    rig.read("first", &set)?.expect_agents()?;

    rig.restart()?;
    rig.lab.command(CLIENT, &["cache", "drop"])?;
    let used = used_bytes(site.cache)?;
    ensure!(used < empty + MIB, "the cache disk has {used} bytes in use, and had {empty} when it was empty");
    rig.read_anew("second", &set)?.expect_agents()
}

/// The leader restarts while the client is cut off.
fn unheard(rig: &mut Rig, site: &Site<'_>) -> anyhow::Result<()> {
    let (set, client) = (dataset("set", 8), target(CLIENT)?);
    rig.create("absent", "--redundancy replica:1 --tier local")?;
    rig.mount(&["absent"], site.cache, CACHE_BYTES, &[])?;
    rig.write("absent", &set)?;
    rig.warm("absent")?;
    rig.lab.cut(&client)?;
    rig.lab.restart(&target("metadata-1")?)?;
    let refusal = POLL.until_ok(DEADLINE, || {
        let error = rig.lab.ask_leader(&["cache", "drop"]).err().map(|error| format!("{error:#}"));
        ensure!(error.as_ref().is_none_or(|error| error.contains("cannot empty")), "{error:?}");
        Ok(error)
    });
    rig.lab.heal(&client)?;
    let refusal = refusal?.context("the command succeeded without the client")?;
    ensure!(refusal.contains("has volume absent mounted"), "{refusal}");
    POLL.until_ok(DEADLINE, || dropped_bytes(rig, "absent"))?;
    rig.read_anew("absent", &set)?.expect_agents()
}

/// A node without disks only reads. It is cut off instead of killed, to show that its removal destroys nothing.
fn removed(rig: &mut Rig, site: &Site<'_>) -> anyhow::Result<()> {
    let (shared, reader, data) =
        (["--shared".to_owned()], target("client-4")?, content(site.seed, MIB as usize));
    rig.create("spot", "--redundancy replica:1 --consistency cached --tier local")?;
    rig.mount(&["spot"], site.cache, CACHE_BYTES, &shared)?;
    fs::write(rig.path("spot/file"), &data)?;
    rig.lab.start_client(4, &["spot".into()], &[shared[0].clone(), "--read-cache=64MiB".into()])?;
    let file = rig.lab.mount(4).join("spot/file");
    has(&file, &data)?;
    let has_session = |rig: &Rig| ask(&rig.lab, "session list").map(|listed| listed.contains("node-4"));
    ensure!(has_session(rig)?, "the reader has no session");
    for (node, reason) in [("node-4", "still online"), ("node-44", "not found")] {
        let refusal = rig.lab.ask_leader(&["node", "remove", node]).err().map(|error| format!("{error:#}"));
        ensure!(refusal.as_ref().is_some_and(|refusal| refusal.contains(reason)), "{node}: {refusal:?}");
    }

    rig.lab.cut(&reader)?;
    POLL.until_ok(DEADLINE, || rig.lab.ask_leader(&["node", "remove", "node-4"]))?;
    dropped_bytes(rig, "spot")?;
    POLL.until(DEADLINE, "the session has ended", || Ok(!has_session(rig)?))?;
    rig.lab.heal(&reader)?;
    POLL.until(DEADLINE, "the mount has resumed", || has_session(rig))?;
    has(&file, &data)?;
    rig.lab.remove_client(4)
}

/// Runs `cache drop` on the leader.
fn dropped_bytes(rig: &Rig, volume: &str) -> anyhow::Result<u64> {
    let report: Value = serde_json::from_str(&rig.lab.ask_leader(&["cache", "drop", volume, "--json"])?)?;
    Ok(report["nodes"].as_array().into_iter().flatten().filter_map(|node| node["bytes"].as_u64()).sum())
}

/// The failed warm-up stays within the size, and a smaller one then takes its place.
fn too_large(rig: &mut Rig, site: &Site<'_>) -> anyhow::Result<()> {
    let (large, small) = (dataset("large", 96), dataset("small", 32));
    rig.create("large", "--redundancy replica:1 --tier local")?;
    rig.mount(&["large"], site.cache, 64 * MIB, &[])?;
    let empty = used_bytes(site.cache)?;
    rig.write("large", &[&large[..], &small[..]].concat())?;
    let printed = rig.refused_warm("large/large")?;
    ensure!(printed.contains("does not fit"), "{printed}");
    let used = used_bytes(site.cache)?.saturating_sub(empty);
    ensure!((32 * MIB..=65 * MIB).contains(&used), "a full cache of 64 MiB takes {used} bytes");
    rig.read("large", &large)?;
    rig.warm("large/small")?;
    rig.read_anew("large", &small)?.expect_cache()
}

/// The bucket hangs during the second reading.
fn in_bucket(rig: &mut Rig, site: &Site<'_>) -> anyhow::Result<()> {
    let set = dataset("set", 32);
    rig.create("data", "--redundancy replica:1 --tier s3-only")?;
    rig.mount(&["data"], site.cache, CACHE_BYTES, &[])?;
    rig.write("data", &set)?;
    await_heat(|line| ask(&rig.lab, line), "offloaded_bytes", 32 * MIB as usize)?;
    rig.restart()?;
    let gets = site.s3.gets();
    rig.warm("data")?;
    ensure!(site.s3.gets() > gets, "the data did not come from the bucket");
    site.s3.set_fault(Some(Fault::Hang));
    let read = rig.read_anew("data", &set);
    site.s3.set_fault(None);
    read?.expect_cache()
}

/// The volume stays out of the client's cache, so only the agents can spare the bucket a read.
fn agents_caches(rig: &mut Rig, site: &Site<'_>) -> anyhow::Result<()> {
    let set = dataset("set", 8);
    rig.create("cold", "--redundancy replica:1 --tier s3-only --read-cache false")?;
    rig.mount(&["cold"], site.cache, CACHE_BYTES, &[])?;
    rig.write("cold", &set)?;
    let gets_of_a_pass = |rig: &mut Rig| {
        let before = site.s3.gets();
        rig.read_anew("cold", &set).map(|_| site.s3.gets() - before)
    };
    POLL.until(DEADLINE, "read from the bucket", || Ok(gets_of_a_pass(rig)? > 0))?;
    POLL.until(DEADLINE, "cached by the agents", || Ok(gets_of_a_pass(rig)? == 0))?;
    let bytes = dropped_bytes(rig, "cold")?;
    ensure!(bytes >= MIB, "the agents have dropped {bytes} bytes");
    ensure!(gets_of_a_pass(rig)? > 0, "the agents still have the data");
    Ok(())
}

/// One half is cached while all shards are there, and the other while an agent is down.
fn erasure_coded(rig: &mut Rig, site: &Site<'_>) -> anyhow::Result<()> {
    let (set, agent) = ([dataset("whole", 16), dataset("degraded", 16)].concat(), target("agent-1")?);
    rig.create("coded", "--redundancy ec:2+1 --tier local")?;
    rig.mount(&["coded"], site.cache, CACHE_BYTES, &[])?;
    rig.write("coded", &set)?;
    // Three copies would take 96 MiB, and two 64 MiB.
    POLL.until(DEADLINE, "stored as shards", || Ok((44 * MIB..60 * MIB).contains(&stored_bytes(rig)?)))?;
    rig.restart()?;
    rig.warm("coded/whole")?;
    rig.lab.stop(&agent)?;
    rig.warm("coded/degraded")?;
    let read = rig.read_anew("coded", &set);
    rig.lab.resume(&agent)?;
    read?.expect_cache()
}

/// The bytes of data on the disks of all agents.
fn stored_bytes(rig: &Rig) -> anyhow::Result<u64> {
    let status = rig.lab.status("metadata-1")?;
    let used = |disk: &Value| disk["data_bytes"].as_u64()?.checked_sub(disk["free_bytes"].as_u64()?);
    Ok(status["disks"].as_array().into_iter().flatten().filter_map(used).sum())
}
