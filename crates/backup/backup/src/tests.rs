//! Backups of a cluster in memory, on the real state machine and the real extent code, to a bucket in memory.

mod cost;
mod damage;
mod evidence;
mod histories;
mod interruptions;
mod manifests;
mod restores;
pub(crate) mod world;
mod writer;
mod writers;
