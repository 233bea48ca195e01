//! A hung disk, below the metadata or below the data: callers that wait for it can be killed.

use std::fs;
use std::os::unix::fs::FileExt;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, ensure};

use super::tracer::Tracer;
use crate::harness::served::Served;
use crate::harness::wait::until;
use crate::system::lives::{GONE_WITHIN, WITHIN, waits_in_fuse};

/// Longer than a test takes; the tracer's end is its end.
const SPAN: &str = "delay_enter=100000000";

/// A hung system call, and the commands that have to wait for it.
pub struct Stall {
    pub name: &'static str,
    /// The thread that works for it, and the system call that does not return.
    thread: &'static str,
    call: &'static str,
    /// Commands in the mount.
    waiters: &'static [&'static str],
}

pub const STALLS: &[Stall] = &[
    Stall {
        name: "the metadata's disk stalls",
        thread: "metadata",
        call: "pwritev2",
        waiters: &[
            "sync some",
            "dd if=/dev/zero of=synced bs=4k count=1 oflag=dsync",
            "truncate -s 1M large",
            "fallocate -l 20M other",
        ],
    },
    Stall {
        name: "the data's disk stalls",
        thread: "disk-ring",
        call: "io_uring_enter",
        waiters: &[
            "dd if=large of=/dev/null bs=1M count=1 iflag=direct",
            "sync other",
            "truncate -s 1M other",
            "mv other large",
        ],
    },
];

pub fn callers_can_be_killed(served: &Served, stall: &Stall) -> anyhow::Result<()> {
    let mount = served.mount();
    for (name, len) in [("some", 100), ("large", 8 << 20), ("other", 8 << 20)] {
        let file = fs::File::create(mount.join(name)).context("make a file")?;
        std::io::Write::write_all(&mut &file, &vec![1; len])
            .and_then(|()| file.sync_all())
            .context("write")?;
    }
    fs::write(mount.join("some"), "not synced").context("write")?;
    let tracer = Tracer::attach(served, Some(stall.thread), stall.call, SPAN)?;
    // Only now, or it might be stored by itself before.
    for (name, bytes) in [("some", b"not synced".to_vec()), ("other", vec![2; 4 << 20])] {
        let file = fs::File::options().write(true).open(mount.join(name)).context("open")?;
        file.write_all_at(&bytes, 0).context("write")?;
    }
    for waiter in stall.waiters {
        // One of them in a pid namespace of its own.
        for prefix in ["exec", "exec unshare --pid --fork --kill-child"] {
            let mut shell = Command::new("sh");
            shell.args(["-c", &format!("{prefix} {waiter}")]).current_dir(mount);
            let mut caller = shell.stdout(Stdio::null()).stderr(Stdio::null()).spawn().context("start it")?;
            until(WITHIN, &format!("`{waiter}` waits"), || waits_in_fuse(caller.id()))?;
            caller.kill().context("kill it")?;
            let began = Instant::now();
            caller.wait().context("wait for its end")?;
            let took = began.elapsed();
            ensure!(took < GONE_WITHIN, "`{waiter}` was there for {took:?} after it was killed");
        }
    }
    drop(tracer);
    let text = fs::read(mount.join("some")).context("read when all goes on")?;
    ensure!(text == b"not synced", "other bytes than were written");
    Ok(())
}
