//! The timestamps of changes.
//!
//! Time never runs backward by a small amount, so that clock skew does not reorder changes. It does follow a clock that
//! is far behind, because a single reading from the future would otherwise pin all later timestamps there.
//!
//! Only file times and the grace period after a restore depend on it. Sessions, locks, fencing and reclaim do not.

use types::{Feature, Nanos};

use crate::keys;
use crate::level::has_feature;
use crate::row;
use crate::row::cluster::Clock;
use crate::rows::{Rows, RowsError};

/// The largest backward step of a clock, in nanoseconds, that timestamps do not follow.
const HIDDEN_STEP_MAX: i64 = 60 * 1_000_000_000;

/// Whether `time` is so far after `clock` that one of them must come from a clock that was set wrongly.
pub fn is_far_ahead(time: Nanos, clock: Nanos) -> bool {
    time.0.saturating_sub(clock.0) > HIDDEN_STEP_MAX
}

/// The time of the change that follows one at `last`, when the clock shows `clock`.
pub fn next_time(last: Nanos, clock: Nanos) -> Nanos {
    if is_far_ahead(last, clock) { clock } else { after(last, clock) }
}

fn after(last: Nanos, clock: Nanos) -> Nanos {
    clock.max(Nanos(last.0.saturating_add(1)))
}

/// The time of an entry that the leader proposed at `clock`. At feature level 0 it never steps back, as in release 0.1.
pub(crate) fn of_entry(rows: &dyn Rows, clock: Nanos) -> Result<Nanos, RowsError> {
    let Some(Clock { last }) = row::get(rows, &keys::clock())? else { return Ok(clock) };
    let steps_back = is_far_ahead(last, clock) && has_feature(rows, Feature::ClockSteps)?;
    Ok(if steps_back { clock } else { after(last, clock) })
}
