//! The gate's short form, on one machine.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, ensure};
use types::block::SECTOR;

use super::filesystem::{EXT4, Filesystem};
use super::workload::Workload;
use super::{
    DEADLINE, MIB, POLL, STAGE, await_used_at_most, kill_under_io, sectors, used_bytes, with_block_volume,
};
use crate::harness::loop_device::LoopDevice;
use crate::harness::served::{Served, Up};
use crate::system::{Run, Tally};

/// The volume is larger than the disk.
const DISK: &str = "256MiB";
const VOLUME_BYTES: u64 = 1024 * MIB;

/// One metadata command changes at most this many map rows.
const COMMAND_ROWS_MAX: u64 = 65_536;

/// Runs the suite.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let mut up = Up::in_folder(&run.scratch(STAGE)?, DISK);
    let image = with_block_volume(&mut up, "disk", &format!("--size {VOLUME_BYTES}"))?;
    let served = up.start()?;
    let passed = tally.test(STAGE, "ext4 survives an engine kill, and its discards free space", || {
        use_ext4(&served, &image, run.seed)
    }) && tally
        .test(STAGE, "one discard removes more rows than a command can", || discard_fragments(&image))
        && tally
            .test(STAGE, "a write on a full disk fails, and is never short", || overfill(&served, &image));
    if passed {
        served.stop()?;
        up.fsck()?;
    }
    Ok(())
}

fn use_ext4(served: &Served, image: &Path, seed: u64) -> anyhow::Result<()> {
    const LARGE: u64 = 16 * MIB;
    let device = LoopDevice::attach(image)?;
    ensure!(device.size()? == VOLUME_BYTES, "the device has {} bytes", device.size()?);
    let filesystem = Filesystem::format(EXT4, device)?;
    let (dir, file) = (filesystem.dir(), File::create(filesystem.dir().join("deleted"))?);
    sectors::write(&file, 0..LARGE, 1).and_then(|()| file.sync_all())?;
    drop(file);
    let used = used_bytes(served)?;
    fs::remove_file(dir.join("deleted")).and_then(|()| File::open(&dir)?.sync_all())?;
    await_used_at_most(served, used.saturating_sub(LARGE / 2))?;

    let mut workload = Workload::create(&dir, seed)?;
    let mut running = workload.start(&dir)?;
    kill_under_io(&served.engine()?, &[&filesystem.device])?;
    running.await_progress()?;
    running.stop()?;
    let filesystem = Filesystem::mount(EXT4, filesystem.unmount()?)?;
    workload.record().verify(&filesystem.dir())?;
    filesystem.check_and_detach()
}

/// Writing so many separate pages would take too long. Copies of a few have map rows of their own, and share the data.
fn discard_fragments(image: &Path) -> anyhow::Result<()> {
    const WRITTEN: u64 = 1_100;
    const PAGE: u64 = 4096;
    let device = LoopDevice::attach(image)?;
    device.discard()?;
    let file = File::options().read(true).write(true).open(image)?;
    (0..WRITTEN).try_for_each(|page| sectors::write(&file, 2 * page * PAGE..(2 * page + 1) * PAGE, 1))?;
    file.sync_all()?;
    let (len, copies) = (2 * WRITTEN * PAGE, COMMAND_ROWS_MAX.div_ceil(WRITTEN) + 1);
    let (mut from, mut to) = (0, len);
    while to < copies * len {
        let left = (len - from) as usize;
        let copied = rustix::fs::copy_file_range(&file, Some(&mut from), &file, Some(&mut to), left)?;
        ensure!(copied > 0, "nothing was copied");
        from %= len;
    }
    file.sync_all()?;
    let rows = file.metadata()?.blocks() * SECTOR / PAGE;
    ensure!(rows > COMMAND_ROWS_MAX, "void: the file has only {rows} rows");
    drop(file);

    device.discard()?;
    sectors::expect(&device.open_direct()?, 0..to, 0)?;
    // An open file reports at least one block.
    let allocated = fs::metadata(image)?.blocks() * SECTOR;
    ensure!(allocated <= PAGE, "{allocated} bytes are still allocated");
    device.detach()
}

/// The loop driver reports a short write as a success, so only reading shows that a part is missing.
fn overfill(served: &Served, image: &Path) -> anyhow::Result<()> {
    let device = LoopDevice::attach(image)?;
    device.discard()?;
    let (file, mut end) = (device.open_direct()?, 0);
    // The last write of each size is likely to fit in part.
    for len in [MIB, 300 << 10, 68 << 10, 3 * SECTOR] {
        let error = loop {
            ensure!(end + len <= VOLUME_BYTES, "void: the disk is not full");
            match sectors::write(&file, end..end + len, 1) {
                Ok(()) => end += len,
                Err(error) => break error,
            }
        };
        ensure!(error.kind() == ErrorKind::StorageFull, "a write on a full disk fails with: {error}");
    }
    file.sync_all().context("flush the writes that were accepted")?;
    sectors::expect(&file, 0..end, 1)?;

    device.discard().context("discard on a full disk")?;
    await_used_at_most(served, end / 4)?;
    POLL.until_ok(DEADLINE, || Ok(sectors::write(&file, 0..MIB, 2)?)).context("write after the discard")?;
    file.sync_all()?;
    sectors::expect(&file, 0..MIB, 2)?;
    drop(file);
    device.detach()
}
