//! Volumes in the mode `strict` whose programs wait for many small writes, and would not in the mode `cached`.

use std::collections::BTreeMap;

use status::finding::Severity;
use status::members::StrictWrites;
use status::overview::ClaimMount;
use status::problem::Code;
use status::text::{listed, shell_word};

use super::Draft;
use crate::Facts;

/// The name of the check.
pub(super) const NAME: &str = "small-writes";

/// The fewest small writes in a minute that are reported.
const WRITES_MIN: u64 = 600;

/// Programs must have waited for writes for this long in that minute.
const WAITING_MIN_MS: u64 = 15_000;

/// With fewer writes for each sync, the syncs take much of the time in any mode.
const WRITES_PER_SYNC_MIN: u64 = 8;

/// The cost of small writes to one volume, in the last minute.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SmallWrites {
    writes: u64,
    /// The longest that a mount has waited.
    waiting_seconds: u64,
    nodes: Vec<String>,
}

impl SmallWrites {
    /// What to do with a claim, after running the command of [`SmallWrites::migration`].
    pub const ADVICE: &str = "if the programs call fsync for what must survive the failure of their node, move the claim to a \
        StorageClass with `consistency: cached`; the command copies the files while they run, and prints the last step; the new \
        volume has only the options of its class, and no snapshots; see docs/use/shared-volumes.md#change-the-mode-of-a-claim";

    /// Judges the mounts of a volume. `None` unless the mode `cached` would save one of them much time.
    pub fn of(mounts: &[ClaimMount]) -> Option<SmallWrites> {
        let mut all: Vec<(&String, &StrictWrites)> = Vec::new();
        for mount in mounts {
            all.extend(
                mount.stats.iter().flat_map(|stats| &stats.strict_writes).map(|own| (&mount.node, own)),
            );
        }
        let mut writers = BTreeMap::<u32, usize>::new();
        for (file, _) in all.iter().flat_map(|(_, own)| &own.files) {
            *writers.entry(*file).or_default() += 1;
        }
        all.retain(|(_, own)| is_costly(own) && has_own_files(own, &writers));
        let waiting_seconds = all.iter().map(|(_, own)| own.waiting_ms / 1_000).max()?;
        let mut nodes: Vec<String> = all.iter().map(|(node, _)| String::clone(node)).collect();
        nodes.dedup();
        let writes = all.iter().map(|(_, own)| own.bufferable).fold(0, u64::saturating_add);
        Some(SmallWrites { writes, waiting_seconds, nodes })
    }

    /// What was measured, and why it is slow.
    pub fn cause(&self) -> String {
        format!(
            "the mode strict makes each write durable before it returns; in the last minute, programs on {} waited {} s for {} \
             small writes that they did not sync",
            listed(&self.nodes),
            self.waiting_seconds,
            self.writes
        )
    }

    /// The words after `kubectl holdfast` that begin to move `namespace/claim` to the chart's class for shared volumes.
    pub fn migration(claim: &str) -> String {
        format!("migrate {} --storage-class holdfast-shared", shell_word(claim))
    }
}

fn is_costly(own: &StrictWrites) -> bool {
    own.bufferable >= WRITES_MIN
        && own.waiting_ms >= WAITING_MIN_MS
        // Otherwise large or synchronous writes may have taken the time.
        && own.bufferable > own.writes / 2
        && own.bufferable / WRITES_PER_SYNC_MIN >= own.syncs
}

/// Whether most writes go to files that no other mount writes. No mode buffers for mounts that take turns with a file.
fn has_own_files(own: &StrictWrites, writers: &BTreeMap<u32, usize>) -> bool {
    let writes = |is_shared: bool| {
        let files = own.files.iter().filter(|(file, _)| (writers[file] > 1) == is_shared);
        files.map(|(_, writes)| *writes).fold(0, u64::saturating_add)
    };
    writes(false) > writes(true)
}

pub(super) fn small_writes(facts: &Facts<'_>, found: &mut Vec<Draft>) {
    for claim in &facts.overview.claims {
        let Some(cost) = SmallWrites::of(&claim.mounts) else { continue };
        let title = claim.title();
        let (advice, command) = match claim.namespace {
            Some(_) => (SmallWrites::ADVICE, SmallWrites::migration(&title)),
            None => (
                "if the programs call fsync for what must survive the failure of their node, restart `holdfast up` there with \
                 `--consistency cached`, which applies to all its shared mounts",
                "top".to_owned(),
            ),
        };
        found.push(Draft {
            code: Code::ManySmallWrites,
            severity: Severity::Hint,
            summary: format!("{title} would be faster in the mode cached"),
            cause: cost.cause(),
            advice: advice.to_owned(),
            command: facts.holdfast(&command),
            claims: vec![title],
        });
    }
}

#[cfg(test)]
mod tests {
    use status::members::MountStats;

    use super::{ClaimMount, SmallWrites, StrictWrites};

    /// A loop that appends lines to these files.
    fn log(files: &[(u32, u64)]) -> StrictWrites {
        StrictWrites { writes: 6_000, bufferable: 6_000, syncs: 0, waiting_ms: 55_000, files: files.to_vec() }
    }

    /// The nodes that are reported, of `n0`, `n1` and so on.
    fn reported(writes: &[StrictWrites]) -> String {
        let mount = |(number, own): (usize, &StrictWrites)| {
            let stats = Some(MountStats { strict_writes: vec![own.clone()], ..MountStats::default() });
            ClaimMount { node: format!("n{number}"), age_seconds: Some(0), stats, has_pod: None }
        };
        let mounts: Vec<ClaimMount> = writes.iter().enumerate().map(mount).collect();
        SmallWrites::of(&mounts).map(|cost| cost.nodes.join(" ")).unwrap_or_default()
    }

    #[test]
    fn only_mounts_that_would_gain_from_buffering_are_reported() {
        let (first, second) = (log(&[(1, 6_000)]), log(&[(2, 6_000)]));
        for (what, writes, expected) in [
            ("no writes", vec![], ""),
            ("a log each", vec![first.clone(), second], "n0 n1"),
            ("one log for both", vec![first.clone(), first.clone()], ""),
            ("a common lock file", vec![log(&[(1, 5_990), (3, 10)]), log(&[(3, 6_000)])], "n0"),
            ("rare syncs", vec![StrictWrites { syncs: 60, ..first.clone() }], "n0"),
            ("a sync for each transaction", vec![StrictWrites { syncs: 2_000, ..first.clone() }], ""),
            ("large or synchronous writes", vec![StrictWrites { bufferable: 2_000, ..first.clone() }], ""),
            ("little waiting", vec![StrictWrites { waiting_ms: 10_000, ..first.clone() }], ""),
            ("a slow cluster", vec![StrictWrites { writes: 100, bufferable: 100, ..first }], ""),
        ] {
            assert_eq!(reported(&writes), expected, "{what}");
        }
    }
}
