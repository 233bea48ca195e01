//! The handles of volumes, `v1.<cluster>.<volume>`, and of snapshots, `s1.<cluster>.<volume>.<number>`. They are immutable.

use std::fmt;

use tonic::Status;
use uuid::Uuid;

/// A volume handle.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Handle {
    /// The cluster's id.
    pub cluster: Uuid,
    /// The volume's id there.
    pub volume: u32,
}

impl Handle {
    /// Parses exactly what [`Display`](fmt::Display) writes.
    ///
    /// # Errors
    /// INVALID_ARGUMENT if it is empty, NOT_FOUND if it is not a handle of Holdfast.
    pub fn parse(text: &str) -> Result<Handle, Status> {
        if text.is_empty() {
            return Err(Status::invalid_argument("volume_id is required"));
        }
        read(text).filter(|handle| handle.to_string() == text).ok_or_else(|| {
            Status::not_found(format!(
                "volume {text:?} does not exist; a Holdfast volume ID has the form v1.CLUSTER.NUMBER (see \
                 volumeHandle in the PersistentVolume)"
            ))
        })
    }
}

fn read(text: &str) -> Option<Handle> {
    let (cluster, volume) = text.strip_prefix("v1.")?.split_once('.')?;
    Some(Handle { cluster: cluster.parse().ok()?, volume: volume.parse().ok()? })
}

impl fmt::Display for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "v1.{}.{}", self.cluster, self.volume)
    }
}

/// A snapshot handle.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotHandle {
    /// The snapshot's volume, which may have been deleted.
    pub of: Handle,
    /// The snapshot's number in that volume.
    pub number: u64,
}

impl SnapshotHandle {
    /// As [`Handle::parse`].
    pub fn parse(text: &str) -> Result<SnapshotHandle, Status> {
        if text.is_empty() {
            return Err(Status::invalid_argument("snapshot_id is required"));
        }
        let parts = text.strip_prefix("s1.").and_then(|rest| rest.rsplit_once('.'));
        let handle = parts.and_then(|(volume, number)| {
            Some(SnapshotHandle { of: read(&format!("v1.{volume}"))?, number: number.parse().ok()? })
        });
        handle.filter(|handle| handle.to_string() == text).ok_or_else(|| {
            Status::not_found(format!(
                "snapshot {text:?} does not exist; a Holdfast snapshot ID has the form s1.CLUSTER.VOLUME.NUMBER \
                 (see snapshotHandle in the VolumeSnapshotContent)"
            ))
        })
    }
}

impl fmt::Display for SnapshotHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s1.{}.{}.{}", self.of.cluster, self.of.volume, self.number)
    }
}

#[cfg(test)]
mod tests {
    use super::Handle;
    use tonic::Code;

    const GOOD: &str = "v1.0a1b2c3d-0000-4000-8000-00000000ffff.17";

    #[test]
    fn only_what_is_written_is_read() {
        let handle = Handle::parse(GOOD).expect("a handle");
        assert_eq!((handle.volume, handle.to_string().as_str()), (17, GOOD));
        let cluster = "0a1b2c3d-0000-4000-8000-00000000ffff";
        for bad in [
            "../../etc".to_string(),
            format!("v1.{cluster}.17/../18"),
            format!("v1.{cluster}.+17"),
            format!("v1.{cluster}.017"),
            format!("v1.{cluster}.4294967296"),
            format!("v1.{cluster}."),
            format!("v1.{cluster}"),
            format!("v2.{cluster}.17"),
            format!("v1.{}.17", cluster.to_uppercase()),
            format!("v1.{}.17", cluster.replace('-', "")),
            format!(" v1.{cluster}.17"),
            format!("v1.{cluster}.17\n"),
        ] {
            let refused = Handle::parse(&bad).expect_err(&bad);
            assert_eq!(refused.code(), Code::NotFound, "{bad}");
            assert!(refused.message().contains("v1.CLUSTER.NUMBER"), "{refused}");
        }
        assert_eq!(Handle::parse("").expect_err("nothing").code(), Code::InvalidArgument);
    }
}
