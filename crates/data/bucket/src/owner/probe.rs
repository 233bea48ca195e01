//! Finds out whether the owner of a prefix is running.
//!
//! An idle owner writes nothing, and one that was killed a moment ago has left a fresh root, so the age of objects tells nothing.
//! Instead, the prober writes a new number to `owner-probe`. The owner polls that object, and answers with a turn. No two clocks
//! are compared.

use std::time::Duration;

use clock::Clock;
use codec::RecoveryKey;
use object::{ObjectError, ObjectStore};

use super::{OWNER, Owner, Registers, Stamp};
use crate::objects::{self, Slot, if_there};

const PROBE: &str = "owner-probe";

const POLL_MIN: Duration = Duration::from_millis(500);
const POLL_MAX: Duration = Duration::from_secs(5);

/// The time that an owner gets for its answer, beside two of its polls.
const SLACK: Duration = Duration::from_secs(3);

/// The time between two looks for the answer.
const PAUSE: Duration = Duration::from_millis(250);

/// The time between two roots of a busy cluster with the default objective.
const ROOT_INTERVAL_MAX: u64 = 30;

/// Whether the owner of a prefix is running.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Liveness {
    /// It has written to the prefix after it was asked.
    Alive,
    /// It has not answered: it is stopped, or cannot reach the bucket. Or there is no owner.
    Silent,
}

/// The time between two looks for a probe.
pub(crate) fn poll_interval(rpo: Duration) -> Duration {
    (rpo / 4).clamp(POLL_MIN, POLL_MAX)
}

/// A probe that arrives late or twice only causes another turn, so the store may repeat its PUT.
pub(crate) async fn send(store: &dyn ObjectStore, number: u64) -> Result<(), ObjectError> {
    store.put(PROBE, number.to_string().into_bytes()).await
}

/// The last probe. It needs an answer whenever it changes.
pub(crate) async fn receive(store: &dyn ObjectStore) -> Result<Option<Vec<u8>>, ObjectError> {
    if_there(store.get(PROBE, None).await)
}

/// Asks the owner of the prefix to show that it runs, and waits up to 13 s. It writes one small object.
///
/// An owner of release 0.2 cannot answer. It counts as alive if it writes a root within its usual time, of up to 33 s.
pub async fn probe_owner(
    store: &dyn ObjectStore,
    key: &RecoveryKey,
    clock: &dyn Clock,
) -> Result<Liveness, ObjectError> {
    let found = Registers::read(store).await?;
    match found.owner.as_ref().or(found.claim.as_ref()) {
        Some(owner) if owner.writer.is_none() && !owner.is_handed_over() => {
            watch_roots(store, key, clock).await
        }
        _ => ask(store, clock, &found, |_| false).await,
    }
}

/// Sends a probe, and waits for a turn that is later than those in `before`. Turns for which `is_own` holds are no answer.
pub(crate) async fn ask(
    store: &dyn ObjectStore,
    clock: &dyn Clock,
    before: &Registers,
    is_own: impl Fn(&Stamp) -> bool,
) -> Result<Liveness, ObjectError> {
    let Some(poll_ms) = before.iter().filter_map(|owner| Some(owner.writer?.poll_ms)).max() else {
        return Ok(Liveness::Silent);
    };
    // The claim is written first, so a late PUT of a dead writer is not above this rank.
    let rank = before.newest().map(Owner::rank);
    send(store, clock.now().0 as u64).await?;
    let deadline = clock.elapsed() + 2 * Duration::from_millis(poll_ms).min(POLL_MAX) + SLACK;
    loop {
        clock.sleep(PAUSE).await;
        let is_last = clock.elapsed() >= deadline;
        let owner = match super::read(store, OWNER).await {
            // An answer stays in the object, so only the last look must succeed.
            Err(_) if !is_last => continue,
            owner => owner?,
        };
        if owner.is_some_and(|owner| {
            Some(owner.rank()) > rank && owner.writer.is_some_and(|stamp| !is_own(&stamp))
        }) {
            return Ok(Liveness::Alive);
        }
        if is_last {
            return Ok(Liveness::Silent);
        }
    }
}

async fn watch_roots(
    store: &dyn ObjectStore,
    key: &RecoveryKey,
    clock: &dyn Clock,
) -> Result<Liveness, ObjectError> {
    let before = cuts_and_times(objects::roots(store, key).await?);
    let intervals = before.windows(2).map(|pair| pair[1].1.saturating_sub(pair[0].1));
    let Some(interval) = intervals.min() else { return Ok(Liveness::Silent) };
    let deadline = clock.elapsed() + Duration::from_secs(interval.min(ROOT_INTERVAL_MAX)) + SLACK;
    while clock.elapsed() < deadline {
        clock.sleep(4 * PAUSE).await;
        if cuts_and_times(objects::roots(store, key).await?).last() > before.last() {
            return Ok(Liveness::Alive);
        }
    }
    Ok(Liveness::Silent)
}

/// Those of the roots that open, the oldest first.
fn cuts_and_times(slots: Vec<Slot>) -> Vec<(u64, u64)> {
    let mut roots: Vec<_> = slots
        .into_iter()
        .filter_map(|slot| if let Slot::Root(root) = slot { Some((root.cut, root.time)) } else { None })
        .collect();
    roots.sort_unstable();
    roots.dedup();
    roots
}
