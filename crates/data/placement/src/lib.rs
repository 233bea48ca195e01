//! Placement: assigns disks to placement groups, and runs the background tasks that keep all copies complete and correct.
//!
//! A [`Driver`] reconciles the groups when disks fail, return or are retired. It sees disks only as fragment stores, local or
//! remote. [`Background`] runs the rate-limited tasks on its groups, and [`Scrubbing`] runs the scrub.
//!
//! The metadata service decides what may be deleted. It is always consulted after the fragments have been listed.
//!
//! | module | has |
//! |---|---|
//! | `driver`, `records` | the placement driver; what it stores about disks, nodes and jobs |
//! | `presence`, `view` | failure detection; a snapshot of the cluster for decisions |
//! | `plan` | the decisions: groups, rebuilds, moves, node drains, balance and tiers |
//! | `paths`, `family` | the policies of directories and files; the redundancy of data that clones share |
//! | `offload`, `temperature` | the border to the bucket sync; the temperature of extents |
//! | `metadata_disks` | the disks that store a copy of the metadata |
//! | `demand`, `feasibility`, `provisioner` | the groups that volumes need; whether the disks allow a placement; checks, defaults and groups for new volumes |
//! | `backfill`, `audit`, `comparison` | rebuilds and slot moves; the check of complete slots after a restart; finding where slots differ |
//! | `admin`, `jobs`, `relocate` | administrative requests; the jobs that move data; moving extents between groups |
//! | `growth` | more copies for volumes whose redundancy nobody chose, as nodes join |
//! | `extent_policy`, `destinations` | where an extent belongs, and whether it is there; the groups that receive moved extents |
//! | `recovery` | groups without a complete slot, the search after a restore, and the removal of empty groups |
//! | `scrub`, `repair` | scrub: every copy is read within a period, to find bit rot; bad copies are replaced by good ones |
//! | `damage`, `need` | bad blocks and skipped copies, and how good blocks are carried over; whether a disk may be given up |
//! | `reclaim`, `cleanup`, `sweep`, `strays` | garbage collection: dead extents; which other fragments may go; the tasks that look for those |
//! | `repack` | frees the dead bytes of extents; another process may copy the data for it |
//! | `background`, `scans`, `stats` | the background tasks and their rate limits; the budget of all scans; their counters |
//! | `check`, `verify`, `copies` | what can be read, and with how many copies; the checksums of a stopped machine; finding and comparing stored copies |

mod admin;
mod audit;
mod backfill;
mod background;
pub mod check;
mod cleanup;
mod comparison;
mod copies;
mod damage;
mod demand;
mod destinations;
mod driver;
mod extent_policy;
mod family;
mod feasibility;
mod growth;
mod jobs;
mod metadata_disks;
mod need;
mod offload;
mod paths;
mod plan;
mod presence;
mod provisioner;
mod reclaim;
mod records;
mod recovery;
mod relocate;
mod repack;
mod repair;
mod scans;
mod scrub;
mod stats;
mod strays;
mod sweep;
mod temperature;
#[cfg(test)]
mod tests;
pub mod verify;
mod view;

pub use backfill::{Backfill, BackfillError, BackfillStep};
pub use background::{Background, Pace};
pub use cleanup::SweepError;
pub use damage::coverage::DamagedCopies;
pub use driver::space::{Area, UsableSpace};
pub use driver::{Driver, DriverError, is_outdated};
pub use feasibility::explain_unplaceable;
pub use metadata_disks::{CopyBarrier, CopyScrub};
pub use offload::{
    BlobSearch, BlobsSearched, DRILL, DeathBarrier, IsNeeded, Offload, OrderHandler, Ownership, Readable,
};
pub use presence::{AbsenceTimeouts, FragmentsStamp};
pub use provisioner::GroupProvisioner;
pub use reclaim::{Reclaim, ReclaimError};
pub use repack::copier::{
    CandidateRead, CandidatesRead, CarrierWrite, Copier, HeldFrames, Remains, Written, read_candidates,
};
pub use repack::{Repack, RepackStep};
pub use repair::{Repair, RepairError, Repaired};
pub use scans::{Scan, ScanBudget};
pub use scrub::{Scrub, ScrubControl, ScrubError, ScrubState, Scrubbed, Scrubbing};
pub use stats::{Counts, PlacementStats};
pub use strays::StrayFragments;
pub use sweep::{KEPT_AFTER_RESTORE, Sweep};
