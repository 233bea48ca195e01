//! Two nodes with devices of one volume.

use std::fs::File;
use std::io;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use random::Random;
use tooling::tree;
use types::block::SECTOR;

use super::filesystem::{EXT4, Filesystem};
use super::workload::Workload;
use super::{DEADLINE, MIB, POLL, STAGE, attach, sectors};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::guest::MigratingGuest;
use crate::harness::loop_device::LoopDevice;
use crate::system::shared::fenced::evict;
use crate::system::shared::nodes::target;
use crate::system::snapshots::cluster::{ask, mount};
use crate::system::{Run, Tally};

/// A handover should take less than a second. This allows for a busy machine, and still fails if one waits for a lease to expire.
const HANDOVER_MAX: Duration = Duration::from_secs(5);

type Test = (&'static str, fn(&Run, &mut Lab) -> anyhow::Result<()>);

/// Tests that use the devices directly.
pub const DIRECT: &[Test] = &[
    ("no read is stale after a handover", hand_over),
    ("the device of a fenced shared mount fails all requests", |_, lab| fence(lab, true)),
    ("the device of a fenced exclusive mount fails all requests", |_, lab| fence(lab, false)),
    ("ext4 on an erasure-coded volume survives the loss of a node", lose_shards),
];

/// Tests that need QEMU.
pub const GUEST: &[Test] = &[("a guest migrates there and back", migrate)];

/// Runs tests on one cluster. Each starts its own clients, and removes them.
pub fn run(run: &Run, tally: &mut Tally, tests: &[Test]) -> anyhow::Result<()> {
    let shape = Shape { clients: 0, plain_disks: true, capacity: 512 * MIB, ..Shape::for_tests() };
    let mut lab = Lab::start(&run.scratch(STAGE)?.join("lab"), &tree::holdfast(), &shape)?;
    if tests.iter().all(|(title, test)| tally.test(STAGE, title, || test(run, &mut lab))) {
        ask(&lab, "fsck")?;
        lab.down()?;
    }
    Ok(())
}

fn create(lab: &Lab, volume: &str, redundancy: &str) -> anyhow::Result<()> {
    ask(lab, &format!("volume create {volume} --block --size 256MiB --redundancy {redundancy}")).map(drop)
}

/// Starts a client, and attaches its device.
fn stage(lab: &mut Lab, client: u8, volume: &str, is_shared: bool) -> anyhow::Result<LoopDevice> {
    attach(&mount(lab, client, volume, is_shared)?)
}

fn unstage(lab: &mut Lab, client: u8, device: LoopDevice) -> anyhow::Result<()> {
    device.detach()?;
    lab.remove_client(client)
}

fn hand_over(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    const AREA: u64 = 4 * MIB;
    create(lab, "moving", "replica:2")?;
    let devices = [stage(lab, 1, "moving", true)?, stage(lab, 2, "moving", true)?];
    let mut files = [devices[0].open_direct()?, devices[1].open_direct()?];
    let (mut random, mut times) = (Random::new(run.seed), Vec::new());
    let mut versions = vec![1; (AREA / SECTOR) as usize];
    let verify = |file: &File, versions: &[u64]| {
        sectors::expect_within(file, 0..AREA, |at| {
            let version = versions[(at / SECTOR) as usize];
            version..=version
        })
    };
    sectors::write(&files[0], 0..AREA, 1)?;
    for handover in 1..=run.count(20, 200) {
        let ([source, target], version) = (&files, handover + 1);
        // Whatever the target caches of this becomes stale.
        verify(target, &versions)?;
        let mut last = 0..0;
        for _ in 0..50 {
            let start = random.below(AREA / SECTOR);
            let end = (AREA / SECTOR).min(start + random.pick(&[1, 8, 8, 128, 512]));
            versions[start as usize..end as usize].fill(version);
            last = start * SECTOR..end * SECTOR;
            sectors::write(source, last.clone(), version)?;
        }
        let began = Instant::now();
        // QEMU flushes, but completed writes must be visible without that too.
        if handover % 4 < 2 {
            source.sync_data()?;
        }
        sectors::expect(target, last.clone(), version).with_context(|| format!("handover {handover}"))?;
        sectors::write(target, last, version)?;
        times.push(began.elapsed());
        verify(target, &versions).with_context(|| format!("after handover {handover}"))?;
        files.reverse();
    }
    drop(files);
    times.sort_unstable();
    let (median, longest) = (times[times.len() / 2], times[times.len() - 1]);
    println!("{STAGE}: {} handovers: median {median:.0?}, longest {longest:.0?}", times.len());
    ensure!(longest < HANDOVER_MAX, "a handover took {longest:?}");
    (1..).zip(devices).try_for_each(|(client, device)| unstage(lab, client, device))
}

fn migrate(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    create(lab, "guest", "replica:2")?;
    let devices = [stage(lab, 1, "guest", true)?, stage(lab, 2, "guest", true)?];
    let mut guest = MigratingGuest::boot(devices[0].path(), &run.scratch("guest")?)?;
    guest.await_round()?;
    for migration in 1..=run.count(4, 20) {
        let target = &devices[migration % 2];
        // Whatever the target caches of this is stale after the guest's next round.
        read_areas(target)?;
        guest.await_round()?;
        let downtime = guest.migrate_to(target.path())?;
        let resumed = Instant::now();
        guest.await_round().with_context(|| format!("after migration {migration}"))?;
        let round = resumed.elapsed();
        println!(
            "{STAGE}: migration {migration}: downtime {downtime:?}; all areas verified {round:.1?} later"
        );
        ensure!(downtime < HANDOVER_MAX, "the guest was paused for {downtime:?}");
    }
    drop(guest);
    (1..).zip(devices).try_for_each(|(client, device)| unstage(lab, client, device))
}

/// Reads what the guest has written so far.
fn read_areas(device: &LoopDevice) -> anyhow::Result<()> {
    sectors::read(
        &device.open_direct()?,
        0..(MigratingGuest::AREAS * MigratingGuest::AREA_BYTES) as u64,
        |_, bytes| {
            let mut areas = bytes.chunks(MigratingGuest::AREA_BYTES);
            ensure!(areas.all(|area| area.starts_with(b"step ")), "the guest's writes are not on the device");
            Ok(())
        },
    )
}

/// Node 1 is cut off with a write in flight, and node 2 takes over.
fn fence(lab: &mut Lab, is_shared: bool) -> anyhow::Result<()> {
    let (volume, client) = (if is_shared { "fenced-shared" } else { "fenced" }, target("client-1")?);
    create(lab, volume, "replica:2")?;
    let old = stage(lab, 1, volume, is_shared)?;
    let file = old.open_direct()?;
    sectors::write(&file, 0..2 * MIB, 1).and_then(|()| file.sync_data())?;
    sectors::expect(&file, 0..2 * MIB, 1)?;
    lab.cut(&client)?;
    let new = std::thread::scope(|scope| {
        let late = scope.spawn(|| sectors::write(&file, 0..2 * MIB, 2).and_then(|()| file.sync_data()));
        let new = evict(lab, "node-1").and_then(|()| stage(lab, 2, volume, is_shared)).and_then(|new| {
            let file = new.open_direct()?;
            sectors::write(&file, 0..MIB, 3).and_then(|()| file.sync_data())?;
            Ok(new)
        });
        lab.heal(&client)?;
        let late = late.join().map_err(|_| anyhow!("the writer panicked"))?;
        ensure!(is_eio(&late), "the fenced node's write and flush ended with {late:?}");
        new
    })?;

    // The disks may refuse the flush before the mount learns of the fence.
    POLL.until(DEADLINE, "saw a read of the fenced node fail", || {
        Ok(sectors::read(&file, 0..SECTOR, |_, _| Ok(())).is_err())
    })?;
    ensure!(is_eio(&sectors::write(&file, MIB..MIB + SECTOR, 4)), "the fenced node can write");
    ensure!(is_eio(&file.sync_data()), "the fenced node can flush");
    ensure!(old.discard().is_err(), "the fenced node can discard");
    drop(file);
    unstage(lab, 1, old)?;
    sectors::expect_within(&new.open_direct()?, 0..2 * MIB, |at| if at < MIB { 3..=3 } else { 1..=1 })?;
    unstage(lab, 2, new)
}

fn is_eio(result: &io::Result<()>) -> bool {
    result.as_ref().is_err_and(|error| error.raw_os_error() == Some(libc::EIO))
}

fn lose_shards(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    const LARGE: u64 = 16 * MIB;
    create(lab, "coded", "ec:2+1")?;
    let filesystem = Filesystem::format(EXT4, stage(lab, 1, "coded", false)?)?;
    // Small writes are stored as whole copies, so this is what becomes shards.
    let file = File::create(filesystem.dir().join("sharded"))?;
    sectors::write(&file, 0..LARGE, 1).and_then(|()| file.sync_all())?;
    drop(file);
    let mut workload = Workload::create(&filesystem.dir(), run.seed)?;
    let mut running = workload.start(&filesystem.dir())?;
    lab.stop(&target("agent-1")?)?;
    running.await_progress()?;
    running.stop()?;
    unstage(lab, 1, filesystem.unmount()?)?;

    let filesystem = Filesystem::mount(EXT4, stage(lab, 2, "coded", false)?)?;
    workload.record().verify(&filesystem.dir())?;
    sectors::expect(&File::open(filesystem.dir().join("sharded"))?, 0..LARGE, 1)?;
    filesystem.check_and_detach()?;
    lab.remove_client(2)?;
    lab.resume(&target("agent-1")?)
}
