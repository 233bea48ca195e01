//! The content source of a new volume: a snapshot or another volume.

use tonic::Status;
use types::ByteSize;
use uuid::Uuid;

use crate::access::volume_mode;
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
    /// Unknown for a snapshot, whose volume may be gone. The cluster checks the mode of every clone too.
    is_block: Option<bool>,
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
                Ok(Source {
                    volume: found.volume,
                    snapshot: Some(found.number),
                    bytes: found.bytes,
                    is_block: None,
                })
            }
            Some(Type::Volume(source)) => {
                let handle = Handle::parse(&source.volume_id)?;
                check_cluster(&source.volume_id, handle.cluster)?;
                let found = engine.find(handle)?;
                Ok(Source {
                    volume: handle.volume,
                    snapshot: None,
                    bytes: found.bytes,
                    is_block: Some(found.is_block),
                })
            }
            None => Err(Status::invalid_argument("volume_content_source needs a snapshot or a volume")),
        }
    }

    /// Checks that a clone keeps the mode of its source.
    ///
    /// # Errors
    /// INVALID_ARGUMENT if it does not, because neither kind of volume holds what the other expects.
    pub fn check_mode(&self, wants_block: bool) -> Result<(), Status> {
        match self.is_block {
            Some(is_block) if is_block != wants_block => Err(Status::invalid_argument(format!(
                "a clone cannot change the mode of its source; set volumeMode: {} in the claim",
                volume_mode(is_block)
            ))),
            _ => Ok(()),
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
