//! The modes in which a mount is served for a test suite: by one engine, or with a failover each second.

use std::path::Path;
use std::time::Duration;

use anyhow::ensure;

use super::Tally;
use crate::harness::served::{Kills, Served, Up};

/// A suite is repeated until so many engines died under it.
const KILLS_MIN: u64 = 3;

/// Between two kills.
const EVERY: Duration = Duration::from_secs(1);

/// A suite that needs more rounds for the kills is over too soon to meet any.
const ROUNDS_MAX: u64 = 50;

/// A mode in which a mount is served.
#[derive(Clone, Copy)]
pub struct Way {
    /// As it is printed.
    pub name: &'static str,
    tuning: &'static str,
    is_killed: bool,
}

/// One engine serves the mount throughout.
pub const PLAIN: &[Way] = &[Way { name: "without faults", tuning: "", is_killed: false }];

/// The engine is killed each second.
pub const FAILOVER: &[Way] = &[
    Way { name: "the engine killed each second", tuning: "", is_killed: true },
    Way { name: "as below Linux 6.9, the engine killed each second", tuning: "slots=1", is_killed: true },
];

impl Way {
    /// Whether it is what users have.
    pub fn is_plain(&self) -> bool {
        self.tuning.is_empty() && !self.is_killed
    }

    /// Has a suite done on a mount that is served so, with all it keeps in `scratch`.
    pub fn serve(
        &self,
        scratch: &Path,
        capacity: &str,
        tally: &mut Tally,
        mut suite: impl FnMut(&Served, &mut Tally) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut up = Up::in_folder(scratch, capacity);
        up.tuning = self.tuning.to_string();
        let served = up.start()?;
        if self.is_killed {
            let kills = Kills::begin(served.data(), EVERY);
            let (mut rounds, failed) = (0, tally.failed());
            while kills.count() < KILLS_MIN && tally.failed() == failed {
                rounds += 1;
                ensure!(rounds <= ROUNDS_MAX, "no engine was killed in {ROUNDS_MAX} rounds");
                suite(&served, tally)?;
            }
            println!("{rounds} rounds over {} kills", kills.end()?);
        } else {
            suite(&served, tally)?;
        }
        served.stop()?;
        up.fsck()
    }
}
