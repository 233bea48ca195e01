//! Tracks row fetches that are in flight while the mount continues to run commands.
//!
//! A fetched row can be older than a local change made during the fetch, and the cache may have evicted that
//! change by the time the row arrives. So each fetch registers its inodes first, and any change to one of
//! them marks the fetch as stale (*overtaken*). The caller then discards the result.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;
use types::Ino;

/// All fetches in flight.
#[derive(Debug, Default)]
pub(super) struct InFlightReads(Vec<Entry>);

#[derive(Debug)]
struct Entry {
    /// The inodes whose rows are fetched, sorted.
    inodes: Vec<Ino>,
    /// The first key that was asked for.
    from: Vec<u8>,
    is_overtaken: Arc<AtomicBool>,
    /// Closed when the fetch ends.
    end: watch::Receiver<()>,
}

/// The registration of one fetch. Dropping it ends the fetch.
pub(super) struct InFlightRead {
    is_overtaken: Arc<AtomicBool>,
    _end: watch::Sender<()>,
}

/// Waits for an identical fetch that is already in flight.
pub(super) struct DuplicateRead(watch::Receiver<()>);

impl InFlightReads {
    /// Registers a fetch of rows of `inodes`, which must be sorted, starting at the key `from`. If an
    /// identical fetch is in flight and not stale, returns a handle to wait for that fetch instead.
    pub(super) fn begin(&mut self, inodes: Vec<Ino>, from: &[u8]) -> Result<InFlightRead, DuplicateRead> {
        debug_assert!(inodes.is_sorted(), "the inodes of a fetch are searched by bisection");
        self.0.retain(|entry| entry.end.has_changed().is_ok());
        let is_same = |entry: &&Entry| {
            entry.from == from && entry.inodes == inodes && !entry.is_overtaken.load(Ordering::Relaxed)
        };
        if let Some(same) = self.0.iter().find(is_same) {
            return Err(DuplicateRead(same.end.clone()));
        }
        let (sender, end) = watch::channel(());
        let is_overtaken = Arc::new(AtomicBool::new(false));
        self.0.push(Entry { inodes, from: from.to_vec(), is_overtaken: Arc::clone(&is_overtaken), end });
        Ok(InFlightRead { is_overtaken, _end: sender })
    }

    /// Marks the fetches of an inode as stale, because the inode or its cached state has changed.
    pub(super) fn overtake(&mut self, ino: Ino) {
        for entry in &self.0 {
            if entry.inodes.binary_search(&ino).is_ok() {
                entry.is_overtaken.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Marks all fetches as stale.
    pub(super) fn overtake_all(&mut self) {
        self.0.iter().for_each(|entry| entry.is_overtaken.store(true, Ordering::Relaxed));
    }
}

impl InFlightRead {
    /// Whether the fetched rows may be older than the mount's own changes.
    pub(super) fn is_overtaken(&self) -> bool {
        self.is_overtaken.load(Ordering::Relaxed)
    }
}

impl DuplicateRead {
    /// Waits until the other fetch has put its rows in the cache or was abandoned.
    pub(super) async fn wait(mut self) {
        // Nothing is ever sent, so this ends with the sender.
        let _ = self.0.changed().await;
    }
}

#[cfg(test)]
mod tests {
    use super::InFlightReads;
    use types::Ino;

    #[test]
    fn a_reading_is_overtaken_by_changes_of_its_inodes_alone() {
        let mut readings = InFlightReads::default();
        let one = readings.begin(vec![Ino(1), Ino(5)], b"a").ok().expect("nothing is read");
        let two = readings.begin(vec![Ino(2)], b"a").ok().expect("this is not read");
        assert!(readings.begin(vec![Ino(2)], b"a").is_err(), "it is being read");
        assert!(readings.begin(vec![Ino(2)], b"b").is_ok(), "another part");
        readings.overtake(Ino(5));
        assert!(one.is_overtaken() && !two.is_overtaken());
        assert!(readings.begin(vec![Ino(1), Ino(5)], b"a").is_ok(), "the first is worth nothing");
        drop(two);
        let two = readings.begin(vec![Ino(2)], b"a").ok().expect("it was given up");
        readings.overtake_all();
        assert!(two.is_overtaken());
        drop((one, two));
        readings.begin(vec![Ino(9)], b"a").ok();
        assert_eq!(readings.0.len(), 1, "only the last is kept");
    }
}
