//! Failover without local state.
//!
//! A gateway that fails over has two sessions on each volume. The *primary* one is its mount's, and is fenced like any mount's if
//! its leases are in the way. The *lock session* has no leases, only locks and removed files, so it can outlast the process
//! without holding anybody else up. A successor resumes the lock session and closes the primary one.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use meta_client::{CallError, MetaService, OpenSessionError, Session, SessionError, SharedSession};
use namespace::limits::UNPINNED_MAX;
use namespace::{
    Answer, AnswerError, Command, GATEWAY_INCARNATION, LeaseAction, LeaseRequest, OpenSession, Query, Reply,
    RowsError, SessionInfo, SessionKind, open_sessions, sessions_of,
};
use shared_mount::SharedMount;
use tokio::time::Instant;
use types::{Errno, Ino};

/// How often the lock session shows that it is alive, and releases removed files.
const BEAT: Duration = Duration::from_secs(1);

/// How long clients have to open the removed files again that the predecessor has kept.
const RECLAIM_TIME: Duration = Duration::from_secs(120);

/// Why a volume cannot be exported.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    /// A process of the same name has started later.
    #[error("a newer process of this gateway has taken over")]
    Superseded,
    /// The lock session cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenSessionError),
    /// A session has ended.
    #[error(transparent)]
    Session(#[from] SessionError),
    /// The metadata cannot be decoded.
    #[error(transparent)]
    Rows(#[from] RowsError),
    /// The metadata service has refused a request.
    #[error("the metadata service refused the gateway's session: {0}")]
    Refused(Errno),
    /// Its response does not fit the request.
    #[error(transparent)]
    Answer(#[from] AnswerError),
}

/// The session that holds a gateway's locks.
pub(crate) struct LockSession {
    session: Arc<Session>,
    mount: Arc<SharedMount>,
    /// The removed files that it kept when this process started.
    inherited: HashSet<Ino>,
    since: Instant,
    is_lost: AtomicBool,
}

/// Fences the gateway's earlier processes. Returns the lock session, and the replies to their last requests.
pub(crate) async fn take_over(
    service: &Arc<dyn MetaService>,
    mount: &Arc<SharedMount>,
) -> Result<(Arc<LockSession>, HashMap<u64, Reply>), ExportError> {
    let primary = mount.vfs().client().session();
    let own = primary.info();
    // Before the listing: of two processes that start at once, at least one sees the other.
    set_kind(primary, SessionKind::Primary).await?;
    let mut others = open_sessions(own.volume, &rows(primary, sessions_of(own.volume)).await?)?;
    if others.iter().any(|other| succeeds(other, own)) {
        return Err(ExportError::Superseded);
    }
    others.retain(|other| {
        other.info.node == own.node && other.info != own && other.kind != SessionKind::Replica
    });
    let (mut locks, mut replies) = (None, HashMap::new());
    for other in others {
        let resumed = match SharedSession::resume(Arc::clone(service), own.volume, other.info.session).await {
            Err(SessionError::Fenced) => continue,
            resumed => resumed?,
        };
        if locks.is_none() && is_lock_session(resumed.session()).await? {
            locks = Some(resumed);
        } else {
            replies.extend(resumed.replies());
            resumed.have_come(&[]);
            resumed.session().close().await?;
        }
    }
    let locks = match locks {
        Some(resumed) => resumed,
        None => SharedSession::open(Arc::clone(service), own.volume, own.node, GATEWAY_INCARNATION).await?,
    };
    set_kind(locks.session(), SessionKind::Locks).await?;
    Ok((LockSession::start(Arc::clone(locks.session()), Arc::clone(mount)).await?, replies))
}

/// Whether a later process of the gateway has a session. The query is refused if no process has one.
pub(crate) async fn has_successor(service: &dyn MetaService, own: SessionInfo) -> bool {
    loop {
        match service.read(sessions_of(own.volume)).await {
            Ok(Answer::Rows(rows)) => {
                return open_sessions(own.volume, &rows)
                    .is_ok_and(|all| all.iter().any(|other| succeeds(other, own)));
            }
            Err(CallError::Lost(_)) => tokio::time::sleep(BEAT).await,
            _ => return false,
        }
    }
}

fn succeeds(other: &OpenSession, own: SessionInfo) -> bool {
    other.kind == SessionKind::Primary && other.info.node == own.node && other.info.session > own.session
}

/// Reads the kind of a resumed session again: see [`LockSession::close_if_unused`].
async fn is_lock_session(session: &Session) -> Result<bool, ExportError> {
    let row = rows(session, namespace::row_of_session(&session.info())).await?;
    Ok(open_sessions(session.info().volume, &row)?.iter().any(|open| open.kind == SessionKind::Locks))
}

async fn set_kind(session: &Session, kind: SessionKind) -> Result<(), ExportError> {
    match session.call(Command::SetSessionKind(kind)).await? {
        Reply::Done => Ok(()),
        Reply::Failed(errno) => Err(ExportError::Refused(errno)),
        other => Err(other.unexpected("a request to set the kind of a session").into()),
    }
}

pub(crate) async fn rows(session: &Session, query: Query) -> Result<Vec<(Vec<u8>, Vec<u8>)>, ExportError> {
    Ok(session.read(query).await?.into_rows()?)
}

/// The removed files that a session keeps.
async fn orphans(session: &Session) -> Result<Vec<Ino>, ExportError> {
    let (info, mut all) = (session.info(), Vec::new());
    loop {
        let after = all.last().copied().unwrap_or(Ino(0));
        let query =
            Query::Pinned { volume: info.volume, session: info.session, after, max: UNPINNED_MAX as u32 };
        let page = session.read(query).await?.into_inodes()?;
        all.extend_from_slice(&page);
        if page.len() < UNPINNED_MAX {
            return Ok(all);
        }
    }
}

impl LockSession {
    async fn start(session: Arc<Session>, mount: Arc<SharedMount>) -> Result<Arc<LockSession>, ExportError> {
        let inherited = orphans(&session).await?.into_iter().collect();
        let locks = Arc::new(LockSession {
            session,
            mount,
            inherited,
            since: Instant::now(),
            is_lost: AtomicBool::new(false),
        });
        locks.ping().await?;
        tokio::spawn(keep_alive(Arc::downgrade(&locks)));
        Ok(locks)
    }

    pub(crate) fn session(&self) -> &Session {
        &self.session
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.is_lost.load(Ordering::Acquire)
    }

    /// Whether a removed file is kept for a client that may have had it open before the restart.
    pub(crate) fn has_inherited(&self, ino: Ino) -> bool {
        self.since.elapsed() < RECLAIM_TIME && self.inherited.contains(&ino)
    }

    /// Closes the session unless it has locks. Nothing fences a close, so the session first loses its kind by a command that a
    /// successor does fence. A successor that comes later does not adopt it.
    pub(crate) async fn close_if_unused(&self) -> Result<(), ExportError> {
        if rows(&self.session, namespace::locked_by(&self.session.info(), None)).await?.is_empty() {
            set_kind(&self.session, SessionKind::Replica).await?;
            self.session.close().await?;
        }
        Ok(())
    }

    /// The leader takes any lease request as a sign of life. This one neither needs nor recalls a lease.
    async fn ping(&self) -> Result<(), SessionError> {
        let SessionInfo { volume, session, .. } = self.session.info();
        let action = LeaseAction::Read { query: Query::GetAttr { volume, ino: Ino::ROOT }, is_leased: true };
        self.session.lease(LeaseRequest { volume, session, generation: 0, action }).await.map(drop)
    }

    async fn release_orphans(&self) -> Result<(), ExportError> {
        let mut unused = orphans(&self.session).await?;
        unused.retain(|ino| !self.mount.is_held(*ino) && !self.has_inherited(*ino));
        for inos in unused.chunks(UNPINNED_MAX) {
            self.session.call(Command::UnpinAll { inos: inos.to_vec() }).await?;
        }
        Ok(())
    }
}

async fn keep_alive(locks: Weak<LockSession>) {
    loop {
        tokio::time::sleep(BEAT).await;
        let Some(locks) = locks.upgrade() else { return };
        if locks.ping().await.is_err() {
            return locks.is_lost.store(true, Ordering::Release);
        }
        if let Err(error) = locks.release_orphans().await {
            tracing::debug!(%error, "cannot release removed files; retrying");
        }
    }
}
