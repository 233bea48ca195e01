//! Publish and unpublish: the bind mount of a staged volume in a pod, with mount options of its own.
//!
//! Kubelet runs one mount or unmount of a volume at a time, and repeats NodePublishVolume for every running pod. A repeated call
//! that waited for the metadata service would therefore keep pods from terminating.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use fuse_mount::{Row, is_dead, mount_of};
use parking_lot::{Mutex, MutexGuard};
use rustix::fs::Gid;
use status::problem::{self, Problem};
use tonic::Status;
use volume_api::{Answer, AskError, ErrorCode, Request, Volume};

use crate::access::Access;
use crate::engine::{Engine, status};
use crate::handle::Handle;
use crate::place::{KubeletDir, KubeletPath};
use crate::{group, table};

/// The error that kubelet shows in an event of a pod whose node was away.
const FENCED: &str = "this pod's mount of the volume was fenced and returns errors because its node lost contact with the \
    cluster for too long. Delete the pod; its replacement gets a new mount with all stored data";

/// The error that kubelet shows in an event of the pod.
const LOST: &str = "this pod's mount of the volume is lost because all processes that held it exited at once. Delete the \
    pod; its replacement gets a new mount with all stored data. Recent writes without fsync may be missing";

/// How long a repeated publish waits to learn whether the mount was fenced.
const CHECK_WITHIN: Duration = Duration::from_secs(1);

/// How long an unpublish waits for an engine to answer.
const ENGINE_WITHIN: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 5 });

/// How long an unpublish waits for a flush. The engine answers after 20 s at the latest.
const FLUSH_WITHIN: Duration = Duration::from_secs(30);

/// The targets of publish calls in progress.
///
/// Such a call may wait for the metadata service long after kubelet has given up on it. An unpublish cancels it instead of waiting.
/// Each call has its own entry, so that a retry that gives up does not cancel a long fsGroup change.
#[derive(Default, Debug)]
pub struct Pending(Mutex<Vec<Arc<PathBuf>>>);

/// A publish call in progress.
#[derive(Debug)]
pub struct Publishing<'a> {
    pending: &'a Pending,
    target: &'a KubeletPath<'a>,
    entry: Arc<PathBuf>,
}

impl Pending {
    /// Registers a publish call until the result is dropped.
    pub fn begin<'a>(&'a self, target: &'a KubeletPath<'a>) -> Publishing<'a> {
        let entry = Arc::new(target.path.clone());
        self.targets().push(Arc::clone(&entry));
        Publishing { pending: self, target, entry }
    }

    /// After this, no earlier publish call mounts anything on `target`.
    pub fn cancel(&self, target: &KubeletPath<'_>) {
        self.targets().retain(|entry| **entry != target.path);
    }

    fn targets(&self) -> MutexGuard<'_, Vec<Arc<PathBuf>>> {
        self.0.lock()
    }
}

impl Publishing<'_> {
    /// The path to publish on.
    pub fn target(&self) -> &KubeletPath<'_> {
        self.target
    }

    /// Runs `mount`, which must send no request to the engine, while no unpublish can cancel the call.
    ///
    /// # Errors
    /// ABORTED if the target was unpublished since the call began.
    pub fn unless_cancelled(&self, mount: impl FnOnce() -> Result<(), Status>) -> Result<(), Status> {
        let targets = self.pending.targets();
        if !targets.iter().any(|entry| Arc::ptr_eq(entry, &self.entry)) {
            return Err(Status::aborted(format!(
                "mounting the volume on {} was cancelled by a later call; try again",
                self.target.path.display()
            )));
        }
        mount()
    }
}

impl Drop for Publishing<'_> {
    fn drop(&mut self) {
        self.pending.targets().retain(|entry| !Arc::ptr_eq(entry, &self.entry));
    }
}

/// Whether the volume is published there already.
///
/// # Errors
/// FAILED_PRECONDITION if that mount is dead.
pub fn is_published(target: &KubeletPath<'_>) -> Result<bool, Status> {
    match table::ours(&target.path)? {
        None => Ok(false),
        Some(_) if is_dead(&target.path) => Err(lost()),
        Some(_) => Ok(true),
    }
}

/// The error for a pod whose mount is dead.
pub fn lost() -> Status {
    mount_lost(LOST)
}

/// The error for a second pod of a ReadWriteOncePod claim. `other` is the mount of the first.
pub fn in_another_pod(other: &Row) -> Status {
    Status::failed_precondition(format!(
        "the claim is ReadWriteOncePod and another pod has it mounted on {}; delete that pod first",
        other.dir.display()
    ))
}

/// The error from which the operator learns that a running pod has lost its mount.
fn mount_lost(message: &str) -> Status {
    Status::failed_precondition(Problem::new(problem::Code::MountLost, message).tagged())
}

/// Looks a published volume up, and reports a fenced mount. Without a quick answer, the check is left to kubelet's next call.
///
/// # Errors
/// FAILED_PRECONDITION, with what to do.
pub fn check_published(engine: &Engine, handle: Handle) -> Result<Option<Volume>, Status> {
    match engine.ask_within(&Request::Volume { volume: handle.volume }, CHECK_WITHIN) {
        Ok(Answer::Volume(volume)) if volume.is_fenced => Err(mount_lost(FENCED)),
        Ok(Answer::Volume(volume)) => Ok(Some(volume)),
        _ => Ok(None),
    }
}

/// Bind-mounts the volume that is staged on `staged`, as `row`, on the call's target, after giving its files to `group`.
///
/// # Errors
/// ABORTED if the target was unpublished since the call began.
pub fn publish(
    staged: &KubeletPath<'_>,
    row: &Row,
    call: &Publishing<'_>,
    access: Access,
    group: Option<(Gid, group::Policy)>,
) -> Result<(), Status> {
    let target = call.target;
    if access.is_alone
        && let Some(other) = table::elsewhere(row)?
    {
        return Err(in_another_pod(&other));
    }
    let failed = |error: io::Error| {
        Status::internal(format!("cannot mount the volume on {}: {error}", target.path.display()))
    };
    let from = prepare(staged, row, group).map_err(failed)?;
    let copy = || {
        target.make()?;
        fuse_mount::copy(from.as_fd(), target.open()?.as_fd(), access.attributes)
    };
    call.unless_cancelled(|| {
        copy().map_err(|error| {
            if let Err(error) = target.remove() {
                tracing::warn!(dir = %target.path.display(), %error, "cannot remove an unused mount point");
            }
            failed(error)
        })
    })
}

/// Opens the staged mount, and applies the pod's fsGroup to it.
fn prepare(staged: &KubeletPath<'_>, row: &Row, group: Option<(Gid, group::Policy)>) -> io::Result<OwnedFd> {
    let from = staged.open()?;
    // Without this check the directory below would be published if the mount was lost meanwhile.
    if mount_of(from.as_fd())? != row.id {
        return Err(io::Error::other("the volume was unmounted in the meantime"));
    }
    if let Some((group, policy)) = group {
        // This process holds devices of mounts, and must be able to exit while no engine answers.
        fuse_mount::apart(Some(from.as_fd()), || group::give(from.as_fd(), group, policy))??;
    }
    Ok(from)
}

/// Unmounts the volume in the pod and removes the mount point, and with it all copies in other mount namespaces. Idempotent.
pub fn unpublish(target: &KubeletPath<'_>) -> Result<(), Status> {
    table::take_away(&target.path)?;
    target.remove().map_err(|error| {
        Status::internal(format!("cannot remove the directory {}: {error}", target.path.display()))
    })
}

/// Waits until the volume's buffered writes are durable. Kubernetes does not wait for an unstage, so without this a drain could
/// finish while the only copy of those writes is in the node's memory.
///
/// # Errors
/// UNAVAILABLE while there are such writes and they cannot be stored, or while no engine can tell. The pod then stays
/// Terminating.
pub fn flush(engine: &Engine, kubelet: &KubeletDir, handle: Handle) -> Result<(), Status> {
    match engine.cluster_within(ENGINE_WITHIN) {
        Ok(cluster) if cluster == handle.cluster => {}
        // The engine does not serve a volume of another cluster.
        Ok(_) => return Ok(()),
        Err(error) => {
            // The processes that keep the mounts alive also keep their buffered writes.
            let is_held = |row: &Row| row.is_ours() && kubelet.may_stage(&row.dir) && !is_dead(&row.dir);
            if !table::all()?.iter().any(is_held) {
                return Ok(());
            }
            let why = format!(
                "volume {handle} may have writes that exist only in this node's memory: {}",
                error.message()
            );
            tracing::warn!("a pod cannot terminate yet, because {why}");
            return Err(Status::unavailable(why));
        }
    }
    match engine.client().ask_within(&Request::Flush { volume: handle.volume }, FLUSH_WITHIN) {
        // An engine of release 0.1 flushes when the volume is unstaged.
        Err(AskError::Refused(refusal)) if refusal.kind == ErrorCode::Invalid => Ok(()),
        flushed => flushed.map(drop).map_err(status),
    }
}

#[cfg(test)]
mod tests {
    use super::Pending;
    use crate::place::KubeletDir;

    #[test]
    fn only_an_unpublish_cancels_a_publish() {
        let dir = tempfile::tempdir().expect("a folder");
        std::fs::create_dir(dir.path().join("pods")).expect("a directory");
        let (kubelet, pending) = (KubeletDir::open(dir.path()).expect("opened"), Pending::default());
        let path = dir.path().join("pods/a").to_string_lossy().into_owned();
        let target = kubelet.place("target_path", &path).expect("a valid path");
        let first = pending.begin(&target);
        drop(pending.begin(&target));
        assert!(first.unless_cancelled(|| Ok(())).is_ok());
        pending.cancel(&target);
        assert!(first.unless_cancelled(|| Ok(())).is_err());
    }
}
