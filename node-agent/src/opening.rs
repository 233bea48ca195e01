//! Opens disks concurrently, each on its own thread, so that one that hangs or is slow to open holds up no other.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{io, thread};

use device::FileDisk;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::OpenError;

/// An agent starts without the remaining disks once none has opened for this long.
pub(crate) const LATE_AFTER: Duration = Duration::from_secs(10);

/// The watchdog's limit, for the calls that precede the watchdog.
const HUNG_AFTER: Duration = Duration::from_secs(30);

/// What the opening of a disk does if the disk hangs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OnHang {
    /// It fails with [`OpenError::Hung`].
    Fail,
    /// It continues when the disk answers, for a process that can add disks while it serves.
    Wait,
}

/// The disks that are being opened. Dropping this stops that, as a crash would.
pub(crate) struct Opening<T> {
    tell: mpsc::UnboundedSender<(usize, T)>,
    /// Holds at most one result for each disk.
    done: mpsc::UnboundedReceiver<(usize, T)>,
    pending: BTreeMap<usize, PathBuf>,
    started: usize,
}

impl<T: Send + 'static> Opening<T> {
    pub(crate) fn new() -> Opening<T> {
        let (tell, done) = mpsc::unbounded_channel();
        Opening { tell, done, pending: BTreeMap::new(), started: 0 }
    }

    /// Runs `open`, which may block, for the disk at `path`.
    pub(crate) fn start(
        &mut self,
        path: PathBuf,
        open: impl Future<Output = T> + Send + 'static,
    ) -> io::Result<()> {
        let (runtime, tell, number) = (Handle::current(), self.tell.clone(), self.started);
        let work = async move {
            tokio::select! {
                biased;
                () = tell.closed() => {}
                // The receiver may have been dropped.
                opened = open => drop(tell.send((number, opened))),
            }
        };
        thread::Builder::new().name("disk-open".into()).spawn(move || runtime.block_on(work))?;
        self.pending.insert(number, path);
        self.started += 1;
        Ok(())
    }

    /// The disks that have no result yet.
    pub(crate) fn pending(&self) -> Vec<PathBuf> {
        self.pending.values().cloned().collect()
    }

    /// The next result, with the position of its disk, or `None` if none is pending. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<(usize, T)> {
        if self.pending.is_empty() {
            return None;
        }
        let (number, opened) = self.done.recv().await?;
        self.pending.remove(&number);
        Some((number, opened))
    }

    /// The results in the order of the disks. It stops waiting once one of them `suffices` and no other has followed within
    /// `patience`.
    pub(crate) async fn gather(&mut self, patience: Duration, suffices: impl Fn(&T) -> bool) -> Vec<T> {
        let (mut results, mut has_warned) = (BTreeMap::new(), false);
        loop {
            match timeout(patience, self.next()).await {
                Ok(Some((number, opened))) => results.extend([(number, opened)]),
                Ok(None) => break,
                Err(_) => {
                    for path in self.pending.values().filter(|_| !has_warned) {
                        tracing::warn!(path = %path.display(), "a disk is slow to open, or hangs");
                    }
                    has_warned = true;
                    if results.values().any(&suffices) {
                        break;
                    }
                }
            }
        }
        results.into_values().collect()
    }
}

/// Opens and locks a file or block device, which includes a first read.
pub(crate) async fn open_device(
    path: &Path,
    options: device::OpenOptions,
    on_hang: OnHang,
) -> Result<FileDisk, OpenError> {
    let ((tell, opened), own) = (oneshot::channel(), path.to_owned());
    // A runtime that shuts down would wait for a blocking task. The receiver may have been dropped.
    let open = move || drop(tell.send(device::open_disk(&own, options)));
    let started = thread::Builder::new().name("disk-open".into()).spawn(open);
    started.map_err(|source| OpenError::Thread { path: path.to_owned(), source })?;
    let opened = match on_hang {
        OnHang::Fail => timeout(HUNG_AFTER, opened).await.map_err(|_| OpenError::Hung(path.to_owned()))?,
        OnHang::Wait => opened.await,
    };
    Ok(opened.expect("the thread sends its result")?)
}

/// The cluster to which a disk belongs. Changes nothing, and gives a hung disk up.
pub async fn cluster_of(path: &Path, options: device::OpenOptions) -> Result<store::ClusterId, OpenError> {
    let disk = open_device(path, options, OnHang::Fail).await?;
    let read = timeout(HUNG_AFTER, store::describe::superblocks(&disk)).await;
    let (_, superblock) = read.map_err(|_| OpenError::Hung(path.to_owned()))?;
    Ok(superblock.map_err(|source| OpenError::Store { path: path.to_owned(), source })?.cluster)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::time::Duration;

    use super::Opening;

    #[tokio::test]
    async fn a_disk_that_blocks_its_thread_holds_up_no_other_and_follows_later() {
        let (mut opening, (resume, hang)) = (Opening::new(), std::sync::mpsc::channel());
        opening.start("hung".into(), async move { hang.recv().expect("resumed") }).expect("a thread");
        opening.start("good".into(), async { 2 }).expect("a thread");
        assert_eq!(opening.gather(Duration::from_millis(1), |_| true).await, [2]);
        assert_eq!(opening.pending(), [PathBuf::from("hung")]);
        resume.send(1).expect("sent");
        assert_eq!((opening.next().await, opening.next().await), (Some((0, 1)), None));
    }
}
