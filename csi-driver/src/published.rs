//! Publish and unpublish: the bind mount of a staged volume in a pod, with mount options of its own.

use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use fuse_mount::{Row, is_dead, mount_of};
use rustix::mount::MountAttrFlags;
use tonic::Status;
use volume_api::{Answer, Request};

use crate::access::Access;
use crate::engine::Engine;
use crate::handle::Handle;
use crate::place::KubeletPath;
use crate::{group, table};

/// The error that kubelet shows in an event of a pod whose node was away.
const FENCED: &str = "this pod's mount of the volume was fenced and returns errors because its node lost contact with the \
    cluster for too long. Delete the pod; its replacement gets a new mount with all stored data";

/// The error that kubelet shows in an event of the pod.
const LOST: &str = "this pod's mount of the volume is lost because all processes that held it exited at once. Delete the \
    pod; its replacement gets a new mount with all stored data. Recent writes without fsync may be missing";

/// Whether the volume is published there already.
///
/// # Errors
/// FAILED_PRECONDITION if that mount is dead.
pub fn is_published(target: &KubeletPath<'_>) -> Result<bool, Status> {
    match table::ours(&target.path)? {
        None => Ok(false),
        Some(_) if is_dead(&target.path) => Err(Status::failed_precondition(LOST)),
        Some(_) => Ok(true),
    }
}

/// Tells kubelet of a published volume that the engine says was fenced. An engine that does not answer at once is asked the next time.
///
/// # Errors
/// FAILED_PRECONDITION, with what to do.
pub fn check_published(engine: &Engine, handle: Handle) -> Result<(), Status> {
    match engine.ask(&Request::Volume { volume: handle.volume }, Duration::ZERO) {
        Ok(Answer::Volume(volume)) if volume.is_fenced => Err(Status::failed_precondition(FENCED)),
        _ => Ok(()),
    }
}

/// Bind-mounts the volume that is staged on `staged`, as `row`, on `target`.
pub fn publish(
    staged: &KubeletPath<'_>,
    row: &Row,
    target: &KubeletPath<'_>,
    access: Access,
) -> Result<(), Status> {
    if access.is_alone
        && let Some(other) = table::elsewhere(row)?
    {
        return Err(Status::failed_precondition(format!(
            "the claim is ReadWriteOncePod and another pod has it mounted on {}; delete that pod first",
            other.dir.display()
        )));
    }
    copy(staged, row, target, access).map_err(|error| {
        if let Err(error) = target.remove() {
            tracing::warn!(dir = %target.path.display(), %error, "cannot remove an unused mount point");
        }
        Status::internal(format!("cannot mount the volume on {}: {error}", target.path.display()))
    })
}

fn copy(staged: &KubeletPath<'_>, row: &Row, target: &KubeletPath<'_>, access: Access) -> io::Result<()> {
    let from = staged.open()?;
    // Without this check the directory below would be published if the mount was lost meanwhile.
    if mount_of(from.as_fd())? != row.id {
        return Err(io::Error::other("the volume was unmounted in the meantime"));
    }
    if let Some(group) = access.group
        && !access.attributes.contains(MountAttrFlags::MOUNT_ATTR_RDONLY)
    {
        // This process holds devices of mounts, and must be able to exit while no engine answers.
        fuse_mount::apart(Some(from.as_fd()), || group::give(from.as_fd(), group))??;
    }
    target.make()?;
    fuse_mount::copy(from.as_fd(), target.open()?.as_fd(), access.attributes)
}

/// Unmounts the volume in the pod and removes the mount point. Idempotent.
pub fn unpublish(target: &KubeletPath<'_>) -> Result<(), Status> {
    table::take_away(&target.path)?;
    target.remove().map_err(|error| {
        Status::internal(format!("cannot remove the directory {}: {error}", target.path.display()))
    })
}
