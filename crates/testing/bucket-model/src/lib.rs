//! Runs the real bucket sync, mover, placement driver and state machine in simulated time, against an object store that loses and delays
//! requests.
//!
//! Files are overwritten, tiers and leaders change, and now and then everything but the bucket is lost. Every root must rebuild a state
//! that the files had at its time. In the end all data is deleted, and nothing may be left in the bucket.
//!
//! Most histories also have a [`Theme`]: a second writer, restored metadata, or a store that loses objects, denies deletions or is full.
//! No name may ever get two contents, the owner of the prefix may lose nothing, and recovery points must resume afterwards.
//!
//! | module | has |
//! |---|---|
//! | `objects` | the object store and its faults |
//! | `metadata` | the rows, their leaders, and the clock |
//! | `cluster` | a leader with its disks, and the calls of mounts |
//! | `history` | the random events of one seed |
//! | `verdict` | the checks |

mod cluster;
mod history;
mod metadata;
mod objects;
#[cfg(test)]
mod tests;
mod verdict;

use std::collections::BTreeMap;

pub use history::{Theme, run};

/// How often each kind of event has happened.
pub type Counts = BTreeMap<&'static str, u64>;
