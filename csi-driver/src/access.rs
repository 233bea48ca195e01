//! Volume capabilities: access modes, mount options and fsGroup, checked.

use std::collections::HashMap;

use rustix::fs::Gid;
use rustix::mount::MountAttrFlags;
use tonic::Status;
use volume_api::{READ_ONLY, SHARED};

use crate::proto::csi::VolumeCapability;
use crate::proto::csi::volume_capability::access_mode::Mode;
use crate::proto::csi::volume_capability::{AccessType, MountVolume};

/// How a pod gets a volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Access {
    /// `volumeMode: Block`.
    pub is_block: bool,
    /// As mount_setattr(2) takes them. A block volume can only be read-only.
    pub attributes: MountAttrFlags,
    /// `ReadWriteOncePod`: no second pod may have the volume.
    pub is_alone: bool,
    /// The pod's fsGroup, which gets access to all files.
    pub group: Option<Gid>,
}

impl Access {
    /// Parses the capability in a request of kubelet. It has the first access mode of the PersistentVolume only: with
    /// ReadOnlyMany there the volume may have ReadWriteOnce too, so that is no reason to refuse writes.
    ///
    /// # Errors
    /// INVALID_ARGUMENT, with what to change.
    pub fn parse(capability: Option<&VolumeCapability>) -> Result<Access, Status> {
        let (mode, mount) = parts(capability)?;
        let mut attributes = mount.map_or(Ok(MountAttrFlags::empty()), attributes)?;
        if mode == Mode::SingleNodeReaderOnly {
            attributes |= MountAttrFlags::MOUNT_ATTR_RDONLY;
        }
        let group = match mount.map_or("", |mount| &mount.volume_mount_group) {
            "" => None,
            number => Some(Gid::from_raw(number.parse().map_err(|_| {
                Status::invalid_argument(format!("volume_mount_group {number:?} is not a numeric group ID"))
            })?)),
        };
        Ok(Access {
            is_block: mount.is_none(),
            attributes,
            is_alone: mode == Mode::SingleNodeSingleWriter,
            group,
        })
    }

    /// Makes the access read-only if the pod asks for that, or if the PersistentVolume has the attribute [`READ_ONLY`].
    pub fn restricted(mut self, is_read_only: bool, context: &HashMap<String, String>) -> Access {
        if is_read_only || context.get(READ_ONLY).is_some_and(|is| is == "true") {
            self.attributes |= MountAttrFlags::MOUNT_ATTR_RDONLY;
        }
        self
    }

    /// Whether the pod may only read.
    pub fn is_read_only(self) -> bool {
        self.attributes.contains(MountAttrFlags::MOUNT_ATTR_RDONLY)
    }

    /// Checks all capabilities that a volume is to have, and returns their access modes.
    ///
    /// # Errors
    /// INVALID_ARGUMENT, with what to change.
    pub fn check_all(capabilities: &[VolumeCapability]) -> Result<Vec<Mode>, Status> {
        if capabilities.is_empty() {
            return Err(Status::invalid_argument("volume_capabilities is required"));
        }
        if capabilities.iter().any(|one| is_block(one) != asks_for_block(capabilities)) {
            return Err(Status::invalid_argument("volume_capabilities must be all block or all mount"));
        }
        let check = |one| Access::parse(Some(one)).and_then(|_| Ok(parts(Some(one))?.0));
        capabilities.iter().map(check).collect()
    }
}

/// Whether the capabilities are those of a block volume.
pub fn asks_for_block(capabilities: &[VolumeCapability]) -> bool {
    capabilities.first().is_some_and(is_block)
}

fn is_block(capability: &VolumeCapability) -> bool {
    matches!(capability.access_type, Some(AccessType::Block(_)))
}

/// The `volumeMode` of a claim.
pub fn volume_mode(is_block: bool) -> &'static str {
    if is_block { "Block" } else { "Filesystem" }
}

/// Says that a volume does not have the requested mode, and what to do.
pub fn wrong_mode(volume: &volume_api::Volume) -> String {
    format!(
        "volume {} is a {} volume; set volumeMode: {} in its PersistentVolume and its claim",
        volume.name,
        types::block::mode(volume.is_block),
        volume_mode(volume.is_block)
    )
}

/// Whether a volume that has this mode among others may be mounted on several nodes at once.
pub fn is_of_many_nodes(mode: Mode) -> bool {
    matches!(mode, Mode::MultiNodeReaderOnly | Mode::MultiNodeSingleWriter | Mode::MultiNodeMultiWriter)
}

/// What Kubernetes calls a mode.
pub fn name_of(mode: Mode) -> &'static str {
    match mode {
        Mode::MultiNodeReaderOnly => "ReadOnlyMany",
        Mode::MultiNodeSingleWriter | Mode::MultiNodeMultiWriter => "ReadWriteMany",
        Mode::SingleNodeSingleWriter => "ReadWriteOncePod",
        _ => "ReadWriteOnce",
    }
}

/// Whether a mount of the volume is to be a shared one. Its PersistentVolume says so in an attribute, since kubelet names the first
/// access mode only. Without that attribute it is one of an earlier version, or made by hand.
///
/// # Errors
/// INVALID_ARGUMENT, with what helps.
pub fn is_shared(
    context: &HashMap<String, String>,
    capability: Option<&VolumeCapability>,
) -> Result<bool, Status> {
    match context.get(SHARED).map(String::as_str) {
        Some("true") => Ok(true),
        Some("false") => Ok(false),
        Some(other) => Err(Status::invalid_argument(format!(
            "invalid value {SHARED}: {other:?} in the PersistentVolume's csi.volumeAttributes; use \
             \"true\" to let several nodes mount the volume at once, or remove the attribute"
        ))),
        None => Ok(matches!(parts(capability)?.0, Mode::MultiNodeSingleWriter | Mode::MultiNodeMultiWriter)),
    }
}

/// The access mode, and the mount options unless it is a block volume.
fn parts(capability: Option<&VolumeCapability>) -> Result<(Mode, Option<&MountVolume>), Status> {
    let missing = |what: &str| Status::invalid_argument(format!("{what} is required"));
    let capability = capability.ok_or_else(|| missing("volume_capability"))?;
    let mount = match &capability.access_type {
        Some(AccessType::Mount(mount)) => Some(mount),
        Some(AccessType::Block(_)) => None,
        None => return Err(missing("access_type")),
    };
    let mode = capability.access_mode.as_ref().and_then(|mode| Mode::try_from(mode.mode).ok());
    match mode {
        None | Some(Mode::Unknown) => Err(missing("a known access_mode")),
        Some(mode) => Ok((mode, mount)),
    }
}

fn attributes(mount: &MountVolume) -> Result<MountAttrFlags, Status> {
    if !mount.fs_type.is_empty() {
        return Err(Status::invalid_argument(format!(
            "fsType {:?} is not supported because Holdfast is itself a filesystem; remove fsType \
             (csi.storage.k8s.io/fstype)",
            mount.fs_type
        )));
    }
    let options = mount.mount_flags.iter().flat_map(|flags| flags.split(','));
    options.filter(|option| !option.is_empty()).try_fold(MountAttrFlags::empty(), |so_far, option| {
        let is_atime = |flag| so_far.difference(MountAttrFlags::MOUNT_ATTR__ATIME) | flag;
        Ok(match option {
            "defaults" => so_far,
            "ro" => so_far | MountAttrFlags::MOUNT_ATTR_RDONLY,
            "rw" => so_far - MountAttrFlags::MOUNT_ATTR_RDONLY,
            "nosuid" => so_far | MountAttrFlags::MOUNT_ATTR_NOSUID,
            "suid" => so_far - MountAttrFlags::MOUNT_ATTR_NOSUID,
            "nodev" => so_far | MountAttrFlags::MOUNT_ATTR_NODEV,
            "dev" => so_far - MountAttrFlags::MOUNT_ATTR_NODEV,
            "noexec" => so_far | MountAttrFlags::MOUNT_ATTR_NOEXEC,
            "exec" => so_far - MountAttrFlags::MOUNT_ATTR_NOEXEC,
            "noatime" => is_atime(MountAttrFlags::MOUNT_ATTR_NOATIME),
            "relatime" => is_atime(MountAttrFlags::MOUNT_ATTR_RELATIME),
            other => {
                return Err(Status::invalid_argument(format!(
                    "mount option {other:?} is not supported; the supported options are ro, rw, noatime, \
                     relatime, nosuid, suid, nodev, dev, noexec, exec"
                )));
            }
        })
    })
}

#[cfg(test)]
#[path = "access_tests.rs"]
pub(crate) mod tests;
