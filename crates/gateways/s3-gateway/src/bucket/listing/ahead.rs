//! Reads small directories before the walk reaches them.
//!
//! A directory costs two round trips, one for its names and one for their attributes. Keys such as `HASH/file` would
//! therefore be listed at the speed of the network's delay, unless many directories are read at the same time.

use std::collections::VecDeque;

use futures_util::future::join_all;

use super::{DESCENTS_AHEAD, Entry, Step, Walk};
use crate::bucket::AFTER_DOTS;
use crate::bucket::sorted::key_name_of;

/// A directory with fewer entries is small. It is read whole, and bypasses the cache.
const SMALL: u32 = 64;

/// The levels below a directory on which the first subdirectory is read with it.
const DEPTH: usize = 8;

/// What is known of a directory that the walk has not entered.
pub(super) enum Ahead {
    NotTried,
    /// It is large, or reading it gave an error that the walk will get again.
    Failed,
    Read {
        steps: VecDeque<Step>,
        is_empty: bool,
    },
}

impl Walk<'_> {
    /// If the next step enters a directory that was not read, reads it together with those that follow.
    pub(super) async fn read_ahead(&self, batch: &mut VecDeque<Step>) {
        if batch.front_mut().and_then(|step| self.unread(step)).is_some() {
            let dirs = batch.iter_mut().take(self.wanted()).filter_map(|step| self.unread(step));
            let reads: Vec<_> = dirs.take(DESCENTS_AHEAD).map(|dir| self.read_branch(dir)).collect();
            join_all(reads).await;
        }
    }

    /// The directory of a step, if the walk will enter it from its beginning and has not tried to read it.
    fn unread<'s>(&self, step: &'s mut Step) -> Option<&'s mut Entry> {
        let Step::Visit(dir) = step else { return None };
        let is_due = self.descends_into(&dir.key) && self.cursor.as_slice() <= dir.key.as_bytes();
        (is_due && matches!(dir.ahead, Ahead::NotTried)).then_some(&mut **dir)
    }

    async fn read_branch(&self, mut dir: &mut Entry) {
        for _ in 0..DEPTH {
            dir.ahead = self.read_small(dir).await.unwrap_or(Ahead::Failed);
            let Ahead::Read { steps, .. } = &mut dir.ahead else { return };
            let Some(first) = steps.front_mut().and_then(|step| self.unread(step)) else { return };
            dir = first;
        }
    }

    async fn read_small(&self, dir: &Entry) -> Option<Ahead> {
        let (volume, caller) = (&self.bucket.volume, &self.bucket.caller);
        let listing = volume.scan(caller, &dir.attr, AFTER_DOTS, SMALL).await.ok()?;
        let names = listing.entries.iter().filter_map(|entry| key_name_of(dir.attr.ino, entry));
        let mut keys: Vec<_> = names.map(|name| [dir.key.as_str(), &name].concat()).collect();
        if !listing.eof {
            return None;
        }
        keys.sort_unstable();
        let steps = self.look_up(dir, keys).await.ok()?;
        Some(Ahead::Read { steps, is_empty: listing.entries.is_empty() })
    }
}
