//! Makes disk files return space when their filesystems run short.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{XattrFlags, getxattr, setxattr};
use status::problem::Code;
use store::Store;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, spawn_blocking};
use types::ByteSize;

/// The share of its filesystem that the default disk file leaves free. Kubelet evicts pods below 15 %. It rounds the usage
/// up, and so removes unused images below 16 %. The store's margin ends between the two: a file that stopped earlier
/// could stay full for ever beside unused images. The caches leave 20 %, so they shrink first.
pub const DEFAULT_PERCENT: u8 = 15;

/// Short, because the pull of an image soon uses up the margin.
const INTERVAL: Duration = Duration::from_millis(500);

/// The extended attribute of a disk file that keeps [`Store::owed`] through a restart, which clients' accepted writes outlast.
const OWED: &str = "user.holdfast.owed";

/// The task that shrinks disk files. It never ends.
pub struct Shrinker {
    /// Each disk comes once, with the value of its attribute [`OWED`].
    added: mpsc::UnboundedSender<(PathBuf, Store, u64)>,
    pub task: JoinHandle<()>,
}

impl Shrinker {
    pub fn start(percent: u8) -> Shrinker {
        let (added, disks) = mpsc::unbounded_channel();
        Shrinker { added, task: tokio::spawn(run(disks, percent)) }
    }

    /// Call it before the disk is served.
    pub fn add(&self, path: &Path, store: &Store) {
        let mut bytes = [0; 8];
        if getxattr(path, OWED, &mut bytes) == Ok(8) {
            store.owe(u64::from_le_bytes(bytes));
        }
        // The task may have been aborted.
        let _ = self.added.send((path.to_owned(), store.clone(), store.owed()));
    }
}

/// Returns all that the filesystem needs and the file can spare. `recorded` is the value of its attribute [`OWED`].
async fn shrink(path: &Path, store: &Store, recorded: &mut u64) {
    let (shown, mut returned) = (path.display(), 0);
    let failed = |error: &device::IoError| tracing::warn!(path = %shown, %error, "cannot shrink a disk file");
    loop {
        let bytes = store.shrink().await.inspect_err(failed).unwrap_or(0);
        let owed = store.owed();
        if std::mem::replace(recorded, owed) != owed {
            let file = path.to_owned();
            let record = move || setxattr(&file, OWED, &owed.to_le_bytes(), XattrFlags::empty());
            if let Ok(Err(error)) = spawn_blocking(record).await {
                tracing::warn!(path = %shown, %error, "cannot record the space that a disk file has returned");
            }
        }
        if bytes == 0 {
            break;
        }
        returned += bytes;
    }
    if returned > 0 {
        tracing::info!(path = %shown, bytes = %ByteSize(returned), "returned free space to the filesystem");
    }
}

async fn run(mut added: mpsc::UnboundedReceiver<(PathBuf, Store, u64)>, percent: u8) {
    let mut disks = Vec::new();
    loop {
        disks.extend(std::iter::from_fn(|| added.try_recv().ok()));
        for (path, store, recorded) in &mut disks {
            if !store.is_poisoned() {
                shrink(path, store, recorded).await;
            }
        }
        let cramped = disks.iter().filter(|(_, store, _)| store.is_cramped()).map(|(path, ..)| {
            format!("{} cannot grow, because {percent}% of its filesystem must stay free", path.display())
        });
        daemon::filesystems::report(Code::DiskCannotGrow, cramped);
        clock::sleep_aligned(INTERVAL).await;
    }
}
