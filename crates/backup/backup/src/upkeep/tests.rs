//! Upkeep against the store in memory. The backups are written directly, without a cluster.

mod decisions;
mod expiry;
mod locks;
mod overlaps;
mod probe;
mod rig;
mod verification;
