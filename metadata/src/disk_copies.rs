//! Copies of the metadata on the data disks, so that a single replica survives as many lost disks as the data.
//!
//! A copy is a *series* of fragments on one disk: a backup, called the base, and the rows that have changed since. The changes are
//! appended every few seconds. Once they outweigh the base, a new series replaces the old one, so the cost follows the changes.
//!
//! A copy holds no dead data. Instead, reclaim has the changes appended before it frees an extent, so no up-to-date copy names data
//! that is gone. Data that has only moved is found by the search that follows every restore.
//!
//! `feed.rs` collects the changes, `writer.rs` decides what to write, `holder.rs` writes to one disk, and `read.rs` reads a copy
//! back. docs/FORMATS/metadata-copy.md has the format.

mod feed;
mod format;
mod holder;
mod read;
#[cfg(test)]
mod tests;
mod writer;

use std::sync::Arc;
use std::time::Duration;

use clock::Clock;
use meta_client::CallError;
use placement::Driver;
use store::{DeleteError, DiskId, ListError, PutError, ReadError, StoreFuture};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;

pub(crate) use self::feed::Tap;
pub use self::read::{CopyReadError, FoundCopies, StoredCopy};
use self::writer::Writer;
use crate::{BackupError, Service};

/// How long a stop waits for the last changes, and for a base that is being written.
const LAST_WRITES: Duration = Duration::from_secs(15);

/// Why a copy is not up to date.
#[derive(Debug, thiserror::Error)]
enum CopyError {
    #[error("disk {0}: {1}")]
    Put(DiskId, PutError),
    #[error("disk {0}: {1}")]
    Read(DiskId, ReadError),
    #[error("disk {0}: {1}")]
    List(DiskId, ListError),
    #[error("disk {0}: {1}")]
    Delete(DiskId, DeleteError),
    #[error("disk {0} does not answer")]
    Silent(DiskId),
    #[error("the metadata changes faster than the disks take the changes")]
    Overflow,
    #[error("metadata partition {0} is not on this server")]
    Partition(u8),
    #[error("cannot read the metadata: {0}")]
    Freeze(#[from] CallError),
    #[error("cannot read the metadata: {0}")]
    Base(#[from] BackupError),
}

/// What the copies are made of, and where they go.
pub(crate) struct Setup {
    pub(crate) service: Arc<Service>,
    pub(crate) driver: Arc<Driver>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) cluster: [u8; 16],
    /// The default number of copies of file data on one machine; `None` in a cluster.
    pub(crate) machine_copies: Option<u8>,
    /// Whether the disks may have the metadata. If not, existing copies are deleted.
    pub(crate) is_allowed: bool,
}

/// What another task asks the writer.
enum Question {
    /// See [`placement::CopyBarrier`].
    MayReclaim(oneshot::Sender<bool>),
    /// See [`placement::CopyScrub`].
    Scrub(oneshot::Sender<u64>),
}

/// A function that asks a question. It resolves to the default once the writer has stopped.
fn asker<T: Default + Send + 'static>(
    asking: mpsc::Sender<Question>,
    question: fn(oneshot::Sender<T>) -> Question,
) -> Arc<dyn Fn() -> StoreFuture<T> + Send + Sync> {
    Arc::new(move || {
        let (asking, (answer, answered)) = (asking.clone(), oneshot::channel());
        Box::pin(async move {
            // A failure drops `answer`.
            let _ = asking.send(question(answer)).await;
            answered.await.unwrap_or_default()
        })
    })
}

/// The task that keeps the copies up to date. Dropping it stops it, as a crash would.
pub(crate) struct DiskCopies {
    report: watch::Receiver<Option<status::disk_copies::DiskCopies>>,
    stop: Option<oneshot::Sender<()>>,
    task: JoinHandle<()>,
}

impl DiskCopies {
    /// Call it before reclaim and the scrub start.
    pub(crate) fn start(setup: Setup) -> DiskCopies {
        let (asking, asked) = mpsc::channel(1);
        setup.driver.offload().copy_barrier = Some(asker(asking.clone(), Question::MayReclaim));
        setup.driver.offload().copy_scrub = Some(asker(asking, Question::Scrub));
        let ((reporting, report), (stop, stopped)) = (watch::channel(None), oneshot::channel());
        let task = tokio::spawn(Writer::new(setup, reporting).run(asked, stopped));
        DiskCopies { report, stop: Some(stop), task }
    }

    /// Their state; `None` if the metadata needs none.
    pub(crate) fn report(&self) -> Option<status::disk_copies::DiskCopies> {
        self.report.borrow().clone()
    }

    /// Writes the last changes, unless that takes long. No disk is in use on return.
    pub(crate) async fn stop(mut self) {
        drop(self.stop.take());
        if self.report().is_some() {
            if tokio::time::timeout(LAST_WRITES, &mut self.task).await.is_ok() {
                return;
            }
            tracing::warn!(
                "the copies of the metadata on the disks lack the latest changes until the next start"
            );
        }
        self.task.abort();
        // It has ended, or was cancelled.
        let _ = (&mut self.task).await;
    }
}

impl Drop for DiskCopies {
    fn drop(&mut self) {
        self.task.abort();
    }
}
