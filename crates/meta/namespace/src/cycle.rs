//! Detects a cycle in a walk from a directory toward the root. Only corrupt rows form one.

use types::Ino;

/// Notices when a walk returns to an inode that it has visited, in constant memory (Brent's algorithm).
///
/// It remembers the inode of step 1, 2, 4, 8 and so on. Once that inode is in the cycle and the gap exceeds the cycle's
/// length, the walk meets it again. A deep tree is therefore never mistaken for a cycle.
#[derive(Default)]
pub struct CycleDetector {
    remembered: Option<Ino>,
    steps: u64,
}

impl CycleDetector {
    /// Records a step to `ino`. Returns `true` if the walk is in a cycle, at the latest after three times as many steps as
    /// it has distinct inodes.
    pub fn is_repeated(&mut self, ino: Ino) -> bool {
        if self.remembered == Some(ino) {
            return true;
        }
        self.steps += 1;
        if self.steps.is_power_of_two() {
            self.remembered = Some(ino);
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::{CycleDetector, Ino};

    #[test]
    fn every_cycle_is_found_soon_and_no_chain_is() {
        for (tail, cycle) in (0..20).flat_map(|tail| (1..20).map(move |cycle| (tail, cycle))) {
            let mut detector = CycleDetector::default();
            let walk = (0..tail).chain((tail..tail + cycle).cycle());
            let found = walk.take(3 * (tail + cycle)).position(|ino| detector.is_repeated(Ino(ino as u64)));
            assert!(found.is_some_and(|step| step >= tail + cycle), "{tail} and {cycle}: {found:?}");
        }
    }
}
