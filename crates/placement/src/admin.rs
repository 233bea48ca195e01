//! Administrative requests.

use serde::Serialize;
use serde::de::DeserializeOwned;
use status::admin::{AdminAnswer, AdminCall, PlacementReport};
use store::DiskId;

use crate::{Driver, DriverError};

impl Driver {
    /// The committed feature level.
    pub fn level(&self) -> u32 {
        0
    }

    /// Raises the feature level.
    pub async fn raise_level(&self, _level: u32) -> Result<(), DriverError> {
        Ok(())
    }

    /// Fails below feature level 1.
    pub async fn require_level(&self) -> Result<(), DriverError> {
        Err(DriverError::Protocol)
    }

    /// Notes the live clients below feature level 1.
    pub fn set_old_clients(&self, _nodes: Vec<String>) {}

    /// Notes that the agent of a disk has restarted.
    pub fn restarted(&self, _disk: DiskId) {}

    /// The disks that are not retired, with their nodes and whether they have a slot.
    pub async fn disk_nodes(&self) -> Result<Vec<(DiskId, Option<String>, bool)>, DriverError> {
        Ok(Vec::new())
    }

    /// Reads a replicated record.
    pub fn record<T: DeserializeOwned>(&self, _key: &str) -> Option<T> {
        None
    }

    /// Writes a replicated record.
    pub async fn put_record<T: Serialize>(&self, _key: &str, _value: &T) -> Result<(), DriverError> {
        self.require_level().await
    }

    /// Handles an administrative request.
    pub async fn admin(&self, _call: AdminCall) -> AdminAnswer {
        AdminAnswer::Refused { why: "the cluster is below feature level 1".into(), temporary: true }
    }

    /// The placement section of the status document.
    pub fn report(&self) -> PlacementReport {
        PlacementReport::default()
    }
}
