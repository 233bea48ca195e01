//! Whether an object is in the bucket, judged by a few of its bytes.

use std::ops::Range;

use codec::RecoveryKey;
use object::ObjectError;
use types::ObjectId;

use crate::blob;
use crate::objects::Bucket;
use crate::owner::Registers;

/// The beginning of a sealed object that identifies it.
const SEALED_HEADER: Range<u64> = 0..8;

/// What the store has answered about an object.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Presence {
    Present,
    /// It does not exist.
    Absent,
    /// It exists, but is cut short, archived or has other bytes.
    Damaged,
}

impl Bucket {
    /// Whether a blob of this size is there, judged by its footer. Fails only if a retry may succeed.
    pub async fn has_blob(&self, id: ObjectId, size: u32) -> Result<bool, ObjectError> {
        Ok(self.find_blob(id, size).await? == Presence::Present)
    }

    /// Whether the prefix belongs to this cluster. A blob that another prefix lacks is not lost.
    pub async fn is_of_cluster(&self) -> Result<bool, ObjectError> {
        let found = Registers::of_either(self).await?;
        Ok(found.owner.or(found.claim).is_some_and(|owner| owner.cluster == self.cluster))
    }

    pub(crate) async fn find_blob(&self, id: ObjectId, size: u32) -> Result<Presence, ObjectError> {
        let footer = u64::from(size).saturating_sub(blob::FOOTER as u64)..u64::from(size).max(1);
        judge(self.store.get(&self.name(id), Some(footer)).await, |footer| blob::is_footer(&footer))
    }

    /// Looks for an object with metadata.
    pub(crate) async fn find_sealed(&self, id: ObjectId) -> Result<Presence, ObjectError> {
        judge(self.store.get(&self.name(id), Some(SEALED_HEADER)).await, |header| {
            RecoveryKey::is_sealed(&header)
        })
    }
}

/// What the result of a GET says about its object.
pub(crate) fn judge(
    found: Result<Vec<u8>, ObjectError>,
    is_right: impl FnOnce(Vec<u8>) -> bool,
) -> Result<Presence, ObjectError> {
    match found.map(is_right) {
        Ok(true) => Ok(Presence::Present),
        Ok(false) | Err(ObjectError::Unreadable(_)) => Ok(Presence::Damaged),
        Err(ObjectError::NotFound) => Ok(Presence::Absent),
        Err(error) => Err(error),
    }
}
