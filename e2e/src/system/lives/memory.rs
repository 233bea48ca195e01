//! Out of memory in the cgroup that `up` is in: its engine is killed first, and comes back.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process_group};

use super::workload::Workload;
use super::{WITHIN, stop};
use crate::harness::memory_group::MemoryGroup;
use crate::harness::served::Up;
use crate::harness::wait::until;

/// What the group may take: more than an engine needs, its arena included.
const LIMIT: u64 = 400 << 20;

/// Eight processes that together take more than that, while each stays too small to be killed first. They keep their memory
/// until they are killed, since on a busy machine they do not grow in step.
const HOG: &str = "import os, time
time.sleep(0.3)
os.fork(), os.fork(), os.fork()
all = []
for _ in range(52):
    all.append(bytearray(b'x') * (1 << 20))
    time.sleep(0.02)
time.sleep(60)";

/// How often memory runs out.
const TIMES: usize = 3;

pub fn short(scratch: &Path) -> anyhow::Result<()> {
    let group = MemoryGroup::new(LIMIT)?;
    let up = Up::in_folder(scratch, "1GiB");
    let served = up.start()?;
    group.add(served.pid())?;
    group.add(served.engine()?.pid)?;
    let workload = Workload::start(&up.mount)?;
    // From now on every engine is in the group from its beginning.
    let mut engine = served.engine()?.pid;
    for _ in 0..TIMES {
        let mut hog = Command::new("python3");
        let mut hog =
            hog.args(["-c", HOG]).stderr(Stdio::null()).process_group(0).spawn().context("start a hog")?;
        group.add(hog.id())?;
        let gone = until(WITHIN, "another engine", || Ok(served.engine().is_ok_and(|now| now.pid != engine)));
        // It may have been ended too.
        let _ = kill_process_group(Pid::from_child(&hog), Signal::KILL);
        hog.wait().context("wait for the hog")?;
        gone?;
        workload.makes_progress()?;
        engine = served.engine()?.pid;
    }
    workload.end()?;
    let log = fs::read_to_string(&up.log).context("read what it said")?;
    ensure!(log.contains("\"end\":\"signal: 9\""), "void: no process was killed: {log}");
    stop(&up, served)
}
