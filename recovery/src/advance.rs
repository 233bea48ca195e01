//! Advances restored metadata past all IDs that were used since its backup or its recovery point.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context, ensure};
use meta_client::MetaService;
use metadata::{Offline, Options, Restored, Service};
use namespace::{Command, Envelope, Query, Reply};
use node_agent::NodeAgent;
use tokio::runtime::Runtime;
use types::{Epoch, Nanos, SessionId, VolumeId};

/// The highest session IDs and epoch found on the disks.
#[derive(Default)]
pub(crate) struct Seen {
    /// The newest session of each volume.
    pub(crate) sessions: BTreeMap<VolumeId, SessionId>,
    /// The highest epoch of any group.
    pub(crate) epoch: Epoch,
}

impl Seen {
    /// What the open disks of this agent have.
    pub(crate) fn on(agent: &NodeAgent) -> Seen {
        let mut seen = Seen::default();
        for disk in agent.disks() {
            seen.epoch = seen.epoch.max(disk.store().highest_epoch());
            disk.store().each_fragment(&mut |id, entry| {
                let newest = seen.sessions.entry(id.extent.volume).or_insert(id.extent.session);
                *newest = id.extent.session.max(*newest);
                seen.epoch = seen.epoch.max(entry.epoch);
            });
        }
        seen
    }
}

/// Restored metadata that is ready for use.
pub(crate) struct Advanced {
    pub(crate) generation: u32,
    /// The number of its partitions.
    pub(crate) partitions: u8,
}

/// Makes restored metadata ready for use: it skips the IDs in `seen`, and applies `commands`. A cluster with several sets of
/// servers then gets its partitions back, unless `one_partition`.
pub(crate) fn advance(
    runtime: &Runtime,
    restored: &Restored,
    options: Options,
    seen: Seen,
    mut commands: Vec<Command>,
    one_partition: bool,
) -> anyhow::Result<Advanced> {
    commands.extend(restored.forget_sets().filter(|_| one_partition));
    let clock = Arc::clone(&options.clock);
    let service =
        Service::open(restored.path(), options.clone()).context("cannot open the restored metadata")?;
    runtime.block_on(async {
        pass_over(&service, seen, clock.now()).await?;
        for command in commands {
            let cannot = "cannot change the restored metadata";
            let reply = service.call(Envelope { slot: None, command }).await.context(cannot)?;
            reply.ensure_done("a command").context(cannot)?;
        }
        let stopped = service.close().await;
        ensure!(stopped.closed, "the restored metadata service failed: {stopped}");
        Ok(())
    })?;
    drop(service);
    let partitions = restored.divide(&options)?;
    let rows = Offline::open(restored.path()).context("cannot read the restored metadata")?;
    Ok(Advanced { generation: namespace::generation(&rows)?.0, partitions })
}

/// Advances the restored metadata past the IDs in `seen`, so that none is reused.
async fn pass_over(service: &Service, seen: Seen, now: Nanos) -> anyhow::Result<()> {
    let Seen { sessions, epoch } = seen;
    // A takeover of the bucket may have raised its generation above that of the metadata.
    let ((question, parse), cannot) =
        (namespace::bucket_counters(), "cannot read the generation of the bucket");
    let rows = service.read(question).await.context(cannot)?.into_rows()?;
    let epoch = epoch.max(Epoch(parse(&rows).context(cannot)?.generation));
    let cannot = "cannot read the time of the last change";
    // The grace period is measured in the metadata's time, which may be ahead of this machine's clock. An empty command
    // lets it step back first, if it is going to.
    let nothing = Command::DropExtents { ids: Vec::new() };
    service.call(Envelope { slot: None, command: nothing }).await.context(cannot)?;
    let now = now.max(service.read(Query::Time).await.context(cannot)?.into_time()?);
    let keep_until = Nanos(now.0.saturating_add(placement::KEPT_AFTER_RESTORE.as_nanos() as i64));
    let command = Command::Restored { epoch, sessions: sessions.into_iter().collect(), keep_until };
    let passed = "cannot skip the session IDs and epochs used since the backup";
    let reply = service.call(Envelope { slot: None, command }).await.context(passed)?;
    reply.ensure_done("the record of the restore").context(passed)?;
    // Data deleted before the backup may have been freed since. Reclaim its rows too, or it would be reported as lost.
    let cleared = "cannot reclaim files deleted before the backup";
    let mut volumes: BTreeSet<VolumeId> =
        service.volumes().context(cleared)?.iter().map(|one| one.id).collect();
    while let Some(volume) = volumes.pop_last() {
        loop {
            let command = Command::Reclaim { volume, steps: 1000 };
            match service.call(Envelope { slot: None, command }).await.context(cleared)? {
                Reply::Left(0) => break,
                Reply::Left(_) => {}
                // A clone has released the last use of its source's snapshot.
                Reply::Volume(source) => _ = volumes.insert(source),
                other => return Err(other.unexpected("a request to reclaim")).context(cleared),
            }
        }
    }
    Ok(())
}
