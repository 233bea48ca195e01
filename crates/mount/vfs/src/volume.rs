//! A mount's access to its volume: metadata through the session, extents on the disks, and the clock.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use clock::Clock;
use device::Bytes;
use extents::{Caching, Extents, ReadExtentError};
use meta_client::{SessionError, WriteBackClient};
use namespace::{Answer, Command, ExtentRow, Query, Reply};
use tokio::sync::Notify;
use types::{Errno, Ino, Nanos, VolumeId};

use crate::allowances::Allowances;
use crate::errno;
use crate::follow::read_extent;

/// Access to the metadata and the extents of one volume.
pub(crate) struct Volume {
    pub(crate) session: Arc<WriteBackClient>,
    pub(crate) extents: Arc<Extents>,
    pub(crate) clock: Arc<dyn Clock>,
    /// Whether this is a block volume, which is fixed at its creation.
    pub(crate) is_block: bool,
    pub(crate) duplicates: crate::dedupe::Duplicates,
    pub(crate) policies: crate::path_policy::PolicyCache,
    pub(crate) allowances: Allowances,
    /// Set when the session has ended, with the errno that all further changes get.
    broken: OnceLock<Errno>,
    /// Signals that `broken` has been set.
    pub(crate) ended: Notify,
    /// Wakes the flusher.
    pub(crate) work: Notify,
    /// Wakes requests that wait for the arena or are held back: space was freed, a flush has ended, the hold has changed, or the
    /// session has ended.
    pub(crate) freed: Arc<Notify>,
}

impl Volume {
    pub(crate) fn new(session: Arc<WriteBackClient>, extents: Arc<Extents>, clock: Arc<dyn Clock>) -> Volume {
        let (broken, work, freed) = (OnceLock::new(), Notify::new(), Arc::new(Notify::new()));
        Volume {
            allowances: Allowances::new(Arc::clone(&clock)),
            is_block: extents.is_block(),
            session,
            extents,
            clock,
            duplicates: Default::default(),
            policies: Default::default(),
            broken,
            ended: Notify::new(),
            work,
            freed,
        }
    }

    pub(crate) fn id(&self) -> VolumeId {
        self.session.info().volume
    }

    pub(crate) fn now(&self) -> Nanos {
        self.clock.now()
    }

    /// The errno for all further changes, if the session has ended.
    pub(crate) fn broken(&self) -> Option<Errno> {
        self.broken.get().copied()
    }

    /// Fails with `EIO` if the session has ended.
    pub(crate) fn check_not_broken(&self) -> Result<(), Errno> {
        self.broken().map_or(Ok(()), Err)
    }

    /// Runs a command that is not the evidence of any request, such as background work. `Reply::Failed` is
    /// returned as an error.
    pub(crate) async fn call(&self, command: Command) -> Result<Reply, Errno> {
        let reply = self.session.call(command).await.map_err(|error| self.session_failed(&error))?;
        succeeded(reply)
    }

    /// Runs a metadata query. `Answer::Failed` is returned as an error.
    pub(crate) async fn ask(&self, query: Query) -> Result<Answer, Errno> {
        self.answered(self.session.read(query).await)
    }

    /// A file's current attributes and inline bytes; see [`WriteBackClient::read_file_head`].
    pub(crate) async fn file_head(&self, ino: Ino) -> Result<Answer, Errno> {
        self.answered(self.session.read_file_head(ino).await)
    }

    fn answered(&self, answer: Result<Answer, SessionError>) -> Result<Answer, Errno> {
        match answer {
            Ok(Answer::Failed(errno)) => Err(errno),
            Ok(answer) => Ok(answer),
            Err(error) => Err(self.session_failed(&error)),
        }
    }

    /// Reads a range of an extent, bypassing the read cache.
    pub(crate) async fn read(&self, row: &ExtentRow, range: Range<u32>) -> Result<Bytes, ReadExtentError> {
        self.read_with(row, range, Caching::Bypass).await
    }

    /// Reads a range of an extent; see [`read_extent`].
    pub(crate) fn read_with(
        &self,
        row: &ExtentRow,
        range: Range<u32>,
        caching: Caching,
    ) -> impl Future<Output = Result<Bytes, ReadExtentError>> {
        read_extent(&self.extents, &self.session, row, range, caching)
    }

    /// Waits until a read-only service has accepted the journaled commands. Reads use this after `ENOSPC`:
    /// the service needs those commands before it can return a file's map, and readers do not expect that
    /// error.
    pub(crate) async fn until_takes_changes(&self) {
        self.session.passed(self.session.mark()).await;
    }

    /// The errno for a failed metadata call. If the error ends the session, records that and wakes all
    /// waiting tasks.
    pub(crate) fn session_failed(&self, error: &SessionError) -> Errno {
        let errno = errno::of_session(error);
        if !errno::session_goes_on(error) && self.broken.set(errno).is_ok() {
            match self.session.leases() {
                Some(_) => tracing::warn!(volume = %self.id(), %error, "a shared mount has lost its session"),
                None => {
                    tracing::error!(%error, "the mount has lost access to its volume; remount the volume")
                }
            }
            self.ended.notify_waiters();
            self.work.notify_one();
            self.freed.notify_waiters();
        }
        errno
    }
}

/// A reply, with `Reply::Failed` as an error.
pub(crate) fn succeeded(reply: Reply) -> Result<Reply, Errno> {
    match reply {
        Reply::Failed(errno) => Err(errno),
        reply => Ok(reply),
    }
}
