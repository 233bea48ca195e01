//! Fencing: the sessions of a node that is gone are closed when they are in the way of others, or can lose nothing.

mod expiry;
mod gateways;
mod mounted;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use clock::Clock;
use meta_client::{CallError, MetaFuture, MetaService};
use namespace::{
    Answer, Command, Envelope, LeaseRequest, LeaseResponse, LockInfo, OpenSession, Query, Reply, SessionInfo,
    SessionKind, SnapshotChange, SnapshotId, SnapshotQuery, open_sessions, row_of_session_id, sessions_of,
};
use types::{Errno, Ino, SessionId, VolumeId};

use self::gateways::{FAILOVER, Silences};

/// A node that was silent for so long is fenced when others need what it has. Clients send a ping each second.
pub const SILENT: Duration = Duration::from_secs(10);

/// After so long a node is fenced for the space of removed files alone, which stay for shared mounts that may have them open.
const LOST: Duration = Duration::from_secs(600);

/// The step in which the silence of gateways is counted.
const TICK: Duration = Duration::from_secs(1);

/// Such nodes, and abandoned sessions of gateways, are looked for after this many ticks.
const TICKS_PER_LOOK: u32 = 15;

/// Steps of reclaim, of 1,000 rows each, that run before a caller without space tries again.
const RECLAIMS_MAX: u32 = 64;

type Silence = Arc<dyn Fn(u64) -> Duration + Send + Sync>;

/// A metadata service with fencing: a node that is gone keeps neither volumes, space nor locks from others.
///
/// Closing a session is the fence: nothing that its node still sends is applied, and what it still stores is garbage.
/// So a session that may have unsynced writes is fenced only when it is in the way: a node that comes back before goes on.
pub struct Fencing(Arc<Inner>);

struct Inner {
    service: Arc<dyn MetaService>,
    silence: Silence,
    gateways: Silences,
    mounted: tokio::sync::Mutex<mounted::Mounted>,
    fenced: AtomicU64,
}

/// Why a node keeps its sessions.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FenceError {
    /// It is there.
    #[error("the node was last seen {} s ago and can be fenced only after {} s without contact", .0.as_secs(), SILENT.as_secs())]
    Heard(Duration),
    /// It is not known whether they are closed; ask again.
    #[error(transparent)]
    Call(#[from] CallError),
}

impl Fencing {
    /// Wraps `service`. `silence` returns the time since a node was last heard.
    pub fn new(
        service: Arc<dyn MetaService>,
        silence: impl Fn(u64) -> Duration + Send + Sync + 'static,
    ) -> Arc<Fencing> {
        let (gateways, mounted, fenced) = Default::default();
        Arc::new(Fencing(Arc::new(Inner { service, silence: Arc::new(silence), gateways, mounted, fenced })))
    }

    /// How many sessions were fenced or evicted.
    pub fn fenced(&self) -> u64 {
        self.0.fenced.load(Ordering::Relaxed)
    }

    /// Closes a session, whatever its node does.
    pub async fn evict(&self, volume: VolumeId, session: SessionId) -> Result<(), CallError> {
        tracing::warn!(%volume, %session, "evicted a session");
        self.0.close(volume, session).await
    }

    /// Closes the sessions that a silent node has of a volume. If there are none, only its silence is checked.
    ///
    /// Its mounts do not resume, not even those that were fenced before: their pods are about to be replaced.
    pub async fn fence(&self, volume: VolumeId, node: u64) -> Result<(), FenceError> {
        let silent = (self.0.silence)(node);
        if silent < SILENT {
            return Err(FenceError::Heard(silent));
        }
        for SessionInfo { session, .. } in
            self.0.sessions(volume).await?.into_iter().map(|open| open.info).filter(|info| info.node == node)
        {
            tracing::warn!(%volume, %session, node = format!("{node:016x}"), ?silent, "fenced an unresponsive node so that its pods can move");
            self.0.close(volume, session).await?;
        }
        Ok(self.0.forbid_resuming(volume, node, |_| true).await?)
    }

    /// Fences nodes that were silent for 10 minutes and keep removed files, and closes the sessions that gateways have abandoned
    /// and those that have expired. `departed` returns the nodes that will not return. Runs until it is dropped.
    pub async fn watch(&self, clock: Arc<dyn Clock>, departed: impl Fn() -> BTreeSet<u64>) {
        loop {
            for _ in 0..TICKS_PER_LOOK {
                clock.sleep(TICK).await;
                self.0.gateways.advance(TICK);
            }
            if let Err(error) = self.0.end_lost(&departed()).await {
                tracing::debug!(%error, "cannot check for lost nodes; retrying");
            }
        }
    }
}

impl Inner {
    async fn close(&self, volume: VolumeId, session: SessionId) -> Result<(), CallError> {
        self.end(meta_client::evict_command(self.service.as_ref(), volume, session).await?).await
    }

    /// Closes a session whose mount may resume when its node returns.
    async fn suspend(&self, volume: VolumeId, session: SessionId) -> Result<(), CallError> {
        self.end(meta_client::fence_command(self.service.as_ref(), volume, session).await?).await
    }

    /// Deletes the fence records of a node's sessions that `is_meant` selects.
    async fn forbid_resuming(
        &self,
        volume: VolumeId,
        node: u64,
        is_meant: impl Fn(&SessionId) -> bool,
    ) -> Result<(), CallError> {
        let records = self.service.read(namespace::rows_of_fence_records(volume, node)).await?;
        let Answer::Rows(rows) = records else { return Ok(()) };
        for session in namespace::fenced_sessions(&rows) {
            if is_meant(&session) {
                let command = Command::CloseSession { volume, session };
                self.service.call_promised(Envelope { slot: None, command }).await?;
            }
        }
        Ok(())
    }

    async fn end(&self, command: Command) -> Result<(), CallError> {
        self.service.call_promised(Envelope { slot: None, command }).await?;
        self.fenced.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Opens a volume, after closing the sessions of silent nodes that are in the way.
    async fn open(&self, envelope: Envelope) -> Result<Reply, CallError> {
        loop {
            let reply = self.service.call(envelope.clone()).await?;
            let Reply::Held(SessionInfo { volume, session, node, .. }) = reply else { return Ok(reply) };
            let Some(silent) = self.silence_of_obstacle(volume, session).await? else { return Ok(reply) };
            tracing::warn!(%volume, %session, node = format!("{node:016x}"), ?silent, "fenced an unresponsive node: another node requested its volume");
            self.close(volume, session).await?;
        }
    }

    /// Answers a `TestLock`, after closing the sessions of silent nodes whose locks conflict.
    async fn test_lock(&self, volume: VolumeId, query: Query) -> Result<Answer, CallError> {
        loop {
            let answer = self.service.read(query.clone()).await?;
            let Answer::Locks(found) = &answer else { return Ok(answer) };
            let Some(&LockInfo { session, node, .. }) = found.first() else { return Ok(answer) };
            let Some(silent) = self.silence_of_obstacle(volume, session).await? else { return Ok(answer) };
            tracing::warn!(%volume, %session, node = format!("{node:016x}"), ?silent, "fenced an unresponsive node: another node requested its lock");
            self.suspend(volume, session).await?;
        }
    }

    /// Runs a command that needs unmounted volumes, after closing the sessions of silent nodes if they are in the way.
    async fn when_idle(
        &self,
        volumes: &[VolumeId],
        envelope: Envelope,
        send: SendBy,
    ) -> Result<Reply, CallError> {
        let reply = send(self.service.as_ref(), envelope.clone()).await?;
        let mut closed = 0;
        if reply == Reply::Failed(Errno::EBUSY) {
            for volume in volumes {
                closed += self.end_silent(*volume, SILENT, false).await?;
            }
        }
        if closed == 0 {
            return Ok(reply);
        }
        send(self.service.as_ref(), envelope).await
    }

    /// Closes the sessions of nodes that were silent for at least so long: all, or only those that keep removed files. Returns how many.
    async fn end_silent(&self, volume: VolumeId, least: Duration, keepers: bool) -> Result<u32, CallError> {
        let mut ended = 0;
        for open in self.sessions(volume).await? {
            let SessionInfo { session, node, .. } = open.info;
            let Some(silent) = self.overdue(&open, least).await? else { continue };
            if keepers && !self.keeps_files(volume, session).await? {
                continue;
            }
            tracing::warn!(%volume, %session, node = format!("{node:016x}"), ?silent, "fenced an unresponsive node to release the space that it holds");
            // Otherwise the volume is about to be deleted or replaced.
            if keepers {
                self.suspend(volume, session).await?
            } else {
                self.close(volume, session).await?
            }
            ended += 1;
        }
        Ok(ended)
    }

    /// The silence of a session that is in the way, if it may be closed for that.
    async fn silence_of_obstacle(
        &self,
        volume: VolumeId,
        session: SessionId,
    ) -> Result<Option<Duration>, CallError> {
        match self.read_sessions(volume, row_of_session_id(volume, session)).await?.first() {
            Some(open) => self.overdue(open, SILENT).await,
            None => Ok(None),
        }
    }

    /// The silence of a session, if it is at least `least`. A gateway's locks last for [`FAILOVER`] in any case, and its other
    /// sessions are closed before them.
    async fn overdue(&self, open: &OpenSession, least: Duration) -> Result<Option<Duration>, CallError> {
        let silent = self.silence_of(open);
        let has_locks = open.kind == SessionKind::Locks;
        if silent < least || has_locks && silent < FAILOVER {
            return Ok(None);
        }
        if has_locks {
            self.end_abandoned(open.info.volume).await?;
        }
        Ok(Some(silent))
    }

    fn silence_of(&self, OpenSession { info, kind, .. }: &OpenSession) -> Duration {
        match kind {
            SessionKind::Mount => (self.silence)(info.node),
            _ => self.gateways.of(info.volume, info.session),
        }
    }

    /// Closes the sessions of gateway processes that have ended. No later start of their node would.
    async fn end_abandoned(&self, volume: VolumeId) -> Result<(), CallError> {
        for open in self.sessions(volume).await? {
            let (session, silent) = (open.info.session, self.silence_of(&open));
            if silent > gateways::lifetime(open.kind) {
                tracing::info!(%volume, %session, ?silent, "closing a session of a gateway that is gone");
                self.close(volume, session).await?;
            }
        }
        Ok(())
    }

    async fn sessions(&self, volume: VolumeId) -> Result<Vec<OpenSession>, CallError> {
        self.read_sessions(volume, sessions_of(volume)).await
    }

    async fn read_sessions(&self, volume: VolumeId, query: Query) -> Result<Vec<OpenSession>, CallError> {
        let Answer::Rows(rows) = self.service.read(query).await? else { return Ok(Vec::new()) };
        open_sessions(volume, &rows).map_err(|error| CallError::Stopped(error.to_string()))
    }

    async fn keeps_files(&self, volume: VolumeId, session: SessionId) -> Result<bool, CallError> {
        let query = Query::Pinned { volume, session, after: Ino(0), max: 1 };
        Ok(matches!(self.service.read(query).await?, Answer::Inodes(kept) if !kept.is_empty()))
    }

    /// A volume or quota is full: removed files that only silent nodes keep are reclaimed before the caller tries again.
    async fn make_room(&self, volume: VolumeId) -> Result<(), CallError> {
        if self.end_silent(volume, SILENT, true).await? == 0 {
            return Ok(());
        }
        // Flattening counts as one item that is left. It frees nothing, and may be waiting for space.
        let catalog = self.service.read(Query::Snapshots(SnapshotQuery::Catalog(volume))).await?;
        let flattening = u32::from(catalog.into_catalog().is_ok_and(|catalog| catalog.is_flattening));
        for _ in 0..RECLAIMS_MAX {
            let command = Command::Reclaim { volume, steps: 1_000 };
            match self.service.call(Envelope { slot: None, command }).await? {
                Reply::Left(left) if left > flattening => {}
                _ => break,
            }
        }
        Ok(())
    }
}

/// The query for the locks that conflict with a non-blocking request. Blocking ones send it themselves while they wait.
fn conflicts_of(envelope: &Envelope) -> Option<Query> {
    let Command::Lock { ino, lock, waits: false, .. } = envelope.command else { return None };
    let (slot, owner, range) = (envelope.slot?, lock.owner, lock.range);
    Some(Query::TestLock { volume: slot.volume, ino, session: slot.session, owner, range })
}

/// How a command is sent to the wrapped service.
type SendBy = fn(&dyn MetaService, Envelope) -> MetaFuture<Reply>;

impl Fencing {
    fn run_command(&self, envelope: Envelope, send: SendBy) -> MetaFuture<Reply> {
        let inner = Arc::clone(&self.0);
        let volume = match envelope.command {
            Command::OpenNumbered { .. }
            | Command::OpenAdopting { .. }
            | Command::OpenShared { .. }
            | Command::JoinShared { .. } => {
                return Box::pin(async move { inner.open(envelope).await });
            }
            Command::Reopen { .. } => {
                let called = send(inner.service.as_ref(), envelope);
                // Its sender would take a refusal for a fence. Its start stops the logging, so a later try succeeds.
                return Box::pin(async move {
                    match called.await? {
                        Reply::Failed(Errno::EOPNOTSUPP) => {
                            Err(CallError::Lost("other mounts have not committed their intents yet".into()))
                        }
                        reply => Ok(reply),
                    }
                });
            }
            Command::DeleteVolume { volume } => {
                let send: SendBy = |service, envelope| service.call_promised(envelope);
                return Box::pin(async move { inner.when_idle(&[volume], envelope, send).await });
            }
            Command::Snapshot(
                SnapshotChange::Trash { volume, .. }
                | SnapshotChange::Rollback { to: SnapshotId { volume, .. }, .. },
            ) => {
                return Box::pin(async move { inner.when_idle(&[volume], envelope, send).await });
            }
            Command::Snapshot(SnapshotChange::Replication(ref change)) if change.is_administrative() => {
                let volumes = change.volumes.clone();
                return Box::pin(async move { inner.when_idle(&volumes, envelope, send).await });
            }
            _ => envelope.slot.map(|slot| slot.volume),
        };
        let conflicts = conflicts_of(&envelope);
        // Sent before the future is polled, so that commands are logged in the order of the calls.
        let called = send(inner.service.as_ref(), envelope);
        let Some(volume) = volume else { return called };
        Box::pin(async move {
            let reply = called.await?;
            if let (Reply::Blocked, Some(conflicts)) = (&reply, conflicts) {
                // The next try gets a lock that a silent node had.
                inner.test_lock(volume, conflicts).await?;
            }
            if matches!(reply, Reply::Failed(Errno::ENOSPC | Errno::EDQUOT))
                && let Err(error) = inner.make_room(volume).await
            {
                tracing::debug!(%volume, %error, "cannot release the space that unresponsive nodes hold yet");
            }
            Ok(reply)
        })
    }
}

impl MetaService for Fencing {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        self.run_command(envelope, |service, envelope| service.call(envelope))
    }

    fn call_promised(&self, envelope: Envelope) -> MetaFuture<Reply> {
        self.run_command(envelope, |service, envelope| service.call_promised(envelope))
    }

    fn read_only(&self) -> Option<String> {
        self.0.service.read_only()
    }

    fn lease(&self, request: LeaseRequest) -> MetaFuture<LeaseResponse> {
        self.0.gateways.hear(request.volume, request.session);
        self.0.service.lease(request)
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        let Query::TestLock { volume, .. } = query else { return self.0.service.read(query) };
        let inner = Arc::clone(&self.0);
        Box::pin(async move { inner.test_lock(volume, query).await })
    }
}

#[cfg(test)]
mod tests;
