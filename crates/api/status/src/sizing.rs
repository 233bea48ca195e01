//! The threads and the memory budget of a server.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

/// The valid numbers of worker threads.
pub const THREADS: RangeInclusive<u16> = 2..=256;

/// The valid memory budgets in bytes.
pub const MEMORY: RangeInclusive<u64> = (64 << 20)..=(1 << 40);

/// The environment variable that stands in for `--threads`.
pub const THREADS_VARIABLE: &str = "HOLDFAST_THREADS";

/// The environment variable that stands in for `--memory`.
pub const MEMORY_VARIABLE: &str = "HOLDFAST_MEMORY";

/// How much of its machine a process may use, and how much memory it uses now.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SizingReport {
    /// The number of worker threads.
    pub threads: u64,
    /// The budget for buffers and caches.
    pub memory_budget_bytes: u64,
    /// Its resident set, which does not include accepted writes; 0 if unknown.
    pub resident_bytes: u64,
}
