//! The modes in which a mount is served for a test suite: exclusive or shared, by one engine or with a failover each second.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};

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
    /// The consistency mode, if the mount is shared. The volume then has an idle second mount.
    pub consistency: Option<&'static str>,
}

const EXCLUSIVE: Way = Way { name: "without faults", tuning: "", is_killed: false, consistency: None };

/// One engine serves the mount throughout.
pub const PLAIN: &[Way] = &[EXCLUSIVE];

/// The engine is killed each second.
pub const FAILOVER: &[Way] = &[
    Way { name: "the engine killed each second", is_killed: true, ..EXCLUSIVE },
    Way {
        name: "as below Linux 6.9, the engine killed each second",
        tuning: "slots=1",
        is_killed: true,
        ..EXCLUSIVE
    },
];

/// A shared mount in the mode `strict`.
pub const STRICT: &[Way] = &[Way { name: "shared, strict", consistency: Some("strict"), ..EXCLUSIVE }];

/// A shared mount in the mode `cached`.
pub const CACHED: &[Way] = &[Way { name: "shared, cached", consistency: Some("cached"), ..EXCLUSIVE }];

impl Way {
    /// An `up` for this way that keeps everything in `scratch`. It does not kill engines.
    pub fn up(&self, scratch: &Path, capacity: &str) -> anyhow::Result<Up> {
        let mut up = Up::in_folder(scratch, capacity);
        up.tuning = self.tuning.to_string();
        if let Some(mode) = self.consistency {
            up.args.push(format!("--consistency={mode}"));
            let second = scratch.join("mnt2");
            std::fs::create_dir(&second).context("create the second mount point")?;
            up.args.extend(["--mount".to_string(), format!("default={}", second.display())]);
        }
        Ok(up)
    }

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
        let up = self.up(scratch, capacity)?;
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
