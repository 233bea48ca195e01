//! The replicated record of this installation's turns, by which it tells its own stamps in the owner objects from those of a copy.
//! A new leader or a restarted process continues from it.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::refusal::Refusal;
use crate::objects::FORMAT;
use crate::owner::{Owner, Registers, Stamp};

/// The key of the replicated record.
pub(super) const KEY: &str = "bucket/writer";

/// The most attempts since the last win whose tokens are remembered.
const ATTEMPTS_MAX: usize = 256;

/// The series that are remembered, for late PUTs and for a return to a former prefix.
const SERIES_MAX: usize = 4;

/// The turns of one generation in one prefix.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Series {
    id: u64,
    /// A stamp up to this turn is this installation's own, or one of a copy that has lost against it.
    won: u64,
    /// The tokens of the attempts since.
    attempts: Vec<u64>,
    /// How many more attempts there were since, whose tokens were dropped.
    #[serde(default)]
    forgotten: u64,
}

impl Series {
    fn last_turn(&self) -> u64 {
        self.won + self.forgotten + self.attempts.len() as u64
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    /// The generation in which this installation writes.
    pub(super) generation: u32,
    /// The recent series. The last one is the current one.
    series: Vec<Series>,
    /// The fingerprint of the recovery key in the prefix of the current series.
    pub(super) key: Option<u64>,
    /// Nothing is deleted before this time, in seconds since 1970, so that the previous owner can take the prefix back.
    pub(super) keep_until: u64,
    /// Another installation has answered a probe, while the metadata had this generation. Without this note, a copy would take
    /// the prefix as soon as the original restarts.
    pub(super) outlived: Option<u32>,
    /// A leader that may be part of a copy has started, and has not claimed the prefix yet. Its successor must send the probe.
    pub(super) owes_probe: bool,
}

impl Record {
    pub(super) fn has_series(&self) -> bool {
        !self.series.is_empty()
    }

    pub(super) fn start_series(&mut self, id: u64, won: u64) {
        if self.series.len() >= SERIES_MAX {
            // Each claim of an empty prefix that rejects PUTs starts a series. Those must not displace one that has been used.
            let unused = self.series.iter().position(|series| series.won == 0);
            self.series.remove(unused.unwrap_or(0));
        }
        self.series.push(Series { id, won, attempts: Vec::new(), forgotten: 0 });
    }

    /// Whether the owner object or its claim shows that the current series was written to this prefix.
    pub(super) fn is_current_in(&self, found: &Registers) -> bool {
        let current = self.series.last().map(|series| series.id);
        found.iter().filter_map(|owner| owner.writer).any(|stamp| Some(stamp.series) == current)
    }

    /// After a return to a former prefix, makes its series the current one again, so that no series is written to two prefixes.
    pub(super) fn resume_series(&mut self, found: &Registers) {
        let newest = found.newest().filter(|owner| owner.generation() == self.generation);
        if !self.is_current_in(found)
            && let Some(stamp) = newest.and_then(|owner| owner.writer)
            && let Some(index) = self.series.iter().position(|series| series.id == stamp.series)
        {
            self.series[index..].rotate_left(1);
        }
    }

    /// Notes an attempt, and returns its series and its turn. `found` is what the bucket has now.
    ///
    /// If there are too many, the oldest token that is not in the bucket is dropped. Should its PUT arrive after all, it looks like
    /// another writer's, and the administrator must take the prefix back. Counting it as won would let a copy go unnoticed instead.
    pub(super) fn attempt(&mut self, token: u64, found: &Registers) -> (u64, u64) {
        let series = self.series.last_mut().expect("a claim starts a series");
        let is_stored =
            |token: u64| found.iter().filter_map(|owner| owner.writer).any(|stamp| stamp.token == token);
        if series.attempts.len() >= ATTEMPTS_MAX
            && let Some(oldest) = series.attempts.iter().position(|token| !is_stored(*token))
        {
            series.attempts.remove(oldest);
            series.forgotten += 1;
        }
        series.attempts.push(token);
        (series.id, series.last_turn())
    }

    /// Forgets the last attempt, which the store has rejected. Such a fault can last for days.
    pub(super) fn withdraw(&mut self) {
        self.series.last_mut().and_then(|series| series.attempts.pop());
    }

    /// Notes that the last attempt has won.
    pub(super) fn win(&mut self) {
        if let Some(series) = self.series.last_mut() {
            (series.won, series.forgotten, series.attempts) = (series.last_turn(), 0, Vec::new());
        }
    }

    /// Whether this installation has written a stamp, or has superseded it.
    pub(super) fn knows(&self, stamp: &Stamp) -> bool {
        planted_bugs::is(planted_bugs::Bug::OwnerIgnoresWriter)
            || self.series.iter().any(|series| {
                series.id == stamp.series
                    && (stamp.turn <= series.won || series.attempts.contains(&stamp.token))
            })
    }

    /// Fails if an owner or a claim shows another writer. Release 0.2 leaves no stamp, and may lead during an upgrade.
    pub(super) fn check(&self, cluster: Uuid, found: &Owner) -> Result<(), Refusal> {
        check_cluster(cluster, found)?;
        match found.writer {
            _ if found.generation() > self.generation => Err(Refusal::TakenOver),
            Some(stamp) if found.generation() == self.generation && !self.knows(&stamp) => {
                Err(Refusal::OtherWriter)
            }
            _ => Ok(()),
        }
    }

    pub(super) fn check_both(&self, cluster: Uuid, found: &Registers) -> Result<(), Refusal> {
        found.owner.iter().chain(&found.claim).try_for_each(|found| self.check(cluster, found))
    }
}

pub(super) fn check_cluster(cluster: Uuid, found: &Owner) -> Result<(), Refusal> {
    match found {
        _ if found.cluster != cluster => Err(Refusal::OtherCluster(found.cluster)),
        _ if found.format > FORMAT => Err(Refusal::NewerFormat),
        _ => Ok(()),
    }
}
