//! Verifies that the bucket still contains what a rebuild needs, and replaces lost objects.
//!
//! A *round* runs once per recovery point objective. It reads the owner and the roots, and then a bounded number of the objects with
//! metadata and of the blobs, each time the next ones. So a small prefix is verified in every round, and a large one at a fixed cost.
//! A round writes nothing unless something is lost.
//!
//! | module | has |
//! |---|---|
//! | `roots` | the roots, and the objects with metadata that they name |
//! | `blobs` | the blobs that are in use |
//! | `repair` | the blobs that are known to be missing or damaged |
//! | `search` | the search for all blobs that `fsck` asks for |

mod blobs;
mod repair;
mod roots;
mod search;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use object::ObjectError;
use types::ObjectId;

pub(super) use self::search::offer_search;
use super::{IDLE, MustNotWrite, RETRY, Shared, Task, Trouble};
use crate::presence::Presence;

/// GETs that are sent at a time.
const AT_ONCE: usize = 16;

/// An object counts as damaged once its GET has failed in so many rounds in a row, all of which could read the roots.
const FAILURES_MAX: u32 = 5;

/// The most objects of one kind whose failed GET is repeated in the next round.
const UNANSWERED_MAX: usize = 4;

/// The pause between two looks at the lifecycle rules, and that while one of them is or may be harmful.
const RULES_EVERY: Duration = Duration::from_secs(3_600);
const HARMFUL_RULES_EVERY: Duration = Duration::from_secs(60);

/// What the rounds tell the status. Times are by the monotonic clock.
#[derive(Default)]
pub(super) struct Findings {
    /// When the roots were last read, once a round has ended.
    pub(super) read_at: Option<Duration>,
    /// The roots and the objects with metadata that are lost, and have not been replaced.
    pub(super) damaged_metadata: u64,
    /// All objects that were found missing or damaged.
    pub(super) lost_objects: u64,
    /// Every object was looked for since then.
    pub(super) verified_at: Option<Duration>,
    /// What the lifecycle rules do to the objects.
    pub(super) lifecycle: object::Lifecycle,
}

/// A walk over all objects of one kind, in the order of their IDs, which takes several rounds and then begins again.
#[derive(Default)]
struct Walk {
    next: u64,
    /// The ID after which the current pass ends.
    last: Option<u64>,
    /// When the current pass began, unless it began in the middle.
    began: Option<Duration>,
    /// When the last complete pass began.
    completed: Option<Duration>,
    /// The objects whose GETs fail, each with the number of rounds.
    unanswered: BTreeMap<ObjectId, u32>,
}

impl Walk {
    /// `next`, unless the pass ends before it. No object has a higher ID than `newest`.
    ///
    /// A pass leaves out the objects that were written after it began. Otherwise it would never end, and never return to the old
    /// objects, while new ones are written faster than they are verified.
    fn within_pass(&mut self, next: Option<u64>, newest: u64) -> Option<u64> {
        let last = *self.last.get_or_insert(newest);
        let next = next.filter(|next| *next <= last);
        self.last = next.map(|_| last);
        next
    }

    /// Notes that a round has looked up to `next`, or to the end.
    fn advance(&mut self, next: Option<u64>, round_began: Duration) {
        self.began = if self.next == 0 { Some(round_began) } else { self.began };
        self.next = next.unwrap_or(0);
        if next.is_none() {
            self.completed = self.began.take().or(self.completed);
        }
    }

    /// Counts an object as damaged once its GET has failed [`FAILURES_MAX`] times. Until then, the next round tries it again.
    fn settle(
        &mut self,
        id: ObjectId,
        found: Result<Presence, ObjectError>,
    ) -> Result<Presence, ObjectError> {
        let failures = self.unanswered.remove(&id).unwrap_or(0) + 1;
        if found.is_err() && failures >= FAILURES_MAX {
            return Ok(Presence::Damaged);
        }
        if found.is_err() && self.unanswered.len() < UNANSWERED_MAX {
            self.unanswered.insert(id, failures);
        }
        found
    }
}

/// How many of `count` objects a new leader skips, if each round verifies `share` of them. It depends only on the time, so leaders
/// that change often still reach every object.
fn head_start(count: u64, share: u64, round_number: u64) -> u64 {
    round_number % count.div_ceil(share).max(1) * share
}

/// What one round leaves to the next.
#[derive(Default)]
struct Verifier {
    roots: roots::State,
    blobs: Option<Walk>,
    repairs: repair::State,
    rules_due: Duration,
}

impl Shared {
    pub(super) async fn verify_all(&self) -> Result<Infallible, MustNotWrite> {
        let (mut verifier, rpo, began) = (Verifier::default(), self.parts.settings.rpo, self.elapsed());
        self.recall_damaged_blobs();
        // The state is `starting` until a round has seen this leader's first root.
        while self.stats().current_at.is_none() && self.elapsed() < began + rpo {
            self.sleep(IDLE).await;
        }
        if planted_bugs::is(planted_bugs::Bug::RootsUnverified) {
            loop {
                self.stats().findings.read_at = Some(self.elapsed());
                self.sleep(rpo).await;
            }
        }
        loop {
            let found = self.read_roots().await;
            let is_reachable = found.is_ok();
            let outcome = match found {
                Ok(slots) => self.verify(&mut verifier, slots).await,
                Err(trouble) => Err(trouble),
            };
            self.judge(Task::Verify, outcome)?;
            self.sleep(if is_reachable { rpo } else { rpo.min(5 * RETRY) }).await;
        }
    }

    /// One round. A failure of one part does not hold up the others.
    async fn verify(&self, verifier: &mut Verifier, slots: roots::Slots) -> Result<(), Trouble> {
        let metadata = self.verify_metadata(&mut verifier.roots, &slots).await;
        let blobs = self.verify_blobs(&mut verifier.blobs).await;
        let passes =
            verifier.roots.walk.completed.zip(verifier.blobs.as_ref().and_then(|walk| walk.completed));
        {
            let findings = &mut self.stats().findings;
            findings.read_at = Some(self.elapsed());
            findings.verified_at = passes.map(|(metadata, blobs)| metadata.min(blobs));
        }
        let repairs = self.repair_blobs(&mut verifier.repairs, roots::newest_cut(&slots)).await;
        self.read_rules(&mut verifier.rules_due).await;
        metadata.and(blobs).and(repairs)
    }

    /// Somebody may add a rule at any time, and its first deletions may be months away.
    async fn read_rules(&self, due: &mut Duration) {
        if self.elapsed() >= *due
            && let Ok(rules) = self.parts.bucket.store.lifecycle().await
        {
            let rules = rules.unwrap_or_default();
            let is_harmless = rules.harmful_rules.is_empty() && rules.unknown_classes.is_empty();
            *due = self.elapsed() + if is_harmless { RULES_EVERY } else { HARMFUL_RULES_EVERY };
            self.stats().findings.lifecycle = rules;
        }
    }

    /// The number of rounds since 1970, on which all leaders agree.
    fn round_number(&self) -> u64 {
        self.parts.clock.now().unix_secs() / self.parts.settings.rpo.as_secs().max(1)
    }

    /// Counts an object that was found missing or damaged.
    pub(super) fn note_lost(&self, name: &str) {
        tracing::error!(object = name, "an object in the bucket is missing or damaged");
        self.stats().findings.lost_objects += 1;
    }

    /// Requests at least `count` new roots, even if nothing changes.
    pub(super) fn want_roots(&self, count: usize) {
        let mut stats = self.stats();
        (stats.roots_wanted, stats.are_roots_stale) = (stats.roots_wanted.max(count), true);
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, FAILURES_MAX, ObjectError, ObjectId, Presence, Walk, head_start};

    #[test]
    fn leaders_that_last_one_round_reach_every_object() {
        assert_eq!([0, 1, 2, 3].map(|round| head_start(40, 16, round)), [0, 16, 32, 0]);
        assert_eq!([0, 16].map(|count| head_start(count, 16, 205)), [0, 0]);
    }

    #[test]
    fn only_a_pass_from_the_first_object_to_the_last_is_complete() {
        let (mut walk, at) = (Walk { next: 7, ..Walk::default() }, Duration::from_secs);
        let mut step = |next, now| {
            walk.advance(next, at(now));
            walk.completed
        };
        assert_eq!([step(None, 1), step(Some(5), 2), step(Some(9), 3)], [None; 3]);
        assert_eq!([step(None, 4), step(Some(5), 5), step(None, 6)], [2, 2, 5].map(|began| Some(at(began))));
    }

    #[test]
    fn a_pass_ends_although_objects_are_written_faster_than_they_are_verified() {
        let (mut walk, mut starts) = (Walk::default(), Vec::new());
        for round in 1..=8 {
            starts.push(walk.next);
            let next = walk.within_pass(Some(walk.next + 16), 20 * round);
            walk.advance(next, Duration::from_secs(round));
        }
        assert_eq!(starts, [0, 16, 0, 16, 32, 48, 0, 16]);
        assert_eq!(walk.completed, Some(Duration::from_secs(3)));
    }

    #[test]
    fn only_failures_in_a_row_count_as_damage() {
        let (mut walk, id) = (Walk::default(), ObjectId(1));
        let failure = || Err(ObjectError::Unavailable("500".into()));
        for last in [Ok(Presence::Present), failure()] {
            assert!((1..FAILURES_MAX).all(|_| walk.settle(id, failure()).is_err()));
            assert_eq!(walk.settle(id, last.clone()), last.or(Ok(Presence::Damaged)));
        }
    }
}
