//! Placement: assigns disks to placement groups, and runs the background tasks that keep all copies complete and correct.
//!
//! A [`Driver`] reconciles the groups when disks fail, return or are retired. It sees disks only as fragment stores, local or
//! remote. [`Background`] runs the rate-limited tasks on its groups, and [`Scrubbing`] runs the scrub.
//!
//! The metadata service decides what may be deleted. It is always consulted after the fragments have been listed.
//!
//! | module | has |
//! |---|---|
//! | `driver`, `plan` | the placement driver; planning which disk takes over the slots of another |
//! | `presence` | failure detection: which disks are absent, and how long until they are replaced |
//! | `draw`, `providing` | the choice of disks on distinct nodes (failure domains); groups for the redundancy of new volumes |
//! | `fill` | re-replication (rebuild) after the loss of a disk |
//! | `scrub`, `repair` | scrub: every copy is read within a period, to find bit rot; bad copies are replaced by good ones |
//! | `reclaim`, `sweep`, `strays` | garbage collection: dead extents; orphaned fragments; fragments of reassigned slots |
//! | `background`, `figures` | the background tasks and their rate limits; their counters |
//! | `verify`, `copies` | the offline check for fsck; a stored copy compared with its row |

mod admin;
mod background;
mod copies;
mod draw;
mod driver;
mod figures;
mod fill;
mod plan;
mod presence;
mod providing;
mod reclaim;
mod repair;
mod scrub;
mod strays;
mod sweep;
#[cfg(test)]
mod tests;
pub mod verify;

pub use background::{Background, Pace};
pub use driver::{Driver, DriverError};
pub use figures::{Counts, Figures};
pub use fill::{Fill, FillError, FillStep};
pub use presence::AbsenceTimeouts;
pub use providing::Providing;
pub use reclaim::{Reclaim, ReclaimError};
pub use repair::{Repair, RepairError, Repaired};
pub use scrub::{Scrub, ScrubControl, ScrubError, ScrubState, Scrubbed, Scrubbing};
pub use strays::StrayFragments;
pub use sweep::{Sweep, SweepError};
