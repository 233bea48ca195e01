//! Stage `read-cache`: the cache on a client's disk.
//!
//! What came from the agents is counted at their network interfaces, so no test relies on the cache's own counters alone.
//!
//! | module | has |
//! |---|---|
//! | `rig` | a cluster whose first client has a filesystem for its cache |
//! | `epochs` | restarts of the client, and a dataset that is larger than the cache |
//! | `faults` | plaintext, flipped bits, and a full or hung disk |
//! | `volumes` | shared volumes, erasure codes, the bucket, `readCache` and the commands |

pub mod epochs;
pub mod faults;
mod rig;
pub mod volumes;

const STAGE: &str = "read-cache";

const MIB: u64 = 1 << 20;
