//! Crash points between a request and its reply: strace(1) stops or ends the engine, built as users have it, at a chosen
//! system call.
//!
//! Whatever an engine has done for a request that outlives it, it did by system calls: to the arena, to the disks, to the
//! kernel. So to end it before each of them in turn is to end it at every point that makes a difference.

mod change;
mod failure;
mod stall;
mod tracer;

use super::{Run, Tally};
use crate::harness::served::Up;

/// Goes through all points: as this kernel has it, and as one that gives each request to one engine only.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    for (stage, tuning) in [("points", ""), ("points below Linux 6.9", "slots=1")] {
        let mut up = Up::in_folder(&run.scratch("points")?, "1GiB");
        up.tuning = tuning.into();
        let served = up.start()?;
        for change in change::CHANGES {
            tally.test(stage, change.name, || change::ended_at_each(&served, change));
        }
        for stall in stall::STALLS {
            tally.test(stage, stall.name, || stall::callers_can_be_killed(&served, stall));
        }
        tally.test(stage, "a write of the metadata fails", || failure::is_a_pause(&served));
        served.stop()?;
        up.fsck()?;
    }
    Ok(())
}
