//! Calls that must take account of stores to a shared mapping.

use tooling::shell;

use super::{Place, Test};

pub const ALL: &[Test] = &[
    ("a store past the end of a file stays hidden when a write extends it", |place| {
        run(place, "store_past_the_end")
    }),
    ("a time set on a mapped file survives the unmapping", |place| run(place, "set_time_while_mapped")),
];

fn run(place: &Place<'_>, case: &str) -> anyhow::Result<()> {
    let files = place.mounts.iter().map(|mount| mount.join(case));
    shell::run(shell::program("python3").args(["-c", include_str!("mappings.py"), case]).args(files))
}
