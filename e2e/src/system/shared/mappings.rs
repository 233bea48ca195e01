//! Calls that must take account of stores to a shared mapping.

use tooling::shell;

use super::{Place, Test};

pub const ALL: &[Test] = &[
    ("a store past the end of a file stays hidden when a write extends it", |place| {
        run(place, "store_past_the_end")
    }),
    ("a time set on a mapped file survives the unmapping", |place| run(place, "set_time_while_mapped")),
];

/// These take seconds each.
pub const DATASETS: &[Test] = &[
    ("readers of a writable mapping share its pages, and then lose no store", |place| {
        run(place, "share_then_store")
    }),
    ("a write recalls shared pages that are dirty on both mounts", |place| run(place, "share_then_write")),
];

fn run(place: &Place<'_>, case: &str) -> anyhow::Result<()> {
    let files = place.mounts.iter().map(|mount| mount.join(case));
    shell::run(shell::program("python3").args(["-c", include_str!("mappings.py"), case]).args(files))
}
