//! The engine's server of the volume API, through which a CSI driver attaches and detaches mounts.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use fuse_mount::{Begun, MountPoint, Way};
use tokio::runtime::Handle;
use tokio::sync::RwLockReadGuard;
use types::VolumeId;
use volume_api::{Answer, Handler, Kind, Refusal, Request};
use volumes::{Busy, SOCKET, failed};

use crate::mounted::Mounted;
use crate::mounts::{MountedElsewhere, Mounts};

/// How long the last requests of a mount may take that was taken away.
const END_WITHIN: Duration = Duration::from_secs(10);

/// The process that owns the mounts.
pub trait Engine: Send + Sync + 'static {
    /// The mounts, or `None` once shutdown has begun. Shutdown waits until the guard is dropped.
    fn mounts(&self) -> impl Future<Output = Option<MountsGuard<'_>>>;
}

/// Access to the mounts that delays shutdown while it is held.
pub type MountsGuard<'a> = RwLockReadGuard<'a, Arc<Mounts>>;

/// Serves requests on the socket in `run` until the process exits.
pub fn serve(run: &Path, engine: Arc<impl Engine>) -> anyhow::Result<()> {
    let socket = daemon::data_dir::reachable(run.join(SOCKET));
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
    fn handle(&self, request: Request, device: Option<OwnedFd>) -> Result<Answer, Refusal> {
        self.runtime.block_on(async {
            let _turn = self.busy.take(&request)?;
            self.handle_in_turn(request, device).await
        })
    }
}

impl<E: Engine> VolumeHandler<E> {
    async fn handle_in_turn(&self, request: Request, device: Option<OwnedFd>) -> Result<Answer, Refusal> {
        let guard = self.engine.mounts().await;
        let guard = guard.ok_or_else(|| {
            Refusal::new(
                Kind::Later,
                "the engine is shutting down; try again when the next engine has started",
            )
        })?;
        let is_shared = matches!(request, Request::AttachShared { .. });
        match request {
            Request::Attach { volume, dir, dev, mount }
            | Request::AttachShared { volume, dir, dev, mount } => {
                let device = device.ok_or_else(|| {
                    Refusal::new(Kind::Invalid, "the attach request did not include a FUSE file descriptor")
                })?;
                let place = MountPoint { dir, way: Way::Privileged, dev, id: mount };
                attach(guard, VolumeId(volume), place, device, is_shared).await
            }
            Request::Detach { volume } => detach(guard, VolumeId(volume)).await,
            request => {
                if let Request::Delete { volume } = &request
                    && let Some(one) = guard.of(VolumeId(*volume))
                {
                    return Err(in_use(&one));
                }
                let mut done = guard.with_volumes(async |volumes| volumes.handle(&request).await).await?;
                if let Some(Answer::Volume(volume)) = &mut done {
                    volume.is_fenced = guard.of(VolumeId(volume.id)).is_some_and(|one| one.mount.is_over());
                }
                done.ok_or_else(|| Refusal::new(Kind::Invalid, "this engine does not support the request"))
            }
        }
    }
}

/// Serves a volume on a new mount, from which no request was read.
async fn attach(
    guard: MountsGuard<'_>,
    volume: VolumeId,
    place: MountPoint,
    device: OwnedFd,
    is_shared: bool,
) -> Result<Answer, Refusal> {
    let info = guard.with_volumes(async |volumes| volumes.find(volume).await).await?;
    let mounts = Arc::clone(&guard);
    // Do not delay shutdown during the slow steps.
    drop(guard);
    // The last one may be on its way out.
    if let Some(one) = mounts.of(volume)
        && tokio::time::timeout(END_WITHIN, mounts.gone(one.number)).await.is_err()
    {
        return Err(in_use(&one));
    }
    let begun = tokio::task::spawn_blocking(move || {
        let shake_hands = if is_shared { fuse_mount::shake_hands_shared } else { fuse_mount::shake_hands };
        let agreed = shake_hands(std::os::fd::AsFd::as_fd(&device))?;
        Ok(Begun { device, place, agreed })
    });
    let begun = begun.await.map_err(failed)?.map_err(|error: fuse_mount::InitError| failed(error))?;
    let name = String::from_utf8_lossy(&info.name).into_owned();
    match mounts.attach(volume, &name, begun).await {
        Ok(()) => Ok(Answer::Done),
        Err(error) if error.is::<MountedElsewhere>() => Err(Refusal::new(Kind::InUse, error)),
        Err(error) => Err(failed(error)),
    }
}

/// Waits until an unmounted volume's buffered writes are flushed.
async fn detach(guard: MountsGuard<'_>, volume: VolumeId) -> Result<Answer, Refusal> {
    let mounts = Arc::clone(&guard);
    drop(guard);
    let Some(one) = mounts.of(volume) else { return Ok(Answer::Done) };
    if tokio::time::timeout(END_WITHIN, one.mount.ended()).await.is_err() {
        let why = format!("the mount of volume {} is still in use; stop the processes that use it", one.name);
        return Err(Refusal::new(Kind::InUse, why));
    }
    mounts.gone(one.number).await;
    Ok(Answer::Done)
}

fn in_use(one: &Mounted) -> Refusal {
    let why = format!("volume {} is mounted on {}; unmount it first", one.name, one.mount.dir().display());
    Refusal::new(Kind::InUse, why)
}
