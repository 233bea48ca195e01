//! Several features at once, behind a delayed link, on a disk that is slow and then hangs.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;
use serde_json::Value;
use tooling::tree;

use super::shared::nodes::target;
use super::snapshots::cluster::ask;
use super::{Run, Tally};
use crate::harness::cluster::{Lab, Shape, while_disks_are_slow, while_disks_hang};
use crate::harness::disk::Disk;
use crate::harness::ledger::Ledger;
use crate::harness::machines::DEADLINE;
use crate::harness::s3::{self, S3};
use crate::harness::sites::{Options, Sites, poll};

const BUCKET: Ipv4Addr = Ipv4Addr::new(10, 77, 9, 1);
const FEATURES: &str = "--redundancy ec:2+1 --encryption aes-256-gcm --compression lz4 --tier mirror";
const ROUND_TRIP: Duration = Duration::from_millis(40);
const DISK_DELAY: Duration = Duration::from_millis(50);

pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test("combined", "a shared volume", || shared(&run.scratch("shared")?, run.seed));
    tally.test("combined", "a replication", || replicated(&run.scratch("sites")?));
    Ok(())
}

/// A busy machine could delay one attempt, so this makes several.
fn takes<T>(least: Duration, what: &str, work: impl Fn() -> std::io::Result<T>) -> anyhow::Result<()> {
    (0..3).try_for_each(|_| {
        let began = Instant::now();
        work()?;
        ensure!(began.elapsed() >= least, "{what} is not delayed");
        Ok(())
    })
}

fn shared(dir: &Path, seed: u64) -> anyhow::Result<()> {
    let (bucket, keys) = (SocketAddr::from((BUCKET, 9_000)), dir.join("keys"));
    let (store, key) = s3::flags(&dir.join("s3"), bucket)?;
    let flags = [[&store[..], &[key, "--rpo-seconds=4".into()]].concat(), store];
    let shape = Shape { clients: 0, capacity: 256 << 20, flags, ..Shape::for_tests() };
    let mut lab = Lab::start(&dir.join("lab"), &tree::holdfast(), &shape)?;
    let _s3 = S3::start_in(&dir.join("s3"), &lab.add_outsider(BUCKET)?, bucket, false)?;
    fs::write(&keys, format!("1:{}\n", "k".repeat(32)))?;
    ask(&lab, &format!("volume create data --consistency cached {FEATURES}"))?;
    let flags = ["--shared".into(), format!("--key-file={}", keys.display())];
    (1..=2).try_for_each(|client| lab.start_client(client, &["data".into()], &flags))?;

    let _wan = lab.divide_into_zones([&["client-1".into()], &[]], [ROUND_TRIP; 2])?;
    let (writer, agent) = (target("client-1")?, lab.address("agent-1")?);
    lab.cut(&writer).and_then(|()| lab.heal(&writer))?;
    lab.in_network("client-1", || takes(ROUND_TRIP, "the healed link", || TcpStream::connect(agent)))?;

    let (mut ledger, sick) = (Ledger::new(seed), [lab.home("agent-2")]);
    ledger.start(lab.mount(1).join("data"));
    while_disks_are_slow(&sick, DISK_DELAY, || ledger.advances(DEADLINE))?;
    while_disks_hang(&sick, || {
        poll("reported the disk", || {
            let disks: Vec<Value> = serde_json::from_str(&ask(&lab, "disk list --json")?)?;
            let is_out = |disk: &Value| disk["state"] == "failed" || disk["state"] == "away";
            Ok(disks.into_iter().find(|disk| disk["node"] == "node-2" && is_out(disk)))
        })?;
        ledger.advances(DEADLINE).and_then(|()| ledger.stop())?;
        ledger.check(&lab.mount(2).join("data"))?;
        ask(&lab, "snapshot create hung data")
    })?;

    ask(&lab, "volume clone data@hung copy")?;
    lab.start_client(3, &["copy".into()], &flags)?;
    ledger.check(&lab.mount(3).join("copy"))?;
    poll("mirrored", || {
        let heat: Value = serde_json::from_str(&ask(&lab, "heat data --json")?)?;
        Ok(heat[0]["uploaded_bytes"].as_u64().filter(|bytes| *bytes > 0))
    })?;
    ask(&lab, "fsck")?;
    lab.down()
}

fn replicated(dir: &Path) -> anyhow::Result<()> {
    let disk = Disk::new(&dir.join("node-2"), 4 << 30)?;
    let sites = Sites::start(dir, &tree::holdfast(), Options::default())?;
    let (east, west) = (sites.east(), sites.west());
    super::sites::create_shop(&sites, "--encryption aes-256-gcm --compression zstd")?;
    east.mount("db", "")?;
    sites.shape(100, ROUND_TRIP)?;
    let connect = || TcpStream::connect((west.machine.address.as_str(), 7400));
    east.machine.in_network(|| takes(ROUND_TRIP, "the link", connect))?;

    disk.slow(DISK_DELAY);
    takes(DISK_DELAY, "the disk", || fs::File::create(west.machine.path("/var/lib/probe"))?.sync_all())?;
    east.machine.run("seq 100000 > /mnt/db/slow")?;
    east.holdfast("replication sync shop")?;

    let written = east.machine.run("seq 200000 > /mnt/db/hung; cksum /mnt/db/*")?;
    disk.hang()?;
    let sync = east.spawn_holdfast("replication sync shop").and_then(|mut sync| {
        std::thread::sleep(Duration::from_secs(3));
        ensure!(sync.is_running()?, "a round ended while the disk hung: {}", sync.printed());
        Ok(sync)
    });
    ensure!(disk.recover() > 0, "no request has reached the hung disk");
    sync?.finish()?;

    west.holdfast("replication promote shop --force")?;
    west.mount("db", "")?;
    ensure!(west.machine.run("cksum /mnt/db/*")? == written, "the secondary has other files");
    Ok(())
}
