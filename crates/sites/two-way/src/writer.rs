//! The shared session in which a turn changes a volume, and the extents that it writes.

mod arrivals;

use std::collections::BTreeMap;
use std::sync::Arc;

use extents::Extents;
use meta_client::{Session, SharedSession};
use namespace::limits::UNPINNED_MAX;
use namespace::two_way::{Source, Step, TwoWayChange};
use namespace::{Answer, Command, ExtentRow, Query, Replay, Reply, SessionInfo, VolumeInfo};
use one_way::{ErrorKind, Intake, Site};
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use types::{ExtentId, Ino, PathPolicy};

use self::arrivals::Page;
use crate::algorithm::Error;
use crate::error::unavailable;

const FULL: &str = "the disks are too full for the peer's changes; add disks or free space";

pub(crate) struct Writer {
    pub(crate) session: Arc<Session>,
    site: Site,
    volume: VolumeInfo,
    intake: OnceCell<Intake>,
    page: Mutex<Arc<Page>>,
    /// Extents that certainly no row refers to.
    unused: Mutex<BTreeMap<ExtentId, ExtentRow>>,
}

impl Writer {
    pub(crate) async fn open(site: &Site, volume: &VolumeInfo) -> Result<Writer, Error> {
        let shared =
            SharedSession::open(Arc::clone(&site.service), volume.id, site.node, site.incarnation).await;
        let session = Arc::clone(shared.map_err(unavailable)?.session());
        let (intake, page, unused) = Default::default();
        Ok(Writer { session, site: site.clone(), volume: volume.clone(), intake, page, unused })
    }

    pub(crate) async fn change(&self, change: TwoWayChange) -> Result<Reply, Error> {
        // Without a reply they may be in use, and the sweep decides when the session has ended.
        let fresh: Vec<_> =
            extents_of(&change).filter_map(|id| self.unused.lock().remove_entry(&id)).collect();
        let is_placing = |step: &&Step| matches!(step, Step::Link(..) | Step::Move(..));
        let placed: Vec<Step> = steps_of(&change).iter().filter(is_placing).cloned().collect();
        let reply = self
            .session
            .call(Command::TwoWay(self.session.info().volume, change))
            .await
            .map_err(unavailable)?;
        match self.extents() {
            Some(extents) if reply == Reply::Done => fresh.iter().for_each(|(id, _)| extents.committed(*id)),
            _ => self.unused.lock().extend(fresh),
        }
        if reply == Reply::Done {
            self.check_placed(&placed).await;
        }
        Ok(reply)
    }

    /// Sends the replay of abandoned intents, which were stored in `extent`.
    pub(crate) async fn replay(&self, replay: Replay, extent: ExtentRow) -> Result<Reply, Error> {
        let reply = self.session.call(Command::Replay(replay)).await.map_err(unavailable)?;
        match self.extents() {
            Some(extents) if !matches!(reply, Reply::Failed(_)) => extents.committed(extent.id),
            _ => _ = self.unused.lock().insert(extent.id, extent),
        }
        Ok(reply)
    }

    pub(crate) async fn intake(&self) -> Result<&Intake, Error> {
        let open = || async {
            let extents = self.site.storage.extents(&self.volume, Some(self.session.info())).await;
            extents.map(|extents| Intake::new(&self.site, self.session.info(), extents))
        };
        self.intake.get_or_try_init(open).await.map_err(unavailable)
    }

    /// The extents, if any were written.
    fn extents(&self) -> Option<&Extents> {
        self.intake.get().map(|intake| &*intake.extents)
    }

    pub(crate) async fn seal(&self, policy: PathPolicy, bytes: &[u8]) -> Result<Vec<ExtentRow>, Error> {
        let rows =
            self.intake().await?.seal(policy, bytes, FULL).await.map_err(|error| match error.kind {
                ErrorKind::NoSpace => Error::NoSpace(error.message),
                _ => unavailable(error),
            })?;
        self.unused.lock().extend(rows.iter().map(|row| (row.id, *row)));
        Ok(rows)
    }

    /// Frees what the session would otherwise hold until a long turn ends.
    pub(crate) async fn settle(&self) -> Result<(), Error> {
        self.discard_unused().await?;
        self.finish_page().await?;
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
        let unused = std::mem::take(&mut *self.unused.lock());
        let Some(extents) = self.extents().filter(|_| !unused.is_empty()) else { return Ok(()) };
        for row in unused.values() {
            extents.discard(row).await;
        }
        let settled = extents.settled();
        self.session.settle(settled).await.map_err(unavailable)?;
        extents.report_discarded(settled);
        Ok(())
    }

    pub(crate) async fn close(&self) {
        let discarded = self.discard_unused().await.and(self.finish_page().await);
        if let Err(error) = self.session.close().await.map_err(unavailable).and(discarded) {
            tracing::debug!(%error, "the session of a turn did not end cleanly");
        }
    }
}

fn steps_of(change: &TwoWayChange) -> &[Step] {
    if let TwoWayChange::Transaction(steps) = change { steps } else { &[] }
}

fn extents_of(change: &TwoWayChange) -> impl Iterator<Item = ExtentId> {
    let pieces = steps_of(change)
        .iter()
        .flat_map(|step| if let Step::Fill(_, pieces) = step { pieces.as_slice() } else { &[] });
    pieces.filter_map(|piece| if let Source::Extent(row, _) = &piece.source { Some(row.id) } else { None })
}
