//! The first part of a check that `fsck` asks for: the bucket sync looks for every blob.
//!
//! It notes those that are missing or damaged, so the rest of the check names the files that need them.

use status::admin::CheckPage;
use types::ObjectId;

use crate::driver::Driver;

/// Looks for the next blobs from `first` on. Returns where to continue, unless the search has ended.
pub(super) async fn search(driver: &Driver, first: u64, page: &mut CheckPage) -> Option<u64> {
    let search = driver.offload().blob_search.clone()?;
    let searched = search(ObjectId(first)).await;
    (page.blobs, page.damaged_blobs) = (searched.blobs, searched.damaged);
    page.is_bucket_checked = searched.next.is_none() && searched.gap.is_none();
    page.skipped.extend(searched.gap.map(|why| format!("all blobs in the bucket: {why}")));
    searched.next.map(|id| id.0)
}
