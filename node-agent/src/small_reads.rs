//! Completes a disk's small reads on the runtime, where their callers wait.

use std::io;

use device::{FileDisk, ReadRing};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Starts a task that does so until the disk is closed. If that fails, the disk's own thread completes them.
pub(crate) fn reap_on_runtime(disk: &FileDisk) {
    let Some(ring) = disk.read_ring().transpose() else { return };
    tokio::spawn(async move {
        if let Err(error) = reap(ring).await {
            tracing::warn!(%error, "cannot use a separate io_uring for small reads");
        }
    });
}

async fn reap(ring: io::Result<ReadRing>) -> io::Result<()> {
    // SAFETY: a ring has the same open descriptor until it is dropped.
    #[allow(unsafe_code)]
    let mut ring = unsafe { AsyncFd::register_with_interest(ring?, Interest::READABLE) }?;
    // It fails only when the runtime shuts down.
    while let Ok(mut ready) = ring.readable_mut().await {
        ready.clear_ready();
        if !ready.get_inner_mut().reap() {
            break;
        }
    }
    Ok(())
}
