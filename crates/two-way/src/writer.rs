//! The shared session in which a turn changes a volume, and the extents that it writes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use extents::{Extents, SealError, margin_of};
use meta_client::{Session, SharedSession};
use namespace::limits::UNPINNED_MAX;
use namespace::two_way::{Source, Step, TwoWayChange};
use namespace::{Answer, Command, ExtentRow, Query, Replay, Reply, SessionInfo, VolumeInfo};
use replication::Site;
use tokio::sync::OnceCell;
use two_way_merge::Error;
use types::{BLOCK, EXTENT_MAX, ExtentId, Ino, PathPolicy, VolumeId};

use crate::error::unavailable;

/// Free space for the extents that a turn writes at once.
const IN_FLIGHT: u64 = 8 * EXTENT_MAX;

pub(crate) struct Writer {
    pub(crate) session: Arc<Session>,
    extents: OnceCell<Arc<Extents>>,
    /// Extents that certainly no row refers to.
    unused: Mutex<BTreeMap<ExtentId, ExtentRow>>,
}

impl Writer {
    pub(crate) async fn open(site: &Site, volume: VolumeId) -> Result<Writer, Error> {
        let shared =
            SharedSession::open(Arc::clone(&site.service), volume, site.node, site.incarnation).await;
        let session = Arc::clone(shared.map_err(unavailable)?.session());
        Ok(Writer { session, extents: OnceCell::new(), unused: Mutex::default() })
    }

    fn unused(&self) -> MutexGuard<'_, BTreeMap<ExtentId, ExtentRow>> {
        self.unused.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) async fn change(&self, change: TwoWayChange) -> Result<Reply, Error> {
        // Without a reply they may be in use, and the sweep decides when the session has ended.
        let fresh: Vec<_> = extents_of(&change).filter_map(|id| self.unused().remove_entry(&id)).collect();
        let reply = self
            .session
            .call(Command::TwoWay(self.session.info().volume, change))
            .await
            .map_err(unavailable)?;
        match self.extents.get() {
            Some(extents) if reply == Reply::Done => fresh.iter().for_each(|(id, _)| extents.committed(*id)),
            _ => self.unused().extend(fresh),
        }
        Ok(reply)
    }

    /// Sends the replay of abandoned intents, which were stored in `extent`.
    pub(crate) async fn replay(&self, replay: Replay, extent: ExtentRow) -> Result<Reply, Error> {
        let reply = self.session.call(Command::Replay(replay)).await.map_err(unavailable)?;
        match self.extents.get() {
            Some(extents) if !matches!(reply, Reply::Failed(_)) => extents.committed(extent.id),
            _ => _ = self.unused().insert(extent.id, extent),
        }
        Ok(reply)
    }

    pub(crate) async fn extents(&self, site: &Site, volume: &VolumeInfo) -> Result<&Arc<Extents>, Error> {
        let open = || site.storage.extents(volume, Some(self.session.info()));
        self.extents.get_or_try_init(open).await.map_err(unavailable)
    }

    pub(crate) async fn seal(
        &self,
        site: &Site,
        volume: &VolumeInfo,
        bytes: &[u8],
    ) -> Result<Vec<ExtentRow>, Error> {
        let extents = self.extents(site, volume).await?;
        let full = || {
            Error::NoSpace("the disks are too full for the peer's changes; add disks or free space".into())
        };
        // The margin stays free for the writes that this site's mounts have accepted.
        if !extents.make_free(margin_of(extents.space().total) + IN_FLIGHT).await {
            return Err(full());
        }
        let rows = match extents.seal_in_pieces(PathPolicy::INHERIT, bytes, BLOCK as usize).await {
            Err(SealError::NoSpace(_)) => return Err(full()),
            sealed => sealed.map_err(unavailable)?,
        };
        self.unused().extend(rows.iter().map(|row| (row.id, *row)));
        Ok(rows)
    }

    /// Frees what the session would otherwise hold until a long turn ends.
    pub(crate) async fn settle(&self) -> Result<(), Error> {
        self.discard_unused().await?;
        // A deleted file is kept for every shared session, until that says that it does not have it open.
        let SessionInfo { volume, session, .. } = self.session.info();
        loop {
            let pinned = Query::Pinned { volume, session, after: Ino(0), max: UNPINNED_MAX as u32 };
            let Answer::Inodes(inos) = self.session.read(pinned).await.map_err(unavailable)? else {
                return Ok(());
            };
            let count = inos.len();
            if count > 0 {
                self.session.call(Command::UnpinAll { inos }).await.map_err(unavailable)?;
            }
            if count < UNPINNED_MAX {
                return Ok(());
            }
        }
    }

    async fn discard_unused(&self) -> Result<(), Error> {
        let unused = std::mem::take(&mut *self.unused());
        let Some(extents) = self.extents.get().filter(|_| !unused.is_empty()) else { return Ok(()) };
        for row in unused.values() {
            extents.discard(row).await;
        }
        let settled = extents.settled();
        self.session.settle(settled).await.map_err(unavailable)?;
        extents.report_discarded(settled);
        Ok(())
    }

    pub(crate) async fn close(&self) {
        let discarded = self.discard_unused().await;
        if let Err(error) = self.session.close().await.map_err(unavailable).and(discarded) {
            tracing::debug!(%error, "the session of a turn did not end cleanly");
        }
    }
}

fn extents_of(change: &TwoWayChange) -> impl Iterator<Item = ExtentId> {
    let steps = if let TwoWayChange::Transaction(steps) = change { steps.as_slice() } else { &[] };
    let pieces =
        steps.iter().flat_map(|step| if let Step::Fill(_, pieces) = step { pieces.as_slice() } else { &[] });
    pieces.filter_map(|piece| if let Source::Extent(row, _) = &piece.source { Some(row.id) } else { None })
}
