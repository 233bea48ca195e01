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
    let (page, commands) =
        (quotas::page(service.as_ref(), volume, what, None).await?, quotas::commands(what));
    if commands.is_empty() && !page.counting {
        return Ok(page);
    }
    let opener = Arc::clone(&service);
    // In a task, so that the session is closed even if the caller disconnects. Unlike an exclusive session, a shared one is refused
    // while the intent log has writes that a new limit could reject.
    let changing = tokio::spawn(async move {
        let opened =
            SharedSession::open(opener, volume, node, incarnation).await.context("cannot open the volume")?;
        let refused = change(opened.session(), commands).await;
        opened.session().close().await?;
        refused
    });
    let refused = changing.await??;
    quotas::page(service.as_ref(), volume, what, refused).await
}

/// Runs the commands and counts for a while. Returns the errno if one was refused.
async fn change(session: &Session, commands: Vec<Command>) -> anyhow::Result<Option<String>> {
    // Release 0.1 knows no quotas of users and groups.
    if let Some(Command::OwnerQuota(..)) = commands.first()
        && let Reply::Failed(errno) = session.change_policy(PolicyChange::CheckOptions).await?
    {
        return Ok(Some(errno.to_string()));
    }
    for command in commands {
        if let Reply::Failed(errno) = session.call(command.clone()).await?
            && !quotas::is_harmless(&command, errno)
        {
            return Ok(Some(errno.to_string()));
        }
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use meta_client::memory::MemoryService;
    use namespace::{Command, PlacementChange};
    use status::quota::What;

    #[tokio::test]
    async fn only_the_quota_that_was_set_as_a_cap_is_one() {
        let service = Arc::new(MemoryService::new());
        service.run(Command::Placement(PlacementChange::RaiseLevel { level: 1 }));
        let volume = service.create_volume("v", 1 << 30);
        service.run(Command::RegisterNode { node: 1, incarnation: 1 });
        let set = |inodes| What::Set { dir: 1, bytes: None, inodes: Some(inodes) };
        for (what, quota, is_capped) in [
            (set(2_000), Some(2_000), false),
            (What::Cap { inodes: Some(2_000) }, Some(2_000), true),
            (What::Cap { inodes: None }, None, false),
            (What::Cap { inodes: None }, None, false),
            (set(2_000), Some(2_000), false),
            (What::Cap { inodes: Some(3_000) }, Some(3_000), true),
            (set(5_000), Some(5_000), false),
        ] {
            let page = super::quota(service.clone(), volume, &what, (1, 1)).await.expect("a page");
            assert_eq!(
                (page.refused, page.quotas[0].limit_inodes, page.is_capped),
                (None, quota, is_capped),
                "{what:?}"
            );
        }
    }
}
