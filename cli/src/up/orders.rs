//! The server of the CSI driver's orders to this engine: the other side of crate `volume-api`.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use fuse_mount::{Begun, MountPoint, Way};
use tokio::runtime::Handle;
use tokio::sync::RwLockReadGuard;
use types::VolumeId;
use volume_api::{Answer, Kind, Obey, Order, Refusal};

use crate::up::mounted::Mounted;
use crate::up::mounts::MountedElsewhere;
use crate::up::pages::LivePages;
use crate::up::parts::Parts;
use crate::volumes::{Busy, Volumes, failed};

/// The socket in the directory of `--run`.
pub const SOCKET: &str = "client.sock";

/// How long the last requests of a mount may take that was taken away.
const END_WITHIN: Duration = Duration::from_secs(10);

/// Does orders that come by the socket in `run`, for as long as the process lives.
pub fn serve(run: &Path, pages: &Arc<LivePages>) -> anyhow::Result<()> {
    let socket = crate::data_dir::reachable(run.join(SOCKET));
    let listener = volume_api::bind(&socket).with_context(|| format!("listen on {}", socket.display()))?;
    let who = Orders { pages: Arc::clone(pages), runtime: Handle::current(), busy: Busy::default() };
    volume_api::serve(listener, Arc::new(who)).context("start a thread")
}

struct Orders {
    pages: Arc<LivePages>,
    runtime: Handle,
    busy: Busy,
}

impl Obey for Orders {
    fn obey(&self, order: Order, device: Option<OwnedFd>) -> Result<Answer, Refusal> {
        self.runtime.block_on(async {
            let _turn = self.busy.take(&order)?;
            self.obey_in_turn(order, device).await
        })
    }
}

impl Orders {
    async fn obey_in_turn(&self, order: Order, device: Option<OwnedFd>) -> Result<Answer, Refusal> {
        let parts = self.pages.parts().await;
        let parts =
            parts.ok_or_else(|| Refusal::new(Kind::Later, "the engine stops; another one follows"))?;
        let is_shared = matches!(order, Order::AttachShared { .. });
        match order {
            Order::Attach { volume, dir, dev, mount } | Order::AttachShared { volume, dir, dev, mount } => {
                let device =
                    device.ok_or_else(|| Refusal::new(Kind::Invalid, "no device came beside the order"))?;
                let place = MountPoint { dir, way: Way::Privileged, dev, id: mount };
                attach(parts, VolumeId(volume), place, device, is_shared).await
            }
            Order::Detach { volume } => detach(parts, VolumeId(volume)).await,
            order => {
                if let Order::Delete { volume } = &order
                    && let Some(one) = parts.mounts.of(VolumeId(*volume))
                {
                    return Err(in_use(&one));
                }
                let mut done = with_volumes(&parts, async |volumes| volumes.obey(&order).await).await?;
                if let Some(Answer::Volume(volume)) = &mut done {
                    volume.is_fenced =
                        parts.mounts.of(VolumeId(volume.id)).is_some_and(|one| one.mount.is_over());
                }
                done.ok_or_else(|| Refusal::new(Kind::Invalid, "this engine does not know that order"))
            }
        }
    }
}

/// The volumes as this engine sees them.
async fn with_volumes<T>(parts: &Parts, what: impl AsyncFnOnce(Volumes<'_>) -> T) -> T {
    let dir_of = |volume| parts.mounts.of(volume).map(|one| one.mount.dir().to_path_buf());
    let identity = parts.dir.identity();
    let (service, cluster) = (parts.service.as_ref(), identity.cluster.to_string());
    let driver = parts.backend.as_ref().map(|backend| backend.driver.as_ref());
    what(Volumes { service, node: identity.node, cluster, dir_of: &dir_of, driver }).await
}

/// Serves a volume on a new mount, from which no request was read.
async fn attach(
    parts: RwLockReadGuard<'_, Parts>,
    volume: VolumeId,
    place: MountPoint,
    device: OwnedFd,
    is_shared: bool,
) -> Result<Answer, Refusal> {
    let info = with_volumes(&parts, async |volumes| volumes.find(volume).await).await?;
    let mounts = Arc::clone(&parts.mounts);
    // What takes time does not hold the lock of the parts.
    drop(parts);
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

/// Waits until all is stored that a mount has accepted which is gone.
async fn detach(parts: RwLockReadGuard<'_, Parts>, volume: VolumeId) -> Result<Answer, Refusal> {
    let mounts = Arc::clone(&parts.mounts);
    drop(parts);
    let Some(one) = mounts.of(volume) else { return Ok(Answer::Done) };
    if tokio::time::timeout(END_WITHIN, one.mount.ended()).await.is_err() {
        let why = format!("the mount of volume {} is still in use; stop what uses it", one.name);
        return Err(Refusal::new(Kind::InUse, why));
    }
    mounts.gone(one.number).await;
    Ok(Answer::Done)
}

fn in_use(one: &Mounted) -> Refusal {
    let why = format!("volume {} is mounted on {}; unmount it first", one.name, one.mount.dir().display());
    Refusal::new(Kind::InUse, why)
}
