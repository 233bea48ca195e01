//! Byte-range locks with the semantics of fcntl(2). They exclude every mount and gateway of the volume, and never wait.

use meta_client::{CallError, Session, SessionError};
use namespace::{Answer, Command, HeldLock, Lock, LockKind, LockOwner, LockRange, Query, Reply, SessionInfo};
use types::{Errno, Ino};

use crate::attrs::check_ino;
use crate::failover::{ExportError, rows};
use crate::volume::{Volume, unexpected};

/// How often a lock is asked for whose holder has gone by the time that it is looked up.
const TRIES: u32 = 3;

/// The owners whose ranges are read at once. Each may have 8,192, and the answer must fit one message.
const OWNERS_PER_QUERY: usize = 24;

/// Another owner's lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Conflict {
    /// Its range and mode.
    pub range: LockRange,
}

fn record(id: u64) -> LockOwner {
    LockOwner { kind: LockKind::Record, id }
}

impl Volume {
    /// Locks a range, or returns a conflicting lock. The lock stays until [`Volume::unlock`], or until the file is removed and closed.
    pub async fn lock(&self, ino: Ino, owner: u64, range: LockRange) -> Result<Option<Conflict>, Errno> {
        let lock = Lock { owner: record(owner), handle: 0, pid: 0, range };
        // Another request may have created the file a moment ago.
        self.make_durable().await?;
        for _ in 0..TRIES {
            if self.call_lock(Command::Lock { ino: check_ino(ino)?, lock, request: 0, waits: false }).await?
                == Reply::Done
            {
                return Ok(None);
            }
            if let Some(conflict) = self.test_lock(ino, owner, range).await? {
                return Ok(Some(conflict));
            }
        }
        Ok(Some(Conflict { range: LockRange { exclusive: true, ..range } }))
    }

    /// Returns the first lock that would keep `owner` from locking a range.
    pub async fn test_lock(&self, ino: Ino, owner: u64, range: LockRange) -> Result<Option<Conflict>, Errno> {
        let SessionInfo { volume, session, .. } = self.lock_session().info();
        match self
            .ask(Query::TestLock { volume, ino: check_ino(ino)?, session, owner: record(owner), range })
            .await?
        {
            Answer::Locks(found) => Ok(found.first().map(|lock| Conflict { range: lock.range })),
            _ => Err(unexpected()),
        }
    }

    /// Unlocks the bytes from `start` to `last`, inclusive.
    pub async fn unlock(&self, ino: Ino, owner: u64, start: u64, last: u64) -> Result<(), Errno> {
        self.call_lock(Command::Unlock { ino: check_ino(ino)?, owner: record(owner), start, last })
            .await
            .map(drop)
    }

    /// All locks of this gateway, including those that it has inherited.
    pub async fn held_locks(&self) -> Result<Vec<HeldLock>, Errno> {
        list(self.lock_session()).await.map_err(|error| {
            tracing::warn!(volume = self.name(), %error, "cannot list the locks");
            Errno::EIO
        })
    }

    fn lock_session(&self) -> &Session {
        self.0.locks.as_ref().map_or_else(|| self.session(), |locks| locks.session())
    }

    async fn call_lock(&self, command: Command) -> Result<Reply, Errno> {
        let called = async {
            match self.lock_session().call(command).await {
                Ok(Reply::Failed(errno)) => Err(errno),
                Ok(reply) => Ok(reply),
                Err(SessionError::Call(CallError::ReadOnly(_))) => Err(Errno::ENOLCK),
                Err(_) => Err(Errno::EAGAIN),
            }
        };
        self.guarded(called).await
    }
}

async fn list(session: &Session) -> Result<Vec<HeldLock>, ExportError> {
    let (info, mut last, mut locks) = (session.info(), None::<Vec<u8>>, Vec::new());
    loop {
        let mut page = rows(session, namespace::locked_by(&info, last.as_deref())).await?;
        for owners in namespace::locked_files(&page)?.chunks(OWNERS_PER_QUERY) {
            locks.extend(namespace::held_locks(
                &rows(session, namespace::rows_of_locks(&info, owners)).await?,
            )?);
        }
        let Some((key, _)) = page.pop() else { return Ok(locks) };
        last = Some(key);
    }
}
