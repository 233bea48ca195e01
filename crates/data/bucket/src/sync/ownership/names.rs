//! The names of new objects.

use std::collections::BTreeSet;
use std::sync::Arc;

use namespace::BucketChange;
use parking_lot::Mutex;
use types::{ObjectId, VolumeId};

use crate::sync::{Shared, Trouble};

/// An open object that is in use, until this is dropped.
pub(in crate::sync) struct Held {
    pub(in crate::sync) id: ObjectId,
    all: Arc<Mutex<BTreeSet<ObjectId>>>,
}

impl Drop for Held {
    fn drop(&mut self) {
        self.all.lock().remove(&self.id);
    }
}

impl Shared {
    /// Keeps garbage collection from abandoning an open object.
    pub(in crate::sync) fn hold(&self, id: ObjectId) -> Held {
        self.held.lock().insert(id);
        Held { id, all: Arc::clone(&self.held) }
    }

    /// Records a new object whose content is already fixed. Its PUT may then be sent. It is also a [barrier](Shared::barrier).
    pub(in crate::sync) async fn begin(&self, volume: VolumeId) -> Result<Held, Trouble> {
        let held = self.allot(volume).await?;
        self.win_name(&held).await?;
        Ok(held)
    }

    /// Records a new object, whose PUT needs [`Shared::win_name`] too. It is also a [barrier](Shared::barrier).
    pub(in crate::sync) async fn allot(&self, volume: VolumeId) -> Result<Held, Trouble> {
        let mut next = self.ownership.next.lock().await;
        let held = self.hold(ObjectId(*next));
        *next = ObjectId::new(held.id.generation(), held.id.number().saturating_add(1)).0;
        // Under the lock, so that every number below the rows' counter has had its row.
        self.change(BucketChange::Begin { object: held.id, volume }).await?;
        Ok(held)
    }

    /// Makes sure that no copy of this cluster writes other content under an object's name. The content must be fixed before the
    /// call. All names that wait share the next turn.
    pub(in crate::sync) async fn win_name(&self, held: &Held) -> Result<(), Trouble> {
        let waiting = &self.ownership.waiting;
        waiting.lock().insert(held.id);
        let mut turns = self.ownership.turns.lock().await;
        let names: Vec<ObjectId> = waiting.lock().iter().copied().collect();
        if !names.contains(&held.id) {
            return Ok(());
        }
        let outcome = turns.take(&self.context(), &names).await;
        waiting.lock().retain(|id| *id != held.id && (outcome.is_err() || !names.contains(id)));
        self.conclude(outcome).await
    }
}
