//! Writes file data as extents to fragment stores and verifies it on read.
//!
//! [`Extents`] is the writer and reader of one session. It allocates extent IDs in order, makes an extent durable on every
//! present slot of a placement group before a commit may refer to it, and tracks the *settled* mark, below which no ID is in
//! flight. It gets the groups from a [`Placement`] and reports failed disks and bad copies to it.
//! [`memory::MemoryStore`] is a store for tests.

mod counters;
mod extents;
pub mod memory;
mod pieces;
mod placement;

pub use extents::{Extents, ReadExtentError, SealError};
pub use placement::{BadCopy, FixedPlacement, Group, Placement, Slot, Stores, capacity, join, space};
