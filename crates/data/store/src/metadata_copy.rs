//! The fragments that hold a copy of the metadata. They belong to no placement group and no volume.
//!
//! They count toward the allocator's reserve, as far as that goes. So a full disk still takes them, and they use no space that
//! mounts have promised to buffered writes. Usage and the number of fragments leave them out, which keeps placement away from them.

use std::sync::Arc;

use types::{BLOCK, GroupId};

use crate::fragments::{Put, PutAck, PutError, Space};
use crate::header::blocks_of;
use crate::shared::Shared;
use crate::store::{Payload, Store};

/// The group in the IDs of these fragments.
pub const METADATA_COPY: GroupId = GroupId(u32::MAX);

/// Beyond the reserve, a copy leaves this share of the disk to file data.
const LEFT_ONE_IN: u64 = 32;

impl Shared {
    /// Tells the allocator how many blocks the copy takes, with `arriving` that are not in the index yet. Returns whether they
    /// fit into the reserve.
    pub(crate) fn count_metadata_copy(&self, arriving: u32) -> bool {
        self.alloc.set_lent(self.index.usage_of(METADATA_COPY).bytes / BLOCK + u64::from(arriving))
    }

    /// Stores one of these fragments.
    pub(crate) async fn put_metadata_copy(
        self: &Arc<Self>,
        put: &Put,
        data: Payload,
    ) -> Result<PutAck, PutError> {
        let has_room = self.count_metadata_copy(blocks_of(put.stored_len)) || {
            let Space { total, free } = self.grown_space();
            free > total / LEFT_ONE_IN
        };
        let stored = match has_room {
            true => self.put_payload(put.id.extent.volume, put, data).await,
            false => Err(PutError::NoSpace(put.stored_len)),
        };
        self.count_metadata_copy(0);
        stored
    }
}

impl Store {
    /// Returns the number of stored fragments of file data.
    pub fn fragments(&self) -> u64 {
        self.shared.index.len().saturating_sub(self.shared.index.usage_of(METADATA_COPY).fragments)
    }

    /// Returns whether any fragment belongs to a copy of the metadata.
    pub fn has_metadata_copy(&self) -> bool {
        self.shared.index.usage_of(METADATA_COPY).fragments > 0
    }
}
