//! Names a disk that is nearly always busy, and yet does less than any healthy disk.
//!
//! Latency would not tell such a disk from a good one with a long queue. Writers keep using it, because avoiding it would cost
//! their data a copy.

use std::collections::VecDeque;
use std::path::Path;

use status::problem::{Code, Problem};

/// How many seconds are judged together, and in how many of them the disk must have been busy.
const WINDOW: usize = 30;
const BUSY_MIN: usize = 24;

/// The operations a second below which a busy disk is slow. A hard disk does twice as many at random.
const RATE_MIN: u64 = 40;

/// The recent work of one disk. Its warning ends when this is dropped.
pub(crate) struct Pace {
    problem: Problem,
    /// For each second: whether the disk was busy at its end, and how many operations began.
    seconds: VecDeque<(bool, u64)>,
}

impl Pace {
    pub(crate) fn of(disk: &Path) -> Pace {
        let message = format!(
            "disk {} is slow: it is busy with fewer than {RATE_MIN} operations a second",
            disk.display()
        );
        Pace { problem: Problem::new(Code::DiskSlow, message), seconds: VecDeque::new() }
    }

    /// Records one second, and reports whether the disk is slow.
    pub(crate) fn note(&mut self, is_busy: bool, operations: u64) {
        self.seconds.truncate(WINDOW - 1);
        self.seconds.push_front((is_busy, operations));
        let busy = self.seconds.iter().filter(|(is_busy, _)| *is_busy).count();
        let operations: u64 = self.seconds.iter().map(|(_, operations)| operations).sum();
        daemon::filesystems::set(&self.problem, busy >= BUSY_MIN && operations < RATE_MIN * busy as u64);
    }
}

impl Drop for Pace {
    fn drop(&mut self) {
        daemon::filesystems::set(&self.problem, false);
    }
}

#[cfg(test)]
mod tests {
    use super::{Pace, WINDOW};

    #[test]
    fn only_a_busy_disk_that_does_little_is_slow() {
        let is_named =
            || daemon::filesystems::problems().iter().any(|problem| problem.message.contains("/dev/paced"));
        let mut pace = Pace::of("/dev/paced".as_ref());
        for (is_busy, operations, is_slow) in
            [(false, 2, false), (true, 20, true), (true, 80, false), (true, 5, true)]
        {
            (0..WINDOW).for_each(|_| pace.note(is_busy, operations));
            assert_eq!(is_named(), is_slow, "{operations} operations a second");
        }
        drop(pace);
        assert!(!is_named());
    }
}
