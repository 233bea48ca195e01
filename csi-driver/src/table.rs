//! Our mounts on kubelet's paths, found and unmounted by the mount table. No request goes to their engine, which may not answer.

use std::path::Path;

use fuse_mount::{MountMethod, Row, rows};
use tonic::Status;

/// The most mounts on top of each other that are unmounted.
const STACKED_MAX: usize = 16;

/// The mount table.
pub fn all() -> Result<Vec<Row>, Status> {
    rows().map_err(|error| Status::internal(format!("cannot read the mount table: {error}")))
}

/// Our mount on `path`, if there is one.
///
/// # Errors
/// FAILED_PRECONDITION if another filesystem is mounted there.
pub fn ours(path: &Path) -> Result<Option<Row>, Status> {
    match top(path)? {
        Some(row) if !row.is_ours() => Err(foreign(&row)),
        found => Ok(found),
    }
}

/// The uppermost mount on `path`, of any filesystem.
pub fn top(path: &Path) -> Result<Option<Row>, Status> {
    Ok(all()?.into_iter().rfind(|row| row.dir == path))
}

/// The error for a mount that is in the way.
pub fn foreign(row: &Row) -> Status {
    Status::failed_precondition(format!(
        "another filesystem is mounted on {}: {} ({}); unmount it on the node",
        row.dir.display(),
        row.source,
        row.fstype
    ))
}

/// Another mount of the same superblock, such as that of a pod.
pub fn elsewhere(row: &Row) -> Result<Option<Row>, Status> {
    Ok(all()?.into_iter().find(|other| other.dev == row.dev && other.dir != row.dir))
}

/// Ends the connection of our mount on `path`, and with it that of its bind mounts in pods.
pub fn abort(path: &Path) -> Result<(), Status> {
    let Some(row) = ours(path)? else { return Ok(()) };
    let place =
        fuse_mount::MountPoint { dir: row.dir, way: MountMethod::Privileged, dev: row.dev, id: row.id };
    place
        .abort()
        .map_err(|error| Status::internal(format!("cannot abort the mount on {}: {error}", path.display())))
}

/// Unmounts our mounts on `path` lazily, as umount -l. Idempotent. Files that are open there stay usable: the engine sees when the
/// last one is closed.
pub fn take_away(path: &Path) -> Result<(), Status> {
    for _ in 0..STACKED_MAX {
        let Some(row) = ours(path)? else { return Ok(()) };
        let place =
            fuse_mount::MountPoint { dir: row.dir, way: MountMethod::Privileged, dev: row.dev, id: row.id };
        place
            .unmount(true)
            .map_err(|error| Status::internal(format!("cannot unmount {}: {error}", path.display())))?;
    }
    Err(Status::internal(format!("more than {STACKED_MAX} mounts are stacked on {}", path.display())))
}
