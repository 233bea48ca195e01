//! What the engine needs from its own cluster, and from the network.

use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use clock::Clock;
use extents::{CurrentRow, Extents};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use meta_client::MetaService;
use namespace::replication::{Record, Source};
use namespace::{ExtentRow, Flushed, LeaseAction, LeaseRequest, LeaseResponse, SessionInfo, VolumeInfo};
use types::{ExtentId, SessionId, VolumeId};

use crate::{BoxFuture, Error, ErrorKind, gaps};

/// How many extents of one page are read or written at once.
pub(crate) const EXTENTS_AT_ONCE: usize = 8;

/// How many ranges of one repacked extent are read at once.
const RANGES_AT_ONCE: usize = 16;

/// An authenticated connection to the peer's replicator of the same replication.
pub trait Link: Send + Sync + 'static {
    /// Delivers a request to [`Replicator::answer`](crate::Replicator::answer). Calls must be answered concurrently.
    fn call(&self, request: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>, String>>;
}

/// The disks of the cluster.
pub trait Storage: Send + Sync + 'static {
    /// Access to a volume's extents, with its options and its key. Without a session, they are only read.
    fn extents<'a>(
        &'a self,
        volume: &'a VolumeInfo,
        session: Option<SessionInfo>,
    ) -> BoxFuture<'a, Result<Arc<Extents>, String>>;
}

/// The local cluster.
#[derive(Clone)]
pub struct Site {
    /// Its metadata service.
    pub service: Arc<dyn MetaService>,
    /// Its disks.
    pub storage: Arc<dyn Storage>,
    /// The clock of this process.
    pub clock: Arc<dyn Clock>,
    /// The node of this process.
    pub node: u64,
    /// The incarnation that it has registered.
    pub incarnation: u64,
}

impl Site {
    /// Reads a verified range of an extent, wherever it is stored by now.
    ///
    /// # Errors
    /// [`ErrorKind::Malformed`](crate::ErrorKind::Malformed) if all copies are corrupt or lost.
    pub async fn read(
        &self,
        extents: &Extents,
        row: &ExtentRow,
        range: Range<u32>,
    ) -> Result<Vec<u8>, Error> {
        // With a row that could not be confirmed, a missing copy may only have moved.
        let is_unconfirmed = AtomicBool::new(false);
        let current_row = || async {
            let current = self.current_row(row.id).await;
            is_unconfirmed.store(current == CurrentRow::Unknown, Relaxed);
            current
        };
        let read = extents.read_following(row, range, current_row).await;
        read.map(Vec::from).map_err(|error| match error.is_permanent() && !is_unconfirmed.load(Relaxed) {
            true => Error::malformed(format!(
                "{error}; find its file with a scrub and then `holdfast fsck`, and restore or delete it"
            )),
            false => Error::unavailable(error),
        })
    }

    pub(crate) async fn current_row(&self, id: ExtentId) -> CurrentRow {
        CurrentRow::ask(id, |query| async { self.service.read(query).await.ok() }).await
    }

    /// Access to a volume's extents; see [`Storage::extents`].
    ///
    /// # Errors
    /// The disks or the volume's key are unavailable.
    pub async fn extents(
        &self,
        volume: &VolumeInfo,
        session: Option<SessionInfo>,
    ) -> Result<Arc<Extents>, Error> {
        self.storage.extents(volume, session).await.map_err(Error::unavailable)
    }

    /// Has the mounts of these volumes flush before a snapshot, and returns whether all did. A mount that does not flush in
    /// time delays nothing further: the snapshot has all that it has synced.
    ///
    /// # Errors
    /// The metadata service does not answer.
    pub async fn flush_mounts(&self, volumes: &[VolumeId]) -> Result<bool, Error> {
        let flush = |volume| {
            let action = LeaseAction::FlushMounts;
            self.service.lease(LeaseRequest { volume, session: SessionId(0), generation: 0, action })
        };
        let responses = try_join_all(volumes.iter().copied().map(flush)).await?;
        Ok(responses.iter().all(|response| *response == LeaseResponse::Flushed(Flushed::All)))
    }

    /// Reads the payload of a page, in one part for each extent. The `Data` records of damaged ranges become `Unreadable`, and
    /// the payload omits these ranges.
    ///
    /// # Errors
    /// A disk or the metadata service is unavailable.
    #[border::boxed]
    pub async fn read_payload(
        &self,
        extents: &Extents,
        sources: Vec<Source>,
        records: &mut [Record],
    ) -> Result<Vec<Vec<u8>>, Error> {
        match self.read_parts(extents, sources.clone()).await {
            Err(Error { kind: ErrorKind::Malformed, .. }) => {
                gaps::read_around(self, extents, sources, records).await
            }
            parts => parts,
        }
    }

    /// The parts of a page's payload.
    pub(crate) async fn read_parts(
        &self,
        extents: &Extents,
        sources: Vec<Source>,
    ) -> Result<Vec<Vec<u8>>, Error> {
        stream::iter(sources)
            .map(|source| self.read_part(extents, source))
            .buffered(EXTENTS_AT_ONCE)
            .try_collect()
            .await
    }

    async fn read_part(
        &self,
        extents: &Extents,
        Source { extent, ranges }: Source,
    ) -> Result<Vec<u8>, Error> {
        let start = ranges.iter().map(|(at, _)| *at).min().unwrap_or(0);
        let end = ranges.iter().map(|(at, len)| at + len).max().unwrap_or(0);
        if !extent.has(&(start..end)) {
            return self.read_each(extents, extent, ranges).await;
        }
        let span = match self.read(extents, &extent, start..end).await {
            // Repacking may have dropped pages between the ranges.
            Err(error) if ranges.len() > 1 => match self.current_row(extent.id).await {
                CurrentRow::Live(now) if !now.has(&(start..end)) => {
                    return self.read_each(extents, now, ranges).await;
                }
                _ => return Err(error),
            },
            span => span?,
        };
        if ranges.len() == 1 {
            return Ok(span);
        }
        let slice = |&(at, len): &(u32, u32)| &span[(at - start) as usize..][..len as usize];
        Ok(ranges.iter().map(slice).collect::<Vec<_>>().concat())
    }

    async fn read_each(
        &self,
        extents: &Extents,
        row: ExtentRow,
        ranges: Vec<(u32, u32)>,
    ) -> Result<Vec<u8>, Error> {
        let reads = stream::iter(ranges).map(|(at, len)| self.read(extents, &row, at..at + len));
        reads.buffered(RANGES_AT_ONCE).try_concat().await
    }
}

/// A number that no other process draws, and that users cannot predict.
pub fn draw() -> u64 {
    RandomState::new().hash_one(0)
}
