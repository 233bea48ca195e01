//! Allows one attach, detach or delete of a volume at a time.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use types::VolumeId;
use volume_api::{ErrorCode, Refusal, Request};

/// Volumes that are being attached, detached or deleted.
#[derive(Default)]
pub struct Busy(Mutex<BTreeSet<VolumeId>>);

/// Marks a volume busy during attach, detach or delete.
pub struct Turn<'a>(&'a Busy, VolumeId);

impl Busy {
    /// The turn of a request, if it needs one; refused while another one has it.
    pub fn take(&self, request: &Request) -> Result<Option<Turn<'_>>, Refusal> {
        let volume = match request {
            Request::Attach { volume, .. }
            | Request::AttachShared { volume, .. }
            | Request::Detach { volume }
            | Request::Delete { volume } => VolumeId(*volume),
            _ => return Ok(None),
        };
        match self.0.lock().insert(volume) {
            true => Ok(Some(Turn(self, volume))),
            false => Err(Refusal::new(
                ErrorCode::Later,
                format!("volume {volume} is busy with another request; try again"),
            )),
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}
