//! Lists and closes the sessions of volumes.

use std::time::Duration;

use anyhow::{Context, anyhow};
use meta_client::{MetaService, evict_command};
use namespace::{
    Answer, Command, Envelope, LeaseAction, LeaseRequest, OpenSession, Query, SessionInfo, VolumeInfo,
    open_sessions, sessions_of,
};
use status::SessionReport;
use status::volume::AVAILABLE;
use types::{SessionId, VolumeId};

use crate::calls::done;
use crate::create::volume_named;
use crate::snapshots::catalog;

/// What is known of a session's node.
pub struct NodeState {
    /// Its name.
    pub name: Option<String>,
    /// Since it was last heard, if it is another one.
    pub silent: Option<Duration>,
}

/// The open sessions of the volume with the name `only`, or of all, by volume.
#[border::boxed]
pub async fn list(
    service: &dyn MetaService,
    only: Option<&str>,
    state_of: &(dyn Fn(u64) -> NodeState + Send + Sync),
) -> anyhow::Result<Vec<SessionReport>> {
    let mut reports = Vec::new();
    for VolumeInfo { id, name, .. } in selected(service, only).await? {
        let volume = String::from_utf8_lossy(&name).into_owned();
        for open in of_volume(service, id).await? {
            let NodeState { name, silent } = state_of(open.info.node);
            reports.push(SessionReport {
                id: format!("{volume}/{}", open.info.session.0),
                volume: volume.clone(),
                node: name.unwrap_or_else(|| format!("{:016x}", open.info.node)),
                shared: open.is_shared,
                gateway_locks: open.kind == namespace::SessionKind::Locks,
                silent_seconds: silent.map(|silent| silent.as_secs()),
                read_leases: 0,
                write_leases: 0,
                contended: Vec::new(),
                late: Vec::new(),
            });
        }
    }
    Ok(reports)
}

pub(crate) async fn of_volume(
    service: &dyn MetaService,
    volume: VolumeId,
) -> anyhow::Result<Vec<OpenSession>> {
    let rows =
        service.read_rows(sessions_of(volume)).await.context("cannot read the sessions of a volume")?;
    open_sessions(volume, &rows).context("cannot decode the sessions")
}

/// The volumes that are not deleted, by name.
pub async fn volumes(service: &dyn MetaService) -> anyhow::Result<Vec<VolumeInfo>> {
    let all = service.read_volumes(Query::Volumes).await.context("cannot list the volumes")?;
    Ok(all.into_iter().filter(|volume| !volume.is_deleted()).collect())
}

/// As [`volumes`], or only the one with this name. That needs no other metadata partition than its own. The name may be
/// [`AVAILABLE`].
pub async fn selected(service: &dyn MetaService, only: Option<&str>) -> anyhow::Result<Vec<VolumeInfo>> {
    let Some(name) = only else { return volumes(service).await };
    if name == AVAILABLE {
        return Ok(catalog::available(service).await?.into_iter().filter(|one| !one.is_deleted()).collect());
    }
    Ok(Vec::from_iter(volume_named(service, name).await?.filter(|volume| !volume.is_deleted())))
}

/// The session with this id.
pub async fn find(service: &dyn MetaService, id: &str) -> anyhow::Result<(VolumeId, SessionId)> {
    let unknown = || anyhow!("session {id} not found");
    let (name, number) = id.split_once('/').with_context(unknown)?;
    let volume = volume_named(service, name).await?;
    let (volume, session) =
        (volume.with_context(unknown)?.id, SessionId(number.parse().with_context(unknown)?));
    match service.read(Query::Sessions { volume }).await.context("cannot list the sessions")? {
        Answer::Sessions(open) if open.iter().any(|info| info.session == session) => Ok((volume, session)),
        _ => Err(unknown()),
    }
}

/// Closes the session with this id: nothing that its mount still sends is applied.
#[border::boxed]
pub async fn evict(service: &dyn MetaService, id: &str) -> anyhow::Result<()> {
    let (volume, session) = find(service, id).await?;
    let command = evict_command(service, volume, session).await.context("cannot close the session")?;
    let reply = service.call(Envelope { slot: None, command }).await.context("cannot close the session")?;
    Ok(reply.ensure_done("a request to close the session")?)
}

/// Closes the stale sessions that earlier engines of this node left on a volume: all except `ours`.
#[border::boxed]
pub async fn close_left(
    service: &dyn MetaService,
    volume: VolumeId,
    node: u64,
    ours: &[(VolumeId, SessionId)],
) -> anyhow::Result<()> {
    let sessions =
        service.read_sessions(Query::Sessions { volume }).await.context("cannot list the sessions")?;
    let is_left = |info: &SessionInfo| info.node == node && !ours.contains(&(info.volume, info.session));
    for left in sessions.into_iter().filter(is_left) {
        tracing::warn!(%volume, session = %left.session, "closing a stale session of a previous engine");
        close_own(service, left).await?;
    }
    Ok(())
}

/// Closes a session of this node whose mount has stopped serving, if it is still open. Nobody waits for its lease any longer.
#[border::boxed]
pub async fn close_own(service: &dyn MetaService, info: SessionInfo) -> anyhow::Result<()> {
    const WHAT: &str = "cannot close a stale session";
    let SessionInfo { volume, session, .. } = info;
    if !service.read_sessions(Query::Sessions { volume }).await.context(WHAT)?.contains(&info) {
        return Ok(());
    }
    // If this fails, the command waits until the lease has expired.
    let action = LeaseAction::Release(Vec::new());
    let _ = service.lease(LeaseRequest { volume, session, generation: 0, action }).await;
    done(service, evict_command(service, volume, session).await.context(WHAT)?, WHAT).await?;
    Ok(())
}

/// Closes the sessions of all gateways, on a standalone machine that no longer serves any.
pub async fn close_gateways(service: &dyn MetaService) -> anyhow::Result<()> {
    for VolumeInfo { id: volume, .. } in volumes(service).await? {
        for open in of_volume(service, volume).await? {
            if open.kind != namespace::SessionKind::Mount {
                let command = Command::CloseSession { volume, session: open.info.session };
                done(service, command, "cannot close a gateway's session").await?;
            }
        }
    }
    Ok(())
}
