//! An engine kill while a writer has filled its memory limit with the device's dirty pages, as a pod can.
//!
//! The engine is outside that limit, as the client's pod is. A whole machine that is short of memory is not tested.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};

use super::{DEADLINE, MIB, POLL, kill_under_io, sectors, with_block_volume};
use crate::harness::child::OwnedChild;
use crate::harness::loop_device::LoopDevice;
use crate::harness::memory_group::MemoryGroup;
use crate::harness::served::Up;

const LIMIT: u64 = 32 * MIB;
const WRITTEN: u64 = 3 * LIMIT;

/// Waits for a line, so that it allocates nothing before it is in the group.
const WRITER: &str = r#"read -r line; exec dd if="$0" of="$1" bs=1M conv=fsync status=none"#;

pub fn kill_engine(dir: &Path, _seed: u64) -> anyhow::Result<()> {
    let mut up = Up::in_folder(dir, "512MiB");
    let (image, source) = (with_block_volume(&mut up, "disk", "--size 256MiB")?, dir.join("source"));
    let (group, served) = (MemoryGroup::new(LIMIT)?, up.start()?);
    let device = LoopDevice::attach(&image)?;
    sectors::write(&File::create(&source)?, 0..WRITTEN, 1)?;
    let mut writer = Command::new("sh");
    let mut writer =
        OwnedChild::spawn(writer.args(["-c", WRITER]).arg(source).arg(device.path()).stdin(Stdio::piped()))?;
    group.add(writer.id())?;

    let (engine, mut input) = (served.engine()?, writer.stdin.take().context("the writer has no input")?);
    engine.freeze(DEADLINE)?;
    let filled = input.write_all(b"\n").context("start the writer").and_then(|()| {
        POLL.until(DEADLINE, "saw dirty pages", || {
            Ok(device.in_flight()? > 0 && group.unwritten_bytes()? > MIB)
        })
    });
    let unwritten = group.unwritten_bytes();
    kill_under_io(&engine, &[&device]).and(filled)?;
    println!("block: {} of the writer's {} MiB were dirty at the kill", unwritten? / MIB, LIMIT / MIB);

    let status = POLL.until_some(DEADLINE, "saw the writer end", || Ok(writer.try_wait()?))?;
    ensure!(status.success(), "the writer ended with {status}");
    sectors::expect(&device.open_direct()?, 0..WRITTEN, 1)?;
    device.detach()?;
    served.stop()?;
    up.fsck()
}
