//! Histories of two sites that run the real merge on the real state machine.
//!
//! Every write has unique bytes and every `chown` a unique owner. So the model can tell that each version is still there, or was
//! seen by the call that replaced it, and that no file is a mixture of two. It does not predict who wins; `tests/rules.rs` does.
//!
//! | module | has |
//! |---|---|
//! | `cluster` | the rows, the disks and the background work of a site |
//! | `calls`, `tree` | what applications do, and the versions that they make; a site's files as they see them |
//! | `world` | two sites, the I/O of the merge, and its faults |
//! | `history` | all short histories, and long ones from seeds |
//! | `story`, `view` | histories of one conflict and its resolution; the files before and after, with their identities |
//! | `properties` | what users expect of such a story |

mod calls;
mod cluster;
mod history;
mod properties;
mod story;
#[cfg(test)]
mod tests;
mod tree;
mod view;
mod world;

pub use history::{Counts, enumerate, run};
pub use story::check_stories;
