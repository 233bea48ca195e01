//! Callers that repeat one system call as fast as they may, and count it. Each call is exactly one request to the engine.

use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context;
use rustix::fs::{AtFlags, StatxFlags};

/// The size of the files that callers use.
pub const FILE_BYTES: u64 = 16 << 20;

/// The callers of each file.
const THREADS: u64 = 4;

#[derive(Clone, Copy, Debug)]
pub enum Call {
    /// Of this many bytes, with `O_DIRECT`.
    Read(u64),
    Write(u64),
    /// statx(2) past the kernel's cache.
    Stat,
}

impl Call {
    fn repeat(self, path: &Path, thread: u64, calls: &AtomicU64, ends: &AtomicBool) -> anyhow::Result<()> {
        let mut options = File::options();
        options.read(true).write(matches!(self, Call::Write(_))).custom_flags(libc::O_DIRECT);
        let file = options.open(path)?;
        let size = match self {
            Call::Read(size) | Call::Write(size) => size,
            Call::Stat => 0,
        };
        // An aligned buffer of up to 256 KiB fits one request on any kernel.
        let mut memory = random::content(thread, size as usize + 4_096);
        let aligned = memory.as_ptr().align_offset(4_096);
        let (buffer, mut at) = (&mut memory[aligned..][..size as usize], thread * FILE_BYTES / THREADS);
        while !ends.load(Relaxed) {
            match self {
                Call::Read(_) => file.read_exact_at(buffer, at)?,
                Call::Write(_) => file.write_all_at(buffer, at)?,
                Call::Stat => {
                    let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC;
                    rustix::fs::statx(&file, "", flags, StatxFlags::BASIC_STATS)?;
                }
            }
            calls.fetch_add(1, Relaxed);
            at = (at + size) % FILE_BYTES;
        }
        Ok(())
    }
}

/// The counters of running callers, one for each file.
pub struct Meter(Vec<AtomicU64>);

impl Meter {
    /// Waits for `delay`, and returns the calls per second on each file during the `window` that follows.
    pub fn rates(&self, delay: Duration, window: Duration) -> Vec<f64> {
        thread::sleep(delay);
        let (before, began) =
            (Vec::from_iter(self.0.iter().map(|calls| calls.load(Relaxed))), Instant::now());
        thread::sleep(window);
        let seconds = began.elapsed().as_secs_f64();
        self.0
            .iter()
            .zip(before)
            .map(|(calls, before)| (calls.load(Relaxed) - before) as f64 / seconds)
            .collect()
    }
}

/// Runs callers on each file for as long as `measure` takes. A call that fails is an error.
pub fn under_load(
    load: &[(&Path, Call)],
    measure: impl FnOnce(&Meter) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let (meter, ends) = (Meter(load.iter().map(|_| AtomicU64::new(0)).collect()), &AtomicBool::new(false));
    thread::scope(|scope| {
        let mut callers = Vec::new();
        for ((path, call), calls) in load.iter().zip(&meter.0) {
            callers.extend((0..THREADS).map(|thread| {
                scope.spawn(move || {
                    call.repeat(path, thread, calls, ends).with_context(|| format!("{call:?}"))
                })
            }));
        }
        let measured = measure(&meter);
        ends.store(true, Relaxed);
        callers.into_iter().try_for_each(|caller| caller.join().expect("a caller does not panic"))?;
        measured
    })
}
