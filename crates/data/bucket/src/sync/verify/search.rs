//! The search for all blobs that `fsck` asks for, page by page.

use std::sync::Arc;
use std::time::Duration;

use placement::{BlobsSearched, Ownership};
use types::ObjectId;

use crate::sync::report::REMEMBERED_MAX;
use crate::sync::{IDLE, Shared, Trouble};

/// The blobs of a page, and the GETs that are sent at a time.
const PAGE: usize = 512;
const AT_ONCE: usize = 64;

/// A page ends after this time. It fails if a single step takes as long.
const PATIENCE: Duration = Duration::from_secs(10);

/// Lets placement search the blobs for as long as the bucket sync exists.
pub(in crate::sync) fn offer_search(shared: &Arc<Shared>) {
    let sync = Arc::downgrade(shared);
    shared.parts.driver.offload().blob_search = Some(Arc::new(move |first| {
        let sync = sync.upgrade();
        Box::pin(async move {
            let mut page = BlobsSearched::default();
            let Some(sync) = sync else {
                return BlobsSearched { gap: Some("the leader is changing; try again".into()), ..page };
            };
            let gap = tokio::select! {
                biased;
                // Cancel safe: the page contains only finished results.
                searched = sync.search(first, &mut page) => searched.err().map(|trouble| trouble.to_string()),
                () = sync.sleep(2 * PATIENCE) => Some("it does not answer".to_owned()),
            };
            BlobsSearched { gap: gap.or(page.gap), ..page }
        })
    }));
}

impl Shared {
    async fn search(&self, first: ObjectId, page: &mut BlobsSearched) -> Result<(), Trouble> {
        let ends = self.elapsed() + PATIENCE;
        let (blobs, next) = self.next_blobs(first, PAGE).await?;
        if !blobs.is_empty() {
            self.await_ownership(ends).await?;
        }
        for blobs in blobs.chunks(AT_ONCE) {
            if page.blobs > 0 && self.elapsed() >= ends {
                page.next = Some(blobs[0].0);
                return Ok(());
            }
            let before = page.blobs;
            for (id, found) in self.find_blobs(blobs).await {
                match found {
                    Ok(found) => {
                        page.damaged += u64::from(self.note_blob(id, found).await?);
                        page.blobs += 1;
                    }
                    Err(error) => page.gap = Some(error.to_string()),
                }
            }
            if page.blobs == before {
                return Ok(());
            }
        }
        if self.parts.driver.offload().damaged.len() >= REMEMBERED_MAX {
            page.gap = Some(format!("more than {REMEMBERED_MAX} blobs are missing or damaged"));
        }
        page.next = next;
        Ok(())
    }

    /// A blob that the wrong prefix lacks is not lost.
    async fn await_ownership(&self, until: Duration) -> Result<(), Trouble> {
        loop {
            let ownership = self.parts.driver.offload().ownership;
            match ownership {
                Ownership::Owned | Ownership::ReadOnly => return Ok(()),
                Ownership::Unknown if self.elapsed() < until => self.sleep(IDLE).await,
                Ownership::Unknown | Ownership::Refused => {
                    return Err(Trouble::Passing("it is not in use; `holdfast status` says why".into()));
                }
            }
        }
    }
}
