//! Numbered steps, of which a test fails one.

use parking_lot::Mutex;

/// The steps at which the link, a leader or a replicator can die.
#[derive(Default)]
pub struct Faults(Mutex<Plan>);

#[derive(Default)]
struct Plan {
    step: u64,
    failing: std::ops::Range<u64>,
    first_hit: Option<&'static str>,
}

impl Faults {
    /// Counts a step, and fails it if it is armed.
    pub fn pass(&self, place: &'static str) -> Result<(), String> {
        let mut plan = self.0.lock();
        plan.step += 1;
        if plan.failing.contains(&(plan.step - 1)) {
            Err(format!("died {}", plan.first_hit.get_or_insert(place)))
        } else {
            Ok(())
        }
    }

    /// Fails one step, or with `is_crash` all from there on.
    pub fn arm(&self, step: u64, is_crash: bool) {
        *self.0.lock() =
            Plan { step: 0, failing: step..if is_crash { u64::MAX } else { step + 1 }, first_hit: None };
    }

    /// Returns where the fault happened, if it did.
    pub fn disarm(&self) -> Option<&'static str> {
        std::mem::take(&mut *self.0.lock()).first_hit
    }
}
