//! Reads a recovery point from the bucket alone.

use std::sync::Arc;

use codec::RecoveryKey;
use namespace::{RowsError, RowsMut};
use object::{ObjectError, ObjectStore};
use types::ObjectId;

use crate::changes::{self, Located};
use crate::objects::{self, Bucket, FORMAT, Root, Slot};

/// Why a recovery point cannot be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecoveryError {
    /// It may be readable later, so no older one may take its place.
    #[error("{0}")]
    Unavailable(String),
    /// There is no root.
    #[error("there is no recovery point; check the bucket and the prefix")]
    Empty,
    /// No root opens.
    #[error("no recovery point opens with this recovery key; use the key that the cluster had")]
    WrongKey,
    /// A root has another format.
    #[error("a newer release has written the recovery points; use that release")]
    Newer,
    /// An object that the root names is missing or damaged.
    #[error("object {0} is missing or damaged")]
    Damaged(String),
    /// The rows cannot be written, or do not fit together.
    #[error(transparent)]
    Rows(#[from] RowsError),
}

impl From<ObjectError> for RecoveryError {
    fn from(error: ObjectError) -> RecoveryError {
        RecoveryError::Unavailable(error.to_string())
    }
}

/// One recovery point.
#[derive(Clone)]
pub struct Recovery {
    bucket: Bucket,
    key: RecoveryKey,
    root: Root,
}

impl Recovery {
    /// The recovery points of the prefix's owner, the newest first, and the number of roots that do not open. There is at least one.
    pub async fn find(
        store: Arc<dyn ObjectStore>,
        key: &RecoveryKey,
    ) -> Result<(Vec<Recovery>, usize), RecoveryError> {
        let owner = objects::owner(store.as_ref()).await?.map(|owner| owner.cluster);
        let (mut found, mut unreadable) = (Vec::new(), 0);
        for slot in objects::roots(store.as_ref(), key).await? {
            match slot {
                Slot::Root(root) if root.format > FORMAT => return Err(RecoveryError::Newer),
                Slot::Root(root) if owner.is_none_or(|owner| owner == root.cluster) => {
                    let bucket = Bucket { store: Arc::clone(&store), cluster: root.cluster };
                    found.push(Recovery { bucket, key: key.clone(), root });
                }
                Slot::Unreadable => unreadable += 1,
                _ => {}
            }
        }
        found.sort_by_key(|recovery| std::cmp::Reverse(recovery.root.cut));
        match (found.len(), unreadable) {
            (0, 0) => Err(RecoveryError::Empty),
            (0, _) => Err(RecoveryError::WrongKey),
            _ => Ok((found, unreadable)),
        }
    }

    /// Its root.
    pub fn root(&self) -> &Root {
        &self.root
    }

    /// The content of an object that the root names.
    pub async fn read(&self, object: u64) -> Result<Vec<u8>, RecoveryError> {
        let name = self.bucket.name(ObjectId(object));
        match self.bucket.store.get(&name, None).await {
            Err(ObjectError::Unavailable(why)) => Err(RecoveryError::Unavailable(why)),
            stored => stored
                .ok()
                .and_then(|stored| self.key.open(&name, stored))
                .ok_or(RecoveryError::Damaged(name)),
        }
    }

    /// Turns the rows of the root's backup into those of the recovery point, without disks.
    pub async fn amend(&self, rows: &mut dyn RowsMut) -> Result<(), RecoveryError> {
        let mut located = Located::new();
        for object in &self.root.changes {
            let batch = changes::decode(&self.read(*object).await?, &mut located);
            rows.write(batch.ok_or_else(|| RecoveryError::Damaged(self.bucket.name(ObjectId(*object))))?)?;
        }
        Ok(namespace::leave_disks(rows, &located)?)
    }

    /// Whether a blob of this size is there, judged by its end.
    pub async fn has_blob(&self, id: ObjectId, size: u32) -> Result<bool, RecoveryError> {
        Ok(self.bucket.blob_list(id, size).await?.is_some())
    }

    /// The highest generation that has owned the prefix.
    pub async fn latest_generation(&self) -> Result<u32, RecoveryError> {
        let owner = objects::owner(self.bucket.store.as_ref()).await?;
        Ok(owner
            .and_then(|owner| owner.generations.into_keys().next_back())
            .unwrap_or(0)
            .max((self.root.cut >> 32) as u32))
    }

    /// Gives the prefix to the rebuilt cluster. The old one, if it still runs, stops before its next root or deletion.
    pub async fn take_over(&self, generation: u32) -> Result<(), RecoveryError> {
        let owner = objects::owner(self.bucket.store.as_ref()).await?;
        let mut generations = owner.map(|owner| owner.generations).unwrap_or_default();
        generations.entry(generation).or_default();
        Ok(self.bucket.put_owner(generations).await?)
    }
}
