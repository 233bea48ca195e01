//! Cost follows the work, not the size of the cluster: the same operations run on clusters with ten times the data.
//!
//! The data is synthetic, and the servers believe that they have 32 cores. The tests compare counts, never times.
//!
//! | module | has |
//! |---|---|
//! | `cluster`, `client`, `load` | the servers and their counters; a mount; steady syncs |
//! | `rows`, `fragments` | synthetic rows for a stopped replica; index entries without payload for a stopped disk |
//! | `counts` | measuring a count, and the rule that it must obey |
//! | `syncs`, `reads` | the bytes written for small syncs; what lookups and listings read |
//! | `background` | an idle cluster, an agent that returns, and a purge |
//! | `replicas` | replicas that catch up under load |
//! | `customer` | the life of a large cluster, with times and memory |

pub mod background;
mod client;
mod cluster;
mod counts;
pub mod customer;
mod fragments;
mod load;
mod reads;
pub mod replicas;
mod rows;
mod syncs;

use std::time::Duration;

use super::{Run, Tally};

const STAGE: &str = "size";

/// A wait that takes longer than this has failed.
const PATIENCE: Duration = Duration::from_secs(240);

/// What the row store writes and reads. The syncs mostly sleep, so the reads run beside them, on clusters of their own.
pub fn row_store(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let (syncs, reads) = std::thread::scope(|scope| {
        let syncs = scope.spawn(|| syncs::measure(run));
        let reads = reads::measure(run);
        (syncs.join().expect("a measurement has panicked"), reads)
    });
    syncs.judge(tally);
    reads.judge(tally);
    Ok(())
}
