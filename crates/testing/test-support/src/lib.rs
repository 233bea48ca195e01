//! Helpers for the unit and integration tests of the other crates, and their interface to `cargo xtask`.
//!
//! | module | has |
//! |---|---|
//! | `skip` | what a test needs from the machine, and how it reports that it did not run |
//! | `settings` | the seeds and counts of this run |
//! | `saved` | a text file in each encoding that users supply |

pub mod saved;
pub mod settings;
pub mod skip;

/// `len` bytes of file content that differ between neighboring 4 KiB blocks and between small seeds. None of
/// them is 0, so a hole cannot pass for content.
pub fn pattern(len: usize, seed: u64) -> Vec<u8> {
    (0..len as u64).map(|at| (at * 31 + at / 4096 + seed * 7) as u8 | 1).collect()
}
