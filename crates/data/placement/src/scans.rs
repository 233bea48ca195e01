//! The one budget of the leader's background scans, in rows per second.
//!
//! A scan reads a volume at full speed, so that its result is of one moment, and is then charged for the rows. It does not
//! read that volume again before the debt is repaid. Repayments are shared equally among the scans, and within a scan among
//! the volumes, so a small volume does not wait for the debt of a large one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use clock::{Clock, SystemClock};
use parking_lot::{Mutex, MutexGuard};
use types::VolumeId;

/// What all scans together may read in the long run.
const ROWS_PER_SECOND: u64 = 5_000;

/// The most budget that is saved while no scan needs it.
const SAVED_MAX: u64 = 60 * ROWS_PER_SECOND;

/// The shortest time between two repayments, each of which visits all debts.
const REPAY_EVERY: Duration = Duration::from_millis(100);

/// A scan with debts of its own.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Scan {
    /// The check of what can be read, after a volume's rows have changed.
    Health,
    /// The same check after the disks have changed, or while its result may improve.
    Recheck,
    /// The same check after a fragment could not be repaired.
    Damage,
    /// The search for garbage that an event may have left.
    Sweep,
    /// The search for data in the wrong tier.
    Tiering,
    /// The disk space that a volume takes.
    StoredBytes,
    /// The space that a volume's snapshots hold.
    HeldBytes,
}

/// See the module.
pub struct ScanBudget {
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
}

struct State {
    debts: BTreeMap<Scan, BTreeMap<VolumeId, u64>>,
    saved: u64,
    repaid_at: Duration,
}

impl Default for ScanBudget {
    fn default() -> ScanBudget {
        ScanBudget::new(Arc::new(SystemClock::new()))
    }
}

impl ScanBudget {
    /// Stands for the volume of a scan that covers all volumes at once.
    pub const ALL_VOLUMES: VolumeId = VolumeId(0);

    pub(crate) fn new(clock: Arc<dyn Clock>) -> ScanBudget {
        let state = State { debts: BTreeMap::new(), saved: SAVED_MAX, repaid_at: clock.elapsed() };
        ScanBudget { clock, state: Mutex::new(state) }
    }

    /// Whether a scan may read a volume now.
    pub fn allows(&self, scan: Scan, volume: VolumeId) -> bool {
        self.repaid().debts.get(&scan).is_none_or(|debts| !debts.contains_key(&volume))
    }

    /// Charges for rows or fragments that a scan has read.
    pub fn charge(&self, scan: Scan, volume: VolumeId, rows: usize) {
        let mut state = self.repaid();
        let covered = state.saved.min(rows as u64);
        state.saved -= covered;
        if let debt @ 1.. = rows as u64 - covered {
            *state.debts.entry(scan).or_default().entry(volume).or_default() += debt;
        }
    }

    fn repaid(&self) -> MutexGuard<'_, State> {
        let (now, mut state) = (self.clock.elapsed(), self.state.lock());
        let passed = now.saturating_sub(state.repaid_at);
        if passed >= REPAY_EVERY {
            state.repaid_at = now;
            state.repay((passed.as_secs_f64() * ROWS_PER_SECOND as f64) as u64);
        }
        state
    }
}

impl State {
    fn repay(&mut self, rows: u64) {
        let before: Vec<u64> = self.debts.values().map(|debts| debts.values().sum()).collect();
        let mut after = before.clone();
        self.saved = SAVED_MAX.min(self.saved + repay_equally(after.iter_mut().collect(), rows));
        for ((debts, before), after) in self.debts.values_mut().zip(before).zip(after) {
            repay_equally(debts.values_mut().collect(), before - after);
            debts.retain(|_, debt| *debt > 0);
        }
    }
}

/// Lowers the debts by equal shares of `rows`. What a small debt does not need goes to the others. Returns the remainder.
fn repay_equally(mut debts: Vec<&mut u64>, mut rows: u64) -> u64 {
    debts.sort_unstable();
    for (debtors, debt) in (1..=debts.len() as u64).rev().zip(debts) {
        let share = rows.div_ceil(debtors).min(*debt);
        (*debt, rows) = (*debt - share, rows - share);
    }
    rows
}

#[cfg(test)]
mod tests {
    use clock::SimClock;
    use types::Nanos;

    use super::{Arc, Duration, ROWS_PER_SECOND, SAVED_MAX, Scan, ScanBudget, VolumeId};

    /// How often each scan runs in an hour if it wants to run every second.
    fn runs(scans: &[(Scan, u32, usize)]) -> Vec<usize> {
        let clock = SimClock::new(Nanos(0));
        let (budget, mut runs) = (ScanBudget::new(Arc::new(clock.clone())), vec![0; scans.len()]);
        for _ in 0..3_600 {
            for ((scan, volume, rows), runs) in scans.iter().zip(&mut runs) {
                if budget.allows(*scan, VolumeId(*volume)) {
                    budget.charge(*scan, VolumeId(*volume), *rows);
                    *runs += 1;
                }
            }
            clock.advance(Duration::from_secs(1));
        }
        runs
    }

    #[test]
    fn any_number_of_scans_share_one_rate() {
        const ROWS: usize = 20_000;
        let hour = (3_600 * ROWS_PER_SECOND) as usize;
        for volumes in [1, 30] {
            let of_volume = |volume| [Scan::Health, Scan::HeldBytes].map(|scan| (scan, volume, ROWS));
            let scans: Vec<_> = (0..volumes).flat_map(of_volume).collect();
            let read = runs(&scans).iter().sum::<usize>() * ROWS;
            assert!((hour..=hour + SAVED_MAX as usize + scans.len() * ROWS).contains(&read), "{read}");
        }
    }

    #[test]
    fn large_volumes_hold_up_neither_a_small_one_nor_another_scan() {
        let mut scans = vec![(Scan::Health, 0, 100), (Scan::Sweep, 0, 2_000)];
        scans.extend((1..10).map(|volume| (Scan::Health, volume, 10_000_000)));
        assert_eq!(runs(&scans)[..3], [3_600, 3_600, 1]);
    }
}
