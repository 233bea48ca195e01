//! Path lookups and quota changes for a caller that has not mounted the volume.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use meta_client::{MetaService, Session, SharedSession};
use namespace::{Answer, Command, FileKind, PolicyChange, Query, Reply};
use status::api::Lookup;
use status::quota::{Page, What};
use types::{Ino, VolumeId};

use crate::{quotas, sessions, volume_named};

/// Mounts buffer new names, so a missing one is looked up this many times, at this interval.
const LOOKUPS: u32 = 10;
const LOOKUP_PAUSE: Duration = Duration::from_millis(100);

/// How long one request counts the usage of a new quota. The next request continues, and so does a mount.
const COUNT_FOR: Duration = Duration::from_secs(1);
const COUNT_STEPS: u32 = 1_000;

/// The ID of a volume.
pub async fn id_of(service: &dyn MetaService, name: &str) -> anyhow::Result<VolumeId> {
    let volume = volume_named(service, name).await?;
    Ok(volume
        .with_context(|| format!("volume {name} does not exist; `holdfast volume list` shows the volumes"))?
        .id)
}

/// The node of each mount of a volume. Gateways do not count, because they change no quotas for the leader.
pub async fn mounting_nodes(service: &dyn MetaService, volume: VolumeId) -> anyhow::Result<Vec<u64>> {
    let sessions = sessions::of_volume(service, volume).await?;
    Ok(sessions
        .iter()
        .filter(|open| open.kind == namespace::SessionKind::Mount)
        .map(|open| open.info.node)
        .collect())
}

/// The inode number of a directory.
#[border::boxed]
pub async fn lookup(service: &dyn MetaService, Lookup { volume, path }: &Lookup) -> anyhow::Result<u64> {
    let (id, mut at, mut misses) = (id_of(service, volume).await?, Ino::ROOT, 0);
    for name in path.split('/').filter(|name| !["", "."].contains(name)) {
        let attr = loop {
            if let Answer::Attr(attr) =
                service.read(Query::Lookup { volume: id, parent: at, name: name.into() }).await?
            {
                break attr;
            }
            misses += 1;
            ensure!(
                misses < LOOKUPS,
                "{path} does not exist in volume {volume}; give the path from the volume's root"
            );
            tokio::time::sleep(LOOKUP_PAUSE).await;
        };
        ensure!(
            attr.kind == FileKind::Directory,
            "{name} is not a directory; give a directory, without symbolic links"
        );
        at = attr.ino;
    }
    Ok(at.0)
}

/// Handles a quota request for a volume that is not mounted, in a short session of this node and incarnation.
#[border::boxed]
pub async fn quota(
    service: Arc<dyn MetaService>,
    volume: VolumeId,
    what: &What,
    (node, incarnation): (u64, u64),
) -> anyhow::Result<Page> {
    let (page, command) = (quotas::page(service.as_ref(), volume, what, None).await?, quotas::command(what));
    if command.is_none() && !page.counting {
        return Ok(page);
    }
    let opener = Arc::clone(&service);
    // In a task, so that the session is closed even if the caller disconnects. Unlike an exclusive session, a shared one is refused
    // while the intent log has writes that a new limit could reject.
    let changing = tokio::spawn(async move {
        let opened =
            SharedSession::open(opener, volume, node, incarnation).await.context("cannot open the volume")?;
        let refused = change(opened.session(), command).await;
        opened.session().close().await?;
        refused
    });
    let refused = changing.await??;
    quotas::page(service.as_ref(), volume, what, refused).await
}

/// Runs the command and counts for a while. Returns the errno if the command was refused.
async fn change(session: &Session, command: Option<Command>) -> anyhow::Result<Option<String>> {
    // Release 0.1 knows no quotas of users and groups.
    if let Some(Command::OwnerQuota(..)) = command
        && let Reply::Failed(errno) = session.change_policy(PolicyChange::CheckOptions).await?
    {
        return Ok(Some(errno.to_string()));
    }
    if let Some(command) = command
        && let Reply::Failed(errno) = session.call(command).await?
    {
        return Ok(Some(errno.to_string()));
    }
    let began = Instant::now();
    loop {
        match session.call(Command::CountQuota { steps: COUNT_STEPS }).await? {
            Reply::Left(1..) if began.elapsed() < COUNT_FOR => {}
            Reply::Left(_) => return Ok(None),
            other => bail!("cannot count the usage: the metadata service answered {other:?}"),
        }
    }
}
