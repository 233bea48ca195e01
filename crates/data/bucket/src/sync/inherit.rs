//! Takes over the objects that earlier generations wrote after the restored rows were backed up.
//!
//! Data may have left the disks for such a blob, or have been compacted into it, so the blob is attached to the extents that it holds.
//! All other objects become garbage. Each object gets its row in turn, so an interrupted search continues where it stopped.
//! An object that cannot be read stops the search until an administrator repairs or deletes it.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use namespace::{BucketChange, BucketCounters, ObjectState};
use object::ObjectError;
use types::{BlobRef, ObjectId, VolumeId};

use super::{Shared, Trouble};
use crate::blob;

/// Objects that are examined at a time.
const AT_ONCE: u32 = 16;

impl Shared {
    /// `reserved` has the number below which each generation may have written objects.
    pub(super) async fn inherit(
        &self,
        known: &BucketCounters,
        reserved: &BTreeMap<u32, u32>,
        generation: u32,
    ) -> Result<(), Trouble> {
        self.examine(self.open_blobs().await?, generation).await?;
        if planted_bugs::is(planted_bugs::Bug::RebuildLeaks) {
            return Ok(());
        }
        for (old, end) in reserved.range(known.generation..generation) {
            let start = if *old == known.generation { known.next } else { 0 };
            for first in (start..*end).step_by(AT_ONCE as usize) {
                let rows = self.look_up(namespace::objects_from(ObjectId::new(*old, first), AT_ONCE)).await?;
                let ids = (first..*end).take(AT_ONCE as usize).map(|number| ObjectId::new(*old, number));
                let unknown = ids.filter(|id| rows.iter().all(|(known, _)| known != id)).collect();
                self.examine(unknown, generation).await?;
            }
        }
        Ok(())
    }

    /// The blobs that were being uploaded at the time of the backup.
    async fn open_blobs(&self) -> Result<Vec<ObjectId>, Trouble> {
        let (mut open, mut first) = (Vec::new(), ObjectId(0));
        while let Some(page) = self.next_objects(&mut first).await? {
            let blobs = page
                .iter()
                .filter(|(_, object)| object.state == ObjectState::Open && object.volume != VolumeId(0));
            open.extend(blobs.map(|(id, _)| *id));
        }
        Ok(open)
    }

    /// Records the objects in order, so that the newest blob of an extent wins.
    async fn examine(&self, objects: Vec<ObjectId>, generation: u32) -> Result<(), Trouble> {
        for objects in objects.chunks(AT_ONCE as usize) {
            for change in join_all(objects.iter().map(|id| self.change_for(*id, generation))).await {
                self.change(change?).await?;
            }
        }
        Ok(())
    }

    async fn change_for(&self, object: ObjectId, generation: u32) -> Result<BucketChange, Trouble> {
        let bury = BucketChange::Bury { generation, objects: vec![object] };
        let (bytes, listed) = match self.parts.bucket.identify(object).await {
            Ok(Some(blob)) => blob,
            Ok(None) => return Ok(bury),
            Err(ObjectError::Unreadable(why)) => {
                return Err(Trouble::Passing(format!(
                    "cannot read object {}, which may hold restored data: {why}; put it back, or delete it to give that data up",
                    self.parts.bucket.name(object)
                )));
            }
            Err(error) => return Err(error.into()),
        };
        let rows = self.look_up(namespace::stored_extents(listed.iter().map(|extent| extent.id))).await?;
        // A restored machine may have given the ID of a forgotten extent to other data.
        let live: BTreeMap<_, _> = rows
            .iter()
            .filter(|(_, is_alive)| *is_alive)
            .map(|(row, _)| (row.id, extents::checksummed(row)))
            .collect();
        let ((places, _), keys) = (blob::layout(&listed), self.blob_keys());
        let needed = listed.iter().zip(places).filter(|(found, (id, offset))| {
            let at = BlobRef { object, offset: *offset };
            live.get(id).is_some_and(|extent| blob::is_listed_as(extent, found, at, &keys))
        });
        let extents: Vec<_> = needed.map(|(_, place)| place).collect();
        // After a lost turn, the row is open for one volume, while the winner has written a blob of another one.
        let is_other_volume = match extents.first() {
            Some((first, _)) => {
                let row = self.look_up(namespace::objects_from(object, 1)).await?;
                row.iter().any(|(id, row)| {
                    *id == object && row.state == ObjectState::Open && row.volume != first.volume
                })
            }
            None => false,
        };
        Ok(if extents.is_empty() || is_other_volume {
            bury
        } else {
            BucketChange::Reattach { generation, object, bytes, extents }
        })
    }
}
