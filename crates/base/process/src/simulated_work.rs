//! A test setting that shows on a small machine how the data path scales with threads.
//!
//! Each step that costs CPU time in proportion to its bytes also sleeps in proportion to them. A sleeping thread is
//! occupied but needs no core, so the rate grows with the number of threads unless a lock or task serializes the work.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

static MICROS_PER_MIB: AtomicU64 = AtomicU64::new(0);

/// Sets how long [`simulate_work`] sleeps for each MiB. The default, 0, disables it.
pub fn set_simulated_work(micros_per_mib: u64) {
    MICROS_PER_MIB.store(micros_per_mib, Ordering::Relaxed);
}

/// Blocks this thread in proportion to `bytes` if a test asked for that. Otherwise it costs one load.
///
/// Call it where the real work is done, with the same locks held.
#[inline]
pub fn simulate_work(bytes: usize) {
    let micros_per_mib = MICROS_PER_MIB.load(Ordering::Relaxed);
    if micros_per_mib != 0 {
        let micros = micros_per_mib.saturating_mul(bytes as u64) >> 20;
        if micros > 0 {
            std::thread::sleep(Duration::from_micros(micros));
        }
    }
}
