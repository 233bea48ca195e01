//! The engine's server of the volume API, through which a CSI driver attaches, flushes and detaches mounts.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use enroll::{PodName, PolicyAnswer};
use fuse_mount::{MountMethod, MountPoint, NewMount};
use tokio::runtime::Handle;
use tokio::sync::RwLockReadGuard;
use types::VolumeId;
use volume_api::{Answer, ErrorCode, Handler, Refusal, Request};
use volumes::{Busy, SOCKET, failed};

use crate::mounted::Mounted;
use crate::mounts::{MountedElsewhere, Mounts};

/// How long the kernel may take to end the connection of a mount that was unmounted.
const END_WITHIN: Duration = Duration::from_secs(10);

/// How long a request waits to read from the metadata service or the operator. Without a limit, kubelet's periodic calls would occupy all of the
/// server's threads during an outage.
const READ_WITHIN: Duration = Duration::from_secs(5);

/// How long a flush request waits for buffered writes to be stored.
const FLUSH_WITHIN: Duration = Duration::from_secs(20);

/// How long a detach request waits for the last flush and for the session to be closed.
const CLOSE_WITHIN: Duration = Duration::from_secs(60);

/// How many processes an error message names.
const USERS_MAX: usize = 5;

/// The process that owns the mounts.
pub trait Engine: Send + Sync + 'static {
    /// The mounts, or `None` once shutdown has begun. Shutdown waits until the guard is dropped.
    fn mounts(&self) -> impl Future<Output = Option<MountsGuard<'_>>>;
}

/// Access to the mounts that delays shutdown while it is held.
pub type MountsGuard<'a> = RwLockReadGuard<'a, Arc<Mounts>>;

/// Serves requests on the socket in `run` until the process exits.
pub fn serve(run: &Path, engine: Arc<impl Engine>) -> anyhow::Result<()> {
    let socket = daemon::data_dir::socket_path(run.join(SOCKET));
    let listener =
        volume_api::bind(&socket).with_context(|| format!("cannot listen on {}", socket.display()))?;
    let handler = VolumeHandler { engine, runtime: Handle::current(), busy: Busy::default() };
    volume_api::serve(listener, Arc::new(handler)).context("cannot start a thread")
}

struct VolumeHandler<E> {
    engine: Arc<E>,
    runtime: Handle,
    busy: Busy,
}

impl<E: Engine> Handler for VolumeHandler<E> {
    fn handle(&self, request: Request, devices: Vec<OwnedFd>) -> Result<Answer, Refusal> {
        self.runtime.block_on(async {
            let _turn = self.busy.take(&request)?;
            self.handle_in_turn(request, devices).await
        })
    }
}

impl<E: Engine> VolumeHandler<E> {
    async fn handle_in_turn(&self, request: Request, devices: Vec<OwnedFd>) -> Result<Answer, Refusal> {
        let guard = self.engine.mounts().await;
        let guard = guard.ok_or_else(|| {
            Refusal::new(
                ErrorCode::Later,
                "the engine is shutting down; try again when the next engine has started",
            )
        })?;
        if let Request::Attach { volume, .. }
        | Request::AttachShared { volume, .. }
        | Request::Flush { volume }
        | Request::Detach { volume } = &request
        {
            resumed(&guard, VolumeId(*volume)).await?;
        }
        let is_shared = matches!(request, Request::AttachShared { .. });
        match request {
            Request::Attach { volume, dir, dev, mount }
            | Request::AttachShared { volume, dir, dev, mount } => {
                let mut devices = devices.into_iter();
                let device = devices.next().ok_or_else(|| {
                    Refusal::new(
                        ErrorCode::Invalid,
                        "the attach request did not include a FUSE file descriptor",
                    )
                })?;
                let place = MountPoint { dir, way: MountMethod::Privileged, dev, id: mount };
                attach(guard, VolumeId(volume), place, (device, devices.next()), is_shared).await
            }
            Request::Keys { volume, keys } => {
                let master = codec::MasterKeys::new(
                    keys.0.iter().map(|(version, key)| (version.as_str(), key.as_str())),
                );
                let master = master.map_err(|error| {
                    Refusal::new(ErrorCode::Invalid, format!("the volume's Secret is invalid: {error}"))
                })?;
                guard.offer_keys(VolumeId(volume), master);
                Ok(Answer::Done)
            }
            Request::FsGroupPolicy { namespace, name } => {
                fs_group_policy(guard, PodName { namespace, name }).await
            }
            Request::Flush { volume } => flush(guard, VolumeId(volume)).await,
            Request::Detach { volume } => {
                guard.forget_keys(VolumeId(volume));
                detach(guard, VolumeId(volume)).await
            }
            request => {
                if let Request::Delete { volume } = &request
                    && let Some(one) = guard.of(VolumeId(*volume))
                {
                    return Err(in_use(&one));
                }
                let done = guard.with_volumes(async |volumes| volumes.handle(&request).await);
                let mut done = match request {
                    Request::Volume { .. } | Request::Volumes { .. } => read_in_time(done).await?,
                    _ => done.await?,
                };
                if let Some(Answer::Volume(volume)) = &mut done {
                    // A new pod must not be given a failed device, so the driver replaces its mount too.
                    volume.is_fenced = guard
                        .of(VolumeId(volume.id))
                        .is_some_and(|one| one.mount.is_over() || one.mount.stats().files.device_failed);
                    if matches!(request, Request::Volume { .. }) {
                        volume.takes_fuseblk = guard.takes_fuseblk();
                        volume.health = guard.health(VolumeId(volume.id)).await;
                    }
                }
                done.ok_or_else(|| {
                    Refusal::new(ErrorCode::Invalid, "this engine does not support the request")
                })
            }
        }
    }
}

/// Waits for a mount of the previous engine. Until it is served, its session and its buffered writes must stay.
async fn resumed(mounts: &Mounts, volume: VolumeId) -> Result<(), Refusal> {
    tokio::time::timeout(READ_WITHIN, mounts.resumed(Some(volume))).await.map_err(|_| {
        let why = format!(
            "the mount of volume {volume} is waiting for the metadata service, and may have writes that exist only \
             in this node's memory; run `kubectl holdfast doctor`, and do not restart this node"
        );
        Refusal::new(ErrorCode::Later, why)
    })
}

async fn read_in_time<T>(read: impl Future<Output = Result<T, Refusal>>) -> Result<T, Refusal> {
    tokio::time::timeout(READ_WITHIN, read).await.unwrap_or_else(|_| {
        let why = format!(
            "the metadata service did not answer within {} s; check that a majority of its replicas is running and \
             that this node can reach them",
            READ_WITHIN.as_secs()
        );
        Err(Refusal::new(ErrorCode::Later, why))
    })
}

/// Serves a volume on a new mount, from which no request was read.
async fn attach(
    guard: MountsGuard<'_>,
    volume: VolumeId,
    place: MountPoint,
    (device, sync_device): (OwnedFd, Option<OwnedFd>),
    is_shared: bool,
) -> Result<Answer, Refusal> {
    let info = read_in_time(guard.with_volumes(async |volumes| volumes.find(volume).await)).await?;
    let mounts = Arc::clone(&guard);
    // Do not delay shutdown during the slow steps.
    drop(guard);
    // The previous mount may still be shutting down.
    if let Some(one) = mounts.of(volume) {
        released(&mounts, &one, END_WITHIN).await?;
    }
    // A disk is sparse and stays open, so a copy in the file cache would be large and never be used.
    let is_cacheable = !info.options.is_encrypted() && !info.options.is_block();
    let passthrough = info.options.is_read_only && is_cacheable && mounts.has_file_cache();
    let has_sync_file = sync_device.is_some();
    let begun = tokio::task::spawn_blocking(move || {
        let features = fuse_mount::Features { is_shared, passthrough };
        let agreed = fuse_mount::shake_hands_as(std::os::fd::AsFd::as_fd(&device), features)?;
        Ok(NewMount { device, place, agreed: agreed.with_sync_file(has_sync_file) })
    });
    let begun = begun.await.map_err(failed)?.map_err(|error: fuse_mount::InitError| failed(error))?;
    let name = String::from_utf8_lossy(&info.name).into_owned();
    match mounts.attach(volume, &name, begun, sync_device).await {
        Ok(()) => Ok(Answer::Done),
        Err(error) if error.is::<MountedElsewhere>() => Err(Refusal::new(ErrorCode::InUse, error)),
        Err(error) if matches!(error.downcast_ref(), Some(crate::StartError::Locked { .. })) => {
            Err(Refusal::new(ErrorCode::Invalid, format!("{error:#}")))
        }
        Err(error) => Err(failed(error)),
    }
}

/// Passes the question for a pod's `fsGroupChangePolicy` on to the operator.
async fn fs_group_policy(guard: MountsGuard<'_>, pod: PodName) -> Result<Answer, Refusal> {
    let operator =
        guard.operator().ok_or_else(|| Refusal::new(ErrorCode::Invalid, "this cluster has no operator"))?;
    drop(guard);
    let why = match tokio::time::timeout(READ_WITHIN, operator.fs_group_policy(pod)).await {
        Ok(Ok(PolicyAnswer::Always)) => return Ok(Answer::FsGroupPolicy { is_always: true }),
        Ok(Ok(PolicyAnswer::OnRootMismatch)) => return Ok(Answer::FsGroupPolicy { is_always: false }),
        Ok(Ok(PolicyAnswer::Refused(why))) => why,
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("timed out after {} s", READ_WITHIN.as_secs()),
    };
    let why = format!(
        "the operator cannot tell the pod's fsGroupChangePolicy: {why}; check the holdfast-operator pods"
    );
    Err(Refusal::new(ErrorCode::Failed, why))
}

/// Waits until a volume's buffered writes are durable. Needs no other process if there are none.
async fn flush(guard: MountsGuard<'_>, volume: VolumeId) -> Result<Answer, Refusal> {
    let one = guard.of(volume);
    drop(guard);
    // The loss of a fenced mount's writes is logged when it is unmounted.
    let is_waiting = |one: &Mounted| one.mount.has_buffered_writes() && !one.mount.is_over();
    let Some(one) = one.filter(|one| is_waiting(one)) else { return Ok(Answer::Done) };
    let flushed = async {
        let (turn, one) = (Arc::clone(&one.flushing).lock_owned().await, Arc::clone(&one));
        // In a task of its own, because a flush must not be cancelled.
        let flush = tokio::spawn(async move {
            let _turn = turn;
            one.mount.flush().await
        });
        anyhow::Ok(flush.await??)
    };
    let cause = match tokio::time::timeout(FLUSH_WITHIN, flushed).await {
        Ok(Ok(())) => return Ok(Answer::Done),
        _ if !is_waiting(&one) => return Ok(Answer::Done),
        Ok(Err(error)) => format!("{error:#}"),
        Err(_) => format!("the flush did not finish within {} s", FLUSH_WITHIN.as_secs()),
    };
    let why = format!(
        "volume {} has writes that exist only in this node's memory ({cause}); its pod terminates once they are \
         stored, so check the status of the cluster and do not restart this node",
        one.name
    );
    tracing::warn!("{why}");
    Err(Refusal::new(ErrorCode::Later, why))
}

/// Waits until an unmounted volume's buffered writes are flushed and its session is closed.
async fn detach(guard: MountsGuard<'_>, volume: VolumeId) -> Result<Answer, Refusal> {
    let mounts = Arc::clone(&guard);
    drop(guard);
    if let Some(one) = mounts.of(volume) {
        released(&mounts, &one, CLOSE_WITHIN).await?;
    }
    Ok(Answer::Done)
}

/// Waits until the kernel has ended a mount, and then up to `limit` until the engine has stopped it. The engine does that whether
/// or not a request waits.
async fn released(mounts: &Mounts, one: &Mounted, limit: Duration) -> Result<(), Refusal> {
    if tokio::time::timeout(END_WITHIN, one.mount.without_limits(one.mount.ended())).await.is_err() {
        let users: Vec<_> = one.mount.users().await.iter().take(USERS_MAX).map(ToString::to_string).collect();
        let users = if users.is_empty() { String::new() } else { format!(" ({})", users.join(", ")) };
        let why = format!(
            "the mount of volume {} on {} is still in use{users}; stop the processes on this node that use it, \
             which may be in a pod that mounts the host's root",
            one.name,
            one.mount.dir().display()
        );
        // Kubelet creates no event for a failed unstage.
        tracing::warn!("{why}");
        return Err(Refusal::new(ErrorCode::InUse, why));
    }
    tokio::time::timeout(limit, mounts.gone(one.number)).await.map_err(|_| {
        let why = format!(
            "volume {} is unmounted, but this node has not yet flushed and closed it; check the status of the cluster",
            one.name
        );
        Refusal::new(ErrorCode::Later, why)
    })
}

fn in_use(one: &Mounted) -> Refusal {
    let why = format!("volume {} is mounted on {}; unmount it first", one.name, one.mount.dir().display());
    Refusal::new(ErrorCode::InUse, why)
}
