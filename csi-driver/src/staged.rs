//! Stage and unstage: a volume's mount on this node, made by the driver and served by the engine. Pods get bind mounts of it.

use std::error::Error;
use std::os::fd::AsFd;
use std::time::Duration;

use fuse_mount::{MountError, MountMethod, Row, SyncMethod, is_dead};
use status::problem::{self, Problem};
use tonic::{Code, Status};
use volume_api::{AskError, ErrorCode, Request};

use crate::access::wrong_mode;
use crate::engine::{Engine, status};
use crate::handle::Handle;
use crate::place::{KubeletDir, KubeletPath};
use crate::table;

/// The engine only notes keys, so it answers at once.
const KEYS_WITHIN: Duration = Duration::from_secs(5);

/// How long unstaging may take to store the accepted writes; kubelet times out after two minutes.
const STORED_WITHIN: Duration = Duration::from_secs(90);

/// Passes the master keys of an encrypted volume to the engine, if kubelet has sent a Secret.
pub fn offer_keys(
    engine: &Engine,
    handle: Handle,
    secrets: &std::collections::HashMap<String, String>,
) -> Result<(), Status> {
    if secrets.is_empty() {
        return Ok(());
    }
    let keys = volume_api::Secret(secrets.clone().into_iter().collect());
    engine.ask_within(&Request::Keys { volume: handle.volume, keys }, KEYS_WITHIN).map(drop)
}

/// What a PersistentVolume says about its volume.
#[derive(Clone, Copy, Debug)]
pub struct Wanted {
    /// Other nodes may have it mounted too.
    pub is_shared: bool,
    /// `volumeMode: Block`.
    pub is_block: bool,
}

/// A volume that is mounted and served.
#[derive(Debug)]
pub struct Staged {
    /// Its row of the mount table.
    pub row: Row,
    /// Its size.
    pub bytes: u64,
}

/// Checks that a staging path exists.
pub fn check_directory(place: &KubeletPath<'_>) -> Result<(), Status> {
    place.open().map(drop).map_err(|error| {
        Status::failed_precondition(format!("cannot open the directory {}: {error}", place.path.display()))
    })
}

/// Mounts the volume on `place` and has the engine serve it, unless that is so already. If another node has a volume that is not
/// shared, the engine waits for it up to `tries` times.
pub fn stage(
    engine: &Engine,
    handle: Handle,
    place: &KubeletPath<'_>,
    wanted: Wanted,
    tries: usize,
) -> Result<Staged, Status> {
    let volume = engine.find(handle)?;
    if volume.is_block != wanted.is_block {
        return Err(Status::failed_precondition(wrong_mode(&volume)));
    }
    if volume.dir.as_deref() == Some(&place.path)
        && let Some(row) = table::ours(&place.path)?
    {
        if !volume.is_fenced {
            return Ok(Staged { row, bytes: volume.bytes });
        }
        // New pods get a new mount. Those that have the old one are told by their next NodePublishVolume.
        tracing::warn!(volume = volume.name, dir = %place.path.display(), "aborting a fenced mount");
        table::abort(&place.path)?;
    } else if volume.dir.as_deref() == Some(&place.path) {
        // The engine still serves the previous mount, although it is gone from here: an unstage was interrupted.
        unmount_copies(place);
    }
    check_directory(place)?;
    let source = format!("holdfast:{}", volume.name);
    // A block volume is synced through its own device.
    let sync =
        if volume.takes_fuseblk && !volume.is_block { SyncMethod::Request } else { SyncMethod::AtClose };
    for left in (0..tries.max(1)).rev() {
        // This detaches a dead mount that is there: its pods cannot use it any more.
        let (mounted, sync_device) =
            fuse_mount::mount_with_sync(&place.path, &source, sync).map_err(|error| refused(&error))?;
        let (volume, dir) = (handle.volume, mounted.place.dir.clone());
        let (dev, mount) = (mounted.place.dev, mounted.place.id);
        let request = match wanted.is_shared {
            true => Request::AttachShared { volume, dir, dev, mount },
            false => Request::Attach { volume, dir, dev, mount },
        };
        let devices: Vec<_> = [&mounted.device].into_iter().chain(&sync_device).map(AsFd::as_fd).collect();
        match engine.client().attach(&request, &devices) {
            Ok(_) => break,
            Err(error) => {
                mounted.place.give_up();
                let is_elsewhere =
                    matches!(&error, AskError::Refused(refusal) if refusal.kind == ErrorCode::InUse);
                if left == 0 || !is_elsewhere {
                    return Err(status(error));
                }
            }
        }
    }
    tracing::info!(volume = volume.name, dir = %place.path.display(), "mounted");
    let served = table::ours(&place.path)?;
    served.map(|row| Staged { row, bytes: volume.bytes }).ok_or_else(|| {
        Status::unavailable(format!(
            "{} was unmounted immediately after it was mounted",
            place.path.display()
        ))
    })
}

/// Unmounts the volume. On return everything that was written to it is durable.
pub fn unstage(engine: &Engine, handle: Handle, place: &KubeletPath<'_>) -> Result<(), Status> {
    if let Some(row) = table::ours(&place.path)?
        && let Some(other) = table::elsewhere(&row)?
    {
        return Err(Status::failed_precondition(format!(
            "volume {handle} is still mounted on {}; unpublish it first",
            other.dir.display()
        )));
    }
    table::take_away(&place.path)?;
    // Also if nothing was mounted: an earlier call may have been interrupted here.
    unmount_copies(place);
    match engine.check_cluster(handle) {
        // The engine does not serve a volume of another cluster: there is nothing to detach.
        Err(refused) if refused.code() == Code::FailedPrecondition => return Ok(()),
        checked => checked?,
    }
    match engine.ask_within(&Request::Detach { volume: handle.volume }, STORED_WITHIN) {
        Err(refused) if refused.code() != Code::NotFound => Err(refused),
        _ => Ok(()),
    }
}

/// Unmounts the copies of a staging mount in other mount namespaces. A container that mounts the host's `/` without propagation
/// gets such a copy, which an unmount here does not reach, and the engine cannot release the volume while it exists.
///
/// The unmount is lazy: a process that has a file open in a copy can go on using it, and the engine flushes its writes before it
/// releases the volume.
fn unmount_copies(place: &KubeletPath<'_>) {
    // Usually there are no copies. If there are, the engine reports that the volume is in use.
    if let Err(error) = place.recreate() {
        tracing::warn!(
            dir = %place.path.display(),
            %error,
            "cannot recreate the staging directory, so pods that mount the host's root may keep the volume on this node"
        );
    }
}

/// Detaches dead mounts on staging paths that no pod has: a driver ended after it had mounted, and before the engine had the device.
/// Kubelet calls stat(2) on the path before it stages the volume again, and does not stage it if that fails.
pub fn clear_dead(kubelet: &KubeletDir) -> Result<(), Status> {
    let all = table::all()?;
    let is_in_pod = |row: &Row| all.iter().any(|other| other.dev == row.dev && other.dir != row.dir);
    for row in all.iter().filter(|row| row.is_ours() && kubelet.may_stage(&row.dir) && !is_in_pod(row)) {
        if !is_dead(&row.dir) {
            continue;
        }
        let place = fuse_mount::MountPoint {
            dir: row.dir.clone(),
            way: MountMethod::Privileged,
            dev: row.dev,
            id: row.id,
        };
        match place.detach() {
            Ok(()) => tracing::info!(dir = %row.dir.display(), "detached a mount that was never served"),
            Err(error) => {
                tracing::warn!(dir = %row.dir.display(), %error, "cannot detach a stale mount")
            }
        }
    }
    Ok(())
}

fn refused(error: &MountError) -> Status {
    let mut sentence = error.to_string();
    if let Some(cause) = error.source().map(ToString::to_string).filter(|cause| !sentence.contains(cause)) {
        sentence = format!("{sentence}: {cause}");
    }
    match error {
        MountError::Silent(_) => Status::unavailable(sentence),
        MountError::System { .. } | MountError::Init(_) | MountError::Handshake(_) => {
            Status::internal(sentence)
        }
        MountError::NoFuseDevice(_) | MountError::DeviceRefused => {
            Status::failed_precondition(Problem::new(problem::Code::NoFuse, sentence).tagged())
        }
        _ => Status::failed_precondition(sentence),
    }
}

#[cfg(test)]
mod tests {
    use super::refused;
    use fuse_mount::MountError;
    use tonic::Code;

    #[test]
    fn a_node_without_fuse_is_told_what_to_do() {
        let error = MountError::NoFuseDevice(std::io::ErrorKind::NotFound.into());
        let refused = refused(&error);
        assert_eq!(refused.code(), Code::FailedPrecondition);
        assert!(refused.message().contains("modprobe fuse"), "{refused}");
    }

    #[test]
    fn the_error_of_a_node_without_fuse_has_its_code() {
        let refused = refused(&MountError::DeviceRefused);
        assert!(refused.message().ends_with("[holdfast:no-fuse]"), "{refused}");
    }
}
