//! Makes disk files return space when their filesystems run short.

use std::path::PathBuf;
use std::time::Duration;

use status::problem::Code;
use store::Store;
use types::ByteSize;

/// The share of its filesystem that the default disk file leaves free. Kubelet evicts pods below 15 %. It rounds the usage
/// up, and so removes unused images below 16 %. The store's margin ends between the two: a file that stopped earlier
/// could stay full for ever beside unused images. The caches leave 20 %, so they shrink first.
pub const DEFAULT_PERCENT: u8 = 15;

/// Short, because the pull of an image soon uses up the margin.
const INTERVAL: Duration = Duration::from_millis(500);

/// Never returns.
pub async fn run(disks: Vec<(PathBuf, Store)>, percent: u8) {
    loop {
        for (path, store) in disks.iter().filter(|(_, store)| !store.is_poisoned()) {
            let (path, mut returned) = (path.display(), 0);
            let failed = |error: &device::IoError| tracing::warn!(%path, %error, "cannot shrink a disk file");
            while let Ok(bytes @ 1..) = store.shrink().await.inspect_err(failed) {
                returned += bytes;
            }
            if returned > 0 {
                tracing::info!(%path, bytes = %ByteSize(returned), "returned free space to the filesystem");
            }
        }
        let cramped = disks.iter().filter(|(_, store)| store.is_cramped()).map(|(path, _)| {
            format!("{} cannot grow, because {percent}% of its filesystem must stay free", path.display())
        });
        daemon::filesystems::report(Code::DiskCannotGrow, cramped);
        tokio::time::sleep(INTERVAL).await;
    }
}
