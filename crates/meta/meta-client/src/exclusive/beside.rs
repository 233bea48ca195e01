//! Reads in flight: rows are read at the service while commands go on being run here.
//!
//! What comes back can be older than what was done meanwhile, and the cache may have forgotten that again. So the
//! inodes of a read are noted before it, and every change of one of these makes the answer stale.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;
use types::Ino;

/// Rows on their way.
#[derive(Debug, Default)]
pub(super) struct InFlightReads(Vec<Entry>);

#[derive(Debug)]
struct Entry {
    /// Ascending.
    inodes: Vec<Ino>,
    /// The first key that was asked for.
    from: Vec<u8>,
    is_overtaken: Arc<AtomicBool>,
    /// Ends with the reading.
    end: watch::Receiver<()>,
}

/// One of them; it ends when it is dropped.
pub(super) struct InFlightRead {
    is_overtaken: Arc<AtomicBool>,
    _end: watch::Sender<()>,
}

/// The end of another reading of the same rows.
pub(super) struct Same(watch::Receiver<()>);

impl InFlightReads {
    /// Rows of these inodes, which ascend, are about to be read from `from` on. If the same read is in flight already
    /// it is better to wait for that.
    pub(super) fn begin(&mut self, inodes: Vec<Ino>, from: &[u8]) -> Result<InFlightRead, Same> {
        self.0.retain(|entry| entry.end.has_changed().is_ok());
        let is_same = |entry: &&Entry| {
            entry.from == from && entry.inodes == inodes && !entry.is_overtaken.load(Ordering::Relaxed)
        };
        if let Some(same) = self.0.iter().find(is_same) {
            return Err(Same(same.end.clone()));
        }
        let (sender, end) = watch::channel(());
        let is_overtaken = Arc::new(AtomicBool::new(false));
        self.0.push(Entry { inodes, from: from.to_vec(), is_overtaken: Arc::clone(&is_overtaken), end });
        Ok(InFlightRead { is_overtaken, _end: sender })
    }

    /// Something of an inode changes, or what is known of it.
    pub(super) fn overtake(&mut self, ino: Ino) {
        for entry in &self.0 {
            if entry.inodes.binary_search(&ino).is_ok() {
                entry.is_overtaken.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Anything may have changed.
    pub(super) fn overtake_all(&mut self) {
        self.0.iter().for_each(|entry| entry.is_overtaken.store(true, Ordering::Relaxed));
    }
}

impl InFlightRead {
    /// Whether what was read is older than what is known, or may be.
    pub(super) fn is_overtaken(&self) -> bool {
        self.is_overtaken.load(Ordering::Relaxed)
    }
}

impl Same {
    /// Waits for it; what it has found is in the cache then, or it was given up.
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
