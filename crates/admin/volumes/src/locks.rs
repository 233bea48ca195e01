//! Lists the file locks of shared volumes.

use anyhow::Context;
use meta_client::MetaService;
use namespace::{Answer, LockInfo, LockKind, LockRange, Query};
use status::LockReport;
use types::{Ino, VolumeId};

/// Locks that are asked for at once.
const AT_ONCE: u32 = 1_000;

/// The locks of some volumes, by their names. `name_of` returns the name of a node.
pub async fn of_volumes(
    service: &dyn MetaService,
    volumes: impl IntoIterator<Item = (String, VolumeId)>,
    name_of: impl Fn(u64) -> Option<String>,
) -> anyhow::Result<Vec<LockReport>> {
    let mut reports = Vec::new();
    for (name, volume) in volumes {
        let mut after = Ino(0);
        loop {
            let query = Query::Locks { volume, after, max: AT_ONCE };
            let locks = service.read_locks(query).await.context("cannot list the locks")?;
            let Some(last) = locks.last().map(|lock| lock.ino) else { break };
            let (mut path, mut of) = (None, after);
            for lock in locks {
                if lock.ino != of {
                    of = lock.ino;
                    path = path_of(service, volume, of).await?;
                }
                reports.push(report(&name, path.clone(), name_of(lock.node), &lock));
            }
            after = last;
        }
    }
    Ok(reports)
}

async fn path_of(service: &dyn MetaService, volume: VolumeId, ino: Ino) -> anyhow::Result<Option<String>> {
    match service.read(Query::Path { volume, ino }).await.context("cannot look up a path")? {
        Answer::Bytes(path) => Ok(Some(String::from_utf8_lossy(&path).into_owned())),
        Answer::Failed(_) => Ok(None),
        other => Err(other.unexpected("a query for a path").into()),
    }
}

fn report(volume: &str, file: Option<String>, node_name: Option<String>, lock: &LockInfo) -> LockReport {
    LockReport {
        volume: volume.to_string(),
        file,
        ino: lock.ino.0,
        kind: match lock.kind {
            LockKind::Record => "fcntl",
            LockKind::Flock => "flock",
        }
        .to_string(),
        exclusive: lock.range.exclusive,
        waits: lock.waits,
        start: lock.range.start,
        last: (lock.range.last < LockRange::LAST).then_some(lock.range.last),
        node: format!("{:016x}", lock.node),
        node_name,
        pid: lock.pid,
        session: Some(format!("{volume}/{}", lock.session.0)),
    }
}
