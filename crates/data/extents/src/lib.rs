//! Writes file data as extents to fragment stores and verifies it on read.
//!
//! [`Extents`] is the writer and reader of one session. It allocates extent IDs in order, makes an extent durable on every
//! present slot of a placement group before a commit may refer to it, and tracks the *settled* mark, below which no ID is in
//! flight. It gets the groups from a [`Placement`] and reports failed disks and bad copies to it.
//!
//! | module | has |
//! |---|---|
//! | `extents`, `counters`, `pieces` | sealing, reading, caching and discarding extents; their IDs; short extents for fragmented disks |
//! | `placement` | placement groups, and the interface to the placement driver |
//! | `rule` | which groups a volume's extents must and should use; jobs and the sweep follow it too |
//! | `targets`, `packing` | which of these groups can be written; how to spread data over them, and how much fits |
//! | `selector` | which copy serves a read: locality, slow disks, probes and hedges |
//! | `bucket` | reads of extents that are in the bucket |
//! | `intents`, `values` | encryption of logged writes; of link targets and attribute values |
//! | `sharing` | how clients share the free space |
//! | [`memory`] | a store and a placement for tests |

mod bucket;
mod counters;
mod extents;
mod intents;
pub mod memory;
mod packing;
mod pieces;
mod placement;
mod rule;
mod selector;
mod sharing;
mod targets;
mod values;

pub use bucket::{bucket_span, checksummed, read_from_bucket};
pub use codec::VolumeKey;
pub use extent_cache::{ExtentCache, WarmOutcome};
pub use extents::{Caching, CurrentRow, Extents, FillLimit, ReadExtentError, SealError};
pub use intents::{DecryptIntentError, decrypt_writes, encrypt_writes};
pub use packing::capacity;
pub use placement::{
    BadCopy, Discarded, FixedPlacement, Group, MetadataFeatures, Placement, Slot, Stores, find_group, join,
    min_present, min_present_stretched,
};
pub use rule::{Candidate, GroupPlace, Preferences, Requirements, Room, Rule};
pub use selector::{Access, CopySelector, Locality, ReadCount, ReadStats, read_stats};
pub use sharing::{Sharing, margin_of};
pub use values::ValueError;
