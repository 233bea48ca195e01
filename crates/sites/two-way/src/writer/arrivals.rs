//! Applies this site's policies to the peer's files.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use namespace::two_way::{Source, Step, TwoWayAnswer, TwoWayQuery};
use namespace::{Answer, ExtentRow, Fingerprint, SnapshotAnswer};
use one_way::Paths;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use types::{ExtentId, Ino, PathPolicy};

use super::Writer;
use crate::algorithm::Error;
use crate::error::unavailable;

/// What is known until the next [`Writer::settle`].
#[derive(Default)]
pub(super) struct Page {
    paths: OnceCell<Paths>,
    /// The extents of the data so far. They are not committed yet, so the index lacks them.
    stored: Mutex<BTreeMap<Fingerprint, Arc<OnceCell<Vec<ExtentRow>>>>>,
    /// The new extents among them.
    unindexed: Mutex<Vec<(Fingerprint, ExtentId)>>,
    /// A file has got a path that asks for another redundancy than its data has.
    needs_review: AtomicBool,
}

impl Writer {
    fn page(&self) -> Arc<Page> {
        Arc::clone(&self.page.lock())
    }

    async fn paths<'p>(&self, page: &'p Page) -> Result<&'p Paths, Error> {
        page.paths.get_or_try_init(|| Paths::read(&self.site, self.volume.id)).await.map_err(unavailable)
    }

    /// The policy of a present inode. From now on, the extents follow the volume's options of the same moment.
    pub(crate) async fn policy(&self, ino: Ino) -> Result<PathPolicy, Error> {
        let page = self.page();
        let paths = self.paths(&page).await?;
        self.intake().await?.extents.follow(&paths.options);
        paths.policy(ino).await.map_err(unavailable)
    }

    /// Stores data under the policy of `place`, unless the volume has the same data already.
    pub(crate) async fn store_arrival(&self, place: Ino, bytes: &[u8]) -> Result<Vec<ExtentRow>, Error> {
        let (policy, intake, page) = (self.policy(place).await?, self.intake().await?, self.page());
        let Some(fingerprint) = intake.fingerprint(policy, bytes) else {
            return self.seal(policy, bytes).await;
        };
        let rows = Arc::clone(page.stored.lock().entry(fingerprint).or_default());
        let find_or_seal = || async {
            if let Some(older) = intake.find(&[fingerprint]).await.map_err(unavailable)?.get(&fingerprint) {
                return Ok(vec![*older]);
            }
            let sealed = self.seal(policy, bytes).await?;
            if let [row] = sealed[..] {
                page.unindexed.lock().push((fingerprint, row.id));
            }
            Ok::<_, Error>(sealed)
        };
        rows.get_or_try_init(find_or_seal).await.cloned()
    }

    /// Notes whether steps that were applied have put data on a path with another redundancy. In doubt, they have.
    pub(super) async fn check_placed(&self, steps: &[Step]) {
        let page = self.page();
        for step in steps {
            if !page.needs_review.load(Relaxed) && self.misplaces(&page, step).await.unwrap_or(true) {
                page.needs_review.store(true, Relaxed);
            }
        }
    }

    async fn misplaces(&self, page: &Page, step: &Step) -> Result<bool, Error> {
        let paths = self.paths(page).await?;
        if !paths.has_labels() {
            return Ok(false);
        }
        let of = async |dir| paths.policy(dir).await.map(PathPolicy::labels).map_err(unavailable);
        match step {
            Step::Move(_, from, to) => Ok(of(from.parent).await? != of(to.parent).await?),
            // The data may have arrived before its directory, or come from another file.
            Step::Link(ino, name) => {
                let wanted = of(name.parent).await?;
                let query = TwoWayQuery::Pieces(None, *ino, 0, 1).about(self.volume.id);
                let answer = self.site.service.read(query).await.map_err(unavailable)?;
                let Answer::Snapshots(SnapshotAnswer::TwoWay(TwoWayAnswer::Pieces(pieces, _))) = answer
                else {
                    return Ok(false);
                };
                let is_wrong = |source: &Source| matches!(source, Source::Extent(row, _) if row.codec.labels() != wanted);
                Ok(pieces.iter().any(|piece| is_wrong(&piece.source)))
            }
            _ => Ok(false),
        }
    }

    /// Indexes the extents that were committed, and starts a new page.
    pub(super) async fn finish_page(&self) -> Result<(), Error> {
        let page = std::mem::take(&mut *self.page.lock());
        if page.needs_review.load(Relaxed) {
            self.intake().await?.request_review().await;
        }
        let unindexed = std::mem::take(&mut *page.unindexed.lock());
        if !unindexed.is_empty() {
            let intake = self.intake().await?;
            // Otherwise, an extent that is found in the index and then freed would be taken for a new one of this session.
            self.session.settle(intake.extents.settled()).await.map_err(unavailable)?;
            intake.index(&unindexed).await;
        }
        Ok(())
    }
}
