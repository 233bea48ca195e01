//! The content source of a new volume: a snapshot or another volume.

use tonic::Status;
use types::ByteSize;
use uuid::Uuid;

use crate::engine::Engine;
use crate::handle::{Handle, SnapshotHandle};
use crate::proto::csi::VolumeContentSource;
use crate::proto::csi::volume_content_source::Type;
use crate::size::Size;
use crate::snapshots;

/// A source that exists.
pub struct Source {
    /// The ID of the volume, or of the snapshot's volume.
    pub volume: u32,
    /// The snapshot's number.
    pub snapshot: Option<u64>,
    bytes: u64,
}

impl Source {
    /// Looks the source up in `cluster`; blocks.
    ///
    /// # Errors
    /// NOT_FOUND if it does not exist or belongs to another cluster.
    pub fn find(engine: &Engine, cluster: Uuid, source: &VolumeContentSource) -> Result<Source, Status> {
        let check_cluster = |id: &str, of: Uuid| {
            let why = format!(
                "the source {id} belongs to another cluster (this is {cluster}); copy the files with a backup tool instead"
            );
            if of == cluster { Ok(()) } else { Err(Status::not_found(why)) }
        };
        match &source.r#type {
            Some(Type::Snapshot(source)) => {
                let handle = SnapshotHandle::parse(&source.snapshot_id)?;
                check_cluster(&source.snapshot_id, handle.of.cluster)?;
                let found = snapshots::find(engine, handle)?.ok_or_else(|| snapshots::missing(handle))?;
                Ok(Source { volume: found.volume, snapshot: Some(found.number), bytes: found.bytes })
            }
            Some(Type::Volume(source)) => {
                let handle = Handle::parse(&source.volume_id)?;
                check_cluster(&source.volume_id, handle.cluster)?;
                Ok(Source { volume: handle.volume, snapshot: None, bytes: engine.find(handle)?.bytes })
            }
            None => Err(Status::invalid_argument("volume_content_source needs a snapshot or a volume")),
        }
    }

    /// The size of a clone: the `requested` one, or else that of the source.
    ///
    /// # Errors
    /// OUT_OF_RANGE if it is less than that of the source.
    pub fn clone_size(&self, requested: Option<Size>) -> Result<u64, Status> {
        match requested.map_or(self.bytes, |size| size.bytes) {
            bytes if bytes >= self.bytes => Ok(bytes),
            bytes => Err(Status::out_of_range(format!(
                "a clone cannot be smaller than its source: request at least {}, not {}",
                ByteSize(self.bytes),
                ByteSize(bytes)
            ))),
        }
    }
}
