//! Stage `block`: block volumes under real loop devices with direct I/O.
//!
//! | module | has |
//! |---|---|
//! | `one_machine` | the gate's short form: ext4, an engine kill, discards and full disks |
//! | `faults` | ext4 and XFS through engine kills, an upgrade, power cuts and full disks |
//! | `memory` | an engine kill while the writer's memory is full of dirty pages |
//! | `nodes` | two nodes' devices of one volume: handovers, a migrating guest, fencing, erasure coding |
//! | `fragmentation` | map rows, speed and space after random writes |
//! | `features` | snapshots, clones, expansion, encryption, backups and replication |
//! | `sectors` | content that says where it belongs and how new it is |
//! | `filesystem` | ext4 or XFS on a device |
//! | `workload` | writers on such a filesystem that record what they have synced |

pub mod faults;
pub mod features;
mod filesystem;
pub mod fragmentation;
mod memory;
pub mod nodes;
pub mod one_machine;
mod sectors;
mod workload;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use types::block::FILE_NAME;

use super::policies::{used, with_volume};
use crate::harness::loop_device::LoopDevice;
use crate::harness::served::{Process, Served, Up};
use crate::harness::wait;

const STAGE: &str = "block";
const MIB: u64 = 1 << 20;

/// The deadline of any condition. It is generous because other tests run at the same time.
const DEADLINE: Duration = Duration::from_secs(120);

/// The schedule of checks that start a process.
const POLL: wait::Schedule = wait::every(Duration::from_millis(100));

/// Creates a block volume with these flags, and has the next start mount it. Returns the path of its file.
fn with_block_volume(up: &mut Up, name: &str, flags: &str) -> anyhow::Result<PathBuf> {
    Ok(with_volume(up, name, &format!("--block {flags}"))?.join(FILE_NAME))
}

/// Kills an engine at a moment when each of these devices is waiting for it.
fn kill_under_io(engine: &Process, devices: &[&LoopDevice]) -> anyhow::Result<()> {
    engine.freeze(DEADLINE)?;
    let waited = devices.iter().try_for_each(|device| {
        wait::until(DEADLINE, "saw a request in flight", || Ok(device.in_flight()? > 0))
    });
    engine.kill(DEADLINE).and(waited)
}

/// The bytes that are in use on the disks of one machine.
fn used_bytes(served: &Served) -> anyhow::Result<u64> {
    Ok(used(&served.status()?)? as u64)
}

/// Waits until the disks of one machine hold no more than `bytes`.
fn await_used_at_most(served: &Served, bytes: u64) -> anyhow::Result<()> {
    let mut found = 0;
    let waited = POLL.until(DEADLINE, "freed the space", || {
        found = used_bytes(served)?;
        Ok(found <= bytes)
    });
    waited.with_context(|| format!("{found} bytes are in use instead of at most {bytes}"))
}

/// Attaches the file of the block volume that is mounted at `mount`.
fn attach(mount: &Path) -> anyhow::Result<LoopDevice> {
    LoopDevice::attach(&mount.join(FILE_NAME))
}
