//! The worker of volume backups, which runs in the replicator, or in `holdfast up` on one machine.
//!
//! It keeps no state, and decides nothing: the metadata leader (crate `backup-plans`) says which tasks run, records their results,
//! and repeats those that fail. Only the worker reads the credentials and the keys of targets.
//!
//! | module | has |
//! |---|---|
//! | `runner` | the check-in with the leader, which starts and cancels tasks |
//! | `meter` | a task's progress, what it waits for, and when it yields its slot |
//! | `targets` | opening a target, with the present content of its files |
//! | `series` | the tasks that write or maintain a series: backups, expiry, renewal and the daily verification |
//! | `restore` | the tasks of a restore |
//! | `operations` | what callers wait for, over one target or all |
//! | `listing`, `search`, `verification` | the operations that need no cluster |
//! | `problems` | the problem codes of errors |

mod listing;
mod meter;
mod operations;
mod problems;
mod restore;
mod runner;
mod search;
mod series;
mod targets;
mod verification;

pub use operations::inspect;
pub use runner::Runner;
pub use targets::{patient, store};

/// The length of a value as JSON.
fn json_len(value: &impl serde::Serialize) -> usize {
    serde_json::to_vec(value).map_or(0, |bytes| bytes.len())
}

/// Keeps the first items that fit `bytes` as JSON. Returns whether that removed any.
fn truncate<T: serde::Serialize>(items: &mut Vec<T>, bytes: usize) -> bool {
    let (mut total, before) = (0, items.len());
    items.retain(|item| {
        if total <= bytes {
            total += json_len(item) + 1;
        }
        total <= bytes
    });
    items.len() < before
}
