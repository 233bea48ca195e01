//! Reads a recovery point from the bucket alone.

use std::collections::BTreeSet;
use std::sync::Arc;

use codec::RecoveryKey;
use futures_util::future::join_all;
use namespace::{RowsError, RowsMut};
use object::{ObjectError, ObjectStore};
use parking_lot::Mutex;
use types::ObjectId;

use crate::changes::{self, Located};
use crate::objects::{self, Bucket, FORMAT, ROOTS, RecoveryPoint, Slot};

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
    root: RecoveryPoint,
    keeps_disks: bool,
    /// The names of the objects that could not be read, and were not needed.
    fallbacks: Arc<Mutex<BTreeSet<String>>>,
}

impl Recovery {
    /// The recovery points of the prefix's owner, the newest first, and the number of roots that do not open. There is at least one.
    ///
    /// Neither the owner nor any single root is needed, because each recovery point is in two roots.
    #[border::boxed]
    pub async fn find(
        store: Arc<dyn ObjectStore>,
        key: &RecoveryKey,
    ) -> Result<(Vec<Recovery>, usize), RecoveryError> {
        let owner = objects::owner(store.as_ref()).await.map(|owner| owner.map(|owner| owner.cluster));
        let slots = join_all((0..ROOTS).map(|slot| objects::root(store.as_ref(), key, slot))).await;
        let (mut roots, mut skipped, mut failure) = (Vec::new(), BTreeSet::new(), None);
        for (number, slot) in slots.into_iter().enumerate() {
            match slot {
                Ok(Slot::Root(root)) if root.format > FORMAT => return Err(RecoveryError::Newer),
                Ok(Slot::Root(root)) => roots.push(root),
                Ok(Slot::Empty) => {}
                unreadable => {
                    skipped.insert(objects::root_name(number));
                    failure = failure.or(unreadable.err());
                }
            }
        }
        match &owner {
            Ok(Some(cluster)) => roots.retain(|root| root.cluster == *cluster),
            Err(error) if roots.is_empty() || roots.iter().any(|root| root.cluster != roots[0].cluster) => {
                return Err(error.clone().into());
            }
            _ => {}
        }
        roots.sort_by_key(|root| std::cmp::Reverse(root.cut));
        roots.dedup();
        let has_twin = skipped.len() == 1 && roots.first().is_some_and(|root| !root.copies.is_empty());
        let unreadable = if has_twin { 0 } else { skipped.len() };
        match (failure, roots.len(), unreadable) {
            (Some(error), _, 1..) => return Err(error.into()),
            (_, 0, 0) => return Err(RecoveryError::Empty),
            (_, 0, _) => return Err(RecoveryError::WrongKey),
            _ => {}
        }
        skipped.retain(|_| has_twin);
        skipped.extend((!matches!(owner, Ok(Some(_)))).then(|| "owner".to_owned()));
        let recovery = |root: RecoveryPoint| Recovery {
            bucket: Bucket { store: Arc::clone(&store), cluster: root.cluster },
            key: key.clone(),
            root,
            keeps_disks: false,
            fallbacks: Arc::new(Mutex::new(skipped.clone())),
        };
        Ok((roots.into_iter().map(recovery).collect(), unreadable))
    }

    /// Has [`Recovery::amend`] keep the disks, for a restore of the metadata alone.
    pub fn with_disks(self) -> Recovery {
        Recovery { keeps_disks: true, ..self }
    }

    /// The names of the objects that could not be read so far. The recovery point is complete without them.
    pub fn fallbacks(&self) -> Vec<String> {
        self.fallbacks.lock().iter().cloned().collect()
    }

    /// Its root.
    pub fn root(&self) -> &RecoveryPoint {
        &self.root
    }

    /// The content of an object that the root names, or else of its copy.
    #[border::boxed]
    pub async fn read(&self, object: u64) -> Result<Vec<u8>, RecoveryError> {
        let error = match self.read_one(object).await {
            Err(error) => error,
            content => return content,
        };
        let Some(copy) = self.root.copy_of(object) else { return Err(error) };
        match self.read_one(copy).await {
            Ok(content) => {
                self.fallbacks.lock().insert(self.bucket.name(ObjectId(object)));
                Ok(content)
            }
            Err(RecoveryError::Damaged(_)) => Err(error),
            unavailable => unavailable,
        }
    }

    async fn read_one(&self, object: u64) -> Result<Vec<u8>, RecoveryError> {
        let name = self.bucket.name(ObjectId(object));
        match self.bucket.store.get(&name, None).await {
            Err(ObjectError::Unavailable(why)) => Err(RecoveryError::Unavailable(why)),
            stored => stored
                .ok()
                .and_then(|stored| self.key.open(&name, stored))
                .ok_or(RecoveryError::Damaged(name)),
        }
    }

    /// Turns the rows of the root's backup into those of the recovery point. They have no disks, except [`Recovery::with_disks`].
    pub async fn amend(&self, rows: &mut dyn RowsMut) -> Result<(), RecoveryError> {
        let mut located = Located::new();
        for object in &self.root.changes {
            let batch = changes::decode(&self.read(*object).await?, &mut located);
            rows.write(batch.ok_or_else(|| RecoveryError::Damaged(self.bucket.name(ObjectId(*object))))?)?;
        }
        let finish = if self.keeps_disks { namespace::keep_disks } else { namespace::leave_disks };
        Ok(finish(rows, &located)?)
    }

    /// Whether a blob of this size is there, judged by its end.
    pub async fn has_blob(&self, id: ObjectId, size: u32) -> Result<bool, RecoveryError> {
        Ok(self.bucket.blob_list(id, size).await?.is_some())
    }

    /// The highest generation that has owned the prefix.
    pub async fn latest_generation(&self) -> Result<u32, RecoveryError> {
        let latest = crate::owner::latest_generation(&self.bucket).await?;
        Ok(latest.max((self.root.cut >> 32) as u32))
    }

    /// Gives the prefix to the rebuilt cluster. The old one, if it still runs, stops before its next upload, root or deletion.
    pub async fn take_over(&self, generation: u32) -> Result<(), RecoveryError> {
        Ok(crate::owner::hand_over(&self.bucket, generation).await?)
    }
}
