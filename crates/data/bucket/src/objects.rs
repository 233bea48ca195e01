//! The names of the objects under the prefix, and the roots, which have fixed names.

use std::ops::Range;
use std::sync::Arc;

use codec::RecoveryKey;
use futures_util::future::try_join_all;
use object::{ObjectError, ObjectStore};
use store::Checksummed;
use types::ObjectId;
use uuid::Uuid;

use crate::blob;
use crate::owner::{OWNER, Owner};
pub use crate::recovery_point::RecoveryPoint;

/// The number of root objects. Each new recovery point replaces the oldest ones.
pub const ROOTS: usize = 4;

/// The version of the owner and of a root.
pub(crate) const FORMAT: u32 = 1;

/// The content of one root object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Slot {
    Empty,
    /// It is damaged, or has another key.
    Unreadable,
    Root(RecoveryPoint),
}

/// The objects of one cluster.
#[derive(Clone)]
pub struct Bucket {
    /// All objects under the prefix.
    pub store: Arc<dyn ObjectStore>,
    /// The cluster. It is part of the names, so that two clusters that claim a prefix at once overwrite no data.
    pub cluster: Uuid,
}

/// `None` for an object that does not exist.
pub(crate) fn if_there<T>(found: Result<T, ObjectError>) -> Result<Option<T>, ObjectError> {
    match found {
        Err(ObjectError::NotFound) => Ok(None),
        found => found.map(Some),
    }
}

pub(crate) fn root_name(slot: usize) -> String {
    format!("root/{slot}")
}

/// `None` if there is none, or if it is damaged.
pub(crate) async fn owner(store: &dyn ObjectStore) -> Result<Option<Owner>, ObjectError> {
    crate::owner::read(store, OWNER).await
}

pub(crate) async fn root(
    store: &dyn ObjectStore,
    key: &RecoveryKey,
    slot: usize,
) -> Result<Slot, ObjectError> {
    let Some(stored) = if_there(store.get(&root_name(slot), None).await)? else { return Ok(Slot::Empty) };
    let root = key.open("root", stored).and_then(|bytes| serde_json::from_slice(&bytes).ok());
    Ok(root.map_or(Slot::Unreadable, Slot::Root))
}

pub(crate) async fn roots(store: &dyn ObjectStore, key: &RecoveryKey) -> Result<Vec<Slot>, ObjectError> {
    try_join_all((0..ROOTS).map(|slot| root(store, key, slot))).await
}

impl Bucket {
    /// The name of a blob, or of an object with metadata.
    pub fn name(&self, id: ObjectId) -> String {
        format!("{}/{id}", self.cluster)
    }

    /// The size that a blob's header gives; `None` if the object is missing, damaged or no blob.
    pub(crate) async fn blob_size(&self, id: ObjectId) -> Result<Option<u32>, ObjectError> {
        Ok(self.read_part(id, blob::HEADER).await?.and_then(|header| blob::size(&header)))
    }

    /// The extents that were written to a blob of this size; `None` if it is missing or its list is damaged.
    pub(crate) async fn blob_list(
        &self,
        id: ObjectId,
        size: u32,
    ) -> Result<Option<Vec<Checksummed>>, ObjectError> {
        Ok(self.read_part(id, blob::tail(size)).await?.and_then(|tail| blob::listed(&tail)))
    }

    /// The size and the extents of an object that has no row; `None` if it is missing or holds metadata. It is
    /// [`ObjectError::Unreadable`] if it may be a blob, but is archived or damaged.
    pub(crate) async fn identify(
        &self,
        id: ObjectId,
    ) -> Result<Option<(u32, Vec<Checksummed>)>, ObjectError> {
        let name = self.name(id);
        let header = if_there(self.store.get(&name, Some(blob::HEADER)).await)?;
        let Some(header) = header.filter(|header| !RecoveryKey::is_sealed(header)) else { return Ok(None) };
        if let Some(size) = blob::size(&header)
            && let Some(listed) = self.blob_list(id, size).await?
        {
            return Ok(Some((size, listed)));
        }
        // If only the header is damaged, the list is still at the end.
        let Some(whole) = if_there(self.store.get(&name, None).await)? else { return Ok(None) };
        let listed = blob::listed(&whole).ok_or(ObjectError::Unreadable("it is damaged".into()))?;
        Ok(Some((whole.len() as u32, listed)))
    }

    /// Fails only if a retry may succeed.
    async fn read_part(&self, id: ObjectId, range: Range<u64>) -> Result<Option<Vec<u8>>, ObjectError> {
        match self.store.get(&self.name(id), Some(range)).await {
            Err(error @ ObjectError::Unavailable(_)) => Err(error),
            read => Ok(read.ok()),
        }
    }

    pub(crate) async fn put_root(
        &self,
        key: &RecoveryKey,
        slot: usize,
        root: &RecoveryPoint,
    ) -> Result<(), ObjectError> {
        self.store
            .replace(&root_name(slot), key.seal("root", &serde_json::to_vec(root).expect("numbers and text")))
            .await
    }
}
