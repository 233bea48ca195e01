//! CSI volume health, in the forms of both version 1.12 and version 1.13 of the specification.

use volume_api::{Volume, VolumeHealth};

use crate::handle::Handle;
use crate::proto::csi::volume_health::VolumeHealthEntry;
use crate::proto::csi::{self, VolumeCondition, VolumeHealthErrorType as ErrorType};

/// The form of version 1.12.
pub fn condition(volume: &Volume) -> VolumeCondition {
    let messages: Vec<String> = problems(volume).map(|problem| problem.message).collect();
    match messages.is_empty() {
        true => VolumeCondition { abnormal: false, message: volume.health.describe(None) },
        false => VolumeCondition { abnormal: true, message: messages.join("; ") },
    }
}

/// The form of version 1.13.
pub fn report(handle: Handle, volume: &Volume) -> csi::VolumeHealth {
    csi::VolumeHealth { volume_id: handle.to_string(), health_statuses: problems(volume).collect() }
}

fn problems(volume: &Volume) -> impl Iterator<Item = VolumeHealthEntry> {
    let entry = |status: ErrorType, reason: String, message: String| VolumeHealthEntry {
        status: status.into(),
        reason,
        message,
    };
    let data = match volume.health {
        VolumeHealth::Healthy | VolumeHealth::Unknown => None,
        VolumeHealth::Degraded => Some(ErrorType::Degraded),
        VolumeHealth::Unavailable => Some(ErrorType::Inaccessible),
        VolumeHealth::Lost => Some(ErrorType::DataLoss),
    };
    let data = data.map(|status| {
        entry(
            status,
            format!("Volume{}", volume.health.name()),
            volume.health.describe(volume.node.as_deref()),
        )
    });
    let mount = volume.is_fenced.then(|| {
        let message = "the mount on this node was fenced and returns errors; delete the pod";
        entry(ErrorType::Inaccessible, "MountFenced".to_owned(), message.to_owned())
    });
    data.into_iter().chain(mount)
}
